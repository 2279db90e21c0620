"""What a run has kept of one of its tasks: its inputs and its code. This only reads from the store."""

import shlex
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from meshflow.client.retry import current_submission
from meshflow.core.reasons import failed_tasks, failures
from meshflow.core.retry.changes import CHANGED, align_fingerprints, changes
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.rows import whole
from meshflow.core.upkeep.code import FILES
from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.packing.submission import Submission
from meshflow.pickling.buffers import view_of
from meshflow.pickling.pickler import Large
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.graph import DagDefinition, DagSpec, WorkflowSpec
from meshflow.protocol.jobs import Input, InstanceJob, SingleJob, TaskJob
from meshflow.protocol.keys import part_of
from meshflow.protocol.records import RunRecord, State, TaskEnded, Value
from meshflow.protocol.requests import GetBlob, LoadRun, ReadLog
from meshflow.session.runs.data import fetcher
from meshflow.session.runs.explanation import TaskFinder
from meshflow.session.runs.handle import RunHandle
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.views.references import Ambiguous, NotFound, check_task
from meshflow.views.run import DagView

if TYPE_CHECKING:
    from meshflow.client.client import Client

Tell = Callable[[str], object]
"""Shows a sentence to the user."""


def find_task(run: RunHandle, name: str | None) -> tuple[RunHandle, DagView, int]:
    """The run or flow, the dag run and the place of a task. Where the name stands for several tasks (a map, a flow,
    several dag runs; None: all), it is the first that has failed.

    Raises:
        NotFound, Ambiguous: there is no such task, or there are several of which none has failed.
    """
    view, flows = run.view(), dict(run.flows())
    if name is None:
        failed = failures(view.dags)
        if not failed:
            raise NotFound(f"no task of run {run.id} has failed; name one", f"list them: meshflow status {run.id}")
        name = f"{failed[0][0]}/{failed[0][1].name}"
    named = TaskFinder(view).find(name)
    if not named:
        for flow, part in flows.items():
            if (inner := name.removeprefix(f"{flow}/")) in part.task_names():
                return find_task(part, inner)
        check_task(name, run.task_names(), run.id)
        raise NotFound(f"run {run.id} has no task yet")
    found = [(dag, each) for dag, place in named for each in dag.tasks[place].instances or (place,)]
    dag, place = next(((dag, each) for dag, each in found if failed_tasks([dag.tasks[each]])), found[0])
    task = dag.tasks[place]
    if len(found) > 1 and not failed_tasks([task]):
        example = shlex.quote(f"{dag.name}/{task.name}" if len(named) > 1 else task.name)
        raise Ambiguous(f"{name!r} stands for {len(found)} tasks, and none has failed; name one, such as {example}")
    if not task.attempt and task.state is not State.COMPLETED:
        raise NotFound(
            f"task {task.name!r} has not started, so it has no inputs", f"see why: meshflow explain {run.id}"
        )
    return find_task(flows[task.name], None) if task.name in flows else (run, dag, place)


class _Fold(DagRun):
    """Notes the inputs of one task at its end, after which a run forgets them."""

    place = -1
    given: tuple[Input, ...] | None = None

    def _become_final(self, entry: TaskEnded, cause: int | None = None) -> None:
        if entry.task == self.place and all(parent in self.ends for parent, _ in self.parents(self.place)):
            self.given = self.inputs(self.place)
        super()._become_final(entry, cause)


