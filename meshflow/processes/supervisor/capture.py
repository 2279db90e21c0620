"""The output of a task process, divided into chunks for the attempt that printed it.

Both output streams of a process are pipes to its node, so output of C code and of other programs is included. A process
runs one task at a time, and reports its end only when the pipes are empty, unless no other task follows. So the pipes
contain output of only one task. Before the node reads them, it processes the ends of tasks that were already reported
(`settle`). This divides the output between attempts exactly.

Invariants:
1. The chunks of a stream follow each other without gaps. A chunk has at most CHUNK_BYTES and waits at most FLUSH_S.
2. At most `max_bytes` are kept of an attempt, from both streams together: the beginning and the end. The middle is
   read, so that the task is not blocked, and dropped, and a line in its stream says so.
3. Output that may be the end waits until the attempt has ended; there is at most MAX_END_BYTES of it. If both streams
   have too much, each keeps half, so that a flood in one does not push out the last words in the other.
"""

import asyncio
import os
import time
from collections import deque
from collections.abc import Callable
from itertools import groupby

from meshflow.protocol.attempts import Attempt
from meshflow.protocol.requests import WriteOutput
from meshflow.system.error_analysis import OUTPUT_BYTES
from meshflow.system.process_tree import unread_bytes

CHUNK_BYTES = 64 * 1024
"""The capacity of a pipe."""
FLUSH_S = 0.05
"""Long enough to collect the output of a loop, short enough to watch a task."""
MAX_END_BYTES = 1024 * 1024
"""The part of the limit that is reserved for the end, unless this is more than half."""


