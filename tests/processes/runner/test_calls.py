"""The functions that a task process keeps."""

from collections.abc import Callable
from typing import Any

import numpy

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.caller.shared_files import serialize_batch
from meshflow.packing.calls import dump_arguments, dump_function, load_results
from meshflow.processes.runner.calls import Callees

Code = tuple[str, bytes]


def counter(padding: bytes = b"") -> Code:
    """A function that counts its calls in its own globals."""
    space: dict[str, object] = {"count": 0}
    exec("def count():\n global count_\n count_ = globals().get('count_', 0) + 1\n return count_", space)
    function = space["count"]
    assert callable(function)
    return dump_function(lambda: (function(), padding)[0])


def called(callees: Callees, route: Callable[[str, bytes | None], object], digest: str, code: bytes | None) -> object:
    """What a call of the function returns."""
    callee = route(digest, code)
    assert callee is not None
    ((is_ok, value),) = load_results(callees.of_client(digest, None).run([dump_arguments(())]))
    assert is_ok, value
    return value


def test_function_keeps_its_globals_across_lease_and_node_calls() -> None:
    callees, (digest, code) = Callees(), counter()
    assert called(callees, callees.of_client, digest, code) == 1
    callees.begin_lease()
    assert called(callees, callees.of_client, digest, code) == 2
    assert called(callees, callees.of_node, digest, code) == 3
    assert called(callees, callees.of_node, digest, None) == 4
    callees.begin_lease()
    assert called(callees, callees.of_client, digest, code) == 5


def test_oldest_leased_function_is_evicted_unless_node_also_sent_it() -> None:
    codes = [counter(bytes([number]) * 1000) for number in range(4)]
    callees = Callees(max_leased_bytes=sum(len(code) for _, code in codes[2:]))
    for digest, code in codes:
        called(callees, callees.of_client, digest, code)
    called(callees, callees.of_node, codes[0][0], codes[0][1])
    assert called(callees, callees.of_client, codes[1][0], None) == 2  # Until the lease ends.

    callees.begin_lease()

    counts = [called(callees, callees.of_client, digest, code) for digest, code in codes]
    assert counts == [3, 1, 2, 2]


def test_cleared_function_is_loaded_afresh() -> None:
    callees, (digest, code) = Callees(), counter()
    assert called(callees, callees.of_node, digest, code) == 1
    callees.clear()
    assert called(callees, callees.of_node, digest, code) == 1


def test_calls_sharing_a_file_get_it_unmodified_and_share_one_function() -> None:
    """As a node of another host hands them over: the file comes with the code, once."""
    callees, (digest, code) = Callees(), dump_function(add_to_first)
    array = numpy.zeros(20_000)
    sent = [dump_arguments((array, number)) for number in (1, 2, 3)]  # The first has the file to itself.
    line = serialize_batch(code, [Call(Function(digest, ""), each) for each in sent[1:]], len(code) + 1_000_000)
    assert line.digest != digest
    assert sum(map(len, line.arguments)) < 1_000

    results = callees.of_node(line.digest, line.code()).run(line.arguments)
    results += callees.of_node(line.digest, None).run(line.arguments[:1])

    assert list(load_results(results)) == [(True, 2), (True, 3), (True, 2)]
    assert digest in callees


def add_to_first(array: "numpy.ndarray[Any, Any]", number: int) -> float:
    array[0] += number
    return float(array[0])
