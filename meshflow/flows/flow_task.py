"""The task for one flow in a flow of flows: it starts the run of this flow and waits for its end.

Invariants:
1. The id of the flow's run is computed from the id of the whole run. So if a node dies, the next attempt finds the run
   that the previous one has started, and waits for it.
2. While it waits, other tasks can use its slot.
3. It fails only after all flows that do not depend on it have ended, because a failed task ends its run.
4. If the whole run is stopped or cancelled, the flow is too. If only this process must end, because its node leaves,
   the flow continues.

For the third invariant, a task records its failure in the document of the run, and then waits for the others. Tasks
poll only while a flow has failed and others continue.
"""

import os
import select
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace
from threading import Thread
from typing import Any

from meshflow.dependencies.observer import observer
from meshflow.errors import StopTask, StoreUnavailable, UsageError
from meshflow.flows.errors import FlowFailedError, TaskNotInFlowError
from meshflow.flows.flow_results import mapped_value
from meshflow.flows.plan import Plan, Step
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.ids import RunId, flow_run_id
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument, DataStoreDocumentSection
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.packing.calls import Terminated
from meshflow.packing.submission import Submission
from meshflow.protocol import wire
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.records import RunRecord, State, Stop
from meshflow.protocol.requests import GetBlob, LoadRun, Refused
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.connection.task_slot import released_slot
from meshflow.session.runs.creation import creation_requests, save_code
from meshflow.session.runs.data import save_data
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.placement import placed_like
from meshflow.session.runs.session import Session
from meshflow.system.users import acting_as

_POLL_S = 1.0
"""Each check takes three small requests to the store, and a failure is reported at most this much later."""

_META = DataStoreDocumentSection.Meta

_MISSING = object()

_RETRY_DELAY_S = 1.0
"""The pause before the next attempt if the mesh or its store did not answer, which has already taken some seconds."""


class FlowTask(BaseTask):
    """Runs a flow as a separate run. The result is the id of this run."""

    _job_role = "builtin"
    _starts_run = True

    def __init__(self, plan: Plan, step: Step, flow: ShippedFlow) -> None:
        super().__init__(step.flow)
        self._plan = plan
        self._step = step
        self._flow = flow

    @property
    def returns_result(self) -> bool:
        """The id of the run belongs to the result of the run of flows."""
        return True

    def fingerprint_parts(self) -> dict[str, object]:
        """The content of its flow, and the sources of its parameters. Other flows have no effect on it."""
        dags = {
            name: replace(dag.spec, tasks=tuple(task._replace(payload="") for task in dag.spec.tasks))
            if isinstance(dag, DagDefinition)
            else dag
            for name, dag in self._flow.dags.items()
        }
        options = [(option.name, option.default, option.type) for option in self._flow.parameters]
        parts: dict[str, object] = {"step": self._step, "dags": dags, "options": options, "config": self._flow.config}
        if (frozen := self._flow.frozen) and (modules := [*frozen.fingerprint_parts()]):
            parts["modules"] = modules
        return parts

    def continues(self, earlier: "FlowTask", repeated: Collection[str], changed: Collection[str]) -> bool:
        """Whether the flow gets the same inputs and options as with the `earlier` task, in a retry that runs the flows
        in `repeated` again, with other values for the arguments in `changed`."""
        old, new = ((each._step, each._flow.config, each._flow.queue) for each in (earlier, self))
        has_new_parent = any(name in repeated for name in self._step.parents)
        return old == new and not has_new_parent and not any(name in changed for name in self._step.exposed.values())

    @property
    def snapshot(self) -> str:
        """The name of the snapshot from which the flow imports; empty: it has none."""
        frozen = self._flow.frozen
        return frozen.snapshot.name if frozen and frozen.snapshot else ""

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action:
        """Start the flow, or find its existing run, and wait for its end.

        Raises:
            FlowFailedError: the flow did not complete.
            StopTask: the flow was stopped together with the run of flows.
            Any exception that prevents its start.
        """
        run = RunId(context.workflow_id)
        try:
            while not self._try_run(run, data, store, signal):
                pause(signal, _RETRY_DELAY_S)
        except Terminated:
            propagate_cancel(run, flow_run_id(run, self.name))
            raise
        observer.add(Dependency(Kind.RUN, flow_run_id(run, self.name)))
        return Action.of(flow_run_id(run, self.name))

    def _try_run(self, run: RunId, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal) -> bool:
        """Whether the flow has completed. False: the mesh or its store did not answer; the caller can repeat
        everything.

        Raises: as `run`.
        """
        try:
            with Session() as client:
                try:
                    self._run_flow(client, run, data, store, signal)
                except (NoMesh, StoreUnavailable):
                    raise
                except Exception:
                    if signal.is_stopped:
                        raise StopTask(f"flow {self.name!r} was stopped with the run it is part of") from None
                    record_failure(store, run, self.name)
                    wait_for_others(client, self._plan, store, signal, run)
                    raise
        except (NoMesh, StoreUnavailable):
            if signal.is_stopped:
                raise
            return False
        return True

    def _run_flow(
        self, client: Session, run: RunId, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal
    ) -> None:
        flow = self._find(client, flow_run_id(run, self.name)) or self._start(client, run, data, store)
        print(f"flow {self.name!r} is run {flow.id}")
        with propagate_stop(signal, client, run, flow):
            state = flow.wait()
        if state is not State.COMPLETED:
            raise FlowFailedError(self.name, flow.id, state.value, read_outcome(flow.record).summary)

    def _find(self, client: Session, flow_run: RunId) -> RunHandle | None:
        record = client.ask(LoadRun(flow_run))
        return client.handle(record) if isinstance(record, RunRecord) else None

    def _start(self, client: Session, run: RunId, data: MultiTaskData, store: DataStoreDocument) -> RunHandle:
        given = {name: store.get(exposed, _MISSING) for name, exposed in self._step.exposed.items()}
        arguments = {name: value for name, value in given.items() if value is not _MISSING}
        submission = self._flow.pack(arguments, self._mapped_values(client, data))
        names = [task.name for dag in submission.dags.values() for task in dag.spec.tasks]
        for step in self._plan.steps:
            for mapping in step.mapped.values():
                if mapping.parent_flow_name == self.name and mapping.parent_task_name not in names:
                    raise TaskNotInFlowError(self.name, None, mapping.parent_task_name, names)
        return submit_part(client, submission, flow_run_id(run, self.name), run)

    def _mapped_values(self, client: Session, data: MultiTaskData) -> dict[str, Any]:
        """The values from other flows."""
        found = {}
        for parameter, mapping in self._step.mapped.items():
            flow = client.run(data(mapping.parent_flow_name)[RETURNED][0])
            found[parameter] = mapped_value(client, flow, mapping)
        return found


