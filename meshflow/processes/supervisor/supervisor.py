"""Runs the tasks of a node in its task processes (`pool.py`, `allocation.py`), and reports their ends.

The caller decides with `resize` how many tasks run at the same time, because a task that waits for others frees its
slot.

Invariants:
1. Every task that was started and not recalled is finished exactly once, after all its output was passed on.
2. If a task was killed, or its process died, it is finished only when its process and everything that it has started
   are dead.
3. Processes that a successful task has left running continue until the node ends, and its threads continue for a
   minute. Its process gets no further task, because their output and actions could not be distinguished. The same is
   true for a process that a task has changed permanently.
4. A task process is never trusted. The worst that it can do to the node is to end.

All calls and callbacks belong to the thread of the event loop.
"""

import asyncio
import math
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from signal import SIGKILL, SIGTERM
from typing import Protocol

from meshflow.errors import PeerError, UsageError
from meshflow.processes.ipc import pack_results
from meshflow.processes.ipc.frames import (
    Downloaded,
    Frame,
    ImportReport,
    NotStarted,
    Reply,
    SignalRequest,
    StopRequest,
    StoreCall,
    TaskEnded,
    TasksCompleted,
)
from meshflow.processes.supervisor import split
from meshflow.processes.supervisor.allocation import Allocator
from meshflow.processes.supervisor.assignment import Assignment
from meshflow.processes.supervisor.caller_grace import end_request, has_returned
from meshflow.processes.supervisor.launcher import ProcessExit
from meshflow.processes.supervisor.pool import Pool, SupervisorSettings
from meshflow.processes.supervisor.preparation import Preparation
from meshflow.processes.supervisor.task_process import TaskProcess
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.client_messages import AskVitals, StoreAnswers, Vitals
from meshflow.protocol.dependencies import UNKNOWN
from meshflow.protocol.folders import OPEN_FOLDER
from meshflow.protocol.jobs import BatchJob, ChainJob, GroupJob, InstanceJob, Job, SingleJob, TaskJob
from meshflow.protocol.messages import Completed, Finished, Output, Returned
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, ErrorInfo, ErrorKind, Note, Outcome, Topic, timed_out
from meshflow.protocol.records import State, Usage, Value
from meshflow.protocol.requests import (
    Answer,
    CreateRun,
    ExpectLookups,
    ExtendField,
    GetBlob,
    GetField,
    LoadRun,
    PutBlob,
    Request,
    SetFields,
    WriteOutput,
)
from meshflow.protocol.software import Fit
from meshflow.protocol.structs import replace
from meshflow.protocol.suspension import AWAIT_SUSPENDABLE, EXCLUDE_WAITS
from meshflow.protocol.task_calls import AWAIT_CALLS, CALL, END_CALLS
from meshflow.system.error_analysis import classify_error, exit_error, with_error_output
from meshflow.system.memory_file import MemoryFile
from meshflow.values.pending_file import PendingFile

_DISCONNECT_S = 1.0
"""The time between the end of a connection and the end of its process, in seconds. Normally the process ends at
once."""

_NO_FILES: Mapping[str, MemoryFile] = {}

_MAX_DEATHS = 3
"""A job fails after this number of processes have died that had it as their next job, but had not started it."""

_OUT_OF_MEMORY_S = 0.5
"""The time to clean up for a task that is ended for its memory, which may still grow."""

_NODE_STOPPED = Outcome(Cause.KILLED, "the node was stopped")

_END_STATES = (State.COMPLETED, State.STOPPED, State.ABORTED, State.FAILED, State.QUEUED, State.SKIPPED)

TaskRequest = GetField | SetFields | ExtendField | GetBlob | PutBlob | LoadRun | CreateRun | ExpectLookups
"""The requests that a task may send to a store. The blobs are those of the result cache. Only the loader of a
scheduled run may use a record."""


