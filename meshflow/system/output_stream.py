"""Processes one output stream of a command.

`Output` keeps it in a file, passes it on line by line, or both. `RecordedOutput` writes it to the log of the task
immediately, and keeps it, or its end, as a text.

Invariants:
1. The memory is limited, unless all of a stream is requested: `Output` uses a temporary file, and a line with more than
   `MAX_LINE_CHARS` is passed on in pieces.
2. Only a newline ends a line. Carriage returns and Unicode separators are part of it. The last line of a stream may
   have no newline.
3. Text is UTF-8, also if a character is divided between two chunks. Invalid bytes are kept in the same way as in
   Python's file names (`surrogateescape`), so that a later command gets them unchanged.
"""

import codecs
import io
import os
import sys
from collections.abc import Callable, Iterator
from typing import IO

MAX_LINE_CHARS = 16 * 1024 * 1024
"""The limit is longer than any line that is meant as one, including a JSON document. It costs at most 64 MiB of memory
per stream."""

MAX_RECORDED_BYTES = 1024 * 1024
"""The limit for a stream that is only used in the report of a failure. The log of the task has the complete stream."""

_TAIL_BYTES = 4096
_TAIL_LINES = 10


class Lines:
    """Cuts a stream of bytes into lines of text.

    Args:
        max_chars: A line is cut as soon as it has this length and no newline yet.
    """

    def __init__(self, max_chars: int = MAX_LINE_CHARS) -> None:
        self._max_chars = max_chars
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
        self._partial = io.StringIO()

    def feed(self, chunk: bytes) -> Iterator[str]:
        """The lines that are complete with `chunk`, each with its newline."""
        *ends, rest = self._decoder.decode(chunk).split("\n")
        for end in ends:
            self._partial.write(end + "\n")
            yield self._take()
        self._partial.write(rest)
        if self._partial.tell() >= self._max_chars:
            yield self._take()

    def finish(self) -> Iterator[str]:
        """The last line, if it has no newline."""
        self._partial.write(self._decoder.decode(b"", final=True))
        if self._partial.tell():
            yield self._take()

    def _take(self) -> str:
        line = self._partial.getvalue()
        self._partial = io.StringIO()
        return line


class Output:
    """The sink of one stream.

    Args:
        file: Takes the bytes as they are, and is left to the caller to close; None: they are not kept.
        on_line: Called with each line; None: nobody asks for lines.
    """

    def __init__(self, file: IO[bytes] | None, on_line: Callable[[str], object] | None) -> None:
        self.file = file
        self._on_line = on_line
        self._lines = Lines()

    @property
    def is_wanted(self) -> bool:
        """Whether the stream is used at all. If not, the command may use the stream of its parent."""
        return self.file is not None or self._on_line is not None

    def feed(self, chunk: bytes) -> None:
        """Process the next bytes. Raises the exceptions of `on_line`."""
        if self.file is not None:
            self.file.write(chunk)
        if self._on_line is not None:
            for line in self._lines.feed(chunk):
                self._on_line(line)

    def finish(self) -> None:
        """Process a last line without newline, and rewind the file. Called at the end of the stream."""
        if self._on_line is not None:
            for line in self._lines.finish():
                self._on_line(line)
        if self.file is not None:
            self.file.seek(0)


class RecordedOutput:
    """Passes one stream on to the log of the task, and keeps all of it or its end."""

    def __init__(self, fileno: int, max_bytes: int | None = MAX_RECORDED_BYTES, copy: IO[bytes] | None = None) -> None:
        """`fileno` is the target of the stream: 1 is the standard output of the task, 2 its standard error. At the end,
        the last `max_bytes` are kept; None: everything. The stream is also written to `copy`."""
        self._copy = copy
        self._fileno = fileno
        self._max_bytes = max_bytes
        self._recorded = bytearray()

    def feed(self, chunk: bytes) -> None:
        """Process the next bytes."""
        (sys.stdout if self._fileno == 1 else sys.stderr).flush()  # Earlier output must come first.
        left = memoryview(chunk)
        while left:
            left = left[os.write(self._fileno, left) :]
        if self._copy is not None:
            self._copy.write(chunk)
        self._recorded += chunk
        # Not for each chunk, as the rest is moved to the front.
        if self._max_bytes is not None and len(self._recorded) > 2 * self._max_bytes:
            del self._recorded[: -self._max_bytes]

    def finish(self) -> None:
        """Called at the end of the stream."""

    @property
    def text(self) -> str:
        """The kept output."""
        recorded = self._recorded if self._max_bytes is None else self._recorded[-self._max_bytes :]
        return recorded.decode(errors="surrogateescape")


def last_lines(file: IO[bytes]) -> str:
    """The end of a captured stream, short enough for an error message. The file is rewound."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(0, size - _TAIL_BYTES))
    tail = file.read().decode(errors="replace").splitlines()[-_TAIL_LINES:]
    file.seek(0)
    return "\n".join(tail)
