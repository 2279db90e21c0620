"""Which task process gets which job, and when a job is taken back.

Jobs beyond the slots wait in the processes of their run, which start the next one without asking the node. If such a
job must wait while another process is idle, it is moved there.
"""

import asyncio
import errno
import math
from collections import deque
from collections.abc import Callable, Sequence

from meshflow.event_log import log_problem
from meshflow.ids import RunId
from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.pool import Pool
from meshflow.processes.supervisor.task_process import TaskProcess
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.system.error_analysis import classify_error
from meshflow.system.usage import ProcessClock
from meshflow.values.pending_file import PendingFile

_TRANSIENT = (
    errno.EMFILE,
    errno.ENFILE,
    errno.ENOBUFS,
    errno.ENOMEM,
    errno.EAGAIN,
    errno.ETOOMANYREFS,
)
"""Temporary errors of this host. The task is not responsible for them."""

_PAUSE_S = 1.0


_MAX_QUEUED = 128
"""The maximum number of jobs behind the running one. The socket to a process always has room for them, and a process
needs no more while a node is slow to answer."""

_SECOND_PROCESS_S, _SHORT_S = 0.15, 0.03
"""A process with large packages costs as much as several short tasks. So while the tasks of a run are short, it gets a
second one only after this time. Waiting for a CPU does not count, because a second process would wait too."""

_MIN_CHECK_S = 0.005

_MANY_ROWS = 64
"""A run with a map of so many rows is not small, and gets a second process at once."""


