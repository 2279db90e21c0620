"""What many calls are given is in memory once, and each gets what it was given."""

import gc
import mmap
import os
from typing import Any

import pytest

from meshflow.packing.calls import Callee, dump_arguments, dump_function, load_results
from meshflow.pickling import buffers
from meshflow.pickling.buffer_reuse import SentFiles
from meshflow.pickling.buffers import LARGE_BYTES, BorrowedValue, load
from meshflow.pickling.kept_value import KeptValue
from meshflow.system.memory_file import MemoryFile, write_memory_file

numpy = pytest.importorskip("numpy")

LARGE = 4 * LARGE_BYTES


def files_of(calls: list[Any]) -> set[object]:
    """What these calls are sent with."""
    return {file for data in calls for file in (data.files if isinstance(data, BorrowedValue) else [data])}


def arguments(data: Any) -> Any:
    return load(data)[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "value",
    [
        numpy.arange(LARGE, dtype="f8"),
        {"a": numpy.arange(LARGE), "b": numpy.ones(LARGE)},
        os.urandom(LARGE),
        "text" * LARGE,
        {number: str(number) for number in range(LARGE // 4)},
    ],
    ids=["array", "arrays", "bytes", "text", "objects"],
)
@pytest.mark.parametrize("is_kept", [False, True])
def test_argument_shared_by_calls_uses_one_memory_file(value: object, is_kept: bool) -> None:
    given = KeptValue(value) if is_kept else value
    others = [numpy.full(LARGE_BYTES // 8, number) for number in range(3)]
    calls = [dump_arguments((given, number)) for number in range(3)]
    calls += [dump_arguments((given, other)) for other in others]
    assert len(files_of(calls)) == 1
    for call, last in zip(calls, [0, 1, 2, *others], strict=True):
        for data in (call, call if isinstance(call, bytes) else call.flatten()):
            first, second = arguments(data)
            assert repr(first) == repr(value)
            assert numpy.array_equal(second, last)


def test_argument_mutated_between_calls_is_sent_again() -> None:
    value = numpy.zeros(LARGE)
    calls = []
    for number in range(3):
        value[LARGE // 3] = number
        calls.append(dump_arguments((value,)))
    assert [arguments(call)[0][LARGE // 3] for call in calls] == [0, 1, 2]


def test_call_mutating_shared_argument_changes_only_its_copy() -> None:
    value = numpy.zeros(LARGE)
    calls = [dump_arguments((value,)) for _ in range(2)]
    _, code, _ = dump_function(lambda array: array.__iadd__(1)[0])
    callee = Callee(code)
    assert [list(load_results(callee.run([call]))) for call in calls] == [[(True, 1.0)]] * 2
    assert value[0] == 0


def test_equal_arrays_of_one_call_stay_two_arrays() -> None:
    one, two = numpy.zeros(LARGE), numpy.zeros(LARGE)
    calls = [dump_arguments((one,)), dump_arguments((one, two))]
    first, second = arguments(calls[1])
    first += 1
    assert not second.any()


def test_each_array_of_a_repeated_pair_is_in_one_file() -> None:
    one, two = numpy.zeros(LARGE), numpy.ones(LARGE)
    first = dump_arguments((one,))
    calls = [dump_arguments((one, two)) for _ in range(9)]
    assert len(files_of([first, *calls])) == 2
    assert all((arguments(call)[1] == 1).all() for call in [*calls, dump_arguments((one, two))])
    assert (arguments(first)[0] == 0).all()


def test_memory_files_are_released_with_their_calls() -> None:
    value = numpy.zeros(LARGE)
    buffers.files.clear()
    gc.collect()
    before = MemoryFile.open_count
    calls = [dump_arguments((value,)) for _ in range(3)]
    assert MemoryFile.open_count > before
    calls.clear()
    buffers.files.clear()
    assert MemoryFile.open_count == before


def test_small_kept_values_round_trip() -> None:
    assert arguments(dump_arguments((KeptValue([1, 2]), KeptValue(None)))) == ([1, 2], None)
    assert "list" in repr(KeptValue([1, 2]))


def test_a_file_that_is_being_closed_is_not_shared(monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread of the client drops the file of an ended call while the program submits the same array."""
    value, close, later = numpy.ones(LARGE_BYTES // 4), os.close, []
    first = [dump_arguments((value,)) for _ in range(2)]

    def submit_meanwhile(fileno: int) -> None:
        monkeypatch.undo()
        close(fileno)
        later.append(dump_arguments((value,)))

    monkeypatch.setattr(os, "close", submit_meanwhile)
    first.clear()
    assert arguments(later[0].flatten())[0].all()


def test_no_search_reaches_the_end_of_a_mapping(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python before 3.11.5 would read one byte more, and crash."""
    ends = []

    class Mapping(mmap.mmap):
        def find(self, piece, start, end):
            ends.append(len(self) - end)
            return super().find(piece, start, end)

    monkeypatch.setattr(mmap, "mmap", Mapping)
    value, files = bytes(LARGE), SentFiles(1)
    files.add(file := write_memory_file([value]), [value])
    assert files.find([value]) == {id(value): (file, 0)}
    assert files.find([value[:-1] + b"x"]) == {}
    assert ends == [1]
