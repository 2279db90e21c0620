"""Goes through a workflow in this process, with receipts in place of the steps: `dry_run` and `adopt`.

The rules of a run come from `DagRun`, and the data of a task from the code of task processes. A task whose result is
not known never ends here, so all that waits for it may run.

Invariants:
1. No step runs. A dry run writes nothing, and calls only MeshFlow's own tasks, which make rows.
2. To adopt, tasks without files are called if a step waits for them, because they make its rows and values.
"""

import logging
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from functools import cache, partial
from typing import Any

from meshflow.client.resolver import Reference, prepare
from meshflow.config.config import Config
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.notes import VERSIONS
from meshflow.core.run.remakes import makers_to_run, tasks_in_doubt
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
from meshflow.models.task_data import MultiTaskData
from meshflow.packing.bundles import Bundle
from meshflow.packing.datasets import dump_inline
from meshflow.packing.submission import Submission
from meshflow.pickling import random_streams
from meshflow.pickling.run_data import fetched_by
from meshflow.processes.runner.inputs import bind_row, input_of, split_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.dependencies import Dependency, get_dependency
from meshflow.protocol.graph import FILES_SLOT, DagDefinition
from meshflow.protocol.jobs import InstanceJob, SingleJob, TaskJob
from meshflow.protocol.messages import Finished
from meshflow.protocol.profile import profile_of
from meshflow.protocol.records import RunRecord, State, Temporary, Value
from meshflow.protocol.requests import CreateRun, GetField
from meshflow.protocol.structs import replace
from meshflow.session.runs.part import Only, Part, Steps, restricted
from meshflow.session.runs.session import given_config
from meshflow.store.memory import MemoryStore
from meshflow.tasks import adoption
from meshflow.tasks.asked_rows import fits, is_asked, own_rows, values_of, wanted_values
from meshflow.tasks.builtin_step import BuiltinStep
from meshflow.tasks.mapping import Mappable
from meshflow.tasks.output_check import OutputCheck
from meshflow.tasks.step import Step
from meshflow.tasks.step_call import CallableStep
from meshflow.tasks.step_receipt import Result, StepReceipt, Verdict
from meshflow.tasks.table_task import TableTask
from meshflow.tasks.temporary_files import lacking
from meshflow.views.plan import PlannedTask, Prospect, RunPlan, step_names
from meshflow.volumes.keys import format_keys
from meshflow.volumes.storage import Access

_RUN = RunId("0" * 24)

_WHOLE = Part()
_ASKED = "--again asks for it"

_log = logging.getLogger(__name__)

_Finding = tuple[Prospect, str]


def dry_run(
    workflow: Reference,
    arguments: Mapping[str, Any] | None = None,
    *,
    config: Config | None = None,
    only: Only = None,
    until: Steps = None,
    again: Steps = None,
) -> RunPlan:
    """What a run of the workflow would do now, and why. This writes nothing, and needs no mesh.

    Raises: the errors of a workflow that `Client.submit` raises.
    """
    return plan(prepare(given_config(config), workflow, arguments), part=Part.of(only, until, again))


def adopt(workflow: Reference, arguments: Mapping[str, Any] | None = None, *, config: Config | None = None) -> RunPlan:
    """Write receipts for the outputs that exist, so that their steps do not run. This needs no mesh.

    Raises: as `dry_run`.
    """
    return plan(prepare(given_config(config), workflow, arguments), adopts=True, is_dry=False)


def plan(
    submission: Submission, *, adopts: bool = False, is_dry: bool = True, remake: bool = False, part: Part = _WHOLE
) -> RunPlan:
    """The plan of a packed workflow. With both flags, it says what would be adopted. `remake`: as in `Client.submit`.

    Raises:
        UsageError: it is a flow of flows.
    """
    if submission.has_parts:
        raise UsageError("a flow of flows packs its flows only when it runs; use --dry-run or --adopt on each of them")
    if part.only:
        check_only(submission, part)
    tasks: list[PlannedTask] = []
    other_versions: list[str] = []
    with _planners(restricted(submission, part), adopts=adopts, is_dry=is_dry, remake=remake) as planners:
        for planner in planners:
            tasks += planner.tasks()
            other_versions += planner.other_versions
    return RunPlan(submission.spec.name, tuple(tasks), (VERSIONS.sentence(other_versions),) if other_versions else ())


