"""Joins the output of tasks from chunks that may arrive late, twice, or not at all.

A chunk is pushed to clients when it is printed, and can be read from the store shortly afterwards. So the same bytes
may arrive in both ways, in any order. `(run, task, attempt, stream)` identifies a stream, and the offset is the
position of a chunk in it.

Invariants:
1. Every byte of a stream is returned once, in order, except text that a carriage return has replaced, as on a terminal:
   of a progress bar, only the last state remains.
2. Text is returned in complete lines. `flush` returns an incomplete last line.
3. Lines may have any length, but a line with more than `_MAX_LINE_BYTES` is returned in pieces, so the memory is
   limited.
"""

import codecs
from collections.abc import Iterable

from meshflow.ids import RunId, dag_run_name
from meshflow.passwords import hide_passwords
from meshflow.protocol.requests import WriteOutput
from meshflow.protocol.structs import Struct, field

_MAX_LINE_BYTES = 64 * 1024


class Line(Struct):
    """One line of a task's output, without its newline."""

    dag: str
    """Dag run name."""
    task: str
    attempt: int
    stream: str
    """`stdout` or `stderr`."""
    text: str
    at: float
    """The wall clock time at the end of the line, on the host that has captured it."""
    flow: str = ""
    """The flow that has printed the line, in the output of a run of flows."""
    exact: str = ""
    """The text with the bytes that are not UTF-8, in the form that Python uses for file names; empty if there are
    none."""

    @property
    def place(self) -> str:
        """The origin of the line: its flow (unless the dag run is named after it), the dag run, and the task."""
        place = f"{self.dag}/{self.task}"
        return place if not self.flow or place.startswith(f"{self.flow}:") else f"{self.flow}/{place}"

    def labelled(self, task: str | None = None) -> str:
        """The line after its place, unless this is `task`."""
        text = self.exact or self.text
        return text if task in (self.task, f"{self.dag}/{self.task}") else f"{self.place} | {text}"

    def is_of(self, task: str | None, attempt: int | None) -> bool:
        """Whether the line belongs to this task or flow, and to this attempt. None: any."""
        names = (None, self.task, self.flow, self.place, f"{self.dag}/{self.task}")
        return task in names and attempt in (None, self.attempt)


class _Stream(Struct, frozen=False):
    """One stream: the processed position, the beginning of a line, and chunks that arrived too early."""

    next_offset: int = 0
    rest: bytes = b""
    at: float = 0.0
    pending: dict[int, WriteOutput] = field(default_factory=dict)

    def accept(self, chunk: WriteOutput) -> None:
        known = self.pending.get(chunk.offset)
        is_longer = known is None or len(known.data) < len(chunk.data)
        if is_longer and chunk.offset + len(chunk.data) > self.next_offset:
            self.pending[chunk.offset] = chunk
            self._advance()

    def _advance(self) -> None:
        """Process the chunks that follow without a gap."""
        for offset in sorted(self.pending):
            if offset > self.next_offset:
                return
            self._append(self.pending.pop(offset))

    def skip_gap(self) -> None:
        """Process all available chunks, even if bytes are missing."""
        for offset in sorted(self.pending):
            self.next_offset = max(self.next_offset, offset)
            self._append(self.pending.pop(offset))

    def _append(self, chunk: WriteOutput) -> None:
        fresh = chunk.data[self.next_offset - chunk.offset :]
        self.rest += fresh
        self.next_offset += len(fresh)
        self.at = chunk.at


class LineAssembler:
    """Collects the output chunks of one workflow run, and returns lines."""

    def __init__(self) -> None:
        self._streams: dict[tuple[RunId, str, int, str], _Stream] = {}
        self._unfinished: dict[tuple[RunId, str, int, str], _Stream] = {}
        """The streams with a gap or an incomplete line. Followers look through these after each message."""

    def accept(self, chunks: Iterable[WriteOutput]) -> list[Line]:
        """Accept chunks in any order. Returns the lines that they complete, in the order of the chunks."""
        lines: list[Line] = []
        for chunk in chunks:
            key = (chunk.run, chunk.task, chunk.attempt, chunk.stream)
            stream = self._unfinished[key] = self._streams.setdefault(key, _Stream())
            stream.accept(chunk)
            lines += self._complete_lines(key)
            if not stream.rest and not stream.pending:
                del self._unfinished[key]
        return lines

    def bars(self) -> list[Line]:
        """The current text of lines that are overwritten again and again, such as progress bars."""
        return [_line(key, stream.rest, stream.at) for key, stream in self._unfinished.items() if b"\r" in stream.rest]

    @property
    def has_gaps(self) -> bool:
        """Whether a received chunk must wait because bytes before it are missing."""
        return any(stream.pending for stream in self._unfinished.values())

    def flush(self) -> list[Line]:
        """Return the rest of all streams, including incomplete lines. Missing bytes are skipped."""
        lines: list[Line] = []
        for key, stream in self._streams.items():
            stream.skip_gap()
            lines += self._complete_lines(key)
            if stream.rest:
                lines.append(_line(key, stream.rest, stream.at))
                stream.rest = b""
        return lines

    def _complete_lines(self, key: tuple[RunId, str, int, str]) -> list[Line]:
        stream = self._streams[key]
        *complete, stream.rest = stream.rest.split(b"\n")
        # A progress bar may change for hours. Only its last state is kept.
        stream.rest = stream.rest[max(0, stream.rest.rstrip(b"\r").rfind(b"\r")) :]
        if len(stream.rest) > _MAX_LINE_BYTES:
            complete.append(stream.rest)
            stream.rest = b""
        return [_line(key, text, stream.at) for text in complete]


class ChunkDecoder:
    """Converts chunks to text, for programs that print them as they arrive. If a chunk ends within a character, the
    beginning of this character is kept for the next one."""

    def __init__(self) -> None:
        self._decoders: dict[tuple[RunId, str, int, str], codecs.IncrementalDecoder] = {}

    def text_of(self, chunk: WriteOutput) -> str:
        """The text of a chunk, including the beginning of its first character from the previous chunk."""
        key = (chunk.run, chunk.task, chunk.attempt, chunk.stream)
        decoder = self._decoders.pop(key, None) or codecs.getincrementaldecoder("utf-8")("replace")
        text = decoder.decode(chunk.data)
        if decoder.getstate()[0]:
            self._decoders[key] = decoder
        return text


def _line(key: tuple[RunId, str, int, str], data: bytes, at: float) -> Line:
    run, task, attempt, stream = key
    data = data.rstrip(b"\r").rpartition(b"\r")[2]
    text = hide_passwords(data.decode("utf-8", "replace"))
    exact = hide_passwords(data.decode("utf-8", "surrogateescape")) if "\N{REPLACEMENT CHARACTER}" in text else ""
    return Line(dag_run_name(run), task, attempt, stream, text, at, exact=exact)
