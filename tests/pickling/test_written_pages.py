"""The kernel knows which pages of a private mapping were written to."""

import mmap
import os
from collections.abc import Iterator

import pytest

from meshflow.pickling.buffer_reuse import address_of, is_unwritten
from meshflow.system import linux

PAGES = 64
SIZE = PAGES * mmap.PAGESIZE


@pytest.fixture
def mapped() -> Iterator[mmap.mmap]:
    fileno = linux.memfd_create("test")
    os.write(fileno, b"a" * SIZE)
    with mmap.mmap(fileno, SIZE, flags=mmap.MAP_PRIVATE) as made:
        yield made
    os.close(fileno)


def start(mapped: mmap.mmap) -> int:
    """The address of the first page."""
    found = address_of(mapped)
    assert found is not None
    return found


def test_reading_does_not_mark_pages_written(mapped: mmap.mmap) -> None:
    assert is_unwritten(start(mapped), SIZE)
    assert mapped[: SIZE // 2].count(b"a") == SIZE // 2
    assert is_unwritten(start(mapped), SIZE)


@pytest.mark.parametrize("page", [0, 17, PAGES - 1])
def test_writing_one_byte_marks_only_its_page_written(mapped: mmap.mmap, page: int) -> None:
    at = page * mmap.PAGESIZE + 5
    mapped[at] = mapped[at]
    assert not is_unwritten(start(mapped), SIZE)
    assert not is_unwritten(start(mapped) + at, 1)
    assert is_unwritten(start(mapped), page * mmap.PAGESIZE)
    assert is_unwritten(start(mapped) + (page + 1) * mmap.PAGESIZE, SIZE - (page + 1) * mmap.PAGESIZE)


def test_kernel_write_marks_page_written(mapped: mmap.mmap) -> None:
    reader, writer = os.pipe()
    os.write(writer, b"b")
    with memoryview(mapped) as view:
        os.readv(reader, [view[7:8]])
    assert not is_unwritten(start(mapped), SIZE)
    os.close(reader)
    os.close(writer)


def test_anonymous_memory_counts_as_written() -> None:
    content = bytearray(SIZE)
    at = address_of(memoryview(content))
    assert at is not None
    assert not is_unwritten(at, SIZE)


def test_read_only_buffer_has_no_address() -> None:
    assert address_of(memoryview(b"abc")) is None