def check_only(submission: Submission, part: Part) -> None:
    """Look for the rows that `only` asks for. If some rows are not known before the run, there is only a warning.

    Raises:
        UsageError: no row has one of its values.
    """
    with _planners(restricted(submission, part), adopts=False, is_dry=True, remake=False) as planners:
        found = [planner.collect_rows() for planner in planners]
    rows = [row for own, _ in found for row in own]
    for text in part.only:
        name, _, value = text.partition("=")
        known = values_of(rows, name)
        if value in known or not (unknown := [each for each in value.split(",") if each.strip() not in known]):
            continue
        names = {str(each) for row in rows for each in row if values_of([row], each)}
        problem = (
            f"no row has {name}={unknown[0]}; there are {format_keys(known)}" if known else f"no row has a {name!r}"
        )
        problem += f"; they have {format_keys(names)}" if names and not known else ""
        if all(is_whole for _, is_whole in found):
            raise UsageError(f"--only: {problem}")
        _log.warning("--only: of the rows that are known before the run, %s", problem)


@contextmanager
def _planners(submission: Submission, **flags: bool) -> Iterator[Iterator["_DagPlanner"]]:
    store, spec = MemoryStore(), submission.spec
    record = RunRecord(run=_RUN, name=spec.name, workflow=spec.name, queue=spec.queue, created_at=0.0)
    store.perform([CreateRun(record, {}, {"data": submission.arguments})])
    with submission.import_context(), redirect_stdout(sys.stderr), fetched_by(lambda key, _: submission.data.get(key)):
        yield (_DagPlanner(submission, definition, store, **flags) for definition in submission.dags.values())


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
        self._children: dict[int, list[int]] = {}
        for edge in definition.spec.edges:
            self._parents.setdefault(edge.child, []).append(edge.parent)
            self._children.setdefault(edge.parent, []).append(edge.child)
        self._visited: set[int] = set()
        self._lacks: dict[int, Callable[[], Temporary]] = {}
        """What probes of the steps would answer."""
        self._adoptions: dict[int, Callable[[], None]] = {}
        """What writes the receipts that depend on stand-ins."""
        self._sources: dict[str, set[str]] = {}
        """For each stand-in: the files from which it would be made."""
        self._unmarked: dict[int, str] = {}
        """The tasks with a stand-in for an output that is not temporary."""
        self._intact: set[int] = set()
        """The steps of which a task has all its outputs. So theirs are no intermediates."""
        self._wanted = wanted_values(definition.spec.forced)
        self._unasked_rows: dict[int, list[int]] = {}
        self._unasked: list[int] = []
        """The instances whose foreseen rows `only` does not ask for."""
        self.rows: list[Mapping[str, Any]] | None = None
        """None: it looks at receipts, and not only for rows."""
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
        ready = fold.ready() if spec.autostart else ()
        while ready:
            self._visit_from(ready)
            ready = tuple(filter(self._can_split, fold.unsplit()))
        left_out = {*fold.missing.left_out, *(each for each in self._unasked if each not in self._findings)}
        for task in (*left_out, *fold.below(left_out)):
            if not fold.tasks.shapes[task].always and (task in left_out or task not in self._findings):
                self._findings[task] = Prospect.LEFT_OUT, ""
        if self._lacks:
            self._settle_temporaries()
        for task, save in self._adoptions.items():
            if self._findings[task][0] is Prospect.ADOPTED:
                save()
        for task, step in enumerate(step_names(fold.tasks.names[: len(spec.tasks)])):
            yield from self._planned(task, step)

    def _visit_from(self, first: Sequence[int]) -> None:
        fold, ready = self._fold, deque(first)
        while ready:
            task = ready.popleft()
            if task in self._visited or not (fold.is_open(task) or self._can_split(task)):
                continue
            self._visited.add(task)
            if fold.tasks.shapes[task].is_remover or (report := self._visit(task)) is None:
                continue
            end = finished_entry(report, fold, "")
            if end.retry:
                self._visited.remove(task)
            if end.labels:
                self._labels[task] = end.labels.split("\n")
            ready += [*fold.apply(end).ready, *fold.instances(task)]
            self._unasked += [fold.instances(task)[at] for at in self._unasked_rows.pop(task, ())]

    def _can_split(self, task: int) -> bool:
        """Whether the rows of a map are known, although a run would wait for more."""
        fold = self._fold
        if fold.tasks.shapes[task].splits is None or task in self._visited or fold.states[task].is_final:
            return False
        return all(fold.has_result(one) for each in fold.row_sources(task) for one in (each, *fold.instances(each)))

    def _settle_temporaries(self) -> None:
        """Kept steps run after all if a step that runs lacks their outputs, and so may all that comes after them."""
        fold, findings = self._fold, self._findings
        running = [task for task in self._lacks if findings.get(task, (None,))[0] is Prospect.RUN]
        unmade = {task: name for task, name in self._unmarked.items() if fold.mapped_of(task) in self._intact}
        remade = makers_to_run(fold, running, unmade, lambda task: self._lacks[task]().absent)
        for maker, (name, reader) in remade.items():
            why = "is gone" if reader is None else f"is needed by {fold.tasks.names[reader]}"
            findings[maker] = (
                Prospect.RUN,
                f"missing: {name}" if maker in self._adoptions else f"its output {name} {why}",
            )
        if not remade and all(fold.states[task].is_final for task in range(fold.total_count)):
            return
        stuck = [task for task, (prospect, _) in findings.items() if prospect in (Prospect.FAIL, Prospect.LEFT_OUT)]
        for task, why in tasks_in_doubt(fold, [*remade], [*running, *stuck, *self._unasked]).items():
            if findings.get(task, (None,))[0] not in (None, Prospect.RUN, Prospect.LEFT_OUT):
                findings[task] = Prospect.MAY_RUN, why

    def _planned(self, task: int, step: str) -> Iterator[PlannedTask]:
        fold, labels = self._fold, self._labels.get(task)
        awaited = cache(lambda: self._awaited(task))
        for index, each in enumerate(fold.instances(task) or (task,)):
            if each not in self._findings and fold.states[each].is_final:
                continue
            prospect, why = self._findings.get(each) or (Prospect.MAY_RUN, awaited())
            if fold.tasks.shapes[each].is_builtin and prospect is not Prospect.FAIL:
                continue
            name, label = fold.tasks.names[each], labels[index] if labels else ""
            if fold.tasks.shapes[each].splits is None:
                yield PlannedTask(self._dag, step, name, prospect, why, label)
            else:
                why += "" if each in self._findings else ", so its rows are not known yet"
                yield PlannedTask(self._dag, step, name, prospect, why, has_rows=True)

    def _awaited(self, task: int) -> str:
        if not self._definition.spec.autostart:
            return "its dag runs only if a task starts it"
        fold, names, ahead = self._fold, set[str](), [task]
        for child in ahead:
            for each in self._parents.get(child, ()):
                if all(fold.states[one].is_final for one in (each, *fold.instances(each))):
                    continue
                if fold.tasks.shapes[each].is_builtin and each not in self._findings:
                    ahead += [] if each in ahead else [each]
                else:
                    names.add(fold.tasks.names[each])
        return f"it comes after {format_keys(names or {fold.tasks.names[ahead[-1]]}, 3)}"

    def _visit(self, task: int) -> Finished | None:
        """The end of a task that is ready. None: its result is not known."""
        shape = self._fold.tasks.shapes[task]
        is_needed = self._fold.mapped_of(task) in self._before_files or shape.splits is not None or task in self._checks
        if not (is_needed or self._wanted or self._fold.consumers(task)):  # There may be a million of these.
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
            return self._split(number, task, job, end)
        is_builtin = isinstance(task, BuiltinStep | TableTask | OutputCheck)
        if self.rows is not None and not is_builtin:
            return None
        data = input_of(job, job.name, {})
        data = task.bind_inputs(data) if isinstance(task, CallableStep) else data
        is_wanted = is_asked(task, self._definition.spec.forced)
        if isinstance(task, Step) and task.has_files and self._fold.temporaries.absent:
            self._lacks[number] = partial(lacking, task, data, self._document)
        if isinstance(task, Step) and task.has_files and not is_builtin:
            verdict = self._verdict(number, task, data, bundle.receipt_parts(defined_as), is_wanted=is_wanted)
            if verdict.result is None:
                return None if is_wanted else replace(end, state=State.SKIPPED)
            result, limit = task.result_with(data, verdict.result.values, verdict.result.outputs), verdict.result.limit
            if verdict.absent:
                self._lacks.setdefault(number, Temporary)
                end = replace(end, temporary=Temporary(absent=tuple(verdict.absent)))
        elif not is_wanted:
            return replace(end, state=State.SKIPPED)
        elif is_builtin or self._is_called(number):
            if number in self._lacks and self._lacks[number]().absent:
                self._findings[number] = Prospect.RUN, ""
                return None
            context = TaskContext(job.name, f"{self._dag}:1", job.workflow, _RUN, "")
            action, _ = task._run_with_callbacks(data, self._document, TaskSignal(_NoRun(), self._dag), context)
            result, limit = action.data, None if action.limit is None else tuple(action.limit_names or ())
            if not is_builtin:
                self._findings[number] = Prospect.RUN, "it has no files; it was called here for the steps after it"
        else:
            self._findings[number] = self._without_receipt(number)
            return None
        return replace(end, value=Value(dump_inline(result)), limit=limit)

    def _split(self, number: int, task: Mappable, job: TaskJob, end: Finished) -> Finished:
        task._foretells |= bool(self._wanted)
        outcome, split = split_of(task, job, {})
        if self._wanted and split is not None and split.foresight is not None:
            rows = split.foresight.rows
            if not isinstance(task, TableTask):
                self._unasked_rows[number] = [at for at, row in enumerate(rows) if not fits([row], self._wanted)]
            if self.rows is not None:
                self.rows += rows
        assert isinstance(outcome.value, bytes)
        end = replace(end, state=outcome.state, value=Value(outcome.value), rows=outcome.rows, links=outcome.links)
        return replace(end, follows=any(each.count for each in job.inputs), labels=outcome.labels)

    def collect_rows(self) -> tuple[list[Mapping[str, Any]], bool]:
        """The rows that are known before any step has run, and whether these are all."""
        self.rows = []
        list(self.tasks())
        spec = self._definition.spec
        for number, task in enumerate(spec.tasks):
            self.rows += own_rows(self._bundle(number).task(task.name))
        has_failed = any(prospect is Prospect.FAIL for prospect, _ in self._findings.values())
        return self.rows, not has_failed and all(spec.tasks[task].is_remover for task in self._fold.unsplit())

    def _is_called(self, task: int) -> bool:
        return not self._is_dry and self._fold.mapped_of(task) in self._before_files

    def _without_receipt(self, task: int) -> _Finding:
        name = self._fold.tasks.names[self._fold.mapped_of(task)]
        if name in self._definition.spec.forced:
            return Prospect.RUN, _ASKED
        if self._bundle(task).is_cached(name):
            return Prospect.MAY_RUN, "only the cache of a mesh can have its result"
        return Prospect.RUN, "it does not have cache=True"

    def _verdict(
        self, number: int, step: Step, data: MultiTaskData, parts: Mapping[str, str] | None, *, is_wanted: bool
    ) -> Verdict:
        if step.volume is None:
            self._findings[number] = self._without_receipt(number)
            return Verdict()
        folder, forced = self._bundle(number).script_folder, self._definition.spec.forced
        if parts is None and not self._adopts:
            step.files(data, self._document)
            self._findings[number] = self._without_receipt(number)
            return Verdict()
        try:
            access = Access.READ if self._is_dry else Access.FULL
            receipt = StepReceipt(step, parts or {}, data, self._document, folder, access)
        except MeshflowError:
            if is_wanted:
                raise
            return Verdict()
        view = self._view._replace(stream=stream_named(random_streams.identity()), is_traced=step._is_traced(forced))
        verdict = Verdict("it does not have cache=True") if parts is None else receipt.check(view)
        if is_wanted and (step.name in forced or self._fold.mapped_name(number) in forced):
            verdict = Verdict(_ASKED)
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
            self._intact.update(() if verdict.absent else [self._fold.mapped_of(number)])
            self._findings[number] = Prospect.KEPT, replaced and f"an earlier version is put back: {replaced}"
        elif self._adopts and is_wanted:
            return self._adopt(number, step, data, receipt, verdict.reason, writes=parts is not None)
        else:
            self._findings[number] = Prospect.RUN, verdict.reason
        return verdict

    def _adopt(
        self, number: int, step: Step, data: MultiTaskData, receipt: StepReceipt, reason: str, *, writes: bool
    ) -> Verdict:
        """Missing outputs get stand-ins. If a step turns out to need them, this one is not adopted after all."""
        values = adoption.assumed_values(step)
        if step._is_traced(self._definition.spec.forced):
            self._findings[number] = Prospect.RUN, "it cannot be adopted, because it must be traced"
            return Verdict()
        if values is None or not receipt.has_named_outputs:
            why = "its outputs have no names" if values is not None else "its result is more than its files"
            self._findings[number] = Prospect.RUN, f"it cannot be adopted, because {why}"
            return Verdict()
        outputs, missing, remark = receipt.existing_outputs()
        if missing and not (writes and self._is_dispensable(number, step, missing)):
            self._findings[number] = Prospect.RUN, f"missing: {format_keys(missing, 3)}"
            return Verdict()
        sources = {each for key in receipt.inputs for each in self._sources.get(key, (key,))}
        doubt = reason if receipt.latest is not None else receipt.age_warning(outputs, sources)
        result = Result(values, None, outputs | {name: receipt.stand_in(name) for name in missing})
        self._sources.update({result.outputs[name][0].key: sources for name in missing})
        if not missing:
            self._intact.add(self._fold.mapped_of(number))
        elif not step._temporary:
            self._unmarked[number] = missing[0]
        if not writes:
            self._findings[number] = Prospect.RUN, reason
            return Verdict(result=result)

        def save() -> None:
            if not self._is_dry:
                used = adoption.assumed_dependencies(step, data, self._document, self._code, self._modules)
                receipt.save(result, used + adoption.linked_dependencies(receipt.storage, receipt.inputs), "adopted")

        if missing or self._fold.temporaries.absent:
            self._adoptions[number] = save
        else:
            save()
        gone = missing and f"without {format_keys(missing, 3)}, which is made if a later step needs it"
        remarks = doubt and f"although {doubt}", remark, gone or ""
        self._findings[number] = Prospect.ADOPTED, "; ".join(filter(None, remarks))
        return Verdict(result=result, absent=missing)

    def _is_dispensable(self, number: int, step: Step, missing: Sequence[str]) -> bool:
        """Whether these outputs are temporary, or all outputs of a step whose row only steps with files get."""
        if {*missing} <= {*step._temporary_names}:
            return True
        users = [*map(self._fold.tasks.shapes.__getitem__, self._children.get(self._fold.mapped_of(number), ()))]
        users = [each for each in users if not each.is_remover]
        is_inner = bool(users) and all(each.files or (each.is_builtin and each.splits is not None) for each in users)
        return (
            is_inner
            and step._bound is not None
            and len(missing) == len(step._bound.files.outputs if step._bound.files else ())
        )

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
            **{
                "workflow": self._submission.spec.name,
                "payload": shape.payload,
                "inputs": fold.inputs(task, shape.splits),
            },
        }
        mapped = fold.mapped_name(task)
        return InstanceJob(**fields, mapped=mapped) if mapped else TaskJob(**fields, persist=True)
