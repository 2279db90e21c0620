"""Goes through a workflow in this process, with receipts in place of the steps: `dry_run` and `adopt`.

The rules of a run come from `DagRun`, and the data of a task from the code of task processes. A task whose result is
not known never ends here, so all that waits for it may run.

Invariants:
1. No step runs. A dry run writes nothing, and calls no task but `find_files`.
2. To adopt, tasks without files are called if a step waits for them, because they make its rows and values.
"""

import sys
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import redirect_stdout
from functools import cache
from typing import Any

from meshflow.client.resolver import Reference, prepare
from meshflow.config.config import Config
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.notes import VERSIONS
from meshflow.core.run.retries import finished_entry
from meshflow.dependencies.check import own_view, stream_named
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.versions import Versions
from meshflow.errors import MeshflowError, RequestFailed, UsageError
from meshflow.ids import RunId
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import Request, Response, TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, empty_map_result
from meshflow.packing.bundles import Bundle
from meshflow.packing.datasets import dump_inline
from meshflow.packing.submission import Submission
from meshflow.pickling import random_streams
from meshflow.pickling.run_data import fetched_by
from meshflow.processes.runner.inputs import bind_row, input_of, rows_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.dependencies import Dependency, get_dependency
from meshflow.protocol.graph import FILES_SLOT, DagDefinition
from meshflow.protocol.jobs import InstanceJob, SingleJob, TaskJob
from meshflow.protocol.messages import Finished
from meshflow.protocol.profile import profile_of
from meshflow.protocol.records import RunRecord, State, Value
from meshflow.protocol.requests import CreateRun, GetField
from meshflow.protocol.structs import replace
from meshflow.session.runs.session import given_config
from meshflow.store.memory import MemoryStore
from meshflow.tasks import adoption
from meshflow.tasks.file_finder import FileFinder
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.output_check import OutputCheck
from meshflow.tasks.step import Step
from meshflow.tasks.step_receipt import Result, StepReceipt, Verdict
from meshflow.views.plan import PlannedTask, Prospect, RunPlan, step_names
from meshflow.volumes.keys import format_keys
from meshflow.volumes.storage import Access

_RUN = RunId("0" * 24)

_Finding = tuple[Prospect, str]


def dry_run(
    workflow: Reference, arguments: Mapping[str, Any] | None = None, *, config: Config | None = None
) -> RunPlan:
    """What a run of the workflow would do now, and why. This writes nothing, and needs no mesh.

    Raises: the errors of a workflow that `Client.submit` raises.
    """
    return plan(prepare(given_config(config), workflow, arguments))


def adopt(workflow: Reference, arguments: Mapping[str, Any] | None = None, *, config: Config | None = None) -> RunPlan:
    """Write receipts for the outputs that exist, so that their steps do not run. This needs no mesh.

    Raises: as `dry_run`.
    """
    return plan(prepare(given_config(config), workflow, arguments), adopts=True, is_dry=False)


def plan(submission: Submission, *, adopts: bool = False, is_dry: bool = True, remake: bool = False) -> RunPlan:
    """The plan of a packed workflow. With both flags, it says what would be adopted. `remake`: as in `Client.submit`.

    Raises:
        UsageError: it is a flow of flows.
    """
    if submission.has_parts:
        raise UsageError("a flow of flows packs its flows only when it runs; use --dry-run or --adopt on each of them")
    store, spec = MemoryStore(), submission.spec
    record = RunRecord(run=_RUN, name=spec.name, workflow=spec.name, queue=spec.queue, created_at=0.0)
    store.perform([CreateRun(record, {}, {"data": submission.arguments})])
    tasks: list[PlannedTask] = []
    other_versions: list[str] = []
    with submission.import_context(), redirect_stdout(sys.stderr), fetched_by(lambda key, _: submission.data.get(key)):
        for definition in submission.dags.values():
            planner = _DagPlanner(submission, definition, store, adopts=adopts, is_dry=is_dry, remake=remake)
            tasks += planner.tasks()
            other_versions += planner.other_versions
    return RunPlan(spec.name, tuple(tasks), (VERSIONS.sentence(other_versions),) if other_versions else ())