class SupervisorEvents(Protocol):
    """Called about running tasks. After the end of an attempt, there are no more calls for it."""

    def reported(self, report: Completed | Output | Returned) -> None:
        """Attempts of a pack completed, a task printed something, or a job is returned: the rest of a batch of calls
        that takes long, or an attempt behind others in a chain."""

    def signal(
        self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: bytes | None
    ) -> None:
        """The task has sent a request to its run. It must be answered with `Supervisor.answer`."""

    def store_request(self, attempt: Attempt, call: int, request: Request | ExpectLookups) -> None:
        """The task has sent a request to the store. It must be answered with `Supervisor.answer`."""

    def differs(self, job: Job, fit: Fit) -> None:
        """The packages for a job differ from those of its submitter. If it is refused, `Returned` follows."""

    def finished(self, finished: Finished, result: MemoryFile | None = None, *, persist: bool = False) -> None:
        """The attempt has ended. Its rows are inline, whatever their size, or parts of `result` or of its inputs. The
        value of another task is inline, unless it is in `result`. `persist` is that of its job."""

    def passed_on(self, finished: Finished, result: MemoryFile) -> None:
        """An attempt has completed with a large result, with which its chain continues. The end must be reported at
        once, before the end of the next task."""

    def terminated(self, finished: Finished) -> None:
        """The attempt has failed, because a program other than the node has ended its process with SIGTERM, or
        perhaps its fork server."""


