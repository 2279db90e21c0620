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
from collections.abc import Callable, Mapping
from contextlib import suppress

from meshflow.attempts.attempt import AttemptEnd
from meshflow.core.worker.pace import BYTES_PER_S
from meshflow.packing.calls import Callee, Data, Result, folder_of, pack_flat, with_current_folder
from meshflow.packing.references import ChainedArguments, load_references
from meshflow.pickling.buffers import from_remainder, pack, unpack
from meshflow.processes.runner import limited
from meshflow.processes.runner.folder_note import CallCheck
from meshflow.processes.runner.node_link import TaskClient
from meshflow.processes.runner.observed_callee import ObservedCallee
from meshflow.processes.runner.reset import ProcessState
from meshflow.protocol.jobs import BatchJob
from meshflow.protocol.outcomes import PLAIN
from meshflow.protocol.records import State
from meshflow.system import packet_queue
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.packet_queue import MAX_FILES, is_own
from meshflow.system.shared_progress import Progress

_MAX_SENT_BYTES = 60 * 1024 * 1024
"""A larger result is not sent in a message if its client can fetch it, and names no limit."""

_MAX_DATA_BYTES = 256 * 1024 * 1024
"""The limit for the large data of functions, beside that of the latest two. It comes again with each of their calls."""

_LATEST = 2

_LENGTH_BYTES = 8


_MAX_LEASED_BYTES = 64 * 1024 * 1024
"""The maximum size of the code of functions that only clients have sent. When it is exceeded, the oldest functions are
removed. The node limits the size of its own functions itself."""


_ENDPOINTS = 2

SILENT_S = 1.0
"""A client ends an idle lease much sooner, unless it is suspended. Then the process ends it, and frees its slot."""


class NotThere(Exception):
    """The client cannot be reached over a socket of this host, or belongs to another user."""


class Callees:
    """Functions by digest. `state` is moved to their folders, so that `$PWD` names them too."""

    def __init__(self, state: ProcessState | None = None, max_leased_bytes: int = _MAX_LEASED_BYTES) -> None:
        self._state = state
        self._max_leased_bytes = max_leased_bytes
        self._folder = folder_of(with_current_folder(""))
        """The initial working folder of calls, unless the function has another one."""
        self._node_folder = os.fsdecode(self._folder)
        self._folder_check = CallCheck(self._node_folder)
        self._callees: dict[str, Callee] = {}
        self._leased: dict[str, int] = {}
        """The functions that only clients have sent, with the size of their code in bytes."""
        self._data_codes: dict[str, bytes] = {}
        """The code of functions with large data."""
        self._data_bytes: dict[str, int] = {}
        """The size of the data of those that are loaded. The last used one is at the end."""
        self._shared: dict[str, tuple[str, MemoryFile]] = {}
        """What `_split_code` has found: the digest of the function, and the file."""

    def make_calls(
        self,
        job: BatchJob,
        code: bytes | None,
        files: Mapping[str, MemoryFile],
        number: int,
        cells: "list[int] | memoryview[int]",
        client: TaskClient | None = None,
        *,
        is_in_project: bool = False,
    ) -> list[Result]:
        """Make the calls of a job, for `batch_end`. The first time, the node sends the code of their function, too. A
        large result ends the batch. A job with needs has a `client`. `is_in_project`: the process has entered the
        folder of the calls, or its stand-in.

        Raises:
            OSError: there is no memory or descriptor for the file.
        """
        digest, calls = job.payload, list[Data | ChainedArguments](job.calls)
        if code is not None and (shared := _split_code(digest, code)):
            own_digest, code, content = shared
            self._shared[digest] = own_digest, write_memory_file([content])
        if digest in self._shared:
            digest, file = self._shared[digest]
            calls = [from_remainder(file, each) for each in job.calls]
        elif files:
            calls = [load_references(each, files) for each in job.calls]
        data = load_references(job.code_data, files) if job.code_data else None
        assert not isinstance(data, ChainedArguments)
        self._leased.pop(digest, None)
        callee = self._get(digest, code, data, may_move=not is_in_project)
        if not is_in_project:
            self._folder_check.begin(digest, callee.function)
        if client is not None:
            limited.announce_call(digest, job.needs, client)
        results = callee.run(calls, number, cells, max_bytes=_max_bytes(job))
        self._folder_check.end(results)
        return results

    def function_of(self, digest: str) -> object:
        """The function whose calls were just made; None: it could not be loaded."""
        return self._callees[digest].function

    def of_client(self, digest: str, code: bytes | None, data: Data | None = None) -> Callee:
        """A function from a client. The first time in a lease, the client sends its code, too."""
        if code is not None and digest not in self:
            self._leased[digest] = len(code)
        return self._get(digest, code, data)

    def __contains__(self, digest: str) -> bool:
        return digest in self._callees or digest in self._data_codes or digest in self._shared

    def begin_lease(self) -> None:
        """From now on, a client may send calls directly. Until the lease ends, it can rely on data that it has sent."""
        while self._leased and sum(self._leased.values()) > self._max_leased_bytes:
            oldest = next(iter(self._leased))
            for known in (self._leased, self._callees, self._data_codes, self._data_bytes):
                known.pop(oldest, None)

    def clear(self) -> None:
        """Remove all functions."""
        for known in (self._leased, self._callees, self._data_codes, self._data_bytes, self._shared):
            known.clear()

    def _get(self, digest: str, code: bytes | None, data: Data | None, *, may_move: bool = True) -> Callee:
        if data is not None:
            code = self._data_codes[digest] = code or self._data_codes[digest]
            self._data_bytes[digest] = self._data_bytes.pop(digest, len(data))
            while len(self._data_bytes) > _LATEST and sum(self._data_bytes.values()) > _MAX_DATA_BYTES:
                oldest = next(iter(self._data_bytes))
                del self._data_bytes[oldest], self._callees[oldest]
        callee = self._callees.get(digest)
        if callee is None:
            assert code is not None, digest
            folder = folder_of(digest)
            callee = self._callees[digest] = ObservedCallee(code, b"" if folder == self._folder else folder, data)
            if self._state is not None:
                self._state.save_path()
        if (
            may_move
            and self._state is not None
            and (wanted := callee.folder or self._node_folder) != self._state.folder
        ):
            self._state.move_to(wanted)
        return callee