class RecordedTask:
    """One task of a run, with the edited code or that of the run."""

    def __init__(self, run: RunHandle, name: str | None, tell: Tell, *, same_code: bool) -> None:
        """Raises: as `RunHandle.debug`."""
        self.run, self.dag, place = find_task(run, name)
        self._client = cast("Client", run.session)
        self.name = self.dag.tasks[place].name
        self.reason = self.dag.tasks[place].reason
        stored = self._client.ask(GetBlob(self.run.id, f"dag/{self.dag.dag}"))
        if not isinstance(stored, bytes):
            raise NotFound(f"the code of run {self.run.id} has been removed; submit the workflow again")
        definition = wire.decode(DagDefinition, stored)
        fold = self._read_log(definition.spec, place)
        shape = fold.tasks.shapes[place]
        workflow = self._client.ask(GetBlob(self.run.id, "workflow"))
        is_loader = isinstance(workflow, bytes) and wire.decode(WorkflowSpec, workflow).loader == self.dag.dag
        if shape.is_remover or is_loader or self.run.record.has_parts:
            raise UsageError(f"task {self.name!r} is MeshFlow's own, and would change files or runs; name another one")
        self.defined_as = fold.mapped_name(place) or self.name
        self.needs = fold.needs.of(place, shape)
        self.job = self._job(fold, place)
        self._edited: Submission | None = None
        if not same_code:
            self._edited, why_not = current_submission(self._client, self.run.record)
            if why_not:
                tell(f"the code is that of the run: {why_not}")
        if self._edited is not None and self._is_renumbered(self._edited, definition.spec):
            tell(f"the code is that of the run: the task has not changed, but {self.name!r} now names another one")
            self._edited = None
        if self._edited is not None:
            old, definition = definition.spec, self._edited_dag(self._edited, definition.spec)
            if change := _change(old, definition.spec, self.defined_as):
                tell(f"since the run, the task has {change}")
        (own,) = (each for each in definition.spec.tasks if each.name == self.defined_as)
        self.payload = definition.payloads[own.payload]
        self.profile = definition.spec.profile_for(own.payload)
        self.is_at_most_once = shape.at_most_once or own.at_most_once

    @property
    def is_edited(self) -> bool:
        """Whether the code was loaded again."""
        return self._edited is not None

    def _read_log(self, spec: DagSpec, place: int) -> _Fold:
        fold, since = _Fold(spec, keep_going=self.dag.keep_going), 0
        fold.place = place
        while batches := self._client.ask(ReadLog(self.dag.run, since)):
            assert isinstance(batches, tuple)
            for batch in batches:
                for entry in batch.entries:
                    fold.apply(entry)
            since = batches[-1].seq + 1
        return fold

    def _job(self, fold: _Fold, place: int) -> SingleJob:
        try:
            inputs = fold.inputs(place) if fold.given is None else fold.given
        except KeyError:
            raise NotFound(f"the inputs of task {self.name!r} were lost with a node; retry the run first") from None
        shape = fold.tasks.shapes[place]
        fields: dict[str, Any] = {"name": self.name, "queue": shape.queue, "payload": shape.payload, "inputs": inputs}
        fields |= {"attempt": Attempt(self.dag.run, place, 1, 1), "workflow": self.run.record.workflow}
        if self.defined_as != self.name:
            return InstanceJob(**fields, mapped=self.defined_as)
        record = None if fold.has_parents(place) else self._client.ask(LoadRun(self.dag.run))
        return TaskJob(**fields, persist=True, initial=record.data if isinstance(record, RunRecord) else None)

    def _is_renumbered(self, edited: Submission, old: DagSpec) -> bool:
        """The names of tasks in a loop shift when an element is added, as when a new file has arrived."""
        if (dag := edited.dags.get(self.dag.dag)) is None:
            return False
        (own,) = (each for each in old.tasks if each.name == self.defined_as)
        names = [each.name for each in dag.spec.tasks if own.fingerprint and each.fingerprint == own.fingerprint]
        return bool(names) and own.name not in names

    def _edited_dag(self, edited: Submission, old: DagSpec) -> DagDefinition:
        dag = edited.dags.get(self.dag.dag)
        if dag is None or _wiring(dag.spec, self.defined_as) != _wiring(old, self.defined_as):
            raise UsageError(
                f"the edited workflow has no task {self.defined_as!r} with the inputs that it had in the run; use "
                f"--same-code (in Python same_code=True), or first: meshflow retry {self.run.id}"
            )
        return dag

    def code(self) -> bytes | None:
        """The packed files from which the task imports; None: it has none, or they are gone."""
        if self._edited is not None:
            return self._edited.snapshot.pack()[0] if self._edited.snapshot else None
        snapshot = self.run.record.snapshot
        answer = self._client.ask(GetBlob(RunId(snapshot), FILES)) if snapshot else None
        return answer if isinstance(answer, bytes) else None

    def fetch_data(self, key: str, size_bytes: int) -> Large | MemoryFile | None:
        """Large data of its code and arguments."""
        if self._edited is not None and key in self._edited.data:
            return self._edited.data[key]
        return fetcher(self._client, self.run.id)(key, size_bytes)

    def large_inputs(self) -> dict[str, MemoryFile]:
        """The inputs that are not in the log, by their keys.

        Raises:
            NotFound: one of them is no longer stored.
        """
        values = [(each.task, each.value) for each in self.job.inputs if not each.count]
        if isinstance(self.job, TaskJob) and self.job.initial is not None:
            values.append(("", self.job.initial))
        return {value.blob: self._fetch(task, value) for task, value in values if value.blob or not value.inline}

    def _fetch(self, task: str, value: Value) -> MemoryFile:
        found = self._client.mesh.fetch(self.dag.run, whole(value)) if value.blob else None
        if found is None:
            what = f"the result of {task!r}" if task else "the data of its dag"
            what = "its element of the list" if task == self.defined_as else what
            raise NotFound(
                f"an input of task {self.name!r} is no longer stored: {what}; a large value goes with its node, or "
                "when the tasks that use it have completed",
                "submit the workflow with --keep-data, and debug the new run; persist=True keeps a result",
            )
        if part := part_of(value.blob):
            content = memoryview(found) if isinstance(found, bytes) else view_of(found)
            return write_memory_file([content[part.offset : part.offset + part.size_bytes]])
        return write_memory_file([found]) if isinstance(found, bytes) else found


def _change(old: DagSpec, new: DagSpec, name: str) -> str:
    """What differs in the code or the arguments of a task; empty: nothing."""
    place = next(place for place, task in enumerate(new.tasks) if task.name == name)
    reason = changes(align_fingerprints(old, new), new).get(place, "")
    return reason if reason.startswith(CHANGED) else ""


def _wiring(spec: DagSpec, name: str) -> tuple[object, set[str]] | None:
    """The lists and the parents of a task; None: there is no such task."""
    for place, task in enumerate(spec.tasks):
        if task.name == name:
            return task.splits, {spec.tasks[edge.parent].name for edge in spec.edges if edge.child == place}
    return None
