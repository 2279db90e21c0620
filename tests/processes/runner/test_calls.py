"""The functions that a task process keeps."""

from typing import Any

import numpy

from meshflow.ids import RunId
from meshflow.packing.calls import dump_arguments, dump_function, load_results, unpack_flat
from meshflow.pickling.buffers import pack_remainder
from meshflow.processes.runner.calls import Callees, batch_end
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import BatchJob

Code = tuple[str, bytes]


def counter(padding: bytes = b"") -> Code:
    """A function that counts its calls in its own globals."""
    space: dict[str, object] = {"count": 0}
    exec("def count():\n global count_\n count_ = globals().get('count_', 0) + 1\n return count_", space)
    function = space["count"]
    assert callable(function)
    return dump_function(lambda: (function(), padding)[0])[:2]


def by_node(callees: Callees, digest: str, code: bytes | None, *calls: bytes) -> list[object]:
    """What the calls of a batch return; by default there is one without arguments."""
    attempt, calls = Attempt(RunId("calls:x"), 1, 1, 1), calls or (dump_arguments(()),)
    job = BatchJob(attempt=attempt, name="", queue="", payload=digest, calls=calls)
    ended = batch_end(job, callees.make_calls(job, code, {}, 0, [0] * 8))
    return [value for _, value in load_results(unpack_flat(ended.value))]


def by_client(callees: Callees, digest: str, code: bytes | None) -> object:
    """What a call of the function in a lease returns."""
    ((is_ok, value),) = load_results(callees.of_client(digest, code).run([dump_arguments(())]))
    assert is_ok, value
    return value


def test_function_keeps_its_globals_across_lease_and_node_calls() -> None:
    callees, (digest, code) = Callees(), counter()
    assert by_client(callees, digest, code) == 1
    callees.begin_lease()
    assert by_client(callees, digest, code) == 2
    assert by_node(callees, digest, code) == [3]
    assert by_node(callees, digest, None) == [4]
    callees.begin_lease()
    assert by_client(callees, digest, code) == 5


def test_oldest_leased_function_is_evicted_unless_node_also_sent_it() -> None:
    codes = [counter(bytes([number]) * 1000) for number in range(4)]
    callees = Callees(max_leased_bytes=sum(len(code) for _, code in codes[2:]))
    for digest, code in codes:
        by_client(callees, digest, code)
    by_node(callees, codes[0][0], codes[0][1])
    assert by_client(callees, codes[1][0], None) == 2  # Until the lease ends.

    callees.begin_lease()

    counts = [by_client(callees, digest, code) for digest, code in codes]
    assert counts == [3, 1, 2, 2]


def test_cleared_function_is_loaded_afresh() -> None:
    callees, (digest, code) = Callees(), counter()
    assert by_node(callees, digest, code) == [1]
    callees.clear()
    assert by_node(callees, digest, code) == [1]


def test_calls_of_an_older_client_get_their_shared_file_unmodified_and_share_one_function() -> None:
    """The file comes with the code, once."""
    callees, (digest, code, _) = Callees(), dump_function(add_to_first)
    array = numpy.zeros(20_000)
    file, *sent = [dump_arguments((array, number)) for number in (1, 2, 3)]  # The first has the file to itself.
    calls = [pack_remainder(each.pickled, [span for _, span in each.places]) for each in sent]
    code = len(code).to_bytes(8, "big") + code + file.flatten()

    results = [
        by_node(callees, f"{digest}+file", *each) for each in [(code, calls[0]), (None, calls[1]), (None, calls[0])]
    ]

    assert results == [[2], [3], [2]]
    assert digest in callees


def test_large_data_of_functions_is_limited_and_comes_again(monkeypatch) -> None:
    monkeypatch.setattr("meshflow.processes.runner.calls._MAX_DATA_BYTES", 1)
    callees, dumped = Callees(), [dump_function(numpy.full(20_000, number).sum) for number in range(4)]
    for number in (0, 1, 2, 3, 0):
        digest, code, data = dumped[number]
        callee = callees.of_client(digest, None if digest in callees else code, data.value)
        assert list(load_results(callee.run([dump_arguments(())]))) == [(True, 20_000 * number)]
        assert len(callees._callees) <= 2


def add_to_first(array: "numpy.ndarray[Any, Any]", number: int) -> float:
    array[0] += number
    return float(array[0])
