"""The main program of a task process: receive a task, run it, report its end, and receive the next one.

This is the only process of a node that unpickles user data. The task runs in the main thread, where signals arrive and
`asyncio.run` works.

Invariants:
1. Every task is created anew and gets its own data.
2. Whatever a task raises, the process reports it and continues. Only a signal to end stops it, or a task that ends the
   whole process.
3. The node has read all output of a task before its end is reported, unless it is the last task. So output after this
   report belongs to the next task.
4. The next task finds the same environment as the first one. Changes are undone if possible (`reset.py`);
   otherwise there is no next task in this process (`taint.py`). Imported modules stay. Calls of one program see the
   changes of earlier calls, except those that are undone.
"""

import os
import select
import socket
import sys
from collections.abc import Callable, Iterator
from functools import partial
from time import time as wall_clock  # A task may replace `time.time`.
from typing import TYPE_CHECKING, assert_never

# This module does not use these imports, but nearly every task does. All task processes share the imports of the
# fork server.
import meshflow.tasks.bash_task
import meshflow.tasks.function_task
import meshflow.tasks.python_task  # noqa: F401
from meshflow.core import spans
from meshflow.dependencies.observer import observer
from meshflow.errors import StopTask
from meshflow.ids import dag_run_name, workflow_of
from meshflow.interpreter import misfit
from meshflow.models import calling, task_context, task_notes
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_options import JobOptions
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, returned_length
from meshflow.packing import bundles, datasets
from meshflow.packing.calls import FORK_S, Terminated, is_retryable
from meshflow.pickling import buffers, class_states, random_streams
from meshflow.pickling.error_copies import pickle_for_caller, pickle_for_log
from meshflow.pickling.file_pool import reopen
from meshflow.processes.ipc.fork_requests import ProcessSetup
from meshflow.processes.ipc.frames import RunTask, pack, unpack_job
from meshflow.processes.runner import cache_client, calls, exit, grant, limited, task_folders, termination
from meshflow.processes.runner.cache_client import AttemptEnd
from meshflow.processes.runner.calls import Callees
from meshflow.processes.runner.chains import Chain
from meshflow.processes.runner.ends import TimedEnd, end_frame, plain_value
from meshflow.processes.runner.failures import failure_outcome, format_message
from meshflow.processes.runner.folder_note import NOTE_S, FolderCheck
from meshflow.processes.runner.import_log import ImportLog
from meshflow.processes.runner.inputs import bind_row, input_of, split_of
from meshflow.processes.runner.node_link import NodeLink, TaskClient
from meshflow.processes.runner.open_files import OpenFiles
from meshflow.processes.runner.reset import ProcessState
from meshflow.processes.runner.taint import Taint
from meshflow.protocol.jobs import (
    BatchJob,
    ChainJob,
    DagJob,
    GroupJob,
    InstanceJob,
    Job,
    LeaseJob,
    PackJob,
    SingleJob,
    TaskJob,
)
from meshflow.protocol.outcomes import PLAIN, Cause, Outcome
from meshflow.protocol.records import State, Temporary
from meshflow.protocol.structs import replace
from meshflow.sources import importer
from meshflow.system import process_group, process_tree
from meshflow.system.error_analysis import foreign_text
from meshflow.system.hot_pages import HotPages
from meshflow.system.memory_file import MemoryFile
from meshflow.system.shared_progress import BITS, HALT, STARTED, Progress
from meshflow.system.usage import BUSY_S, Meter
from meshflow.tasks.asked_rows import is_asked
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.step import Step
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.temporary_files import lacking, made_by
from meshflow.volumes import run_folders
from meshflow.volumes.working_folder import spare

if TYPE_CHECKING:
    from meshflow.processes.runner.receipt_entry import ReceiptEntry
    from meshflow.processes.runner.task_caller import TaskCaller

_FILES_S = 200e-6
"""After a shorter task that has completed, the search for open files would be a notable part of its cost. The next
longer one finds what it has left."""

_COMPLETED = State.COMPLETED  # Finding a member of an enumeration takes as long as a call.

_MUST_RUN = AttemptEnd(State.QUEUED, Outcome(Cause.DECLINED), b"", None, temporary=Temporary())
"""That of a probe."""

_NO_FOLDER = AttemptEnd(State.QUEUED, Outcome(Cause.FOLDER_UNAVAILABLE), b"", None)

_Files = dict[str, MemoryFile]
"""The large values of a job, by the keys of their blobs."""

is_task_process = False
"""Whether this process runs tasks. False if it has only imported this module."""