class Supervisor:
    """Runs tasks in separate processes."""

    def __init__(
        self, settings: SupervisorSettings, node_name: str, loop: asyncio.AbstractEventLoop, events: SupervisorEvents
    ) -> None:
        """`node_name` is the `worker_hostname` that tasks see."""
        self._settings = settings
        self._loop = loop
        self._events = events
        self._pool = Pool(settings, node_name, loop, self)
        self._allocator = Allocator(loop, self._pool, self._refuse, self.hand_back)
        self.preparation = Preparation(settings.environments, loop, self._allocator, self)
        self._jobs: dict[Attempt, Assignment] = {}
        """The jobs that were started and have not finished."""
        self.store_calls: dict[tuple[Attempt, int], None] = {}
        """The requests of tasks that wait for the store."""
        self.on_download: Callable[[str, int, float], None] = lambda *_: None
        """Gets the fields of each `Downloaded`."""

    @property
    def pool(self) -> Pool:
        """Its task processes."""
        return self._pool

    @property
    def process_ids(self) -> tuple[int, ...]:
        """The task processes that exist now."""
        return self._pool.process_ids

    @property
    def pids(self) -> dict[Attempt, int]:
        """The process of each attempt that was started; 0: it waits for one."""
        pids = {number: self._pool.process_id(process) for number, process in self._allocator.busy.items()}
        return {attempt: pids.get(assignment.process, 0) for attempt, assignment in self._jobs.items()}

    @property
    def progress(self) -> tuple[tuple[Attempt, float, float], ...]:
        """What the running tasks have passed to `context.progress`, as in `NodeStatus`. Clients decode only finite
        numbers, so any other total counts as unknown, and any other count is left out."""
        found = []
        for process in self._allocator.busy.values():
            done, total, number = process.progress.reported
            if number and (head := process.head) is not None and head.number == number and math.isfinite(done):
                found.append((head.attempt, done, total if math.isfinite(total) else 0.0))
        return tuple(found)

    @property
    def is_busy(self) -> bool:
        """Whether it has a job."""
        return bool(self._jobs)

    def warm(self, count: int) -> None:
        """Keep at least this number of processes ready. Missing ones are forked in the background."""
        self._pool.warm(count)

    def resize(self, slots: int) -> None:
        """Set the maximum number of running tasks. Tasks that run already continue. Before the first call there is no
        limit."""
        self._allocator.resize(slots)

    def start(
        self, job: Job, codes: Mapping[str, bytes], files: Mapping[str, MemoryFile] = _NO_FILES, room_bytes: int = 0
    ) -> None:
        """Run `job` as soon as there is a slot for it. All its values must be inline or in `files`. `codes` is
        `{digest: bytes}` for the code that it needs. While descriptors, memory or processes are scarce, it waits. If it
        cannot be sent to a process for another reason, or three processes died before they started it, it finishes as
        FAILED, but never before this method returns. `room_bytes` is as in `RunTask`."""
        if isinstance(job, ChainJob) and job.profile and self.preparation.lacks_environment(job):
            for attempt in job.attempts[1:]:
                self._events.reported(Returned(attempt))
            job = job.single(0)
        assignment = Assignment(job, codes, files, room_bytes)
        assert self._jobs.keys().isdisjoint(assignment.attempts), job.attempt
        self._jobs.update(dict.fromkeys(assignment.attempts, assignment))
        self._allocator.waiting.append(assignment)
        if job.profile:
            self.preparation.begin(assignment)
        self._allocator.place()

    def recall(self, attempts: Sequence[Attempt]) -> list[Attempt]:
        """Take back those of the attempts that have not started, and return them. There are no more events for them."""
        wanted = dict.fromkeys(attempts)
        for process in list(self._allocator.busy.values()):
            if any(each.attempt in wanted for each in process.assignments):
                self._allocator.recall(process)
        recalled = [attempt for each in self._allocator.waiting if each.attempt in wanted for attempt in each.attempts]
        for each in [each for each in self._allocator.waiting if each.attempt in wanted]:
            self._allocator.waiting.remove(each)
        for attempt in recalled:
            del self._jobs[attempt]
        self._allocator.place()
        return recalled

    def halt(self, attempts: Sequence[Attempt]) -> None:
        """Let the running packs and chains of these attempts start no further task. `recall` must follow."""
        for attempt in attempts:
            if attempt in self._jobs:
                self._jobs[attempt].is_halted = True
        for process in list(self._allocator.busy.values()):
            if any(each.is_halted for each in process.assignments):
                self._allocator.requeue(self._allocator.settle(process))
                if (head := process.head) and head.is_halted and isinstance(head.job, GroupJob):
                    process.progress.halt(head.first_number)

    def answer(self, attempt: Attempt, call: int, result: Answer, error: str = "") -> None:
        """Answer a signal or a store request of a task. An attempt that has ended needs no answer."""
        self.store_calls.pop((attempt, call), None)
        process = self._process_of(attempt)
        if process is None:
            return
        try:
            answers = wire.encode(StoreAnswers(call, (result,), error), is_sound=True)
        except UsageError as problem:
            answers = wire.encode(StoreAnswers(call, (None,), f"the answer cannot be handed on: {problem}"))
        process.caller_grace.note_answer(call, error)
        process.send(Reply(call, answers))
        assignment = self._jobs[attempt]
        if call == assignment.untimed_call and not process.kill_outcome:
            self._start_timeout(assignment, assignment.timeout_left_s)

    def notify_stopping(self, attempt: Attempt) -> None:
        """Tell a task that its dag run must stop."""
        assignment = self._jobs.get(attempt)
        if assignment is None:
            return
        assignment.stopping |= {attempt}
        if process := self._process_of(attempt):
            process.send(StopRequest(assignment.first_number + assignment.attempts.index(attempt)))
            if isinstance(assignment.job, ChainJob) and attempt != assignment.attempt:  # Its later tasks do not start.
                split.divide(self._loop, process, assignment, partial(self._divide, assignment))

    def vitals(self, ask: AskVitals, then: Callable[[Vitals], object]) -> None:
        """Call `then` soon with the answer."""
        from meshflow.processes.supervisor.vitals import read_vitals  # A node starts without it.

        def answer(found: Vitals) -> None:
            then(found if self._running_pid(ask.attempt) else Vitals(ask.number))

        if pid := self._running_pid(ask.attempt):
            read_vitals(ask.number, pid, answer)
        else:
            then(Vitals(ask.number))

    def kill(
        self, attempt: Attempt, outcome: Outcome, grace_s: float, *, with_stack: bool = False, is_abrupt: bool = False
    ) -> None:
        """End a task and all processes that it started: SIGTERM, and SIGKILL after `grace_s`. It then finishes as
        FAILED with `outcome`, whatever it does after the signal. For a task that is already being killed, this has no
        effect. `with_stack`: the details say where the task was. `is_abrupt`: there is no SIGTERM."""
        if process := self._process_of(attempt):
            if process.kill_outcome and attempt == self._jobs[attempt].attempt:
                self._jobs[attempt].pending_kills = {**self._jobs[attempt].pending_kills, attempt: outcome}
                process.caller_grace.revoke()
                if is_abrupt:  # It is suspended in its clean-up.
                    process.kill_outcome = outcome
                    self._pool.kill(process)
                return
            self._pool.suspect_hang(process)
            self._allocator.requeue(self._allocator.settle(process))
        assignment = self._jobs.get(attempt)
        if assignment is None:  # The attempt has just ended.
            return
        process = self._process_of(attempt)
        if process is None:
            self._allocator.waiting.remove(assignment)
            assignment.pending_kills = {**assignment.pending_kills, attempt: outcome}
            self._allocator.requeue(self._singles(assignment, 0))
        elif attempt == assignment.attempt:
            process.kill_outcome = outcome
            process.progress.halt(assignment.first_number)  # The task may still end normally.
            self._allocator.requeue(self._singles(assignment, assignment.ended_count + 1))
            if is_abrupt:
                self._pool.kill(process)
            elif with_stack and (pid := self._pool.process_id(process)):
                self._terminate_with_stack(process, pid, grace_s)
            else:
                self._pool.terminate(process, grace_s)
        else:
            assignment.pending_kills = {**assignment.pending_kills, attempt: outcome}
            split.divide(self._loop, process, assignment, partial(self._kill_pending, assignment, attempt, grace_s))
        self._allocator.place()

    def _terminate_with_stack(self, process: TaskProcess, pid: int, grace_s: float) -> None:
        from meshflow.processes.supervisor.vitals import read_stack  # A node starts without it.

        def terminate(stack: str) -> None:
            if process.kill_outcome and process.number in self._allocator.busy:
                process.kill_outcome = replace(process.kill_outcome, details=stack)
                self._pool.terminate(process, grace_s)

        self._pool.withdraw(process)
        read_stack(pid, terminate)

    def check_memory(self, limit_bytes: int, *, spares_last: bool) -> None:
        """End a task if all together use more than the limit. `spares_last`: unless no other one runs."""
        busy = [(each, each.head) for each in self._allocator.busy.values() if each.head]
        busy = [(process, head) for process, head in busy if self._pool.process_id(process)]
        if len(busy) <= spares_last or any(process.kill_outcome for process, _ in busy):
            return
        from meshflow.processes.supervisor.memory_watch import Running, find_victim  # A node starts without it.

        tasks = [
            Running(self._pool.process_id(each), head.job.needs.memory_bytes, each.shared_bytes) for each, head in busy
        ]
        if (victim := find_victim(tasks, limit_bytes)) is not None:
            process, head = busy[victim.place]
            outcome = Outcome(Cause.OUT_OF_MEMORY, victim.reason)
            self.kill(head.attempt, outcome, _OUT_OF_MEMORY_S)
            if process.kill_outcome is outcome:
                process.oom_bytes = victim.used_bytes

    def _kill_pending(self, assignment: Assignment, attempt: Attempt, grace_s: float, started_count: int) -> None:
        """It is now known which tasks of a pack the process has started. The attempt either runs by now, or never
        starts."""
        self._divide(assignment, started_count)
        if attempt in assignment.attempts:
            self.kill(attempt, assignment.pending_kills[attempt], grace_s)

    async def close(self, grace_s: float) -> None:
        """End all processes, and with them everything that tasks have left running. Tasks that still run are killed,
        with `grace_s` to clean up."""
        self._allocator.close()
        for process in list(self._allocator.busy.values()):
            self._allocator.requeue(self._allocator.settle(process))
            if process.head is not None:
                self.kill(process.head.attempt, _NODE_STOPPED, grace_s)
        while self._allocator.waiting:
            self._refuse(self._allocator.waiting.popleft(), _NODE_STOPPED)
        await self.preparation.close()
        await self._pool.close(grace_s)

    # --- who runs what ---

    def _process_of(self, attempt: Attempt) -> TaskProcess | None:
        """The process that has an attempt; None: the attempt waits, or has ended."""
        assignment = self._jobs.get(attempt)
        return None if assignment is None else self._allocator.busy.get(assignment.process)

    def _running_pid(self, attempt: Attempt) -> int:
        """That of the process which runs an attempt now; 0: there is none."""
        process = self._process_of(attempt)
        if process is None:
            return 0
        process.drain()
        is_running = process.head is not None and process.head.attempt == attempt
        return self._pool.process_id(process) if is_running else 0

    def _singles(self, assignment: Assignment, start: int) -> list[Assignment]:
        """Divide a pack into single tasks, beginning at a place. In a chain, only the first of them can be a single
        task; those behind it are returned to their owner."""
        if assignment.is_halted:
            self._cut(assignment, start)
            return []
        job, places = assignment.job, range(start, len(assignment.attempts))
        if isinstance(job, ChainJob):
            self._cut(assignment, max(1, start))
            places = range(start, min(1, len(assignment.attempts)))
        jobs = [job.single(place) if isinstance(job, GroupJob) else job for place in places]
        singles = [Assignment(each, assignment.codes, assignment.files) for each in jobs]
        for each in singles:
            each.stopping, each.pending_kills, each.may_repeat = (
                assignment.stopping,
                assignment.pending_kills,
                assignment.may_repeat,
            )
            each.is_prepared, each.interpreter = assignment.is_prepared, assignment.interpreter
            each.original = assignment.original
            self._jobs[each.attempt] = each
        assignment.attempts = assignment.attempts[:start]
        return singles

    def _cut(self, assignment: Assignment, start: int) -> None:
        """End a chain before a place."""
        cut, assignment.attempts = assignment.attempts[start:], assignment.attempts[:start]
        for attempt in cut:
            del self._jobs[attempt]
            self._events.reported(Returned(attempt))

    def _divide(self, assignment: Assignment, started_count: int) -> None:
        """A job takes long. The tasks of a pack that have not started are given to free processes, and the calls of a
        batch are returned to their client."""
        if process := self._allocator.busy.get(assignment.process):
            process.drain()
        if not assignment.process:  # All its tasks have ended.
            return
        if isinstance(assignment.job, BatchJob) and started_count < len(assignment.job.calls):
            self._events.reported(Returned(assignment.attempt, started_count=started_count))
        self._allocator.requeue(self._singles(assignment, started_count))
        self._allocator.place()

    # --- what is heard of jobs that wait for their Python (PreparationEvents) ---

    def differs(self, job: Job, fit: Fit) -> None:
        """See `SupervisorEvents`."""
        self._events.differs(job, fit)

    def hand_back(self, assignment: Assignment) -> None:
        """A job is returned to its owner."""
        self._cut(assignment, 0)

    def cannot_load(self, assignment: Assignment, reason: str) -> None:
        """A job fails on this node."""
        self._refuse(assignment, Outcome(Cause.UNLOADABLE, reason))

    def _start_in_environment(self, tried: Assignment) -> None:
        """Start a job again that could not do without its environment. For its owner, this is the same attempt."""
        assert tried.original is not None
        if tried.timeout is not None:
            tried.timeout.cancel()
        if tried.is_halted:
            self._jobs.pop(tried.original.attempt, None)
            self._events.reported(Returned(tried.original.attempt))
            return
        assignment = Assignment(tried.original, tried.codes, tried.files, stopping=tried.stopping)
        self._jobs[assignment.attempt] = assignment
        self._allocator.waiting.appendleft(assignment)
        self.preparation.choose_interpreter(assignment)

    # --- what is heard of processes (PoolEvents) ---

    def died(self, process: TaskProcess, end: ProcessExit) -> None:
        """A process is dead, or could not be started. Other processes get the jobs that it has not started."""
        is_shortage = end.refused is not None and self._allocator.shortage.note_error(end.refused)
        recalled = self._allocator.settle(process)
        lost = list(process.assignments)
        if lost:
            process.capture.end()
        elif recalled and not is_shortage:
            # Without this limit, processes that end before they start the job would follow each other forever.
            recalled[0].death_count += 1
            python = recalled[0].interpreter.python if recalled[0].interpreter else ""
            if recalled[0].death_count == _MAX_DEATHS and python:
                self.cannot_load(recalled.pop(0), f"{python} cannot run tasks; the log of this node says why")
            elif recalled[0].death_count == _MAX_DEATHS:
                lost.append(recalled.pop(0))
        self._allocator.requeue(recalled)
        self._allocator.busy.pop(process.number, None)
        for each in lost:  # There are several if it has continued after invalid data, or if a task has stolen a job.
            if each.original is not None and not process.kill_outcome:
                self._start_in_environment(each)
                continue
            # If a pack has sent invalid data, its tasks run again one by one, which shows the responsible one. The jobs
            # behind it are not responsible.
            runs_again = each.may_repeat and (
                process.has_protocol_error if isinstance(each.job, GroupJob) else each is not lost[0]
            )
            if not runs_again:
                self._allocator.requeue(self._singles(each, each.ended_count + 1))
                is_foreign = end.code == -SIGTERM or end.is_server_lost
                report = self._events.terminated if is_foreign and not process.kill_outcome else self._events.finished
                self._finish(each, _kill_outcome(process, each) or _exit_outcome(end), report, process.oom_bytes)
                continue
            if each.timeout is not None:
                each.timeout.cancel()
            self._allocator.requeue(self._singles(each, each.ended_count))
        self._allocator.place()

    # --- what is heard from tasks (TaskProcessEvents) ---

    def printed(self, attempt: Attempt, chunk: WriteOutput) -> None:
        """A task printed something."""
        if (assignment := self._jobs.get(attempt)) is not None and assignment.original is not None:
            assignment.has_dropped_output = True
        else:
            self._events.reported(Output(attempt, chunk))

    def disconnected(self, process: TaskProcess) -> None:
        """A process has closed its connection. Either it has died, which will be reported at once, or its task has
        closed the socket by mistake."""
        if not process.is_ending:
            self._pool.withdraw(process)
            self._allocator.recall(process)
            problem = "closed its connection to the node"
            process.timers.append(self._loop.call_later(_DISCONNECT_S, self._kill_faulty, process, problem))
            self._allocator.place()

    def protocol_error(self, process: TaskProcess, problem: PeerError) -> None:
        """A process has sent invalid data."""
        process.has_protocol_error = not process.kill_outcome
        self._kill_faulty(process, f"sent invalid data: {problem}")
        self._allocator.recall(process)
        process.disconnect()
        self._allocator.place()

    def started(self, process: TaskProcess, assignment: Assignment) -> None:
        """A task has started."""
        assignment.started_at, assignment.wall_started_at = self._loop.time(), time.time()
        match assignment.job:
            case TaskJob(timeout_s=limit_s) | InstanceJob(timeout_s=limit_s) | BatchJob(timeout_s=limit_s) if (
                limit_s is not None
            ):
                self._start_timeout(assignment, limit_s)
            case GroupJob() | BatchJob(calls=[_, _, *_]):
                pid = self._pool.process_id(process)
                expects_large = isinstance(assignment.job, ChainJob) and assignment.job.expects_large
                split.watch(self._loop, process, assignment, pid, partial(self._divide, assignment), expects_large)

    def _start_timeout(self, assignment: Assignment, left_s: float) -> None:
        assert isinstance(assignment.job, SingleJob | BatchJob), assignment.job
        how = (assignment.attempt, timed_out(assignment.job.timeout_s or 0.0), self._settings.kill_grace_s)
        assignment.timeout = self._loop.call_later(left_s, partial(self.kill, *how, with_stack=True))

    def _pause_timeout(self, assignment: Assignment, call: int) -> None:
        if assignment.timeout is not None and not assignment.timeout.cancelled():
            assignment.timeout.cancel()
            assignment.timeout_left_s = assignment.timeout.when() - self._loop.time()
            assignment.timeout = None
            assignment.untimed_call = call

    def received(self, process: TaskProcess, frame: Frame) -> None:
        """A process has sent a frame.

        Raises:
            PeerError: the frame is not allowed now.
        """
        head = process.head
        match frame:
            case TaskEnded(number=number) if head is not None and number == head.number:
                self._task_ended(process, head, frame)
            case TasksCompleted():
                self._tasks_completed(process, frame)
            case NotStarted(number=number, is_last=True):
                self._replace_outdated(process, number)
            case NotStarted(number=number):
                self._not_started(process, number)
            case ImportReport(modules, is_tainted, stamps) if head is not None:
                process.stamps.update(stamps)
                self._pool.learn(head.profile, modules, is_tainted)
            case Downloaded(host, size_bytes, took_s):
                self.on_download(host, size_bytes, took_s)
            case SignalRequest(number, call, action, encoded, data):
                arguments = wire.decode_value(encoded)
                if not isinstance(arguments, dict):
                    raise PeerError(f"the arguments of signal {action!r} are no dict")
                if head is not None and number == head.number:
                    if action in (CALL, AWAIT_CALLS, AWAIT_SUSPENDABLE, END_CALLS, EXCLUDE_WAITS):
                        self._call_signal(process, head, call, action, arguments)
                    else:
                        if action == OPEN_FOLDER:  # The server may be away for days.
                            self._pause_timeout(head, call)
                        self._events.signal(head.attempt, call, action, arguments, data)
            case StoreCall(number, call, encoded):
                request = wire.decode(TaskRequest, encoded)
                assert isinstance(request, TaskRequest), request
                if head is not None and number == head.number:
                    self.store_calls[head.attempt, call] = None
                    self._events.store_request(head.attempt, call, request)
            case _:
                raise PeerError(f"a {type(frame).__name__} at the wrong time")

    def _call_signal(
        self, process: TaskProcess, head: Assignment, call: int, action: str, arguments: dict[str, object]
    ) -> None:
        """A caller whose node stops will start again, so it may undo nothing."""
        head.is_calling = True
        if process.kill_outcome is _NODE_STOPPED:
            self.answer(head.attempt, call, None, _NODE_STOPPED.summary)
            return
        if action == EXCLUDE_WAITS:
            head.excludes_waits = True
            self.answer(head.attempt, call, None)
            return
        if head.excludes_waits and action in (AWAIT_CALLS, AWAIT_SUSPENDABLE):
            self._pause_timeout(head, call)
        if head.timeout is not None and has_returned(arguments):
            head.timeout.cancel()
        process.caller_grace.note_signal(call, action)
        if action == END_CALLS:
            arguments = end_request(process.kill_outcome)
        self._events.signal(head.attempt, call, action, arguments, None)

    # --- how processes and tasks end ---

    def _kill_faulty(self, process: TaskProcess, reason: str) -> None:
        """Kill a process that violates the protocol."""
        outcome = Outcome(Cause.CRASHED, f"the task process {reason}", error=ErrorInfo(ErrorKind.PROGRAM))
        process.kill_outcome = process.kill_outcome or outcome
        self._pool.kill(process)

    def _task_ended(self, process: TaskProcess, head: Assignment, ended: TaskEnded) -> None:
        if ended.state not in _END_STATES:
            raise PeerError(f"a task that ended {ended.state.value}")
        if process.kill_outcome:
            # The process was told to end, but its task has continued to its end. The job finishes when the process is
            # dead.
            if ended.outcome and any(note.topic is Topic.FAILED_CLEANUP for note in ended.outcome.notes):
                process.cleanup_problem = Topic.FAILED_CLEANUP
            self._pool.kill(process)
            return
        if head.is_calling:
            process.caller_grace.note_task_end()
        large = process.large_value(ended) if ended.file_bytes else None
        process.capture.end(is_more=ended.is_last)
        attempt, error_tail = head.attempt, process.capture.error_tail
        del self._jobs[attempt]
        is_spent = ended.is_last and not process.is_ending
        if isinstance(head.job, ChainJob) and not ended.continues:
            self._cut(head, head.ended_count + 1)  # The owner must know this before it learns of the end.
        if is_spent:
            self._allocator.requeue([*self._singles(head, head.ended_count + 1), *process.recall()])
        if head.timeout is not None and head.ended_count + 1 == len(head.attempts):
            head.timeout.cancel()
        process.ended()
        if isinstance(large, PendingFile):
            process.note_original(large, continues=ended.continues)
        if ended.rows:
            self._allocator.note_split(process, len(ended.rows))
        value, times = Value(ended.value, size_bytes=len(ended.value)), (ended.started_at, ended.ended_at)
        more = (*times, ended.rows, ended.files, ended.usage, False, ended.dependencies, ended.labels)
        finished = Finished(
            attempt,
            ended.state,
            value,
            ended.limit,
            "",
            *more,
            ended.needs,
            kept=ended.kept,
            length=ended.length,
            error=ended.error,
            links=ended.links,
            temporary=ended.temporary,
            inputs=ended.inputs,
        )
        if ended.outcome is not None:
            finished = with_outcome(finished, _with_error_tail(ended.outcome, error_tail))
        if head.original is not None and (ended.state is State.FAILED or head.has_dropped_output):
            self._start_in_environment(head)
        elif ended.continues and large is not None:
            self._events.passed_on(finished, large)
        else:
            self._events.finished(finished, large, persist=head.job.persists(attempt))
        if is_spent:
            del self._allocator.busy[process.number]
            self._pool.replace(process, may_have_threads=True)
        else:
            self._allocator.release(process)
        self._allocator.place()

    def _tasks_completed(self, process: TaskProcess, completed: TasksCompleted) -> None:
        head, ends = process.head, pack_results.parse_ends(completed)
        known_count = len(ends) if head is None else head.number - completed.number
        if known_count >= len(ends):  # They were already reported when the node read the notes.
            return
        if process.kill_outcome:
            self._pool.kill(process)
            return
        if (
            head is None
            or not isinstance(head.job, GroupJob)
            or known_count < 0
            or len(ends) - known_count > head.left_count
        ):
            raise PeerError("the end of tasks that do not run")
        ends = ends[known_count:]
        attempts = head.attempts[head.ended_count : head.ended_count + len(ends)]
        process.capture.end(is_more=False)
        for attempt in attempts:
            del self._jobs[attempt]
        process.ended(len(ends))
        tasks = tuple([attempt.task for attempt in attempts])
        self._events.reported(Completed(attempts[0], tasks, *zip(*ends, strict=True)))
        self._release_if_done(process, head)

    def _not_started(self, process: TaskProcess, number: int) -> None:
        head = process.head
        if head is None or process.kill_outcome or number != head.number:
            return
        if head.ended_count:
            self._allocator.requeue(self._singles(head, head.ended_count))
            process.ended(0)
            self._release_if_done(process, head)
        else:
            self._allocator.recall(process, number)
            self._allocator.place()

    def _replace_outdated(self, process: TaskProcess, number: int) -> None:
        """Other processes get all its jobs."""
        head = process.head
        if head is None or process.kill_outcome or number != head.number:
            return
        self._pool.withdraw(process)
        self._allocator.requeue(process.recall())
        self._not_started(process, number)
        self._pool.replace(process)

    def _release_if_done(self, process: TaskProcess, assignment: Assignment) -> None:
        """Some tasks of a pack have ended, possibly all remaining ones."""
        if assignment.process:
            return
        if assignment.timeout is not None:
            assignment.timeout.cancel()
        self._allocator.release(process)
        self._allocator.place()

    def _refuse(self, assignment: Assignment, outcome: Outcome) -> None:
        """Fail a job that has not started, after the current call has returned."""
        for each in self._singles(assignment, 0):
            self._loop.call_soon(self._finish, each, outcome)

    def _finish(
        self,
        assignment: Assignment,
        outcome: Outcome,
        report: Callable[[Finished], None] | None = None,
        oom_bytes: int = 0,
    ) -> None:
        """A job failed with its process."""
        attempt = assignment.attempt
        if self._jobs.pop(attempt, None) is None:
            return
        if assignment.timeout is not None:
            assignment.timeout.cancel()
        now = time.time()
        started_at = assignment.wall_started_at or now
        failed = Finished(attempt, State.FAILED, Value(), None, "", started_at, now, dependencies=UNKNOWN)
        if oom_bytes:
            failed = replace(failed, usage=Usage(0.0, oom_bytes))
        (report or self._events.finished)(with_outcome(failed, outcome))