class _NoRun:
    """The other end of the signal of a task that is called here."""

    def send(self, request: Request) -> Response:
        raise RequestFailed(f"there is no run for the request {request.action!r}")

    def stop_fileno(self) -> None:
        return None


class _DagPlanner:
    def __init__(
        self,
        submission: Submission,
        definition: DagDefinition,
        store: MemoryStore,
        *,
        adopts: bool,
        is_dry: bool,
        remake: bool,
    ) -> None:
        self._submission, self._definition, self._store = submission, definition, store
        self._adopts, self._is_dry, self._remake = adopts, is_dry, remake
        self._versions = Versions()
        self.other_versions: list[str] = []
        """What the kept results were made with, if other versions would run now."""
        self._document = DataStoreDocument(lambda request: store.perform([request])[0], _RUN)
        self._code = CodeVersion.from_snapshot(submission.snapshot, submission.origin)
        view = own_view(self._code)
        self._view = view._replace(files=cache(view.files), document=self._key_state)
        self._fold = DagRun(definition.spec)
        self._dag = definition.spec.name
        self._bundles: dict[str, Bundle] = {}
        self._findings: dict[int, _Finding] = {}
        self._labels: dict[int, list[str]] = {}
        self._parents: dict[int, list[int]] = {}
        for edge in definition.spec.edges:
            self._parents.setdefault(edge.child, []).append(edge.parent)
        edges = definition.spec.edges
        self._checks = {each.child for each in edges} - {each.child for each in edges if each.slot != FILES_SLOT}
        """The tasks that get nothing but files, to compare their names."""
        self._before_files = self._ancestors([at for at, each in enumerate(definition.spec.tasks) if each.has_files])

    def _ancestors(self, tasks: list[int]) -> set[int]:
        found = set(tasks)
        for task in tasks:
            tasks += (new := [each for each in self._parents.get(task, ()) if each not in found])
            found.update(new)
        return found

    def tasks(self) -> Iterator[PlannedTask]:
        fold, spec = self._fold, self._definition.spec
        ready, seen = deque(fold.ready() if spec.autostart else ()), set[int]()
        while ready:
            if (task := ready.popleft()) not in seen and fold.is_open(task):
                seen.add(task)
                if (report := self._visit(task)) is not None:
                    end = finished_entry(report, fold, "")
                    self._labels |= {task: end.labels.split("\n")} if end.labels else {}
                    ready += [*fold.apply(end).ready, *fold.instances(task)]
        for task, step in enumerate(step_names(fold.tasks.names[: len(spec.tasks)])):
            yield from self._planned(task, step)

    def _planned(self, task: int, step: str) -> Iterator[PlannedTask]:
        fold, labels = self._fold, self._labels.get(task)
        awaited = cache(lambda: self._awaited(task))
        for index, each in enumerate(fold.instances(task) or (task,)):
            if each not in self._findings and fold.states[each].is_final:
                continue
            prospect, why = self._findings.get(each) or (Prospect.MAY_RUN, awaited())
            name, label = fold.tasks.names[each], labels[index] if labels else ""
            if fold.tasks.shapes[each].splits is None:
                yield PlannedTask(self._dag, step, name, prospect, why, label)
            elif each not in self._findings and (count := self._row_count(task)):
                yield from (PlannedTask(self._dag, step, f"{name}[{at}]", prospect, why) for at in range(count))
            else:
                why += "" if each in self._findings else ", so its rows are not known yet"
                yield PlannedTask(self._dag, step, name, prospect, why, has_rows=True)

    def _row_count(self, task: int) -> int:
        """The number of instances that a map will have, if it follows one whose rows are known; otherwise 0."""
        names = self._fold.tasks.names
        followed = [each for each in self._parents.get(task, ()) if names[each] in self._fold.tasks[task].follows]
        return len(self._fold.instances(task)) or max(map(self._row_count, followed), default=0)

    def _awaited(self, task: int) -> str:
        if not self._definition.spec.autostart:
            return "its dag runs only if a task starts it"
        fold, parents = self._fold, self._parents.get(task, ())
        ended = [all(fold.states[one].is_final for one in (each, *fold.instances(each))) for each in parents]
        names = [fold.tasks.names[each] for each, has_ended in zip(parents, ended, strict=True) if not has_ended]
        return f"it comes after {format_keys(names, 3)}"

    def _visit(self, task: int) -> Finished | None:
        """The end of a task that is ready. None: its result is not known."""
        shape = self._fold.tasks.shapes[task]
        is_needed = self._fold.mapped_of(task) in self._before_files or shape.splits is not None or task in self._checks
        if not is_needed and not self._fold.consumers(task):  # There may be a million of these.
            self._findings[task] = self._without_receipt(task)
            return None
        try:
            return self._attempt(task)
        except Exception as problem:  # The user's code may raise anything.
            text = str(problem) if isinstance(problem, MeshflowError) else f"{type(problem).__name__}: {problem}"
            self._findings[task] = Prospect.FAIL, text
            return None

    def _attempt(self, number: int) -> Finished | None:
        job, bundle = self._job(number), self._bundle(number)
        defined_as = job.mapped if isinstance(job, InstanceJob) else job.name
        random_streams.begin(f"{self._dag}:1/{job.name}")
        task: BaseTask = bundle.task(defined_as, isinstance(job, InstanceJob))
        end = Finished(job.attempt, State.COMPLETED, Value(), None, "", 0.0, 0.0)
        if isinstance(task, Mappable) and isinstance(job, InstanceJob):
            bind_row(task, job, {})
        elif isinstance(task, Mappable) and isinstance(job, TaskJob) and task.splits is not None:
            rows, _, labels, *_ = rows_of(task, job, {})
            follows = any(each.count for each in job.inputs)
            return replace(end, value=Value(dump_inline(empty_map_result())), rows=rows, follows=follows, labels=labels)
        data = input_of(job, job.name, {})
        data = task.bind_inputs(data) if isinstance(task, Step) else data
        if isinstance(task, Step) and task.has_files:
            if (made := self._result_of_step(number, task, data, bundle.receipt_parts(defined_as))) is None:
                return None
            result, limit = task.result_with(data, made.values, made.outputs), made.limit
        elif isinstance(task, FileFinder | OutputCheck) or self._is_called(number):
            context = TaskContext(job.name, f"{self._dag}:1", job.workflow, _RUN, "")
            action, _ = task._run_with_callbacks(data, self._document, TaskSignal(_NoRun(), self._dag), context)
            result, limit = action.data, None if action.limit is None else tuple(action.limit_names or ())
            if not isinstance(task, FileFinder | OutputCheck):
                self._findings[number] = Prospect.RUN, "it has no files; it was called here for the steps after it"
        else:
            self._findings[number] = self._without_receipt(number)
            return None
        return replace(end, value=Value(dump_inline(result)), limit=limit)

    def _is_called(self, task: int) -> bool:
        return not self._is_dry and self._fold.mapped_of(task) in self._before_files

    def _without_receipt(self, task: int) -> _Finding:
        name = self._fold.tasks.names[self._fold.mapped_of(task)]
        if self._bundle(task).is_cached(name):
            return Prospect.MAY_RUN, "only the cache of a mesh can have its result"
        return Prospect.RUN, "it does not have cache=True"

    def _result_of_step(
        self, number: int, step: Step, data: MultiTaskData, parts: Mapping[str, str] | None
    ) -> Result | None:
        if step.volume is None:
            self._findings[number] = self._without_receipt(number)
            return None
        folder = self._bundle(number).script_folder
        if parts is None and not self._adopts:
            step.files(data, self._document)
            self._findings[number] = self._without_receipt(number)
            return None
        receipt = StepReceipt(
            step, parts or {}, data, self._document, folder, Access.READ if self._is_dry else Access.FULL
        )
        is_traced = step._is_traced(self._definition.spec.forced)
        view = self._view._replace(stream=stream_named(random_streams.identity()), is_traced=is_traced)
        verdict = Verdict("it does not have cache=True") if parts is None else receipt.check(view)
        profile = profile_of(self._definition.spec.profile_for(self._fold.tasks.shapes[number].payload))
        versions = () if verdict.receipt is None or profile.environment else verdict.receipt.versions
        others = [*self._versions.differences(versions).values()]
        if others and self._remake:
            verdict = Verdict(f"it was made with {' and '.join(others)}")
        else:
            self.other_versions += others
        if verdict.receipt is not None and verdict.result is None:
            self._findings[number] = Prospect.MAY_RUN, "only the cache of a mesh can have the value that it returns"
        elif verdict.receipt is not None:
            replaced = format_keys([each.key for each in verdict.replaced], 3)
            self._findings[number] = Prospect.KEPT, replaced and f"an earlier version is put back: {replaced}"
        elif self._adopts:
            return self._adopt(number, step, data, receipt, verdict.reason, writes=parts is not None)
        else:
            self._findings[number] = Prospect.RUN, verdict.reason
        return verdict.result

    def _adopt(
        self, number: int, step: Step, data: MultiTaskData, receipt: StepReceipt, reason: str, *, writes: bool
    ) -> Result | None:
        values = adoption.assumed_values(step)
        if step._is_traced(self._definition.spec.forced):
            self._findings[number] = Prospect.RUN, "it cannot be adopted, because it must be traced"
            return None
        if values is None or not receipt.has_named_outputs:
            why = "its outputs have no names" if values is not None else "its result is more than its files"
            self._findings[number] = Prospect.RUN, f"it cannot be adopted, because {why}"
            return None
        outputs, missing, remark = receipt.existing_outputs()
        if missing:
            self._findings[number] = Prospect.RUN, f"missing: {format_keys(missing, 3)}"
            return None
        result = Result(values, None, outputs)
        if not writes:
            self._findings[number] = Prospect.RUN, reason
            return result
        if not self._is_dry:
            used = adoption.assumed_dependencies(step, data, self._document, self._code, self._modules)
            used += adoption.linked_dependencies(receipt.storage, receipt.inputs)
            receipt.save(result, used, "adopted")
        doubt = reason if receipt.latest is not None else receipt.age_warning(outputs)
        self._findings[number] = Prospect.ADOPTED, "; ".join(filter(None, (doubt and f"although {doubt}", remark)))
        return result

    @property
    def _modules(self) -> list[str]:
        script = "" if self._submission.origin is None else self._submission.origin.file
        return [name for name in self._code.paths if name.endswith(".py") and name != script]

    def _key_state(self, key: Dependency) -> str:
        return get_dependency(key.name, self._store.perform([GetField(_RUN, "data", key.name)])[0]).state

    def _bundle(self, task: int) -> Bundle:
        digest = self._fold.tasks.shapes[task].payload
        if digest not in self._bundles:
            self._bundles[digest] = Bundle(self._definition.payloads[digest])
        return self._bundles[digest]

    def _job(self, task: int) -> SingleJob:
        fold, shape = self._fold, self._fold.tasks.shapes[task]
        fields: dict[str, Any] = {
            **{"attempt": Attempt(_RUN, task, 1, 1), "name": fold.tasks.names[task], "queue": shape.queue},
            **{"workflow": self._submission.spec.name, "payload": shape.payload, "inputs": fold.inputs(task)},
        }
        mapped = fold.mapped_name(task)
        return InstanceJob(**fields, mapped=mapped) if mapped else TaskJob(**fields, persist=True)