def batch_end(job: BatchJob, results: list[Result]) -> AttemptEnd:
    """The end of a job with these results. A large one is in a file. Raises OSError without memory or descriptors."""
    *earlier, last = results
    if not isinstance(last, bytes | MemoryFile) or not 0 < _max_bytes(job) < len(last):
        return AttemptEnd(State.COMPLETED, PLAIN, pack_flat(results), None)
    file = write_memory_file([last]) if isinstance(last, bytes) else last
    return AttemptEnd(State.COMPLETED, PLAIN, file, None, earlier_results=pack_flat(earlier))


def _max_bytes(job: BatchJob) -> int:
    return job.max_inline_bytes or (_MAX_SENT_BYTES if job.is_fetched else 0)


def _split_code(digest: str, code: bytes) -> tuple[str, bytes, memoryview] | None:
    """Clients before build 9 send a file that calls share as a part of the code. Returns the digest of the function
    itself, its code, and the file; None: there is no such file."""
    name, at, folder = digest.partition("@")
    name, mark, _ = name.partition("+")
    if not mark:
        return None
    end = _LENGTH_BYTES + int.from_bytes(code[:_LENGTH_BYTES], "big")
    return f"{name}{at}{folder}", code[_LENGTH_BYTES:end], memoryview(code)[end:]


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
                (digest, code, *has_data), calls = unpack(frame, filenos)
                if code is None and digest not in callees:
                    return  # The code was in a packet that was just taken back. The client makes these calls again.
                callee = callees.of_client(digest, code, calls.pop(0) if has_data else None)
                began_at = time.perf_counter()
                results = callee.run(calls, number, progress.cells, progress.buffer)
                if os.getpid() != pid:
                    return  # A process that the call has forked may also come here. It must not answer for this one.
                work_s = max(time.perf_counter() - began_at, len(results[-1]) / BYTES_PER_S)  # A large one is the last.
                answer, filenos = pack(work_s, values=results, max_files=MAX_FILES - 1)
                packet_queue.send(channel, number, answer, filenos)
                del calls, results  # Release large values before the next calls.
                restore()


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