node_link: NodeLink | None = None
"""The connection to the node, in a process that runs tasks."""


def run_tasks(setup: ProcessSetup, runner: "TaskRunner", warm_up_packet: bytes, pages: HotPages | None = None) -> None:
    """Run tasks until the node closes the connection, with the `runner` of the fork server. If there is time, run its
    `warm_up_packet` first, and copy the `pages` that tasks will need."""
    global is_task_process, node_link
    is_task_process = spare.is_enabled = True
    endpoints = setup.endpoints
    try:
        termination.install()
        os.setsid()
        process_tree.exit_with_parent(setup.fork_server)
        process_tree.adopt_orphans()
        process_tree.raise_oom_score()
        process_tree.mark(setup.mark)
        for pipe, fileno in ((endpoints.stdout, 1), (endpoints.stderr, 2)):
            os.dup2(pipe, fileno)
            os.close(pipe)
        progress = Progress(endpoints.progress)
        jobs, channel = _NodeSocket(fileno=endpoints.jobs), _NodeSocket(fileno=endpoints.channel)
        process_tree.allow_reading_by_peer(channel)
        link = node_link = NodeLink(jobs, channel, progress)
        module_count = len(sys.modules)
        runner.attach(link, progress)
        if not _is_readable(jobs):
            runner.warm_up(warm_up_packet)
            if pages is not None:
                pages.copy(lambda: _is_readable(jobs))
        if runner.serve() and pages is not None:
            pages.record()
        runner.drop_code()
        spare.settle(keep=False)
        exit.exit_quickly(module_count)
    except Terminated:
        termination.exit_terminated()


class _NodeSocket(socket.socket):
    """A connection to the node. It stays open until the process ends, because threads and exit handlers may use it."""

    __slots__ = ()

    def __del__(self) -> None:
        """Python would warn of an unclosed socket, in the output of the user's task."""


def _is_readable(jobs: socket.socket) -> bool:
    return bool(select.select([jobs], [], [], 0)[0])


