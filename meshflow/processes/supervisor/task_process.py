"""The node's side of one task process: its sockets and pipes, its current job, and its next jobs.

Nothing here blocks. The process may have several jobs in advance, so that short ones follow each other without further
communication. Jobs that have not started can be taken back. While there are such jobs, messages of the process may wait
for `_GATHER_S`, so that the node wakes up once for many short tasks.

Invariants:
1. Jobs are executed in the order in which they were sent. The *head* is the running one, as far as the node knows.
2. `settle` makes this exact: afterwards no earlier job is open, and the head has not ended.
"""

import asyncio
import fcntl
import os
import socket
from collections import deque
from contextlib import ExitStack, suppress
from typing import Protocol

from meshflow.errors import PeerError
from meshflow.ids import RunId
from meshflow.processes.ipc import pack_results
from meshflow.processes.ipc.fork_requests import Endpoints
from meshflow.processes.ipc.frames import (
    READ_BYTES,
    Answered,
    Frame,
    FrameReader,
    RunTask,
    StopAsked,
    TaskEnded,
    pack,
    pieces,
    placed,
)
from meshflow.processes.supervisor.assignment import WARM, Assigned
from meshflow.processes.supervisor.capture import Capture
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import GroupJob
from meshflow.protocol.requests import WriteOutput
from meshflow.system import linux
from meshflow.system.memory_file import MemoryFile
from meshflow.system.packet_queue import JobQueue
from meshflow.system.process_tree import unread_bytes
from meshflow.system.shared_progress import Progress

_MAX_FRAME_BYTES = 1024 * 1024 * 1024
"""Twice the largest pickle that is sent in a frame (`payload.MAX_PAYLOAD_BYTES`). Large results come in files."""

_GATHER_S = 0.012
"""Messages of a process with further jobs may wait for this time, in seconds, because waking up takes a node more time
than processing the end of a task."""

_GATHER_MOST_S = 0.048
"""The maximum of this time, for a process that makes little progress because others use the CPU."""

_GATHER_BYTES = 1024
"""If a process has sent less than this, in bytes, the pause before the next read is doubled."""

_GATHER_COUNT = 2
"""Messages wait only if there are at least this number of jobs behind the head. With fewer, the process may run out of
work."""

_SEALS = linux.F_SEAL_SEAL | linux.F_SEAL_SHRINK | linux.F_SEAL_GROW | linux.F_SEAL_WRITE

_MAX_WARM_CODES = 256
"""A process of warm runs keeps no more pickles of code. Each run with other arguments brings new ones."""

_RETRY_S = 0.1
"""The pause, in seconds, before another attempt to send a large job that waits for room, after there was no memory or
descriptor."""


class TaskProcessEvents(Protocol):
    """Called when a task process sends a message, starts a job or closes its connection."""

    def said(self, process: "TaskProcess", frame: Frame) -> None:
        """The process has sent a frame."""

    def began(self, process: "TaskProcess", assigned: Assigned) -> None:
        """The process is running this job, or will as soon as it takes it."""

    def hung_up(self, process: "TaskProcess") -> None:
        """The process has closed its end of the connection."""

    def misspoke(self, process: "TaskProcess", problem: PeerError) -> None:
        """The process has sent invalid data. No further messages are read."""

    def printed(self, attempt: Attempt, chunk: WriteOutput) -> None:
        """A task printed something."""


