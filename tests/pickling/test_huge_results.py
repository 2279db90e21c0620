"""Huge results are in memory once while they move into their file, and nothing that a program holds is changed."""

import mmap
import os
import signal
import warnings
import weakref
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshflow.pickling import buffers, pickler
from meshflow.pickling.buffers import HUGE_BYTES, BorrowedValue, LazyFile, MovingFile
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.move import Move, back_up
from meshflow.system.process_tree import is_writer, raise_oom_score

pytestmark = pytest.mark.slow

MB = 1024 * 1024


def begun(pieces: Sequence[bytes | memoryview], value: object = None) -> tuple[MemoryFile, Move]:
    file = write_memory_file([])
    return file.part(0, sum(map(len, pieces))), Move(file.fileno, pieces, value)


def writers(file: MemoryFile) -> list[int]:
    """The processes that wait to fill this file."""
    found = []
    for pid in filter(is_writer, map(int, filter(str.isdigit, os.listdir("/proc")))):
        with suppress(OSError):
            if os.path.samestat(os.stat(f"/proc/{pid}/fd/{file.fileno}"), os.fstat(file.fileno)):
                found.append(pid)
    return found


@pytest.mark.parametrize("kind", [np.array, bytes, bytearray])
@pytest.mark.parametrize("is_held", [False, True])
def test_overlapping_pieces_are_copied_and_held_views_stay_intact(kind: Any, is_held: bool) -> None:
    before = np.arange(3 * MB).tobytes()
    view = memoryview(kind(memoryview(before)))
    held = view[MB:] if is_held else None
    pieces: list[bytes | memoryview] = [b"head", view[5:], b"", view, view[9 * MB + 1 : 17 * MB], before, view[:7]]
    file, move = begun(pieces)
    expected = b"".join(pieces)
    del view, pieces
    move.finish()
    assert file.flatten() == expected
    assert held is None or held == before[MB:]


def test_array_is_moved_without_fork() -> None:
    array = np.ones(2 * MB)
    file, move = begun([memoryview(array[5:]).cast("B")], {"array": array})
    assert not writers(file)
    move.finish()


@pytest.mark.parametrize("way", ["method", "callback"])
def test_a_finalizer_does_not_change_the_result(way: str) -> None:
    array = np.ones(2 * MB)
    value = type("Wiping", (), {"__del__": lambda _: array.fill(0)} if way == "method" else {})()
    if way == "callback":
        weakref.finalize(value, array.fill, 0)
    file, move = begun([memoryview(array).cast("B")], [value])
    del value
    move.finish()
    assert (np.frombuffer(file.flatten()).min(), array.max()) == (1, 0)


@pytest.mark.parametrize("memory", ["private", "shared", "kept out of forks"])
def test_file_has_data_as_of_start_of_move(memory: str) -> None:
    with mmap.mmap(-1, 9 * MB, mmap.MAP_SHARED if memory == "shared" else mmap.MAP_PRIVATE) as mapped:
        mapped[:] = b"a" * 9 * MB
        if memory == "kept out of forks":
            mapped.madvise(mmap.MADV_DONTFORK)
        file, move = begun([memoryview(mapped)])
        mapped[:] = b"b" * 9 * MB
        move.finish()
        assert (file.flatten(), mapped[:]) == (b"a" * 9 * MB, b"b" * 9 * MB)


def test_killed_copy_process_raises_memory_error() -> None:
    file, move = begun([memoryview(bytearray(9 * MB))])
    (pid,) = writers(file)
    os.kill(pid, signal.SIGKILL)
    with pytest.raises(MemoryError, match="was killed"):
        move.finish()
    assert not writers(file)


def test_writer_is_a_less_likely_victim_of_low_memory_than_its_task() -> None:
    own = Path("/proc/self/oom_score_adj")
    before = own.read_text()
    data = bytearray(9 * MB)
    file = write_memory_file([])
    raise_oom_score()
    try:
        writer = back_up(file.fileno, [memoryview(data)])
    finally:
        own.write_text(before)
    assert writer is not None
    with writer.channel, writer.waiting:
        (pid,) = writers(file)
        assert int(Path(f"/proc/{pid}/oom_score_adj").read_text()) == int(before)


@pytest.mark.parametrize("flags", [mmap.MAP_SHARED, mmap.MAP_PRIVATE])
def test_mapped_file_gets_no_backup_by_fork(tmp_path: Path, flags: int) -> None:
    (tmp_path / "data").write_bytes(bytes(9 * MB))
    file = write_memory_file([])
    with open(tmp_path / "data", "r+b") as data, mmap.mmap(data.fileno(), 0, flags) as mapped:
        assert back_up(file.fileno, [memoryview(mapped)]) is None


def test_a_huge_result_is_passed_on_in_its_file_until_it_is_changed() -> None:
    moving = buffers.dump_result(np.ones(HUGE_BYTES // 8), b"", may_move=True)
    assert isinstance(moving, MovingFile)
    moving.copy.finish()
    result = buffers.load(moving, is_own=True)
    unchanged = buffers.dump_shared((result, 1))
    assert isinstance(unchanged, BorrowedValue)
    assert unchanged.files == [moving]
    result[77] = 5
    assert buffers.load(unchanged)[0][77] == 1
    assert buffers.load(buffers.dump_shared((result, 1)))[0][77] == 5


def test_unwritten_content_reads_same_as_memory_file() -> None:
    value = [np.arange(100_000), b"x" * 70_000, "text"]
    content, memory_file = LazyFile(*pickler.dump_parts(value, buffers.LARGE_BYTES)), buffers.dump(value)
    assert isinstance(memory_file, MemoryFile)
    pieces = [content.read(start, min(4096, len(content) - start)) for start in range(0, len(content), 4096)]
    assert b"".join(pieces) == memory_file.flatten()


def again(value: object) -> Any:
    """The value after a transfer, in which its data was not copied into the pickle."""
    parts, large = pickler.dump_parts(value, buffers.LARGE_BYTES)
    assert sum(map(len, parts)) < 10_000
    assert [type(each) for each in large] == [memoryview]
    return buffers.load(buffers.dump(value))


@pytest.mark.parametrize("kind", ["M8[ns]", "m8[s]", ">M8[D]"])
def test_large_datetime_arrays_are_not_copied(kind: str) -> None:
    times = np.arange(MB).astype(kind).reshape(-1, 4).T
    found = again(times)
    assert (found.dtype, found.tobytes()) == (times.dtype, times.tobytes())


def test_large_tensors_are_not_copied_and_keep_their_properties() -> None:
    with warnings.catch_warnings(action="ignore"):
        torch = pytest.importorskip("torch")
    plain = torch.rand(1024, 1024)
    for tensor in (plain, plain.T, plain[3:900, 5:], plain.bfloat16(), plain > 0.5, torch.nn.Parameter(plain)):
        found = again(tensor)
        assert torch.equal(found, tensor)
        assert (type(found), found.dtype, found.stride()) == (type(tensor), tensor.dtype, tensor.stride())
        assert (found.requires_grad, found.is_leaf) == (tensor.requires_grad, True)
    assert torch.equal(again(plain).add_(1).share_memory_(), plain + 1)
    conjugate = torch.complex(plain, plain).conj()
    assert torch.equal(buffers.load(buffers.dump(conjugate)), conjugate)
