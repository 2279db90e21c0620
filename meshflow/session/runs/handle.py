"""One workflow run, for programs: its state, its end, its events, its output, and the results of its tasks."""

import logging
import math
import re
import time
import warnings
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Protocol, TypedDict, Unpack

from meshflow.config.durations import Duration, wait_s
from meshflow.core.run import notes
from meshflow.core.run.task_table import attempt_rows
from meshflow.errors import MeshflowError
from meshflow.ids import RunId, dag_run_id, flow_run_id
from meshflow.moved import former_names
from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.outcome_adapter import (
    read_outcome,
    with_end,
    with_outcome,
)
from meshflow.protocol.records import RunEnded, RunRecord, State, Stop
from meshflow.protocol.requests import AskStop, LoadRun, PauseRun, ReadLog, ReadOutput
from meshflow.protocol.structs import replace
from meshflow.queue.models import JobEvent
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.subscriptions import RunSubscription, Subscription
from meshflow.session.connection.waiters import OnPending, Waiter
from meshflow.session.runs.data import fetcher
from meshflow.session.runs.results import Pickle, RunFailed, find_result, raise_with_error, result_task, save_requester
from meshflow.session.runs.timed_downloads import TimedDownloads
from meshflow.session.runs.unserved_queues import QueueMonitor
from meshflow.store.remote import TooLargeForMesh
from meshflow.views.follower import Follower, RunUpdate
from meshflow.views.output import Line, LineAssembler
from meshflow.views.references import NotFound
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.core.reasons import Reason
    from meshflow.core.retry.retry import Rerun
    from meshflow.models.datastore import DataStoreDocument
    from meshflow.session.runs.results import Prefetched, RunFile
    from meshflow.session.runs.session import Session
    from meshflow.views.open_waits import OpenWait
    from meshflow.views.rows import Row

_LOG = logging.getLogger(__name__)

_FEW_TASKS = 256
_END_OF_DAG = re.compile(r":\d+/")


class RetryPlan(Protocol):
    """What a retry would do. `str()` of it lists the tasks that would run again, and why."""

    note: str
    """Why the code of the old run is used although nobody asked for it; empty if it is not."""
    is_same_code: bool
    """Whether the retry uses the code of the old run."""
    other_versions: Sequence[str]
    """The packages and programs with which kept results were made, if other versions would run now."""

    @property
    def again(self) -> tuple["Rerun", ...]:
        """The tasks that will run, each with the reason."""

    @property
    def kept_count(self) -> int:
        """The number of tasks that keep their results."""

    @property
    def doubts(self) -> tuple[str, ...]:
        """Sentences about results that may differ from those of a new run."""

    @property
    def notices(self) -> tuple[str, ...]:
        """Sentences about earlier retries of the run, and about kept approvals and set-ups."""

    def start(self) -> "RunHandle":
        """Create the new run."""

    def document(self) -> dict[str, object]:
        """The plan as a document for programs."""


class RetryOptions(TypedDict, total=False):
    """The keywords of `RunHandle.retry`."""

    same_code: bool
    rerun_at_most_once: bool
    again: str | Sequence[str]
    keep_going: bool
    remake: bool