class TaskRunner:
    """Runs the tasks of one process."""

    def __init__(self, node_name: str) -> None:
        self._node_name = misfit.node_name = node_name
        self._codes: dict[str, bytes] = {}
        self._bundles: dict[str, bundles.Bundle] = {}
        self._callees = Callees()
        observer.prepare()
        self._state = ProcessState()
        self._folder_check = FolderCheck(self._state.folder)
        self._taint = Taint()
        self._open_files = OpenFiles()
        self._import_log = ImportLog()
        self._meter = Meter()
        self._workflow_id = self._dag_name = ""
        """Those of the current job."""
        self._has_signalled = False
        """Whether the last task has sent a request to its run."""
        self._running: JobOptions | None = None
        """The options of the task whose own code has begun; None: it is still being loaded."""
        self._caller: TaskCaller | None = None
        """None: the running task has called no task."""
        self._retry_on: object = None
        """The option of that task."""
        self._is_staged = False
        """Whether the running task works in a folder of its own."""
        self._chain: Chain | None = None
        if spans.is_on(os.environ) and spans.protocol_of(os.environ) == spans.PROTOCOL:
            self._trace_attempts()

    def _trace_attempts(self) -> None:
        """Make each attempt the current span. The method is replaced, so that tasks without traces pay nothing."""
        try:
            from meshflow.processes.runner import tracing
        except ImportError:  # The node has said so.
            return
        tracing.install()
        plain = self._attempt

        def traced(task: BaseTask, job: SingleJob, name: str, number: int, files: _Files) -> AttemptEnd:
            with tracing.within_attempt(job, name):
                return plain(task, job, name, number, files)

        self._attempt = traced  # type: ignore[method-assign]

    def attach(self, link: NodeLink, progress: Progress) -> None:
        """From now on, run the tasks that arrive over this link, in this process."""
        self._link = link
        self._cells, task_context.progress_cells = progress.cells, progress.reported
        self._pid = os.getpid()
        self._state.begin()
        self._open_files.begin()

    def detach(self) -> None:
        """Release the link and its shared memory, which each forked process would otherwise have to do."""
        task_context.progress_cells = [0.0] * 3
        del self._link, self._cells

    def serve(self) -> bool:
        """Run the arriving tasks until the node closes the connection. Returns whether there were any.

        Raises:
            Terminated: the process must end.
        """
        frame = None
        for frame, files in self._link.tasks():
            if not self._accept(frame):
                self._link.refuse(frame.number)
                continue
            self._meter, misfit.began_at = Meter(), wall_clock()
            self._import_log.profile = misfit.profile = frame.job.profile
            if (folders := frame.job.folders if isinstance(frame.job, DagJob) else ()) or run_folders.active:
                task_folders.begin_job(folders, self._link)
            is_last = self._run_job(frame.number, frame.job, files, frame.room_bytes)
            if folders:
                task_folders.end_job(self._link)
            del files  # Release large values before the next job.
            if is_last:
                self._link.wait_for_close()
                break
            self._state.restore()
        return frame is not None

    def warm_up(self, packet: bytes) -> None:
        """Run a task that does nothing, and forget it."""
        frame = unpack_job(packet)
        self._accept(frame)
        assert isinstance(frame.job, TaskJob), frame
        ended, _ = end_frame(frame.number, self._run(frame.job, frame.job.name, frame.number, {}))
        pack(ended)
        self._state.restore()
        self.drop_code()

    def drop_code(self) -> None:
        """Remove all data that came with the tasks so far."""
        self._codes.clear()
        self._bundles.clear()
        self._callees.clear()
        observer.clear_code()

    def _run_job(self, number: int, job: Job, files: _Files, room_bytes: int) -> bool:
        """Run a job, and report the ends of its attempts. Returns whether the process can take no further job."""
        if job.needs:
            grant.apply(job.needs)
        if isinstance(job, DagJob):
            observer.listen()
            observer.enter_run(job.attempt.run)
        match job:
            case TaskJob() | InstanceJob() if job.directives.is_unbuilt:
                end = self._run_unbuilt(job, number, files)
            case TaskJob() | InstanceJob():
                end = self._run(job, job.called.name if job.called else job.name, number, files)
            case PackJob():
                return self._run_pack(number, job)
            case ChainJob():
                return self._run_chain(number, job, files, room_bytes)
            case BatchJob():
                code = self._codes.pop(job.payload, None)
                client = TaskClient(self._link, number) if job.needs else None
                end = self._run_calls(partial(self._callees.run_batch, job, code, files, number, self._cells, client))
            case LeaseJob():
                end = self._run_calls(partial(self._lease, job))
            case _:
                assert_never(job)
        return self._report(number, end)

    def _report(self, number: int, end: TimedEnd) -> bool:
        """Send an end in a frame of its own. Returns whether the process can take no further job."""
        ended, value = end_frame(number, end)
        self._link.end(ended, value)
        return ended.is_last

    # --- packs and chains ---

    def _run_pack(self, first: int, pack: PackJob) -> bool:
        """Run the tasks of a pack. They differ only in their names, so one job serves for all."""
        job, run, complete = pack.single(0), self._run, self._link.complete
        for number, name in self._each_task(first, pack):
            end = run(job, name, number, {})
            if not end.is_last and (value := plain_value(end.ended)) is not None:
                complete(value, end.started_at, end.ended_at)
            elif self._report(number, end):
                return True
        return False

    def _run_chain(self, first: int, chain: ChainJob, files: _Files, room_bytes: int) -> bool:
        self._chain = Chain(chain, first, room_bytes, self._link, self._cells)
        is_last = self._chain.run(self._each_task(first, chain), partial(self._run, files=files), self._restart_meter)
        self._chain = None
        return is_last

    def _restart_meter(self) -> None:
        self._meter = Meter()

    def _each_task(self, first: int, job: GroupJob) -> Iterator[tuple[int, str]]:
        """The number and the name of each task when it begins, until the node wants no more of them started."""
        cells, restore, begin = self._cells, self._state.restore, self._link.begin
        cells[STARTED] = cell = (first << BITS) + 1
        yield first, job.name
        for number, name in enumerate(job.more_names, first + 1):
            cells[STARTED] = cell = cell + 1
            if cells[HALT] == first:  # The order matters: see `system/shared_progress.py`.
                self._link.refuse(number)
                return
            restore()
            begin(number)
            yield number, name
        self._link.flush_results()

    # --- calls ---

    def _run_calls(self, body: Callable[[], AttemptEnd]) -> TimedEnd:
        """Run a batch or a lease. Calls may use the state that other calls of their program have left, as in a pool of
        processes."""
        started_at = wall_clock()
        try:
            ended = body()
        except BaseException as exc:
            ended = self._failure(exc)
        ended_at = wall_clock()
        return TimedEnd(ended, started_at, ended_at, self._clean_up(ended_at - started_at))

    def _lease(self, job: LeaseJob) -> AttemptEnd:
        calls.serve(job.socket, job.attempt.task, self._callees, self._state.restore)
        return AttemptEnd(_COMPLETED, PLAIN, b"", None)

    # --- tasks ---

    def _run(self, job: SingleJob, name: str, number: int, files: _Files) -> TimedEnd:
        """Run the task `name` of a job."""
        started_at, self._running, self._is_staged = wall_clock(), None, False
        error_text = ""
        try:
            observer.begin()
            ended = self._attempt(self._load(job, name, files), job, name, number, files)
        except BaseException as exc:
            ended = self._failure(exc, is_called=job.called is not None)
            if job.directives.is_probe:
                ended = _MUST_RUN  # The real attempt will tell.
            elif not self._is_staged:  # Otherwise the paths in the error refer to the task's own folder.
                error_text = foreign_text(exc)
        if self._caller is not None:
            ended = self._caller.conclude(ended)
        self._caller = calling.caller = calling.make_caller = None
        if (ended.dependencies or error_text) and (bundle := self._bundles.get(job.payload)) is not None:
            ask = TaskClient(self._link, number).ask
            run = workflow_of(job.attempt.run)
            ask_briefly = partial(self._link.ask_for_cached, number, timeout_s=NOTE_S)
            if note := self._folder_check.own_copy_note(ended.dependencies, run, ask_briefly):
                ended = replace(ended, outcome=ended.outcome.with_notes([note]))
            ended = replace(
                ended, outcome=self._folder_check.apply(ended, bundle.folder, run, ask, error_text=error_text)
            )
        if task_notes.pending:
            ended = replace(ended, outcome=ended.outcome.with_notes(task_notes.take()))
        ended_at = wall_clock()
        took_s = ended_at - started_at
        if took_s > BUSY_S:
            ended = replace(ended, usage=self._meter.take(took_s))
        is_last = self._clean_up(took_s) or self._taint.is_present()
        if took_s > _FILES_S or ended.state is not _COMPLETED:
            if importer.active is not None:
                importer.active.code = ()
            is_last = not self._open_files.release() or is_last
        if spare.folder is not None:
            spare.settle(keep=not is_last and self._link.has_task())
        return TimedEnd(ended, started_at, ended_at, is_last, self._has_signalled)

    def _run_unbuilt(self, job: SingleJob, number: int, files: _Files) -> TimedEnd:
        from meshflow.processes.runner import unbuilt  # Few tasks need it.

        unbuilt.unpickled_packages()
        end = self._run(job, job.called.name if job.called else job.name, number, files)
        return replace(end, ended=unbuilt.checked(end.ended, job))

    def _failure(self, exc: BaseException, *, is_called: bool = False) -> AttemptEnd:
        """The outcome after any exception, also SystemExit and KeyboardInterrupt: a task must not end its process."""
        if isinstance(exc, Terminated) or os.getpid() != self._pid:
            raise exc
        observer.record_versions()
        record, outcome = observer.end(), failure_outcome(exc, self._running)
        if self._caller is not None:
            outcome = replace(outcome, task=self._caller.failed_call(exc))
        if self._running is not None and self._running.retries and not is_retryable(self._retry_on, exc):
            outcome = outcome.as_permanent()
        process_tree.await_sigterm_after(foreign_text(exc))
        error = pickle_for_caller(exc) if is_called else pickle_for_log(exc)
        return AttemptEnd(State.FAILED, outcome, b"", None, dependencies=record, error=error)

    def _clean_up(self, took_s: float) -> bool:
        """Report what the user's code has imported and printed. Returns whether the process can take no further job."""
        may_have_forked = not 0.0 <= took_s < FORK_S
        if may_have_forked and os.getpid() != self._pid:
            sys.exit()  # A process that the task has forked may also come here. It must not report for this process.
        if self._import_log.imports and (imported := self._import_log.take_report()):
            self._link.report_imports(imported)
        self._state.flush()
        class_states.task_classes.clear()
        return (
            (may_have_forked and process_tree.has_children()) or not self._state.wait_for_output() or observer.is_full
        )

    def _accept(self, frame: RunTask) -> bool:
        """Store the code of the frame. False: the code of its job is missing."""
        if frame.drops_code:
            self.drop_code()
        self._codes.update(frame.codes)
        process_group.task_grace_s = frame.kill_grace_s
        self._workflow_id, self._dag_name = workflow_of(frame.job.attempt.run), dag_run_name(frame.job.attempt.run)
        known = (self._codes, self._bundles, self._callees)
        return all(any(digest in each for each in known) for digest in frame.job.payloads)

    def _attempt(self, task: BaseTask, job: SingleJob, name: str, number: int, files: _Files) -> AttemptEnd:
        """Run the task, unless its result is in the cache. Raises all exceptions of the task."""
        if job.folders and not task_folders.can_start(task, self._link):
            observer.end()
            return _NO_FOLDER
        if isinstance(task, Mappable) and task.splits is not None and isinstance(job, TaskJob):
            return self._split(task, replace(job, name=name), number, files)
        client, data = (
            TaskClient(self._link, number),
            input_of(job, name, files, self._chain.passed if self._chain else b""),
        )
        offer = None
        if job.called and not task._is_wait:  # The owner has chosen the value of a wait.
            from meshflow.processes.runner.offers import Offer  # Most runs have no called tasks.

            offer = Offer(client, job, job.called, task, data)
            if (kept := offer.answer()) is not None:
                observer.end()
                return kept
            job = replace(job, directives=replace(job.directives, again=(name,))) if offer.is_forced else job
        if isinstance(task, CallableStep):
            data = task.bind_inputs(data)
        if isinstance(task, Step) and task.is_reusable:
            client.read_once()
        answer, entry = _answer_for(client, job, task, self._bundles[job.payload], name, data)
        if answer is not None:
            observer.end()
            return offer.with_digest(answer) if offer else answer
        has_input = job.inputs or (isinstance(job, TaskJob) and job.initial is not None)
        observer.record_values(task.reachable_values(data if has_input else ()), is_staged=task.has_files)
        trace = observer.trace() if task.is_traced(job.directives) else None
        process_group.awaits_checkpoints = job.is_resumable
        workflow_id, dag_name, self._running = self._workflow_id, self._dag_name, task.job_options
        self._is_staged, self._retry_on = task.has_files, task._retry_on
        if task._job_limit or job.needs:
            limited.announce(task, job.mapped if isinstance(job, InstanceJob) else name, job.needs, client)
        task_context.task_number = number
        if task._may_call:
            calling.make_caller = partial(self._make_caller, client, task, job)
        action, raised = task._run_with_callbacks(
            data,
            DataStoreDocument(client.perform, workflow_id),
            TaskSignal(client, dag_name),
            TaskContext(job.name if job.called else name, dag_name, job.workflow, workflow_id, self._node_name),
        )
        del data
        observer.record_versions(() if entry is None else [_python_parts(task)])
        record = observer.end()
        state, outcome = _COMPLETED, PLAIN
        if job.folders:
            outcome = task_folders.check_attempt(record)
        self._has_signalled = client.has_signalled
        if raised is not None:
            state = State.STOPPED if isinstance(raised, StopTask) else State.ABORTED
            outcome = Outcome(Cause.RAISED, format_message(raised))
        if trace is not None:
            outcome = outcome.with_notes(trace.report())
        # The slices create plain strings, because a name may be of a class that extends str, such as an enumeration.
        limit = None if action.limit is None else tuple([name[:] for name in action.limit_names or ()])
        length = 0 if type(job) is InstanceJob else returned_length(action.data)
        may_keep = self._chain and self._chain.has_next and entry is None and not job.persist and self._caller is None
        keep = partial(self._chain.keep, task, action.data) if self._chain and may_keep else None
        value = datasets.dump_data(action.data, move_to=partial(self._link.result_file, job), keep=keep)
        if isinstance(value, buffers.MovingFile):
            del action, raised, keep
            value = _moved(value)
        ended = AttemptEnd(
            state, outcome, value, limit, files=task.staged_bytes or None, dependencies=record, length=length
        )
        is_interrupted = job.is_resumable and self._cells[HALT] == number  # It may have returned half a result.
        if entry is not None and not is_interrupted:
            entry.save(ended)
        return _with_temporary(offer.with_digest(ended) if offer else ended, task, job)

    def _make_caller(self, client: TaskClient, task: BaseTask, job: SingleJob) -> "TaskCaller":
        from meshflow.processes.runner.task_caller import TaskCaller  # Most tasks call none.

        self._caller = TaskCaller(client, task, job, self._bundles[job.payload])
        return self._caller

    def _split(self, task: Mappable, job: TaskJob, number: int, files: _Files) -> AttemptEnd:
        if job.directives.is_unbuilt and task.job_need_functions:
            observer.end()
            return _MUST_RUN
        ended, bundle = split_of(task, job, files)[0], self._bundles[job.payload]
        observer.end()
        if not ended.rows or not isinstance(task, Step) or bundle.receipt_parts(job.name) is None:
            return ended
        from meshflow.processes.runner.kept_rows import kept_rows  # Few tasks need it.

        return replace(ended, kept=kept_rows(TaskClient(self._link, number), job, task, bundle, ended.rows))

    def _load(self, job: SingleJob, name: str, files: _Files) -> BaseTask:
        digest = job.payload
        bundle = self._bundles.get(digest)
        if bundle is None:
            bundle = self._bundles[digest] = bundles.Bundle(self._codes[digest])
            del self._codes[digest]
        identity = job.called.path if job.called else name
        seeded_as = job.directives.first_attempt or job.attempt.attempt
        attempt = random_streams.attempt_name(job.attempt.run, identity, seeded_as)
        random_streams.begin(f"{self._dag_name}/{identity}", (), attempt)
        task: BaseTask = bundle.task(job.mapped, True) if type(job) is InstanceJob else bundle.task(name)
        observer.record_code(digest, bundle.pop_code())
        self._state.save_path()
        if type(job) is InstanceJob and isinstance(task, Mappable):
            bind_row(task, job, files, self._chain.passed if self._chain else b"")
        if job.directives.wait is not None:
            task.receive_wait(job.directives.wait)
        if bundle.may_draw:
            random_streams.seed_from_attempt()
        return task


