"""In a task process: the calls of clients, in batches from the node or directly from a client with a lease.

A function of a script or a notebook has its own globals, in which an initializer or a call may store objects. So each
function is created only once in a process, whether its calls come from the node or from a client.

For a lease (`core/caller/leases.py`), the process connects to the client's socket, receives the reading end of a queue
of packets, and answers each packet until the client closes the queue. Client and process verify that the other one
belongs to the same user, because the client sends code to the process, and unpickles its answers.
"""

import os
import socket
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from meshflow.core.caller.shared_files import split_code
from meshflow.core.worker.pace import BYTES_PER_S
from meshflow.packing.calls import Callee, Data, Result, folder_of, pack_flat, with_current_folder
from meshflow.pickling.buffers import BorrowedValue, MovingFile, from_remainder, pack, unpack, view_of
from meshflow.processes.runner.cache_client import Outcome
from meshflow.protocol.jobs import BatchJob
from meshflow.protocol.records import State
from meshflow.system import packet_queue
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.packet_queue import MAX_FILES, is_own
from meshflow.system.shared_progress import Progress

_MAX_SENT_BYTES = 60 * 1024 * 1024
"""A larger result is not sent in a message if its client can fetch it."""


_MAX_LEASED_BYTES = 64 * 1024 * 1024
"""The maximum size of the code of functions that only clients have sent. When it is exceeded, the oldest functions are
removed. The node limits the size of its own functions itself."""


_ENDPOINTS = 2

SILENT_S = 1.0
"""A client ends an idle lease much sooner, unless it is suspended. Then the process ends it, and frees its slot."""


class NotThere(Exception):
    """The client cannot be reached over a socket of this host, or belongs to another user."""


class Callees:
    """Functions by digest."""

    def __init__(self, max_leased_bytes: int = _MAX_LEASED_BYTES) -> None:
        self._max_leased_bytes = max_leased_bytes
        self._folder = folder_of(with_current_folder(""))
        """The initial working folder of calls, unless the function has another one."""
        self._callees: dict[str, Callee | _SharedFileCallee] = {}
        self._leased: dict[str, int] = {}
        """The functions that only clients have sent, with the size of their code in bytes."""

    def of_node(self, digest: str, code: bytes | None) -> "Callee | _SharedFileCallee":
        """A function from the node. The first time, the node sends its code, too."""
        self._leased.pop(digest, None)
        return self._get(digest, code)

    def of_client(self, digest: str, code: bytes | None) -> "Callee | _SharedFileCallee":
        """A function from a client. The first time in a lease, the client sends its code, too."""
        if code is not None and digest not in self._callees:
            self._leased[digest] = len(code)
        return self._get(digest, code)

    def __contains__(self, digest: str) -> bool:
        return digest in self._callees

    def begin_lease(self) -> None:
        """From now on, a client may send calls directly. Until the lease ends, it can rely on data that it has sent."""
        while self._leased and sum(self._leased.values()) > self._max_leased_bytes:
            oldest = next(iter(self._leased))
            del self._leased[oldest], self._callees[oldest]

    def clear(self) -> None:
        """Remove all functions."""
        self._callees.clear()
        self._leased.clear()

    def _get(self, digest: str, code: bytes | None) -> "Callee | _SharedFileCallee":
        callee = self._callees.get(digest)
        if callee is None:
            assert code is not None, digest
            if shared := split_code(digest, code):
                own_digest, own_code, file = shared
                callee = _SharedFileCallee(self._get(own_digest, own_code), file)
            else:
                folder = folder_of(digest)
                callee = Callee(code, b"" if folder == self._folder else folder)
            self._callees[digest] = callee
        return callee


def outcome_of_calls(results: Sequence[Result], job: BatchJob) -> Outcome:
    """All results in one value; or the last one in a file, if it is large. A batch ends after a large result.

    Raises:
        OSError: there is no memory or descriptor for the file.
    """
    *earlier, last = results
    if not job.is_fetched or not isinstance(last, MemoryFile | BorrowedValue) or len(last) <= _MAX_SENT_BYTES:
        return Outcome(State.COMPLETED, "", pack_flat(results), None)
    if not isinstance(last, MovingFile):  # The node needs a file that this process does not use again.
        last = write_memory_file([view_of(last) if isinstance(last, MemoryFile) else last.flatten()])
    return Outcome(State.COMPLETED, "", last, None, earlier_results=pack_flat(earlier))


def serve(address: str, lease: int, callees: Callees, restore: Callable[[], None]) -> None:
    """Run the calls that the client at `address` sends to this lease. `callees` keeps their functions. `restore` is
    called after each packet, and undoes the changes to the process.

    Raises:
        NotThere: the client cannot be reached this way.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel, suppress(BlockingIOError):
        jobs, progress = _connect(channel, address, lease)
        pid = os.getpid()
        callees.begin_lease()
        with jobs, suppress(ConnectionError):
            while (packet := packet_queue.take_packet(jobs)) is not None:
                number, frame, filenos = packet
                (digest, code), calls = unpack(frame, filenos)
                if code is None and digest not in callees:
                    return  # The code was in a packet that was just taken back. The client makes these calls again.
                callee = callees.of_client(digest, code)
                began_at = time.perf_counter()
                results = callee.run(calls, number, progress.cells, progress.buffer)
                if os.getpid() != pid:
                    return  # A process that the call has forked may also come here. It must not answer for this one.
                work_s = max(time.perf_counter() - began_at, len(results[-1]) / BYTES_PER_S)  # A large one is the last.
                answer, filenos = pack(work_s, values=results, max_files=MAX_FILES - 1)
                packet_queue.send(channel, number, answer, filenos)
                del calls, results  # Release large values before the next calls.
                restore()


class _SharedFileCallee:
    """A function whose calls share a file. The file came with the function from another host."""

    def __init__(self, callee: "Callee | _SharedFileCallee", content: memoryview) -> None:
        self._callee = callee
        self._content = content
        self._file: MemoryFile | None = None

    def run(
        self,
        calls: Sequence[Data],
        packet: int = 1,
        cells: "list[int] | memoryview[int] | None" = None,
        buffer: memoryview | None = None,
    ) -> list[Result]:
        """As `Callee.run`, for calls with data that is not in the file."""
        if self._file is None:
            self._file, self._content = write_memory_file([self._content]), memoryview(b"")
        return self._callee.run(
            [from_remainder(self._file, data) for data in calls if isinstance(data, bytes)], packet, cells, buffer
        )


def _set_read_timeout(end: socket.socket) -> None:
    """Let reading raise BlockingIOError after `SILENT_S`. Unlike `settimeout`, this costs no system call per packet."""
    end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", *divmod(int(SILENT_S * 1e6), 10**6)))


def _connect(channel: socket.socket, address: str, lease: int) -> tuple[socket.socket, Progress]:
    """Introduce this process to the client. Returns the reading end of the queue that the client fills, and the pages
    for the progress."""
    try:
        _set_read_timeout(channel)
        channel.connect(address)
        if not is_own(channel):
            raise NotThere("the client belongs to another user")
        packet_queue.send(channel, lease, b"")
        filenos = packet_queue.receive_files(channel)
        if len(filenos) == _ENDPOINTS:
            jobs = socket.socket(fileno=filenos[0])
            _set_read_timeout(jobs)
            return jobs, Progress(filenos[1])
    except BlockingIOError:
        raise
    except OSError as problem:
        raise NotThere(f"the client cannot be reached at {address!r}: {problem}") from problem
    raise NotThere("the client no longer needs this lease")