def submit_part(client: Session, submission: Submission, run: RunId, parent_run: RunId) -> RunHandle:
    """Submit a workflow as the run with that id, which is part of `parent_run`. If this run already exists, it is not
    changed.

    Raises:
        UsageError: the store refuses the arguments.
    """
    if isinstance(stored := client.ask(GetBlob(parent_run, "workflow")), bytes):
        submission = placed_like(submission, wire.decode(WorkflowSpec, stored), client.mesh)
    save_code(client, submission)
    save_data(client.mesh, run, submission.data)
    record, requests = creation_requests(submission, run, time.time(), part_of=parent_run, user=client._user())
    for request in requests:
        if isinstance(answer := client.ask(request), Refused):
            raise UsageError(f"flow {record.name!r} cannot be submitted: {answer.reason}")
    client.mesh.hint(RunOpen(run))
    return client.handle(record)


def propagate_cancel(run: RunId, flow_run: RunId) -> None:
    """Cancel the run of a flow if the run of flows was cancelled."""
    with Session() as client:  # The cancellation may have interrupted a request of the other session.
        if (parent := client.load(run)).stop is not Stop.CANCEL:
            return
        record = client.ask(LoadRun(flow_run))
        if isinstance(record, RunRecord):
            with acting_as(parent.stopped_by):
                client.handle(record).cancel(CANCELLED)


def record_failure(store: DataStoreDocument, run: RunId, flow: str) -> None:
    """Tell the other flows that `flow` has failed in this run of flows. A failure in the run that this one retries does
    not count."""
    store.push(f"failed_flows.{run}", flow, section=_META)


def wait_for_others(client: Session, plan: Plan, store: DataStoreDocument, signal: TaskSignal, run: RunId) -> None:
    """Wait until no flow runs or will run, or until the run of flows must stop."""
    while True:
        ended = [task.name for task in client.run(run).view().tasks if task.state.is_final]
        failed = store.get(f"failed_flows.{run}", [], section=_META)
        if not plan.pending(ended, failed) or pause(signal, _POLL_S):
            return


# --- a task that is asked to stop ends its wait ---

CANCELLED = "the run of flows was cancelled"
"""The reason for the end of the flows in a cancelled run of flows."""


@contextmanager
def propagate_stop(signal: TaskSignal, client: Session, parent_run: RunId, run: RunHandle) -> Iterator[None]:
    """A context in which `run` ends as soon as the task with `signal` is asked to stop. `run` ends in the same way as
    `parent_run`, the run that contains it."""
    fileno = signal.stop_fileno()
    if fileno is None:
        yield
        return
    reader, writer = os.pipe()

    def watch() -> None:
        ready, _, _ = select.select([fileno, reader], [], [])
        if fileno in ready:
            parent = client.load(parent_run)
            with acting_as(parent.stopped_by):
                if parent.stop is Stop.CANCEL:
                    run.cancel(CANCELLED)
                else:
                    run.stop("the run of flows was stopped")

    watcher = Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    finally:
        os.close(writer)
        watcher.join()
        os.close(reader)


def pause(signal: TaskSignal, seconds: float) -> bool:
    """Wait for this time without using the slot, or until the task is asked to stop. Returns whether it was asked."""
    fileno = signal.stop_fileno()
    with released_slot():
        ready, _, _ = select.select([] if fileno is None else [fileno], [], [], seconds)
    return bool(ready)