def _answer_for(
    client: TaskClient, job: SingleJob, task: BaseTask, bundle: bundles.Bundle, name: str, data: MultiTaskData
) -> "tuple[AttemptEnd | None, cache_client.CacheEntry | ReceiptEntry | None]":
    """The outcome of a task that does not run now, and the place for its result."""
    defined_as, forced = job.mapped if type(job) is InstanceJob else name, job.directives.again
    is_wanted = not job.directives.only or job.directives.must_run or is_asked(task, job.directives.only)
    entry = kept = None
    if type(job) is InstanceJob and job.is_reusing and isinstance(task, Mappable) and not job.directives.must_run:
        kept = cache_client.with_versions(cache_client.find_reused(client, job, task, data), job)
    if kept is None and task.job_options.cache:
        entry = _entry_for(client, job, task, bundle, defined_as, data)
        if not is_wanted or not (name in forced or defined_as in forced or job.directives.must_run):
            kept = cache_client.with_versions(entry.find(data), job)
    is_useless = not is_wanted and job.directives.is_last and kept and kept.temporary and kept.temporary.absent
    if kept is not None and not is_useless:
        return _with_temporary(kept, task, job), entry
    if not is_wanted:
        return AttemptEnd(State.SKIPPED, Outcome(Cause.LEFT_OUT), b"", None), entry
    if job.directives.is_unbuilt and (task._job_role != "builtin" or task._starts_run):
        return _MUST_RUN, entry
    if job.directives.is_probe:
        store = DataStoreDocument(client.perform, workflow_of(job.attempt.run))
        return (
            replace(_MUST_RUN, temporary=lacking(task, data, store)) if isinstance(task, Step) else _MUST_RUN
        ), entry
    return None, entry


