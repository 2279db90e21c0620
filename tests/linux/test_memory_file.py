"""Files with large values, when the kernel does not read or write all of them at once: it never does beyond 2 GiB."""

import os
from collections.abc import Sequence

import pytest

from meshflow.system.memory_file import write_memory_file

PIECES: list[bytes | memoryview] = [b"one", b"", b"second", memoryview(b"and the third")]
WHOLE = b"onesecondand the third"


@pytest.mark.parametrize("most", [1, 4, 7, 100])
def test_short_writes_are_completed_without_copying(monkeypatch: pytest.MonkeyPatch, most: int) -> None:
    real = os.pwritev
    seen: list[object] = []

    def write(fileno: int, pieces: Sequence[bytes | memoryview], offset: int) -> int:
        seen.extend(getattr(piece, "obj", piece) for piece in pieces)
        return real(fileno, [b"".join(pieces)[:most]], offset)

    monkeypatch.setattr(os, "pwritev", write)
    memory_file = write_memory_file(PIECES)
    assert memory_file.flatten() == WHOLE
    originals = [getattr(piece, "obj", piece) for piece in PIECES]
    assert all(any(each is original for original in originals) for each in seen)


def test_short_reads_are_completed_and_truncation_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.pread
    monkeypatch.setattr(os, "pread", lambda fileno, size, offset: real(fileno, min(size, 5), offset))
    memory_file = write_memory_file(PIECES)
    assert memory_file.flatten() == WHOLE
    os.ftruncate(memory_file.fileno, 7)
    with pytest.raises(OSError, match="7 of 22 bytes"):
        memory_file.flatten()
