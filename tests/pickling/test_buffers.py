"""Values that are large go into files of memory and come out of them the same."""

import gc
import mmap
import os
import pickle
import weakref
from array import array
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.errors import PickleFailed
from meshflow.pickling import buffers
from meshflow.pickling.buffers import LARGE_BYTES, BorrowedValue, dump, dump_result, load
from meshflow.system.memory_file import MemoryFile, write_memory_file

numpy = pytest.importorskip("numpy")

LARGE = 4 * LARGE_BYTES


@pytest.fixture(autouse=True)
def _no_files() -> None:
    """None of them is kept from another test."""
    buffers.files.clear()


@pytest.mark.parametrize(
    "value",
    [
        *(None, 7, 2.5, "text", b"bytes", [1, {"a": (2,)}]),
        *("t" * LARGE, b"b" * LARGE, bytearray(LARGE), array("d", [1.5] * LARGE)),
    ],
    ids=lambda value: f"{type(value).__name__}-{len(value) if hasattr(value, '__len__') else value}",
)
def test_values_round_trip(value: object) -> None:
    data = dump(value)
    assert load(data) == value
    assert load(flat(data)) == value


@given(st.lists(st.integers(0, 3 * LARGE_BYTES // 8), min_size=1, max_size=4))
def test_arrays_of_all_sizes_round_trip_aligned(sizes: list[int]) -> None:
    value = [numpy.arange(size, dtype="f8") for size in sizes]
    data = dump(value)
    mapped, copied = load(data), load(flat(data))
    for loaded in (mapped, copied):
        assert all((one == other).all() for one, other in zip(value, loaded, strict=True))
    assert all(each.ctypes.data % 64 == 0 for each in mapped if each.nbytes >= LARGE_BYTES)


def test_only_large_values_use_memory_file() -> None:
    assert isinstance(dump(numpy.zeros(10)), bytes)
    assert isinstance(dump(numpy.zeros(LARGE)), MemoryFile)
    assert isinstance(dump("x" * (LARGE_BYTES // 2)), bytes)
    assert isinstance(dump("x" * LARGE_BYTES), MemoryFile)


def test_non_contiguous_array_round_trips() -> None:
    value = numpy.arange(2 * LARGE, dtype="f8")[::2]
    assert (load(dump(value)) == value).all()


def test_mutating_loaded_value_does_not_change_file() -> None:
    """A call that is made again, because its process died, gets what the first one got."""
    data = dump(numpy.zeros(LARGE))
    first = load(data)
    first += 1
    assert (load(data) == 0).all()


def test_mutating_owned_result_writes_through_to_file() -> None:
    data = dump_result(numpy.zeros(LARGE), None)
    mine = load(data, is_own=True)
    mine += 1
    assert (load(data) == 1).all()


def flat(data: bytes | MemoryFile | BorrowedValue) -> bytes:
    """As it goes to another host."""
    return data if isinstance(data, bytes) else data.flatten()


@pytest.mark.parametrize("value", [numpy.arange(LARGE), b"b" * LARGE, [numpy.ones(LARGE), b"c" * LARGE, 7]], ids=type)
def test_argument_returned_unchanged_is_not_copied(value: object) -> None:
    came = dump(value)
    back = dump_result(load(came), came)
    assert isinstance(back, BorrowedValue)
    assert pickle.dumps(load(back, is_own=True)) == pickle.dumps(value)


def test_mutating_returned_argument_does_not_change_original() -> None:
    came = dump(numpy.zeros(LARGE))
    mine = load(dump_result(load(came), came), is_own=True)
    mine += 1
    assert (load(came) == 0).all()


def changed(came: Any) -> Any:
    """One number is another."""
    came[LARGE // 2] = 5
    return came


@pytest.mark.parametrize(
    "make",
    [
        changed,
        lambda came: came + 1,
        lambda came: came[: LARGE // 4],  # It would keep a much larger file alive.
        lambda came: [came, came[:]],  # Who gets them may change one without the other.
        lambda came: [came, numpy.ones(LARGE)],
        lambda came: came[::2],
    ],
)
def test_other_results_derived_from_argument_are_copied(make: Any) -> None:
    came = dump(numpy.arange(LARGE))
    value = make(load(came))
    back = dump_result(value, came)
    assert isinstance(back, MemoryFile)
    loaded = load(back, is_own=True)
    assert pickle.dumps(loaded, 4) == pickle.dumps(value, 4)
    if isinstance(loaded, list):
        loaded[0][0] = 9
        assert loaded[1][0] != 9


def test_large_slice_of_argument_is_returned_in_same_file() -> None:
    came = dump(numpy.arange(LARGE))
    back = dump_result(load(came)[100:], came)
    assert isinstance(back, BorrowedValue)
    assert (load(back) == numpy.arange(100, LARGE)).all()
    assert (load(flat(back)) == numpy.arange(100, LARGE)).all()


def test_bytes_of_any_size_and_content_round_trip() -> None:
    """Some look like what a pickler writes."""
    frame = pickle.dumps(list(range(100_000)))
    values = [b"", b"x" * (LARGE_BYTES - 1), b"y" * LARGE_BYTES, frame, frame[2:], b"B" + bytes(LARGE), ["z" * LARGE]]
    assert load(dump(values)) == values
    assert load(dump({"a": values, "b": numpy.zeros(0)}))["a"] == values


def test_plain_pickle_loads_from_memory_file() -> None:
    assert load(write_memory_file([pickle.dumps([1, 2])])) == [1, 2]


def test_mapped_value_stays_valid_after_file_is_closed() -> None:
    data: Any = dump(numpy.arange(LARGE))
    value = load(data)
    data.close()
    del data
    gc.collect()
    assert value[-1] == LARGE - 1


def test_memory_files_are_closed_when_dropped() -> None:
    gc.collect()
    before = mapped()  # An earlier test may have left some to the garbage collector.
    held = [dump(bytearray(LARGE)) for _ in range(5)]
    buffers.files.clear()
    assert len(mapped() - before) == 5
    del held
    gc.collect()
    assert mapped() <= before


def test_values_are_copied_beyond_open_file_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buffers, "_MAX_OPEN", 0)
    value = numpy.arange(LARGE)
    data = dump(value)
    assert isinstance(data, bytes)
    assert (load(data) == value).all()
    loaded = load(data)
    loaded += 1
    assert (load(data) == value).all()


def test_unpicklable_value_raises_pickle_failed() -> None:
    with pytest.raises(PickleFailed, match="generator"):
        dump(each for each in range(3))


def mapped() -> set[int]:
    """The files of shared memory that have a descriptor."""
    found = set()
    for descriptor in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            if "memfd:" in os.readlink(f"/proc/self/fd/{descriptor}"):
                found.add(os.stat(f"/proc/self/fd/{descriptor}").st_ino)
    return found


def test_mapped_values_use_bounded_number_of_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    buffers.files.clear()  # of other tests
    gc.collect()
    monkeypatch.setattr(buffers, "_MAX_OPEN", 3)
    monkeypatch.setattr(buffers, "_mappings", weakref.WeakSet())  # What earlier tests hold must not use up the limit.
    monkeypatch.setattr(buffers.MemoryFile, "open_count", 0)
    before = mapped()
    held: list[Any] = []
    for number in range(10):
        data = dump(numpy.full(LARGE, number))
        held.append(load(data, is_own=True))
        del data
    buffers.files.clear()
    assert 0 < len(mapped() - before) <= 3
    assert [int(each[-1]) for each in held] == list(range(10))
    held[9] += 1
    held.clear()
    gc.collect()
    assert mapped() <= before


def test_values_are_copied_if_mmap_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    class Refused(mmap.mmap):
        def __new__(cls, *_: object, **__: object) -> "Refused":
            raise OSError(24, "Too many open files")

    data = dump(numpy.arange(LARGE))
    monkeypatch.setattr("meshflow.pickling.buffers.mmap.mmap", Refused)
    assert (load(data) == numpy.arange(LARGE)).all()