def _with_temporary(ended: AttemptEnd, task: BaseTask, job: SingleJob) -> AttemptEnd:
    if isinstance(task, Step) and (task._temporary or job.directives.must_run) and ended.temporary is None:
        return replace(ended, temporary=made_by(task))
    return ended


def _entry_for(
    client: TaskClient, job: SingleJob, task: BaseTask, bundle: bundles.Bundle, name: str, data: MultiTaskData
) -> "cache_client.CacheEntry | ReceiptEntry":
    """The place for the result of a task with `cache`. `name` is its name in the bundle."""
    if not isinstance(task, Step) or bundle.receipt_parts(name) is None:
        return cache_client.entry_for(client, job, task, bundle.fingerprints(name, job.payload), data)
    from meshflow.processes.runner.receipt_entry import ReceiptEntry  # Few tasks need it.

    return ReceiptEntry(client, job, task, bundle, name, data)


def _moved(value: buffers.MovingFile) -> MemoryFile:
    value.copy.finish()
    if value.is_in_memory:
        return value
    os.fsync(value.fileno)  # After an error of the disk, the node would read other data.
    return MemoryFile(reopen(value.fileno, os.O_RDONLY), len(value))


def _python_parts(task: BaseTask) -> dict[str, object]:
    """The attributes whose packages can affect the result of a task. None of them reach a command."""
    return vars(task) if task._command_reach() is None else {}
