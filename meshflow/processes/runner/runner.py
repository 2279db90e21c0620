"""The main program of a task process: receive a task, run it, report its end, and receive the next one.

This is the only process of a node that unpickles user data. The task runs in the main thread, where signals arrive and
`asyncio.run` works. `attempts/pipeline.py` runs each task, with a `NodeHost`.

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
from traceback import clear_frames
from typing import TYPE_CHECKING, assert_never

# This module does not use these imports, but nearly every task does. All task processes share the imports of the
# fork server.
import meshflow.tasks.bash_task
import meshflow.tasks.function_task
import meshflow.tasks.python_task  # noqa: F401
from meshflow.attempts import pipeline
from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.core import spans
from meshflow.dependencies.modules import OutdatedProcess
from meshflow.dependencies.observer import observer
from meshflow.dependencies.shell_settings import note_time_zone
from meshflow.ids import RunId, dag_run_name, workflow_of
from meshflow.interpreter import misfit, submitter_shell
from meshflow.models import calling, task_context, task_notes
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.packing import bundles
from meshflow.packing.calls import FORK_S, Result, Terminated, is_retryable
from meshflow.pickling import class_states
from meshflow.pickling.error_copies import pickle_for_caller, pickle_for_log
from meshflow.processes.ipc.fork_requests import ProcessSetup
from meshflow.processes.ipc.frames import RunTask, pack, unpack_job
from meshflow.processes.runner import calls, exit, grant, task_folders, termination
from meshflow.processes.runner.calls import Callees
from meshflow.processes.runner.chains import Chain
from meshflow.processes.runner.ends import OUTDATED, TimedEnd, end_frame, plain_value
from meshflow.processes.runner.failures import failure_outcome
from meshflow.processes.runner.folder_note import NOTE_S, FolderCheck, in_folder
from meshflow.processes.runner.import_log import ImportLog
from meshflow.processes.runner.node_host import NodeHost
from meshflow.processes.runner.node_link import NodeLink, TaskClient
from meshflow.processes.runner.open_files import OpenFiles
from meshflow.processes.runner.passing import ResultPassing
from meshflow.processes.runner.reset import ProcessState
from meshflow.processes.runner.start_folder import StartFolder
from meshflow.processes.runner.taint import Taint, has_threads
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
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcomes import PLAIN, Cause, Note, Outcome, Topic
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.sources import importer
from meshflow.system import process_group, process_tree
from meshflow.system.error_analysis import foreign_text
from meshflow.system.hot_pages import HotPages
from meshflow.system.memory_file import MemoryFile
from meshflow.system.shared_progress import BITS, HALT, STARTED, Progress
from meshflow.system.usage import BUSY_S, Meter
from meshflow.volumes import run_folders
from meshflow.volumes.working_folder import spare

if TYPE_CHECKING:
    from meshflow.processes.runner.call_folder import CallFolder
    from meshflow.processes.runner.reloads import SlowTasks

_FILES_S = 200e-6
"""After a shorter task that has completed, the search for open files would be a notable part of its cost. The next
longer one finds what it has left."""

_PAUSE_S = 0.2
"""Only after such a pause do calls get a new process, so a folder that keeps changing does not replace a busy one."""

_SLOW_S = 0.2
"""A task that takes so long may have loaded a model (`reloads.py`)."""

_COMPLETED = State.COMPLETED  # Finding a member of an enumeration takes as long as a call.

_NO_FOLDER = AttemptEnd(State.QUEUED, Outcome(Cause.FOLDER_UNAVAILABLE), b"", None)

_Files = dict[str, MemoryFile]
"""The large values of a job, by the keys of their blobs."""

is_task_process = False
"""Whether this process runs tasks. False if it has only imported this module."""

node_link: NodeLink | None = None
"""The connection to the node, in a process that runs tasks."""


def may_reuse_folder() -> bool:
    """Whether the working folder of a step may be emptied for the next one. A program or thread that still runs could
    write to it afterwards, and end unnoticed."""
    return not process_tree.has_programs() and not has_threads()


def run_tasks(setup: ProcessSetup, runner: "TaskRunner", warm_up_packet: bytes, pages: HotPages | None = None) -> None:
    """Run tasks until the node closes the connection, with the `runner` of the fork server. If there is time, run its
    `warm_up_packet` first, and copy the `pages` that tasks will need."""
    global is_task_process, node_link
    is_task_process = True
    spare.is_wanted = may_reuse_folder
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
        observer.prepare()
        self._state = ProcessState()
        self._callees = Callees(self._state)
        self._folder_check = FolderCheck(self._state.folder)
        self._start = StartFolder(self._state)
        self._call_folder: CallFolder | None = None
        self._taint = Taint()
        self._open_files = OpenFiles()
        self._import_log = ImportLog()
        self._meter = Meter()
        self._calls_ended_at = 0.0
        self._mapped: tuple[RunId, str] | None = None
        """The map of the last task, if it was an instance."""
        self._slow_tasks: SlowTasks | None = None
        self._workflow_id = RunId("")
        self._dag_name = ""
        """Those of the current job."""
        self._run_pipeline = _pipeline_with_spans() or pipeline.run

    def attach(self, link: NodeLink, progress: Progress) -> None:
        """From now on, run the tasks that arrive over this link, in this process."""
        self._link = link
        link.before_suspension = self._report_so_far
        self._passing = ResultPassing(link)
        self._cells, task_context.progress_cells = progress.cells, progress.reported
        self._pid = os.getpid()
        self._state.begin()
        self._open_files.begin()

    def detach(self) -> None:
        """Release the link and its shared memory, which each forked process would otherwise have to do."""
        task_context.progress_cells = [0.0] * 3
        del self._link, self._passing, self._cells

    def serve(self) -> bool:
        """Run the arriving tasks until the node closes the connection. Returns whether there were any.

        Raises:
            Terminated: the process must end.
        """
        frame = None
        for frame, files in self._link.tasks():
            job: Job | None = frame.job
            if frame.original or self._passing.content:
                job = self._passing.bind(frame.job, frame.original)
            if not self._accept(frame) or job is None:
                self._passing.content = b""
                self._link.refuse(frame.number)
                continue
            self._meter, misfit.began_at = Meter(), wall_clock()
            if frame.job.profile != misfit.profile:
                submitter_shell.adopt(frame.job.profile)
            self._import_log.profile = misfit.profile = frame.job.profile
            if (folders := frame.job.folders if isinstance(frame.job, DagJob) else ()) or run_folders.active:
                task_folders.begin_job(folders, self._link)
            is_last = self._run_job(frame.number, job, files, frame.room_bytes)
            if folders:
                task_folders.end_job(self._link)
            del files  # Release large values before the next job.
            if is_last:
                self._link.wait_for_close()
                break
            self._state.restore()
            if self._passing.content:
                self._passing.await_job()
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
        self._start.close()
        observer.clear_code()

    def _run_job(self, number: int, job: Job, files: _Files, room_bytes: int) -> bool:
        """Run a job, and report the ends of its attempts. Returns whether the process can take no further job."""
        if job.needs != NO_NEEDS:
            grant.apply(job.needs)
        if isinstance(job, DagJob):
            observer.listen()
            is_outdated = not observer.enter_run(job.attempt.run)
            if not job.directives.is_probe:
                note_time_zone(job.profile, job.attempt.run)
        else:
            has_paused = wall_clock() - self._calls_ended_at > _PAUSE_S
            is_outdated = has_paused and observer.has_outdated_values(only_cached=True)
        if is_outdated:
            self._passing.report(number, OUTDATED)
            return True
        match job:
            case TaskJob() | InstanceJob() if job.directives.is_unbuilt:
                end = self._run_unbuilt(job, number, files)
            case TaskJob() | InstanceJob():
                end = self._run(job, job.name, number, files, may_keep=True)
            case PackJob():
                return self._run_pack(number, job)
            case ChainJob():
                return self._run_chain(number, job, files, room_bytes)
            case BatchJob():
                end = self._run_calls(partial(self._batch, job, number, files))
            case LeaseJob():
                end = self._run_calls(partial(self._lease, job))
            case _:
                assert_never(job)
        self._passing.report(number, end)
        return end.is_last

    # --- packs and chains ---

    def _run_pack(self, first: int, pack: PackJob) -> bool:
        """Run the tasks of a pack. They differ only in their names, so one job serves for all."""
        job, run, complete = pack.single(0), self._run, self._link.complete
        for number, name in self._each_task(first, pack):
            end = run(job, name, number, {})
            if not end.is_last and (value := plain_value(end.ended)) is not None:
                complete(value, end.started_at, end.ended_at)
                continue
            self._passing.report(number, end)
            if end.is_last:
                return True
        return False

    def _run_chain(self, first: int, chain: ChainJob, files: _Files, room_bytes: int) -> bool:
        running = Chain(chain, first, room_bytes, self._link, self._passing, self._cells)
        run_task = partial(self._run, files=files, may_keep=True)
        return running.run(self._each_task(first, chain), run_task, self._restart_meter)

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
        started_at, folder = wall_clock(), self._state.folder
        try:
            ended = body()
        except BaseException as exc:
            ended = self._failure(exc, None)
        if self._state.folder != folder:
            self._state.move_to(folder)
        ended_at = self._calls_ended_at = wall_clock()
        is_spent = self._call_folder is not None and self._call_folder.is_spent
        if is_spent:
            self._start.close()
        return TimedEnd(ended, started_at, ended_at, self._clean_up(ended_at - started_at) or is_spent)

    def _batch(self, job: BatchJob, number: int, files: _Files) -> AttemptEnd:
        client = TaskClient(self._link, number) if job.needs != NO_NEEDS else None

        def make_calls(is_in_project: bool) -> list[Result]:
            code = self._codes.pop(job.payload, None)  # A batch that is returned at once leaves it for the next.
            return self._callees.make_calls(job, code, files, number, self._cells, client, is_in_project=is_in_project)

        if not job.project:
            return calls.batch_end(job, make_calls(is_in_project=False))
        if self._call_folder is None:
            from meshflow.processes.runner.call_folder import CallFolder  # Only other hosts need it.

            access = task_folders.access_without_waiting(self._link)
            self._call_folder = CallFolder(self._start, self._state, self._callees, access)
        return self._call_folder.run(job, make_calls)

    def _lease(self, job: LeaseJob) -> AttemptEnd:
        calls.serve(job.socket, job.attempt.task, self._callees, self._state.restore)
        return AttemptEnd(_COMPLETED, PLAIN, b"", None)

    # --- tasks ---

    def _run(self, job: SingleJob, name: str, number: int, files: _Files, may_keep: bool = False) -> TimedEnd:
        """Run the task `name` of a job."""
        started_at = wall_clock()
        client = TaskClient(self._link, number)
        host = None
        error_text = ""
        self._compare_loaded_files(job)
        try:
            ended = self._start.enter(self._bundle(job), job, self._link, client)
            if ended is None:
                host = self._host(job, client, number, files, may_keep)
                ended = self._attempt(pipeline.load(job, host, name), host)
        except OutdatedProcess:
            return OUTDATED
        except BaseException as exc:
            used = self._start.use_after(exc)
            if used and not isinstance(exc, Terminated) and os.getpid() == self._pid:
                observer.end()
                return self._discard(used, started_at)
            ended = self._failure(exc, host, is_called=job.called is not None)
            if job.directives.is_probe:
                ended = pipeline.MUST_RUN  # The real attempt will tell.
            elif host is not None and not host.is_staged:  # Otherwise the paths refer to the task's own folder.
                error_text = foreign_text(exc)
            if host is not None and host.caller is not None:
                clear_frames(exc.__traceback__)  # Open generators can still make calls to clean up.
        if self._start.guard is not None and host is not None and not host.has_executed:
            used = self._start.use_without_execution(ended)
            if used:
                return self._discard(used, started_at)
        if host is not None and host.caller is not None:
            ended = host.caller.conclude(ended)
        is_staged = host is not None and host.is_staged
        configured_paths = () if host is None else host.configured_paths
        del host  # Its caller holds the task.
        calling.caller = None
        calling.make_caller = None
        if ended.dependencies or error_text:
            ended = self._with_folder_notes(ended, job, number, error_text)
            if self._start.is_on_other_host and (
                notes := self._start.own_file_notes(ended, configured_paths, is_staged=is_staged)
            ):
                ended = replace(ended, outcome=ended.outcome.with_notes(notes))
        if task_notes.pending:
            ended = replace(ended, outcome=ended.outcome.with_notes(task_notes.take()))
        ended_at = wall_clock()
        took_s = ended_at - started_at
        if took_s > BUSY_S:
            ended = replace(ended, usage=self._meter.take(took_s))
        is_last = self._clean_up(took_s) or self._taint.is_present()
        if took_s > _SLOW_S:
            ended = self._after_slow_task(job, name, ended, is_last=is_last)
        if took_s > _FILES_S or ended.state is not _COMPLETED:
            if importer.active is not None:
                importer.active.code = ()
            is_last = not self._open_files.release() or is_last
        if spare.folder is not None:
            spare.settle(keep=not is_last and self._link.has_task())
        return TimedEnd(ended, started_at, ended_at, is_last, client.has_signalled)

    def _compare_loaded_files(self, job: SingleJob) -> None:
        """All instances of a map keep one model. The maps of calls share their names, so these are not told apart."""
        mapped = (job.attempt.run, job.mapped) if isinstance(job, InstanceJob) and job.called is None else None
        observer.continues_map = mapped is not None and mapped == self._mapped
        if not observer.continues_map:
            observer.compare_loaded_files()
        self._mapped = mapped

    def _after_slow_task(self, job: SingleJob, name: str, ended: AttemptEnd, *, is_last: bool) -> AttemptEnd:
        from meshflow.processes.runner import reloads  # Few tasks need it.

        self._slow_tasks = self._slow_tasks or reloads.SlowTasks()
        self._slow_tasks.add(job, name)
        if is_last and reloads.is_replaced_between_repeats(job, ended):
            return replace(ended, outcome=ended.outcome.with_notes(reloads.replacement_notes(self._taint.cause())))
        return ended

    def _discard(self, used: str, started_at: float) -> TimedEnd:
        """The attempt has used the project in a stand-in. Its modules may remember what they have seen there."""
        self._state.flush()
        ended = self._start.discarded(used)
        self._start.close()
        return TimedEnd(ended, started_at, wall_clock(), is_last=True)

    def _bundle(self, job: SingleJob) -> bundles.Bundle:
        digest = job.payload
        if digest not in self._bundles:
            self._bundles[digest] = bundles.Bundle(self._codes[digest])
            del self._codes[digest]
        return self._bundles[digest]

    def _host(self, job: SingleJob, client: TaskClient, number: int, files: _Files, may_keep: bool) -> NodeHost:
        guard = self._start.guard
        if guard is not None:
            client.before_effect = guard.check
        return NodeHost(
            bundle=self._bundles[job.payload],
            guard=guard,
            settings=self._start.settings,
            run=self._workflow_id,
            dag=self._dag_name,
            store=DataStoreDocument(client.perform, self._workflow_id),
            signal=TaskSignal(client, self._dag_name),
            node_name=self._node_name,
            files=files,
            passed=self._passing.content,
            client=client,
            number=number,
            link=self._link,
            cells=self._cells,
            process_state=self._state,
            passing=self._passing if may_keep else None,
        )

    def _attempt(self, attempt: TaskAttempt, host: NodeHost) -> AttemptEnd:
        if attempt.job.folders and not task_folders.can_start(attempt, self._link):
            ended = _NO_FOLDER
        elif self._slow_tasks is not None:
            with self._slow_tasks.watching(attempt):
                ended = self._run_pipeline(attempt, host)
        else:
            ended = self._run_pipeline(attempt, host)
        if not host.has_executed:
            observer.end()
        return ended

    def _with_folder_notes(self, ended: AttemptEnd, job: SingleJob, number: int, error_text: str) -> AttemptEnd:
        """The end, with warnings about the folder in which relative paths have started."""
        if self._start.guard is not None:
            return ended
        if self._start.project_path and not error_text:
            return ended
        if self._start.project_path:
            is_in_node_folder = self._start.is_missing_from_project(error_text)
            outcome = in_folder(
                ended.outcome, self._start.project_path, error_text, is_in_node_folder=is_in_node_folder
            )
            return replace(ended, outcome=outcome)
        run = self._workflow_id
        ask_briefly = partial(self._link.ask_for_cached, number, timeout_s=NOTE_S)
        if not self._start.project and (
            notes := self._folder_check.own_file_notes(ended.dependencies, run, ask_briefly)
        ):
            ended = replace(ended, outcome=ended.outcome.with_notes(notes))
        bundle = self._bundles[job.payload]
        folder = bundle.folder if bundle.enters_folder else ""
        ask = TaskClient(self._link, number).ask
        return replace(ended, outcome=self._folder_check.apply(ended, folder, run, ask, error_text=error_text))

    def _run_unbuilt(self, job: SingleJob, number: int, files: _Files) -> TimedEnd:
        from meshflow.processes.runner import unbuilt  # Few tasks need it.

        unbuilt.unpickled_packages()
        end = self._run(job, job.name, number, files)
        return replace(end, ended=unbuilt.checked(end.ended, job))

    def _failure(self, exc: BaseException, host: NodeHost | None, *, is_called: bool = False) -> AttemptEnd:
        """The outcome after any exception, also SystemExit and KeyboardInterrupt: a task must not end its process."""
        if os.getpid() != self._pid:
            raise exc
        if host is not None and host.caller is not None:
            host.caller.note_error(exc)
        if isinstance(exc, Terminated):
            if host is not None and host.caller is not None:
                host.caller.await_cleanups()
            raise exc
        observer.record_versions()
        record = observer.end()
        outcome = failure_outcome(exc, None if host is None else host.options)
        if host is not None and host.caller is not None:
            from meshflow.processes.runner.call_errors import failed_call  # Most tasks call none.

            outcome = replace(outcome, task=failed_call(exc))
        if host is not None and host.options and host.options.retries and not is_retryable(host.retry_on, exc):
            outcome = outcome.as_permanent()
        if termination.has_led_to(exc) and not outcome.task:  # A failed call is reported by its own name.
            outcome = outcome.with_notes([Note(Topic.FAILED_CLEANUP, outcome.summary)])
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

    def _report_so_far(self) -> None:
        """Pass on what a task has imported and printed, before its process is killed."""
        if self._import_log.imports and (imported := self._import_log.take_report()):
            self._link.report_imports(imported)
        self._state.flush()

    def _accept(self, frame: RunTask) -> bool:
        """Store the code of the frame. False: the code of its job is missing."""
        if frame.drops_code:
            self.drop_code()
        self._codes.update(frame.codes)
        process_group.task_grace_s = frame.kill_grace_s
        self._workflow_id = workflow_of(frame.job.attempt.run)
        self._dag_name = dag_run_name(frame.job.attempt.run)
        for digest in frame.job.payloads:
            if not (digest in self._codes or digest in self._bundles or digest in self._callees):
                return False
        return True


def _pipeline_with_spans() -> Callable[[TaskAttempt, NodeHost], AttemptEnd] | None:
    """`pipeline.run`, with each attempt as the current span. None: there are no traces."""
    if not spans.is_on(os.environ) or spans.protocol_of(os.environ) != spans.PROTOCOL:
        return None
    try:
        from meshflow.processes.runner import tracing
    except ImportError:  # The node has said so.
        return None
    tracing.install()

    def run(attempt: TaskAttempt, host: NodeHost) -> AttemptEnd:
        with tracing.within_attempt(attempt.job, attempt.name):
            return pipeline.run(attempt, host)

    return run
