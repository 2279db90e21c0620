"""The node's side of one task process: its sockets and pipes, its current job, and its next jobs.

Nothing here blocks. The process may have several jobs in advance, so that short ones follow each other without further
communication. Jobs that have not started can be taken back. While there are such jobs, messages of the process may wait
for `_GATHER_S`, so that the node wakes up once for many short tasks. They do not if its tasks send requests.

Invariants:
1. Jobs are executed in the order in which they were sent. The *head* is the running one, as far as the node knows.
2. `settle` makes this exact: afterwards no earlier job is open, and the head has not ended.
"""

import asyncio
import fcntl
import os
import socket
import stat
from collections import deque
from contextlib import ExitStack, suppress
from functools import cached_property
from typing import Protocol

from meshflow.errors import PeerError
from meshflow.ids import RunId
from meshflow.processes.ipc import pack_results
from meshflow.processes.ipc.fork_requests import Endpoints
from meshflow.processes.ipc.frames import (
    READ_BYTES,
    Frame,
    FrameReader,
    RunTask,
    SignalRequest,
    StopRequest,
    StoreCall,
    TaskEnded,
    locate_files,
    pack,
    pieces,
)
from meshflow.processes.supervisor.assignment import WARM, Assignment
from meshflow.processes.supervisor.caller_grace import CallerGrace
from meshflow.processes.supervisor.capture import Capture
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import ChainJob, DagJob, GroupJob
from meshflow.protocol.needs import Unit
from meshflow.protocol.outcomes import Outcome, Topic
from meshflow.protocol.requests import WriteOutput
from meshflow.system.memory_file import MemoryFile
from meshflow.system.packet_queue import JobQueue
from meshflow.system.process_tree import unread_bytes
from meshflow.system.shared_progress import Progress
from meshflow.values.pending_file import PendingFile

_MAX_FRAME_BYTES = 1024 * 1024 * 1024
"""Twice the largest pickle that is sent in a frame (`payload.MAX_PAYLOAD_BYTES`). Large results come in files."""

_GATHER_S = 0.012
"""Messages of a process with further jobs may wait for this time, in seconds, because waking up takes a node more time
than processing the end of a task."""

_GATHER_MOST_S = 0.096
"""The maximum of this time, for a process with many jobs, or one that makes little progress."""

_GATHER_BYTES = 1024
"""If a process has sent less than this, in bytes, the pause before the next read is doubled."""

_GATHER_MANY = 6
"""It is also doubled if the process has more jobs left, and these are more than a third of those that it had."""

_GATHER_COUNT = 2
"""Messages wait only if there are at least this number of jobs behind the head. With fewer, the process may run out of
work."""

_ASKING_S = 0.2
"""No messages wait for this time after a request, because the next tasks will wait for answers too."""

_MAX_WARM_CODES = 256
"""A process of warm runs keeps no more pickles of code. Each run with other arguments brings new ones."""

_RETRY_S = 0.1
"""The pause, in seconds, before another attempt to send a large job that waits for room, after there was no memory or
descriptor."""


class TaskProcessEvents(Protocol):
    """Called when a task process sends a message, starts a job or closes its connection."""

    def received(self, process: "TaskProcess", frame: Frame) -> None:
        """The process has sent a frame."""

    def started(self, process: "TaskProcess", assignment: Assignment) -> None:
        """The process is running this job, or will as soon as it takes it."""

    def disconnected(self, process: "TaskProcess") -> None:
        """The process has closed its end of the connection."""

    def protocol_error(self, process: "TaskProcess", problem: PeerError) -> None:
        """The process has sent invalid data. No further messages are read."""

    def printed(self, attempt: Attempt, chunk: WriteOutput) -> None:
        """A task printed something."""