class Allocator:
    """The jobs, and the processes that run them."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        pool: Pool,
        refuse: Callable[[Assignment, Outcome], None],
        hand_back: Callable[[Assignment], None],
    ) -> None:
        """`refuse` is called with each job that cannot start, and the reason; `hand_back` with each job whose input
        was lost."""
        self.waiting: deque[Assignment] = deque()
        """The jobs that no process has."""
        self.busy: dict[int, TaskProcess] = {}
        """The processes with jobs, by their numbers."""
        self.shortage = Shortage(loop, self.place)
        self._loop = loop
        self._pool = pool
        self._refuse = refuse
        self._hand_back = hand_back
        self._slots: float = math.inf
        self._checked: object = None
        """The dag run and the tenant of the last job. Whether packages have changed is checked once for each."""
        self._is_closed = False
        self._is_settling = False  # While a process is being settled, it must not get new jobs.

    def close(self) -> None:
        """Assign no more jobs."""
        self._is_closed = True
        self.shortage.close()

    def resize(self, slots: int) -> None:
        """Set the maximum number of busy processes. Running tasks continue. Before the first call there is no limit."""
        self._slots = slots
        for process in list(self.busy.values()):
            if 0 <= slots - len(self.busy) <= len(self.waiting):
                break
            # Surplus processes get no more jobs. If there are more slots now, queued jobs may start elsewhere.
            self.recall(process)
        self.place()

    def requeue(self, recalled: Sequence[Assignment]) -> None:
        """Put recalled jobs at the front of the queue."""
        for each in reversed(recalled):
            if outcome := each.pending_kills.get(each.attempt):
                self._refuse(each, outcome)
            else:
                self.waiting.appendleft(each)

    def recall(self, process: TaskProcess, *refused: int) -> None:
        """Take back the jobs that a process has not started, so that any free process can run them."""
        self.requeue(process.recall(*refused))
        self.release(process)

    def settle(self, process: TaskProcess) -> list[Assignment]:
        """Take back the jobs that a process has not started, and read its messages."""
        self._is_settling = True
        try:
            recalled = process.settle()
        finally:
            self._is_settling = False
        self.release(process)
        return recalled

    def release(self, process: TaskProcess) -> None:
        """Mark a process without jobs as idle."""
        if process.assignments or self.busy.pop(process.number, None) is None or process.is_ending:
            return
        self._pool.release(process)

    def place(self) -> None:
        """Assign waiting jobs to processes. While a slot is free, also move jobs that wait behind others."""
        if self._is_closed or self._is_settling:
            return
        if not self.waiting and len(self.busy) < self._slots:
            longest = max(self.busy.values(), key=lambda each: len(each.assignments), default=None)
            if longest is not None and len(longest.assignments) > 1 and not longest.is_alone:
                self.recall(longest)
        while self.waiting:
            for assignment in self.waiting:
                if assignment.is_prepared and not assignment.awaits_input:  # A build may take an hour.
                    break
            else:
                return
            process = None
            pending = assignment.pending_input if assignment.files else None
            try:
                process = self._next_process(assignment, pending)
                if pending is not None and (process is None or process.original is not pending):
                    if process is not None and process.number not in self.busy:
                        self._pool.release(process)
                    self._await_input(assignment, pending)
                    continue
                if process is None:
                    return
                self.busy[process.number] = process
                process.give(assignment)
            except OSError as problem:
                if process is not None:
                    self.release(process)
                if self.shortage.note_error(problem):
                    return
                step = "given the task" if process else "started"
                summary = f"the task process could not be {step}: {problem}"
                self._refuse(assignment, Outcome(Cause.CRASHED, summary, error=classify_error(problem)))
            self.waiting.remove(assignment)

    def _await_input(self, assignment: Assignment, file: PendingFile) -> None:
        """Let a job wait for the file of its input, because it cannot have the original."""

        def ended() -> None:
            assignment.awaits_input = False
            if not file.is_complete and assignment in self.waiting:
                self.waiting.remove(assignment)
                self._hand_back(assignment)
            self.place()

        assignment.awaits_input = True
        file.write(ended)

    def note_split(self, process: TaskProcess, row_count: int) -> None:
        """A process has split the list of a map."""
        if row_count >= _MANY_ROWS:
            process.is_alone = False

    def _sole_process(self, run: RunId) -> TaskProcess | None:
        """The only process of a run, if its next job should wait there for a moment although a slot is free."""
        own = [process for process in self.busy.values() if process.run == run]
        if (
            len(own) != 1
            or own[0].is_ending
            or _is_calling(own[0])
            or len(own[0].assignments) > _MAX_QUEUED
            or not self._pool.is_costly(own[0])
        ):
            return None
        (process,) = own
        if process.is_alone is None:
            now, process.is_alone = self._loop.time(), True
            clock = ProcessClock(self._pool.process_id(process), now)
            process.timers.append(self._loop.call_later(_SHORT_S, self._check_delay, process, clock, now))
        return process if process.is_alone else None

    def _check_delay(self, process: TaskProcess, clock: ProcessClock, since: float) -> None:
        """Allow a second process if the first has worked for long enough, or if its running task is not short."""
        now = self._loop.time()
        worked_s = clock.passed_s(now)
        task_s = (now - process.head.started_at) * worked_s / (now - since) if process.head else 0.0
        if (rest_s := min(_SECOND_PROCESS_S - worked_s, _SHORT_S - task_s)) > 0:
            pause_s = max(rest_s, _MIN_CHECK_S)
            process.timers.append(self._loop.call_later(pause_s, self._check_delay, process, clock, since))
        else:
            process.is_alone = False
            self.place()

    def _next_process(self, assignment: Assignment, original: PendingFile | None) -> TaskProcess | None:
        """The process for the next job: an idle one, a new one, or the one of its tenant with the fewest jobs. None:
        this job and all behind it wait. Otherwise, a run with many jobs would keep other runs from starting.

        Raises:
            OSError: a new process cannot be created.
        """
        run = assignment.tenant
        if (checked := (assignment.job.attempt.run, run)) != self._checked:
            self._checked = checked
            self._pool.check(run, assignment.profile)
        needs = assignment.job.needs
        if (needs.devices or needs.units) and not self._pool.free_devices(run, needs):
            return None
        if len(self.busy) < self._slots:
            if needs == NO_NEEDS and (only := self._sole_process(run)) is not None:
                return only
            is_possible = not self.shortage.is_active or self._pool.has_idle(run)
            return self._pool.acquire(run, assignment.profile, needs, original) if is_possible else None
        if len(self.busy) > self._slots:
            return None
        next_process, count = None, _MAX_QUEUED + 1
        for process in self.busy.values():
            if process.run != run or process.is_ending or self._pool.is_expired(process):
                continue
            if len(process.assignments) < count and not _is_calling(process):
                next_process, count = process, len(process.assignments)
        return next_process


def _is_calling(process: TaskProcess) -> bool:
    return bool(process.assignments) and process.assignments[0].is_calling


class Shortage:
    """A temporary lack of file descriptors, memory or processes on the host, during which jobs wait. `retry` is called
    when it may be over."""

    def __init__(self, loop: asyncio.AbstractEventLoop, retry: Callable[[], None]) -> None:
        self._loop = loop
        self._retry = retry
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_active(self) -> bool:
        """Whether there was such a shortage a moment ago."""
        return self._timer is not None

    def note_error(self, problem: OSError) -> bool:
        """Whether this error is temporary. If so, it is reported, and the failed action must be repeated at
        `retry`."""
        if problem.errno not in _TRANSIENT:
            return False
        if self._timer is None:
            log_problem(f"tasks wait, because no task process can accept them: {problem}")
            self._timer = self._loop.call_later(_PAUSE_S, self._end)
        return True

    def close(self) -> None:
        """Cancel the next call of `retry`."""
        if self._timer is not None:
            self._timer.cancel()

    def _end(self) -> None:
        self._timer = None
        self._retry()