class TaskProcess:
    """One task process, from the time before its fork until its end was noticed."""

    def __init__(
        self,
        number: int,
        loop: asyncio.AbstractEventLoop,
        events: TaskProcessEvents,
        *,
        max_output_bytes: int,
        max_code_bytes: int,
    ) -> None:
        """Open the connections. The other ends are in `endpoints`, and must be passed to the forked process.

        Raises:
            OSError: no descriptors are left.
        """
        self.number = number
        self.run = RunId("")
        """The workflow run or the client whose tasks this process runs; empty: it has not run any task yet."""
        self.assigned: deque[Assigned] = deque()
        """The jobs that have not ended, in order. The first one is running."""
        self.task_count = 0
        """The number of jobs that the process has received, without the recalled ones."""
        self.has_ended_any = False
        """Whether any task has ended in this process, successfully or not. A process that has not reached this point is
        not worth replacing."""
        self.stamps: dict[str, int] = {}
        """For a process of warm runs: the state of files from which it has imported."""
        self.alone_until = 0.0
        """The time until which its run gets no second process; 0: it has not needed one yet."""
        self.idle_since = 0.0
        self.idle_until = 0.0
        """The time at which the process ends, if it gets no task before."""
        self.end_reason = ""
        """The reason why the process must end, if the node has decided this."""
        self.has_misspoken = False
        """Whether the reason is that the process has sent invalid data."""
        self.is_ending = False
        """Whether the process gets no further tasks."""
        self.timers: list[asyncio.TimerHandle] = []
        """The timers for further actions if the process does not end in time."""
        self._loop = loop
        self._events = events
        self._max_code_bytes = max_code_bytes
        self._codes: dict[str, None] = {}
        """The digests of the code that the process has."""
        self._code_bytes = 0
        self._must_forget = False
        """Whether the process must drop all code with the next job."""
        self._last_number = 0
        self._is_connected = True
        self._has_hung_up = False
        self._gathering: asyncio.TimerHandle | None = None
        self._gather_s = _GATHER_S
        self._reader = FrameReader(_MAX_FRAME_BYTES)
        with ExitStack() as opened:
            self._jobs = JobQueue()
            opened.callback(self._jobs.close)
            self.progress = Progress()
            opened.callback(self.progress.sent)
            self._talk, talk = map(opened.enter_context, socket.socketpair())
            stdout_reader, stdout = _pipe(opened)
            stderr_reader, stderr = _pipe(opened)
            jobs = self._jobs.endpoint()
            opened.pop_all()
        self.endpoints = Endpoints(jobs, talk.detach(), stdout, stderr, self.progress.detach())
        self.capture = Capture(loop, stdout_reader, stderr_reader, max_output_bytes, self.drain, events.printed)
        self._unsent: deque[memoryview] = deque()
        self._talk.setblocking(False)
        loop.add_reader(self._talk, self._read)

    @property
    def head(self) -> Assigned | None:
        """The running job."""
        return self.assigned[0] if self.assigned else None

    def give(self, assigned: Assigned) -> None:
        """Give the process a job. `assigned.codes` must contain all code of the job, even if it was sent before. All
        values must be inline or in `assigned.files`.

        Raises:
            OSError: there is no memory or descriptor for the job; the process has not received it.
        """
        number = self._last_number + 1
        self._put(number, assigned)
        if self._jobs.is_full:
            self._loop.add_writer(self._jobs, self._flush_jobs)
        assigned.first_number, assigned.process = number, self.number
        count = len(assigned.attempts)
        self._last_number += count
        self.task_count += count
        self.assigned.append(assigned)
        if len(self.assigned) == 1:
            self._begin(assigned)
        for place, attempt in enumerate(assigned.attempts if assigned.stopping else ()):
            if attempt in assigned.stopping:
                self._send(StopAsked(number + place))

    def _put(self, number: int, assigned: Assigned) -> None:
        job, codes = assigned.job, assigned.codes
        new = {digest: code for digest, code in codes.items() if digest not in self._codes}
        new_bytes = sum(map(len, new.values()))
        is_full = self._code_bytes + new_bytes > self._max_code_bytes and bool(self._codes)
        is_forgetting = (
            self._must_forget or is_full or (len(self._codes) > _MAX_WARM_CODES and self.run.startswith(WARM))
        )
        if is_forgetting:
            new, new_bytes = dict(codes), sum(map(len, codes.values()))
        places, filenos = placed(assigned.files) if assigned.files else (None, [])
        self._jobs.put(number, pack(RunTask(number, job, new, is_forgetting, places)), filenos)
        if is_forgetting:
            self._codes.clear()
            self._code_bytes, self._must_forget = 0, False
        self._codes.update(dict.fromkeys(new))
        self._code_bytes += new_bytes
        assigned.new_codes, assigned.is_forgetting = tuple(new), is_forgetting

    def recall(self, *refused: int) -> list[Assigned]:
        """Take back all jobs that the process has not started, and those that it has `refused`."""
        head, numbers = self.head, {*self._jobs.recall(), *refused}
        recalled = [each for each in self.assigned if each.first_number in numbers]
        for each in recalled:
            self.assigned.remove(each)
            for digest in each.new_codes:
                self._codes.pop(digest, None)
                self._code_bytes -= len(each.codes[digest])
            # The process may not have received the order to drop its code.
            self._must_forget = self._must_forget or each.is_forgetting
            if each.timeout is not None:
                each.timeout.cancel()
            each.started_at, each.wall_started_at, each.timeout, each.process = 0.0, 0.0, None, 0
            each.new_codes, each.is_forgetting = (), False
        self.task_count -= sum(len(each.attempts) for each in recalled)
        if not self.assigned:
            self.capture.cancel()
        elif self.assigned[0] is not head:  # It has accepted this job while earlier ones were taken back.
            self._begin(self.assigned[0])
        return recalled

    def settle(self) -> list[Assigned]:
        """Take back all jobs that the process has not started, and read its messages. A remaining job is running."""
        recalled = self.recall()
        self.drain()
        return recalled

    def ended(self, count: int = 1) -> None:
        """This number of tasks of the first job have ended. The process now runs the next task of this job, or the next
        job, which then becomes the first one."""
        self.has_ended_any = True
        head = self.assigned[0]
        head.ended_count += count
        if head.ended_count < len(head.attempts):
            self.capture.begin(head.attempt, head.job.name_of(head.attempt))
            return
        self.assigned.popleft()
        head.process = 0
        if self.assigned:
            self._begin(self.assigned[0])

    def large_value(self, ended: TaskEnded) -> MemoryFile:
        """The large result of a task that has ended. It is in a file that nobody can change any more, or in one that
        the process lends, and fills again when no other process has it (`pickling/file_pool.py`).

        Raises:
            PeerError: there is no such file.
        """
        filenos = self._jobs.sent_back(ended.number)
        parcels = [MemoryFile(fileno, ended.file_bytes) for fileno in filenos]  # Unused parcels close their files.
        try:
            if len(parcels) == 1 and parcels[0].is_in_memory and os.fstat(filenos[0]).st_size >= ended.file_bytes:
                if fcntl.fcntl(filenos[0], fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY:
                    fcntl.fcntl(filenos[0], linux.F_ADD_SEALS, _SEALS)
                return parcels[0]
        except OSError as problem:
            raise PeerError(f"no file in memory: {problem}") from problem
        raise PeerError(f"no file of {ended.file_bytes} bytes")

    def answer(self, call: int, answers: bytes) -> None:
        """Send the answer to a request of its task, as an encoded `StoreAnswers`."""
        self._send(Answered(call, answers))

    def ask_to_stop(self, number: int) -> None:
        """Tell a task that its dag run must stop. The task may or may not have started."""
        self._send(StopAsked(number))

    def drain(self) -> None:
        """Read all messages and notes of the process."""
        left_bytes = unread_bytes(self._talk.fileno()) if self._is_connected else 0
        while left_bytes > 0 and self._is_connected:  # It may never be empty, because a task may write forever.
            left_bytes -= self._read_once()
        try:
            self._look()
        except PeerError as problem:
            self._events.misspoke(self, problem)

    def _look(self) -> None:
        """Read the notes of the process. It may have started another pack in the meantime, and sent all notes of this
        one.

        Raises:
            PeerError: the notes are invalid.
        """
        head = self.head
        if head is None or not isinstance(head.job, GroupJob) or not self._is_connected:
            return
        noted = pack_results.look(self.progress)
        if noted is not None and noted.number <= head.number:
            self._events.said(self, noted)

    def hang_up(self) -> None:
        """Close the sockets, so that the process ends after its current jobs. Its output is still read."""
        if not self._is_connected:
            return
        self._is_connected = False
        if self._gathering is not None:
            self._gathering.cancel()
        self._loop.remove_reader(self._talk)
        self._loop.remove_writer(self._talk)
        self._loop.remove_writer(self._jobs)
        self._talk.close()
        self._jobs.close()
        self.progress.close()

    def _begin(self, assigned: Assigned) -> None:
        self.capture.begin(assigned.attempt, assigned.job.name_of(assigned.attempt))
        self._events.began(self, assigned)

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

    def _send(self, frame: Frame) -> None:
        """Send a frame, or the part of it for which there is room. If the process is gone, this will soon be
        reported."""
        if not self._is_connected:
            return
        is_waiting = bool(self._unsent)
        self._unsent += map(memoryview, pieces(frame))
        if not is_waiting and not self._write():
            self._loop.add_writer(self._talk, self._flush)

    def _flush(self) -> None:
        if self._write():
            self._loop.remove_writer(self._talk)

    def _write(self) -> bool:
        """Write what there is room for. Returns whether nothing is left."""
        unsent = self._unsent
        try:
            while unsent:
                unsent[0] = unsent[0][self._talk.send(unsent[0]) :]
                if not unsent[0]:
                    unsent.popleft()
        except BlockingIOError:
            return False
        except OSError:  # The process is gone. The other direction will report this soon.
            unsent.clear()
        return True

    # --- listening ---

    def _read(self) -> None:
        if self._hear():
            self._loop.remove_reader(self._talk)
            self._gather()

    def _gather(self) -> None:
        """Read the next messages after a pause, together with those of other processes: all are read at multiples of
        the pause."""
        at = round(self._loop.time() / self._gather_s + 1) * self._gather_s
        self._gathering = self._loop.call_at(at, self._gathered)

    def _gathered(self) -> None:
        self._gathering = None
        if self._hear():
            self._gather()
        elif self._is_connected and not self._has_hung_up:
            self._loop.add_reader(self._talk, self._read)

    def _hear(self) -> bool:
        """Read the available messages. Returns whether the next ones may wait."""
        head = self.head
        heard_bytes = self._read_once()
        self._gather_s = min(2 * self._gather_s, _GATHER_MOST_S) if heard_bytes < _GATHER_BYTES else _GATHER_S
        is_next = self.head is not head  # Otherwise its task may have sent a request, and may send more.
        may_wait = self._gathering is None and self._is_connected and not self._has_hung_up
        return is_next and may_wait and len(self.assigned) > _GATHER_COUNT

    def _read_once(self) -> int:
        """Read the available messages. Returns their size."""
        try:
            data = self._talk.recv(READ_BYTES)
        except BlockingIOError:
            return 0
        except OSError:
            data = b""
        if not data:
            self._has_hung_up = True
            self._loop.remove_reader(self._talk)
            self._events.hung_up(self)
            return 0
        try:
            for frame in self._reader.feed(data):
                self._events.said(self, frame)
        except PeerError as problem:
            with suppress(PeerError):
                self._look()
            self._events.misspoke(self, problem)
        return len(data)


def _pipe(opened: ExitStack) -> tuple[int, int]:
    ends = os.pipe()
    for end in ends:
        opened.callback(os.close, end)
    return ends