class Capture:
    """The output of one task process."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        stdout: int,
        stderr: int,
        max_bytes: int,
        settle: Callable[[], object],
        emit: Callable[[Attempt, WriteOutput], None],
    ) -> None:
        """`stdout` and `stderr` are the reading ends of the pipes. They are closed when all output was read."""
        self._loop = loop
        self._max_bytes = max_bytes
        self._end_bytes = min(MAX_END_BYTES, max_bytes // 2)
        self._settle = settle
        self._emit = emit
        self._attempt: Attempt | None = None
        self._name = ""
        self.error_tail = b""
        """The end of what the latest attempt has written to its standard error."""
        self._left_bytes = 0
        """The room that is left for the beginning."""
        self._held: list[_Stream] = []
        """The streams with output for the end, also closed ones."""
        self._streams = [_Stream("stdout", stdout), _Stream("stderr", stderr)]
        self._flush_timer: asyncio.TimerHandle | None = None
        for stream in self._streams:
            os.set_blocking(stream.fileno, False)
            loop.add_reader(stream.fileno, self._read, stream)

    @property
    def is_whole(self) -> bool:
        """Whether someone can still write to both streams."""
        return len(self._streams) == 2

    @property
    def is_open(self) -> bool:
        """Whether someone can still write to at least one of the streams."""
        return bool(self._streams)

    def begin(self, attempt: Attempt, name: str, printed_bytes: int = 0) -> None:
        """The following output belongs to `attempt` of the task with this name, after so much on its standard error."""
        self._attempt, self._name, self.error_tail = attempt, name, b""
        self._left_bytes = self._max_bytes - self._end_bytes
        for stream in self._streams:
            stream.offset, stream.is_cut = printed_bytes if stream.name == "stderr" else 0, False

    def end(self, *, is_more: bool = True) -> None:
        """The job has ended: pass on all its output. `is_more`: some of it may still be in the pipes. Later output is
        dropped."""
        for stream in self._streams if is_more else ():
            # This does not wait until the pipe is empty, because a process that the task has left may write forever.
            left_bytes = unread_bytes(stream.fileno)
            while left_bytes > 0:
                left_bytes -= self._append(stream, os.read(stream.fileno, min(left_bytes, CHUNK_BYTES)))
        self._flush()
        if self._held:
            self._release()
        self._attempt = None

    def cancel(self) -> None:
        """The job has not started after all: drop the output since `begin`."""
        self._attempt = None
        for stream in self._streams:
            stream.data.clear()
        self._take_held()

    def close(self) -> None:
        """Stop reading."""
        if self._flush_timer is not None:
            self._flush_timer.cancel()
        for stream in list(self._streams):
            self._close(stream)

    def _read(self, stream: "_Stream") -> None:
        self._settle()
        if stream not in self._streams:
            return
        try:
            data = os.read(stream.fileno, CHUNK_BYTES)
        except BlockingIOError:
            return
        if data:
            self._append(stream, data)
        else:
            self._close(stream)

    def _append(self, stream: "_Stream", data: bytes) -> int:
        """Add the bytes to the output of the job. Returns their number."""
        if self._attempt is None:
            return len(data)
        if stream.name == "stderr":
            self.error_tail = (self.error_tail + data[-OUTPUT_BYTES:])[-OUTPUT_BYTES:]
        beginning, rest = data[: self._left_bytes], data[self._left_bytes :]
        self._left_bytes -= len(beginning)
        stream.data += beginning
        if rest:
            self._hold(stream, rest)
        if len(stream.data) >= CHUNK_BYTES:
            self._flush()
        elif stream.data and self._flush_timer is None:
            self._flush_timer = self._loop.call_later(FLUSH_S, self._flush)
        return len(data)

    def _hold(self, stream: "_Stream", data: bytes) -> None:
        """Add the bytes to the end, and drop the oldest ones for which it has no room."""
        if stream not in self._held:
            self._held.append(stream)
        stream.end.append((time.monotonic(), data))
        stream.end_bytes += len(data)
        while (excess := sum(each.end_bytes for each in self._held) - self._end_bytes) > 0:
            longest = max(self._held, key=lambda each: each.end_bytes)
            longest.drop(min(excess, longest.end_bytes - self._end_bytes // 2))
            if not longest.is_cut:
                longest.is_cut = True
                cut = f"\noutput cut: more than {self._max_bytes} bytes (limits.max_output_bytes); its end follows\n"
                longest.data += cut.encode()
                self._flush_stream(longest)

    def _take_held(self) -> list[tuple[float, "_Stream", bytes]]:
        """Remove the pieces of the end, and return them in the order in which they were read."""
        pieces = [(at, stream, data) for stream in self._held for at, data in stream.end]
        for stream in self._held:
            stream.end.clear()
            stream.end_bytes = 0
        self._held = []
        return sorted(pieces, key=lambda piece: piece[0])

    def _release(self) -> None:
        for stream, pieces in groupby(self._take_held(), key=lambda piece: piece[1]):
            stream.data += b"".join(data for _, _, data in pieces)
            self._flush_stream(stream)

    def _flush(self) -> None:
        if self._flush_timer is not None:
            self._flush_timer.cancel()
            self._flush_timer = None
        for stream in self._streams:
            self._flush_stream(stream)

    def _flush_stream(self, stream: "_Stream") -> None:
        attempt = self._attempt
        while stream.data and attempt is not None:
            chunk = bytes(stream.data[:CHUNK_BYTES])
            del stream.data[:CHUNK_BYTES]
            at = time.time()
            written = WriteOutput(attempt.run, self._name, attempt.attempt, stream.name, stream.offset, chunk, at)
            stream.offset += len(chunk)
            self._emit(attempt, written)

    def _close(self, stream: "_Stream") -> None:
        self._flush_stream(stream)
        self._loop.remove_reader(stream.fileno)
        os.close(stream.fileno)
        self._streams.remove(stream)
        if not self._streams:
            self._settle = lambda: None  # It refers to the process, which refers to this object.


class _Stream:
    def __init__(self, name: str, fileno: int) -> None:
        self.name = name
        self.fileno = fileno
        self.offset = 0
        """The number of bytes of the job's output before `data`."""
        self.data = bytearray()
        """The output that was read, but not passed on yet."""
        self.end: deque[tuple[float, bytes]] = deque()
        """The latest output behind the beginning, with the times at which it was read."""
        self.end_bytes = 0
        self.is_cut = False

    def drop(self, count: int) -> None:
        """Drop the oldest bytes of the end: this number, or fewer."""
        at, data = self.end.popleft()
        self.end_bytes -= min(count, len(data))
        if count < len(data):
            self.end.appendleft((at, data[count:]))
