"""Files in memory are filled again, but only those that nobody else has any more."""

import mmap
import os
import signal
from collections.abc import Iterator

import pytest

from meshflow.pickling.file_pool import MIN_BYTES, FilePool
from tests.descriptors import baseline_descriptor_count, descriptor_count

SIZE = 2 * MIN_BYTES


@pytest.fixture
def files() -> Iterator[FilePool]:
    made = FilePool()
    yield made
    made.clear()


def fill(files: FilePool, letter: bytes, size: int = SIZE, *, is_given_away: bool = False) -> int:
    """A file of one letter."""
    memory_file = (files.fill_writable if is_given_away else files.fill)([letter * size])
    return os.dup(memory_file.fileno)


def inode(fileno: int) -> int:
    """Which file it is."""
    return os.fstat(fileno).st_ino


@pytest.mark.parametrize("size", [10, SIZE])
def test_fill_concatenates_pieces(files: FilePool, size: int) -> None:
    memory_file = files.fill([b"abc", memoryview(bytes(size)), b"de"])
    assert memory_file.flatten() == b"abc" + bytes(size) + b"de"


def test_unreferenced_file_is_reused(files: FilePool) -> None:
    first = fill(files, b"a")
    number = inode(first)
    os.close(first)
    again = fill(files, b"b", SIZE - 1)
    assert inode(again) == number
    assert os.pread(again, SIZE - 1, 0) == b"b" * (SIZE - 1)
    os.close(again)


def test_fill_concatenates_pieces_in_reused_file(files: FilePool) -> None:
    for size in (SIZE, SIZE - 5, SIZE - 7):
        memory_file = files.fill([b"abc", memoryview(bytes(size)), b"", b"de"])
        assert memory_file.flatten() == b"abc" + bytes(size) + b"de"
        memory_file.close()
        assert len(files) == 1


@pytest.mark.parametrize("is_given_away", [False, True])
def test_open_or_mapped_file_is_not_reused(files: FilePool, is_given_away: bool) -> None:
    fileno = fill(files, b"a", is_given_away=is_given_away)
    number = inode(fileno)
    others = [fill(files, b"b")]
    flags = mmap.MAP_SHARED if is_given_away else mmap.MAP_PRIVATE
    mapped = mmap.mmap(fileno, SIZE, flags=flags, prot=mmap.PROT_READ | mmap.PROT_WRITE)
    os.close(fileno)
    others.append(fill(files, b"c"))
    assert mapped[:] == b"a" * SIZE
    assert number not in map(inode, others)
    mapped.close()
    others.append(fill(files, b"d"))
    assert inode(others[-1]) == number
    for each in others:
        os.close(each)


def test_file_mapped_by_forked_process_is_not_reused(files: FilePool) -> None:
    fileno = fill(files, b"a")
    number = inode(fileno)
    mapped = mmap.mmap(fileno, SIZE, flags=mmap.MAP_PRIVATE)
    child = os.fork()
    if not child:
        while True:
            signal.pause()
    mapped.close()
    os.close(fileno)
    try:
        other = fill(files, b"b")
        assert inode(other) != number
        os.close(other)
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


def test_forked_process_does_not_reuse_parent_files(files: FilePool) -> None:
    fileno = fill(files, b"a")
    number = inode(fileno)
    os.close(fileno)
    child = os.fork()
    if not child:
        os._exit(inode(fill(files, b"b")) == number)
    assert os.waitpid(child, 0)[1] == 0


def test_file_is_read_only_unless_ownership_is_transferred(files: FilePool) -> None:
    fileno = fill(files, b"a")
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.pwrite(fileno, b"b", 0)
    with pytest.raises(PermissionError):
        mmap.mmap(fileno, SIZE)
    os.close(fileno)


def test_pool_size_is_bounded() -> None:
    files = FilePool(3 * SIZE)
    before = baseline_descriptor_count()
    held = [fill(files, b"a") for _ in range(5)]
    assert len(files) == 3
    for each in held:
        os.close(each)
    files.clear()
    assert descriptor_count() == before


def test_files_that_others_have_stay_and_few_others_do() -> None:
    files = FilePool(16 * SIZE)
    held = [fill(files, b"a") for _ in range(12)]
    assert len(files) == 12
    for each in held:
        os.close(each)
    os.close(fill(files, b"b"))
    assert len(files) == 3
    files.clear()


def test_much_larger_file_is_not_reused_for_small_value(files: FilePool) -> None:
    large = fill(files, b"a", 5 * SIZE)
    number = inode(large)
    os.close(large)
    small = fill(files, b"b")
    assert inode(small) != number
    os.close(small)