class TaskProcess:
    """One task process, from the time before its fork until its end was noticed."""

    is_evicted = False
    """Whether it was told to end because others need its devices."""
    oom_bytes = 0
    """The memory that it had when it was killed for lack of memory; 0: it was not."""
    cleanup_problem: Topic | None = None
    """What has gone wrong after SIGTERM."""
    original: PendingFile | None = None
    """The last result of this process, which it keeps in its memory until its next job."""
    shared_bytes = 0
    """The size of the running task's input, if a writer has the same pages."""

    hardware: tuple[str | Unit, ...] = ()
    """The devices and units of its tenant."""

    def __init__(
        self,
        number: int,
        loop: asyncio.AbstractEventLoop,
        events: TaskProcessEvents,
        *,
        max_output_bytes: int,
        max_code_bytes: int,
        kill_grace_s: float = 0.0,
    ) -> None:
        """Open the connections. The other ends are in `endpoints`, and must be passed to the forked process.

        Raises:
            OSError: no descriptors are left.
        """
        self.number = number
        self.run = RunId("")
        """The workflow run or the client whose tasks this process runs; empty: it has not run any task yet."""
        self.assignments: deque[Assignment] = deque()
        """The jobs that have not ended, in order. The first one is running."""
        self.task_count = 0
        """The number of jobs that the process has received, without the recalled ones."""
        self.has_ended_any = False
        """Whether any task has ended in this process, successfully or not. A process that has not reached this point is
        not worth replacing."""
        self.stamps: dict[str, int] = {}
        """For a process of warm runs: the state of files from which it has imported."""
        self.is_alone: bool | None = None
        """Whether its run gets no second process for now; None: the run has not needed one yet."""
        self.idle_since = 0.0
        self.idle_until = 0.0
        """The time at which the process ends, if it gets no task before."""
        self.kill_outcome: Outcome | None = None
        """The reason why the process must end, if the node has decided this."""
        self.has_protocol_error = False
        """Whether the reason is that the process has sent invalid data."""
        self.is_ending = False
        """Whether the process gets no further tasks."""
        self.timers: list[asyncio.TimerHandle] = []
        """The timers for further actions if the process does not end in time."""
        self._loop = loop
        self._events = events
        self._max_code_bytes, self._kill_grace_s = max_code_bytes, kill_grace_s
        self._codes: dict[str, None] = {}
        """The digests of the code that the process has."""
        self._code_bytes = 0
        self._must_drop_code = False
        """Whether the process must drop all code with the next job."""
        self._last_number = 0
        self._is_connected = True
        self._is_peer_closed = False
        self._gather_timer: asyncio.TimerHandle | None = None
        self._gather_s = _GATHER_S
        self._asks_until = 0.0
        self._reader = FrameReader(_MAX_FRAME_BYTES)
        with ExitStack() as opened:
            self._jobs = JobQueue()
            opened.callback(self._jobs.close)
            self.progress = Progress()
            opened.callback(self.progress.sent)
            self._channel, channel = map(opened.enter_context, socket.socketpair())
            stdout_reader, stdout = _pipe(opened)
            stderr_reader, stderr = _pipe(opened)
            jobs = self._jobs.endpoint()
            opened.pop_all()
        self.endpoints = Endpoints(jobs, channel.detach(), stdout, stderr, self.progress.detach())
        self.capture = Capture(loop, stdout_reader, stderr_reader, max_output_bytes, self.drain, events.printed)
        self._unsent: deque[memoryview] = deque()
        self._channel.setblocking(False)
        loop.add_reader(self._channel.fileno(), self._read)

    @cached_property
    def caller_grace(self) -> CallerGrace:
        """For its tasks that call tasks."""
        return CallerGrace()

    @property
    def head(self) -> Assignment | None:
        """The running job."""
        return self.assignments[0] if self.assignments else None

    def give(self, assignment: Assignment) -> None:
        """Give the process a job. `assigned.codes` must contain all code of the job, even if it was sent before. All
        values must be inline or in `assigned.files`.

        Raises:
            OSError: there is no memory or descriptor for the job; the process has not received it.
        """
        number = self._last_number + 1
        self._put(number, assignment)
        if self._jobs.is_full:
            self._loop.add_writer(self._jobs, self._flush_jobs)
        assignment.first_number, assignment.process = number, self.number
        count = len(assignment.attempts)
        self._last_number += count
        self.task_count += count
        self.assignments.append(assignment)
        if self.original is not None:
            if assignment.pending_input is self.original:
                self._note_reader(self.original, assignment)
            else:
                self.original.write()
            self.original = None
        if len(self.assignments) == 1:
            self._begin(assignment)
        for place, attempt in enumerate(assignment.attempts if assignment.stopping else ()):
            if attempt in assignment.stopping:
                self.send(StopRequest(number + place))

    def note_original(self, file: PendingFile, *, continues: bool) -> None:
        """The task that has just ended has left its result in the process. `continues`: its chain goes on."""

        def forget() -> None:
            if self.original is file:
                self.original = None

        if self.head is None:
            self.original = file
            file.when_ended(forget)
        elif continues:
            self._note_reader(file, self.head)
        else:
            file.write()

    def _note_reader(self, file: PendingFile, reader: Assignment) -> None:
        place = reader.ended_count
        self.shared_bytes = len(file)
        file.note_reader(lambda: self._is_connected and self.head is reader and reader.ended_count == place)

    def _put(self, number: int, assignment: Assignment) -> None:
        job, codes = assignment.job, assignment.codes
        new = {digest: code for digest, code in codes.items() if digest not in self._codes}
        new_bytes = sum(map(len, new.values()))
        is_full = self._code_bytes + new_bytes > self._max_code_bytes and bool(self._codes)
        drops_code = (
            self._must_drop_code or is_full or (len(self._codes) > _MAX_WARM_CODES and self.run.startswith(WARM))
        )
        if drops_code:
            new, new_bytes = dict(codes), sum(map(len, codes.values()))
        files = assignment.files
        original = ""
        if files and assignment.pending_input is not None and isinstance(job, DagJob):
            original = job.directives.sole_input
            files = {key: file for key, file in files.items() if key != original}
        places, filenos = locate_files(files) if files else (None, [])
        frame = RunTask(number, job, new, drops_code, places, self._kill_grace_s, assignment.room_bytes, original)
        self._jobs.put(number, pack(frame), filenos)
        if drops_code:
            self._codes.clear()
            self._code_bytes, self._must_drop_code = 0, False
        self._codes.update(dict.fromkeys(new))
        self._code_bytes += new_bytes
        assignment.new_codes, assignment.drops_code = tuple(new), drops_code

    def recall(self, *refused: int) -> list[Assignment]:
        """Take back all jobs that the process has not started, and those that it has `refused`."""
        head, numbers = self.head, {*self._jobs.recall(), *refused}
        recalled = [each for each in self.assignments if each.first_number in numbers]
        for each in recalled:
            self.assignments.remove(each)
            for digest in each.new_codes:
                self._codes.pop(digest, None)
                self._code_bytes -= len(each.codes[digest])
            # The process may not have received the order to drop its code.
            self._must_drop_code = self._must_drop_code or each.drops_code
            if each.timeout is not None:
                each.timeout.cancel()
            each.started_at, each.wall_started_at, each.timeout, each.process = 0.0, 0.0, None, 0
            each.new_codes, each.drops_code = (), False
        self.task_count -= sum(len(each.attempts) for each in recalled)
        if not self.assignments:
            self.capture.cancel()
        elif self.assignments[0] is not head:  # It has accepted this job while earlier ones were taken back.
            self._begin(self.assignments[0])
        return recalled

    def settle(self) -> list[Assignment]:
        """Take back all jobs that the process has not started, and read its messages. A remaining job is running."""
        recalled = self.recall()
        self.drain()
        return recalled

    def ended(self, count: int = 1) -> None:
        """This number of tasks of the first job have ended. The process now runs the next task of this job, or the next
        job, which then becomes the first one."""
        self.has_ended_any = True
        self.shared_bytes = 0
        head = self.assignments[0]
        head.ended_count += count
        if head.ended_count < len(head.attempts):
            self.capture.begin(head.attempt, head.job.name_of(head.attempt))
            return
        self.assignments.popleft()
        head.process = 0
        if self.assignments:
            self._begin(self.assignments[0])

    def large_value(self, ended: TaskEnded) -> MemoryFile:
        """The large result of a task that has ended. It is in a file that nobody can change any more, in a draft
        for the store, or in one that the process lends, and fills again when no other process has it
        (`pickling/file_pool.py`). Or it is a `PendingFile`.

        Raises:
            PeerError: there is no such file.
        """
        filenos = self._jobs.returned_files(ended.number)
        if len(filenos) == 2 and stat.S_ISSOCK(os.fstat(filenos[1]).st_mode):
            return PendingFile(MemoryFile(filenos[0], ended.file_bytes), socket.socket(fileno=filenos[1]), self._loop)
        files = [MemoryFile(fileno, ended.file_bytes) for fileno in filenos]  # Unused memory files close their files.
        try:
            if len(files) == 1 and os.fstat(filenos[0]).st_size >= ended.file_bytes:
                if fcntl.fcntl(filenos[0], fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY:
                    files[0].seal()
                return files[0]
        except OSError as problem:
            raise PeerError(f"no file in memory: {problem}") from problem
        raise PeerError(f"no file of {ended.file_bytes} bytes")

    def send(self, frame: Frame) -> None:
        """Send a frame, or the part of it for which there is room. If the process is gone, this will soon be
        reported."""
        if not self._is_connected:
            return
        is_waiting = bool(self._unsent)
        self._unsent += map(memoryview, pieces(frame))
        if not is_waiting and not self._write():
            self._loop.add_writer(self._channel, self._flush)

    def drain(self) -> None:
        """Read all messages and notes of the process."""
        left_bytes = unread_bytes(self._channel.fileno()) if self._is_connected else 0
        while left_bytes > 0 and self._is_connected:  # It may never be empty, because a task may write forever.
            left_bytes -= self._read_once()
        try:
            self._read_buffered()
        except PeerError as problem:
            self._events.protocol_error(self, problem)

    def _read_buffered(self) -> None:
        """Read the notes of the process. It may have started another pack in the meantime, and sent all notes of this
        one.

        Raises:
            PeerError: the notes are invalid.
        """
        head = self.head
        if head is None or not isinstance(head.job, GroupJob) or not self._is_connected:
            return
        buffered = pack_results.read_buffered(self.progress)
        if buffered is not None and buffered.number <= head.number:
            self._events.received(self, buffered)

    def disconnect(self) -> None:
        """Close the sockets, so that the process ends after its current jobs. Its output is still read."""
        if not self._is_connected:
            return
        self._is_connected = False
        if self._gather_timer is not None:
            self._gather_timer.cancel()
        self._loop.remove_reader(self._channel)
        # With a socket in place of its number, asyncio would describe it in an error that it then ignores.
        self._loop.remove_writer(self._channel.fileno())
        self._loop.remove_writer(self._jobs.fileno())
        self._channel.close()
        self._jobs.close()
        self.progress.close()

    def _begin(self, assignment: Assignment) -> None:
        self.capture.begin(assignment.attempt, assignment.job.name_of(assignment.attempt), assignment.printed_bytes)
        self._events.started(self, assignment)

    def _flush_jobs(self) -> None:
        try:
            self._jobs.flush()
            is_done = not self._jobs.is_full
        except OSError:  # There is no descriptor or memory for a large job at the moment.
            is_done = True
            self.timers.append(self._loop.call_later(_RETRY_S, self._retry_jobs))
        if is_done:
            self._loop.remove_writer(self._jobs)

    def _retry_jobs(self) -> None:
        if self._is_connected:
            self._loop.add_writer(self._jobs, self._flush_jobs)

    def _flush(self) -> None:
        if self._write():
            self._loop.remove_writer(self._channel)

    def _write(self) -> bool:
        """Write what there is room for. Returns whether nothing is left."""
        unsent = self._unsent
        try:
            while unsent:
                unsent[0] = unsent[0][self._channel.send(unsent[0]) :]
                if not unsent[0]:
                    unsent.popleft()
        except BlockingIOError:
            return False
        except OSError:  # The process is gone. The other direction will report this soon.
            unsent.clear()
        return True

    # --- listening ---

    def _read(self) -> None:
        if self._receive():
            self._loop.remove_reader(self._channel)
            self._gather()

    def _gather(self) -> None:
        """Read the next messages after a pause, together with those of other processes: all are read at multiples of
        the pause."""
        at = round(self._loop.time() / self._gather_s + 1) * self._gather_s
        self._gather_timer = self._loop.call_at(at, self._on_gather_timer)

    def _on_gather_timer(self) -> None:
        self._gather_timer = None
        if self._receive():
            self._gather()
        elif self._is_connected and not self._is_peer_closed:
            self._loop.add_reader(self._channel, self._read)

    def _receive(self) -> bool:
        """Read the available messages. Returns whether the next ones may wait."""
        head, count = self.head, len(self.assignments)
        is_little = self._read_once() < _GATHER_BYTES or len(self.assignments) > max(_GATHER_MANY, count // 3)
        may_grow = is_little and bool(self.assignments)  # Otherwise the process has run out of work in the pause.
        self._gather_s = min(2 * self._gather_s, _GATHER_MOST_S) if may_grow else _GATHER_S
        if head is not None and isinstance(head.job, ChainJob) and head.job.expects_large:
            return False  # Its values stay in memory until their readers are reported.
        is_next = self.head is not head and self._loop.time() >= self._asks_until
        may_wait = self._gather_timer is None and self._is_connected and not self._is_peer_closed
        return is_next and may_wait and len(self.assignments) > _GATHER_COUNT

    def _read_once(self) -> int:
        """Read the available messages. Returns their size."""
        try:
            data = self._channel.recv(READ_BYTES)
        except BlockingIOError:
            return 0
        except OSError:
            data = b""
        if not data:
            self._is_peer_closed = True
            self._loop.remove_reader(self._channel)
            self._events.disconnected(self)
            return 0
        try:
            for frame in self._reader.feed(data):
                if isinstance(frame, SignalRequest | StoreCall):
                    self._asks_until = self._loop.time() + _ASKING_S
                self._events.received(self, frame)
        except PeerError as problem:
            with suppress(PeerError):
                self._read_buffered()
            self._events.protocol_error(self, problem)
        return len(data)


def _pipe(opened: ExitStack) -> tuple[int, int]:
    ends = os.pipe()
    for end in ends:
        opened.callback(os.close, end)
    return ends