@former_names(ended_as="record_end")
class RunHandle:
    """One workflow run."""

    def __init__(
        self, client: "Session", record: RunRecord, definitions: Mapping[str, DagDefinition] | None = None
    ) -> None:
        self._client = client
        self._record = record
        self._definitions = definitions
        self._numbering: tuple[float, RunView] | None = None
        """A view that tells how the attempts in output are counted, and the time of the last line that it knows."""
        self._has_warned = False
        self._downloads: TimedDownloads[Pickle | list[Pickle]] = TimedDownloads(record.run)
        self._logs_for_send: list[RunSubscription] = []
        """What `send` has read of a large run, while no thread uses it."""

    def __repr__(self) -> str:
        """The run with its last known state. `repr` sends no requests."""
        return f"<{type(self).__name__} {self.id} of {self.name!r}: {self._record.state.value}>"

    def _repr_pretty_(self, printer: Any, is_cycle: bool) -> None:
        """The text for a notebook: the current state of the run."""
        with suppress(MeshflowError):  # The mesh may be gone, and the last known state is better than an error.
            self._record = self.record
        printer.text(repr(self))

    def _ipython_display_(self) -> None:
        """In a notebook: the progress of the run, which is updated in place until its end."""
        from meshflow.session.runs.notebook import show_run

        show_run(self)

    @property
    def session(self) -> "Session":
        """The client that the run was found or submitted with."""
        return self._client

    @property
    def id(self) -> RunId:
        """The run id: 24 hex digits."""
        return self._record.run

    @property
    def name(self) -> str:
        """The name of the workflow."""
        return self._record.name

    @property
    def record(self) -> RunRecord:
        """The current record of the run in the store. It may be a moment older than the run."""
        if not self._record.state.is_final:
            self._record = self._client.load(self.id)
        return self._record

    @property
    def state(self) -> State:
        """The state of the run now."""
        return self.record.state

    @property
    def reason(self) -> str:
        """The reason for the state of the run; empty if none is needed."""
        return read_outcome(self.record).text

    @property
    def notes(self) -> list[str]:
        """What its user should know about an ended run, such as that tasks have used files in another folder."""
        return [*notes.sentences(read_outcome(self.record).notes)]

    def _warn_of_notes(self) -> None:
        for sentence in () if self._has_warned else self.notes:
            self._has_warned = True
            _LOG.warning("run %s: %s", self.id, sentence)

    @property
    def store(self) -> "DataStoreDocument":
        """The data store of the run, with the data that its tasks have stored. After the run has completed, it exists
        only if `keep_data` was set."""
        from meshflow.models.datastore import DataStoreDocument

        return DataStoreDocument(self._client.ask, self.id, fetcher(self._client, self.id))

    def follow(
        self, *, with_output: bool = True, with_events: bool = True, mesh: Mesh | None = None
    ) -> RunSubscription:
        """Follow the run from its beginning, for programs that do something else in the meantime. `mesh` is the
        connection to use; None: that of the client. Without events, the view of a large run is ready much sooner."""
        if mesh is None:
            mesh = self._client.connections.dedicated()
            self._serve_own_folders()
        follower = Follower(
            self.id,
            node_name=mesh.node_name,
            definitions=self._definitions,
            with_output=with_output,
            with_events=with_events,
        )
        return RunSubscription(mesh, follower, has_flows=self._record.has_parts)

    @rarely_collected
    def view(self) -> RunView:
        """The current state of the run from its logs, with its dag runs and tasks."""
        subscription = self.follow(with_output=False, with_events=False, mesh=self._client.mesh)
        subscription.catch_up()
        return subscription.view

    def explain(self, task: str | None = None) -> "Reason":
        """Explain the state of the run, or of one of its tasks, with the same names as in `logs`. `str()` of the result
        is a sentence, `fix` a command that helps, and `because` contains the reasons behind it. For a failed task,
        there are also `traceback` and `last_output`. For running ones, `processes` has host, pid, use and stack.

        Raises:
            NotFound: it has no such task.
        """
        from meshflow.session.runs.explanation import explain_with_processes

        return explain_with_processes(self, self._client.mesh, task)

    def wait(self, timeout: Duration | None = None, *, timeout_s: Duration | None = None) -> State:
        """Wait for the end of the run, and return its final state. With None there is no time limit. If the run waits
        on a queue that no node serves, a warning says so.

        Raises:
            WaitTimeout: the time is over; the run continues.
        """
        return self._wait(wait_s(timeout, timeout_s))

    def _serve_own_folders(self) -> None:
        """Whoever follows a run serves the folders that it needs from this computer."""
        self._client._own_folders.resume(self._record)

    def _wait(self, timeout_s: float | None, on_pending: OnPending | None = None) -> State:
        self._serve_own_folders()
        monitor = QueueMonitor(self._client.mesh, self.id)
        ended = self._client.connections.wait_in_loop(self.id, on_pending)
        if ended is None:
            waiter = Waiter(self.id, on_pending)
            subscription = Subscription(self._client.connections.dedicated(), self.id, [waiter], with_tasks=False)
            monitor.wait(lambda seconds: deque(subscription.until_done(seconds), 0), timeout_s)
            self._record = waiter.record
        else:
            try:
                monitor.wait(ended.result, timeout_s)
                self._record = ended.result()
            finally:
                ended.cancel()
        self._client._own_folders.withdraw(self.id)
        self._warn_of_notes()
        return self._record.state

    def events(self, *, follow: bool = True) -> Iterator[JobEvent]:
        """The events of the run and its jobs, from the beginning. With `follow`, until the run ends."""
        if follow:
            updates = self._updates(with_output=False)
        else:
            updates = iter(self.follow(with_output=False, mesh=self._client.mesh).catch_up())
        return (event for event in updates if isinstance(event, JobEvent))

    def logs(
        self, *, follow: bool = False, task: str | None = None, attempt: int | None = None, view: RunView | None = None
    ) -> Iterator[Line]:
        """The output of the tasks, line by line, including those of its flows. `task` may be a flow, and may contain
        the dag run, as in lines and events: `scan:1/expose`. With `follow`, until the run ends. A current `view` may
        save reading the run."""
        if follow:
            lines = (line for line in self._updates() if isinstance(line, Line))
            return (line for line in lines if line.is_of(task, attempt))
        renumbered = (self._renumber(line, view) for line in self._own_lines(task))
        own = (line for line in renumbered if attempt in (None, line.attempt))
        return chain(own, self._lines_of_flows(task, attempt)) if self._record.has_parts else own

    def _renumber(self, line: Line, view: RunView | None) -> Line:
        if line.attempt > 1 and view is None:
            if self._numbering is None or line.at > self._numbering[0]:
                known_at, view = max(line.at, time.time()), self.view()
                self._numbering = math.inf if view.is_ended else known_at, view
            view = self._numbering[1]
        return line if view is None else view.renumber(line)

    def task_names(self) -> list[str]:
        """All names of tasks and flows that `logs` accepts."""
        dags = self.view().dags.values()
        names = [name for dag in dags for task in dag.tasks for name in (task.name, f"{dag.name}/{task.name}")]
        for flow, run in self.flows():
            names += [name for each in run.task_names() for name in (each, f"{flow}/{each}")]
        return names

    def flows(self) -> "Iterator[tuple[str, RunHandle]]":
        """The names and the runs of the started flows of a run of flows."""
        for task in self.view().tasks if self._record.has_parts else ():
            record = self._client.ask(LoadRun(flow_run_id(self.id, task.name)))
            if isinstance(record, RunRecord):
                yield task.name, RunHandle(self._client, record)

    def _lines_of_flows(self, task: str | None, attempt: int | None) -> Iterator[Line]:
        for flow, run in self.flows():
            within = None if task in (None, flow) else str(task).removeprefix(f"{flow}/")
            yield from (replace(line, flow=flow) for line in run.logs(task=within, attempt=attempt))

    def _own_lines(self, task: str | None) -> Iterator[Line]:
        try:
            ends = [found.end() for found in _END_OF_DAG.finditer(task or "")]  # Both names may have slashes.
            requests = [ReadOutput(self.id, task)]
            requests += [ReadOutput(dag_run_id(self.id, task[: end - 1]), task[end:]) for end in ends] if task else []
            return chain(*map(self._stored_lines, requests))
        except TooLargeForMesh:
            requests = [
                ReadOutput(dag.run, each.name, number)
                for dag in self.view().dags.values()
                for each in dag.tasks
                if task in (None, each.name, f"{dag.name}/{each.name}")
                for number in range(1, each.log_attempt + 1)
            ]
            return (line for request in requests for line in self._stored_lines(request))

    def _stored_lines(self, request: ReadOutput) -> Iterator[Line]:
        chunks = self._client.ask(request)
        assert isinstance(chunks, tuple)
        assembler = LineAssembler()
        return iter([*assembler.accept(chunks), *assembler.flush()])

    def _updates(self, *, with_output: bool = True) -> Iterator[RunUpdate]:
        subscription = self.follow(with_output=with_output)
        yield from subscription.until_done()
        self.record_end(subscription.view)

    def record_end(self, view: RunView | RunRecord) -> None:
        """Take the final state of the run from a view or record that was made from its logs. The record in the store
        gets it a moment later."""
        self._client._own_folders.withdraw(self.id)
        if isinstance(view, RunRecord):
            self._record = view
            return
        end = with_outcome(RunEnded(view.state), replace(view.outcome, notes=view.task_notes))
        self._record = replace(
            with_end(self._client.load(self.id), end),
            started_at=view.started_at,
            ended_at=view.ended_at,
            total=view.counts.total,
            done=view.counts.done,
        )

    def result(self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None) -> Any:
        """The result of a task that has ended: its MultiTaskData; for a decorated task, its return value; for a mapped
        task, the list of these.

        `dag` is the name of its dag run, such as `main_dag:1`. With None, only one dag run may have a result for a task
        with this name. With `task` None, this waits for the end of the run, and returns the result of the task that the
        workflow function has returned. If it has returned none, it is the result of the last task. With a
        `timeout`, it also waits for the end of the run if the task is named. The timeout includes the download, but
        gives it at least a second.

        Raises:
            WaitTimeout: the time is over; the run or the download continues.
            RunFailed: no task is named, and the run did not complete. It also has the class of the error of its task.
            NotFound: no such task has a result (yet), or it was removed with the run.
            Ambiguous: several dag runs have one; the text names them.
        """
        from meshflow.session.runs.prefetch import Prefetch

        with closing(Prefetch(self, task, dag)) as prefetch:
            timeout_s = wait_s(timeout, None)
            until = None if timeout_s is None else time.monotonic() + timeout_s
            if task is None or timeout is not None:
                self._wait(timeout_s, prefetch.add)
            return self._load_result(task, dag, prefetch.take, until)

    def _load_result(self, task: str | None, dag: str | None, prefetched: "Prefetched", until: float | None) -> Any:
        from meshflow.models.task_data import append_instance_result, empty_map_result, value_of
        from meshflow.packing.datasets import load_data

        if task is None and dag is None and (small := self._small_result()) is not None:
            return value_of(load_data(small))
        view = self.view()
        try:
            if task is None:
                dag, task = result_task(view, dag)
            found = self._downloads.get((task, dag), partial(self._find_result, view, task, dag), prefetched, until)
        except (RunFailed, NotFound) as failure:
            raise_with_error(failure, self._client.ask, view, task, dag)
        if not isinstance(found, list):
            return value_of(load_data(found))
        items = empty_map_result()
        found.reverse()
        while found:  # Each pickle is released as soon as its value exists.
            append_instance_result(items, load_data(found.pop()))
        return value_of(items)

    def _find_result(
        self, view: RunView, task: str, dag: str | None, prefetched: "Prefetched"
    ) -> "Pickle | list[Pickle]":
        mesh = self._client.mesh
        return find_result(
            self._client.ask,
            view,
            task,
            dag,
            request_save=save_requester(mesh),
            fetch=mesh.fetch,
            prefetched=prefetched,
        )

    def rows(self, task: str | None = None, dag: str | None = None, *, timeout: Duration | None = None) -> "list[Row]":
        """Each row of a mapped task with its `task`, `input`, `state`, `value`, `error` and `label`, also if some have
        failed or not ended. The arguments are those of `result`, and it waits as that does.

        Raises:
            WaitTimeout: the time is over; the run continues.
            NotFound: there is no such mapped task, or it has no rows yet.
            Ambiguous: several dag runs have one.
        """
        from meshflow.session.runs.rows import all_rows

        if task is None or timeout is not None:
            self.wait(timeout)
        return all_rows(self._client, self.view(), task, dag)

    def _small_result(self) -> bytes | None:
        """The pickled result of a completed run with one small dag that this program has submitted, if it is in the
        first answer of the store. A view of the run would take several requests. None: it is not so easy."""
        if len(self._definitions or ()) != 1 or self._record.state is not State.COMPLETED:
            return None
        (spec,) = (definition.spec for definition in (self._definitions or {}).values())
        if not spec.result or not self._record.total == len(spec.tasks) <= _FEW_TASKS:  # There may be more dag runs.
            return None
        (place,) = (place for place, each in enumerate(spec.tasks) if each.name == spec.result)
        batches = self._client.ask(ReadLog(dag_run_id(self.id, f"{spec.name}:1")))
        assert isinstance(batches, tuple)
        entries = [entry for batch in batches for entry in batch.entries]
        ends = [*attempt_rows(entries, (place,))]
        if len(ends) != 1 or spec.tasks[place].splits is not None or not isinstance(entries[-1], RunEnded):
            return None
        return ends[0].value.inline or None if ends[0].state is State.COMPLETED else None

    def files(self) -> "list[RunFile]":
        """The files that the completed steps of the run have made on volumes, each with its task."""
        from meshflow.session.runs.results import files_of

        return files_of(self._client.ask, self.view(), self._client.mesh.fetch)

    def results(
        self, timeout: Duration | None = None, *, return_exceptions: bool = False, timeout_s: Duration | None = None
    ) -> list[Any]:
        """For a run of `map_durable`: wait for its end, and return the results of all calls in order.

        Raises:
            WaitTimeout: it has not ended after `timeout`, and continues.
            RunFailed: it did not complete, so some calls were not made.
            NotFound: it is not such a run, or was removed.
            The error of the first failed call. With `return_exceptions`, errors are returned in place of results
                instead.
        """
        from meshflow.session.runs.durable import results_of

        self.wait(wait_s(timeout, timeout_s))
        return results_of(
            self._client.ask, self.view(), return_exceptions=return_exceptions, fetch=self._client.mesh.fetch
        )

    def stop(self, reason: str = "") -> bool:
        """Stop the run: no new task starts, and running tasks finish. Returns False if the run has already ended."""
        return self._end(Stop.STOP, reason)

    def cancel(self, reason: str = "") -> bool:
        """End the run at once, and kill its running tasks. Returns False if the run has already ended."""
        return self._end(Stop.CANCEL, reason)

    def pause(self) -> bool:
        """Start no further task until `resume`. This returns when all nodes have confirmed the pause; running tasks
        finish. Returns False if the run has already ended."""
        return self._pause(time.time())

    def resume(self) -> bool:
        """Let a paused run continue. Returns False if the run has already ended."""
        return self._pause(None)

    def waits(self) -> "list[OpenWait]":
        """The waits of the run that need a value now."""
        from meshflow.session.runs.wait_lookup import read_inbox
        from meshflow.views.open_waits import open_waits

        return open_waits(self.view(), read_inbox(self), time.time())

    def send(
        self, name: str, value: Any, *, id: str | None = None, key: str | None = None, force: bool = False
    ) -> None:
        """Send a value, which consists of the types of JSON, to a `wait_for(name)`. The store has it when this returns.

        Only the wait with this `id` (see `waits`) can get the value. Without an `id`, the next wait gets it, even one
        that begins later. Sending a value again with the same `key` has no effect.

        Raises:
            WaitClosed: the wait with this `id` is answered, has timed out, or was cancelled.
            UsageError: the run has ended, the value is too large or has a wrong type, or another value has the `key`.
            NotFound: there is no such `id`, or the name looks like a misspelling of another one, unless `force`.
        """
        if warning := self._send(name, value, id, key, force):
            _LOG.warning("run %s: %s", self.id, warning)

    def _send(self, name: str, value: object, id: str | None, key: str | None, force: bool) -> str:
        from meshflow.session.runs.sending import send_value

        return send_value(self, name, value, id=id, key=key, force=force).warning

    def retry(self, arguments: Mapping[str, Any] | None = None, **options: Unpack[RetryOptions]) -> "RunHandle":
        """Run the tasks again that did not complete or have changed, and all tasks that depend on them. Returns the new
        run.

        The workflow is loaded again from its original place. With `same_code`, or if that place no longer exists, the
        code of the old run is used. `arguments` replace those with the same names. Completed tasks and sub-dags keep
        their results if they have not changed. The old run does not change. Tasks with `at_most_once` that may have run
        are repeated only with `rerun_at_most_once`. The tasks or instances in `again` run in any case. The new
        run keeps going after failures if the old one did, or with `keep_going`. With `remake`, results are made again
        if they were made with other versions of packages or programs.

        Raises:
            NotRetryable: the run has not ended, or has completed and nothing has changed, or necessary data is missing,
                or there are such `at_most_once` tasks; the text gives the reason.
            WorkflowError, WorkflowArgumentError: the current workflow or its arguments have an error.
            NoMesh, StoreUnavailable: the mesh or its store did not answer. The new run may exist all the same: the text
                contains its id.
        """
        planned = self.plan_retry(arguments, **options)
        for sentence in planned.notices:
            _LOG.warning("run %s: %s", self.id, sentence)
        for doubt in planned.doubts:
            warnings.warn(doubt, stacklevel=2)
        return planned.start()

    def plan_retry(self, arguments: Mapping[str, Any] | None = None, **options: Unpack[RetryOptions]) -> RetryPlan:
        """The plan of a `retry`. `str()` of it lists the tasks that would run again, and why. Its method `start()`
        starts the new run.

        Raises: as `retry`.
        """
        return self._client.plan_retry(self._client.load(self.id), arguments, **options)

    def debug(self, task: str | int | None = None, *, same_code: bool = False, rerun_at_most_once: bool = False) -> Any:
        """Run one task or instance again in this process, with its inputs and its random numbers, and return its
        result. None: the first that has failed; a number: this call of `map_durable`. The code is loaded again as for
        `retry`, unless `same_code`. The run, its data store, the cache and volumes do not change.

        Raises:
            NotFound, Ambiguous: there is no such task, it has not started, or an input is no longer stored.
            UsageError: it has `at_most_once`, or other inputs in the edited workflow.
            WorkflowError: the code cannot be loaded here.
            Whatever the task raises, with its traceback.
        """
        name = None if task is None else str(task)
        return self._client._debug(self, name, same_code=same_code, rerun_at_most_once=rerun_at_most_once)

    def _pause(self, at: float | None) -> bool:
        accepted = self._client.ask(PauseRun(self.id, at, self._client._user())) is True
        self._client.mesh.hint(RunOpen(self.id))
        if accepted and at is not None:
            from meshflow.session.runs.pausing import confirm_pause

            confirm_pause(self)
        for part in self._parts() if accepted else ():
            part._pause(at)
        return accepted

    def _parts(self) -> list["RunHandle"]:
        """The open runs that a run of flows has started."""
        records = self._client.runs(is_open=True) if self._record.has_parts else ()
        return [RunHandle(self._client, record) for record in records if record.part_of == self.id]

    def _end(self, stop: Stop, reason: str) -> bool:
        accepted = self._client.ask(AskStop(self.id, stop, reason, self._client._user())) is True
        self._client.mesh.hint(RunOpen(self.id))
        # The tasks that wait for these runs also end them, except when their node has just died.
        for part in self._parts() if accepted else ():
            part._end(stop, reason or f"{self.name} was asked to end")
        return accepted