def _kill_outcome(process: TaskProcess, assignment: Assignment) -> Outcome | None:
    """The run of a called task may still complete, so it must hear of a problem in the clean-up."""
    job = assignment.job
    outcome = process.kill_outcome
    if outcome is None or outcome is _NODE_STOPPED or process.cleanup_problem is None:
        return outcome
    if not isinstance(job, SingleJob) or job.called is None or outcome.cause is Cause.OUT_OF_MEMORY:
        return outcome
    return outcome.with_notes([Note(process.cleanup_problem, repr(job.name), job.name.partition("[")[0])])


def _exit_outcome(end: ProcessExit) -> Outcome:
    """The outcome of a task whose process has ended without an order from the node."""
    hint = " (the system does so when it runs out of memory)" if end.code == -SIGKILL else ""
    error = exit_error(end.code) if end.refused is None else classify_error(end.refused)
    cause = Cause.OUT_OF_MEMORY if end.oom_bytes else Cause.CRASHED
    return Outcome(cause, f"the task process {end.text}{hint}", error=error)


def _with_error_tail(outcome: Outcome, error_tail: bytes) -> Outcome:
    """If a task has not captured the error output of its failed program, only the node has seen that output."""
    if outcome.error is None or outcome.error.kind is not ErrorKind.PROGRAM:
        return outcome
    return replace(outcome, error=with_error_output(outcome.error, error_tail.decode(errors="replace")))
