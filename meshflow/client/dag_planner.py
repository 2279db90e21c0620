"""Goes through a dag in this process, and finds what a run would do with each task.

The rules of a run come from `DagRun`, and each task goes through the pipeline of attempts. A task whose result is
not known never ends here, so all that waits for it may run.

Invariants:
1. No step runs. A dry run writes nothing, and calls only MeshFlow's own tasks, which make rows.
2. To adopt, tasks without files are called if a step waits for them, because they make its rows and values.
"""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

from meshflow.attempts import pipeline
from meshflow.client.dry_run_host import DryRunHost, NoRun, makes_rows
from meshflow.client.planned_remakes import makers_to_run, tasks_in_doubt
from meshflow.client.step_judge import RUN, Finding, Mode, StepJudge
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.job_builder import JobBuilder
from meshflow.core.run.retries import finished_entry
from meshflow.errors import MeshflowError
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_data import returned_by
from meshflow.packing.bundles import Bundle
from meshflow.packing.submission import Submission
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.graph import FILES_SLOT, DagDefinition
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.messages import Finished
from meshflow.protocol.records import Temporary, Value
from meshflow.protocol.structs import replace
from meshflow.sources.script import current_folder
from meshflow.store.memory import MemoryStore
from meshflow.tasks.asked_rows import fits, own_rows, values_of, wanted_values
from meshflow.tasks.builtin_step import BuiltinStep
from meshflow.tasks.foresight import PLACEHOLDER
from meshflow.tasks.started_scripts import missing_script
from meshflow.tasks.step import Step
from meshflow.tasks.table_task import TableTask
from meshflow.views.plan import PlannedTask, Prospect, step_names
from meshflow.volumes import read_ahead
from meshflow.volumes.keys import format_keys


class DagPlanner:
    """The plan of one dag."""

    def __init__(self, submission: Submission, definition: DagDefinition, store: MemoryStore, mode: Mode) -> None:
        self._submission, self._definition, self._mode = submission, definition, mode
        self._fold = DagRun(definition.spec)
        self.judge = StepJudge(submission, self._fold, store, mode)
        self._dag = definition.spec.name
        self._builder = JobBuilder(self._fold, submission.spec.name)
        self._bundles: dict[str, Bundle] = {}
        self._findings: dict[int, Finding] = {}
        self._labels: dict[int, list[str]] = {}
        self._parents: dict[int, list[int]] = {}
        for edge in definition.spec.edges:
            self._parents.setdefault(edge.child, []).append(edge.parent)
        self._visited: set[int] = set()
        self._lacks: dict[int, Callable[[], Temporary]] = {}
        """What probes of the steps would answer."""
        self._wanted = wanted_values(definition.spec.directives.only)
        self._unasked_rows: dict[int, list[int]] = {}
        self._unasked: list[int] = []
        """The instances whose foreseen rows `only` does not ask for."""
        self._foreseen: dict[int, list[dict[str, Any]]] = {}
        """The rows of each map, if only some are asked for."""
        self._without_commands: set[str] = set()
        """The names of tasks that are no steps. There may be a million calls of each, which are not loaded."""
        self._joins: list[int] = []
        self._searches = [
            at for at, each in enumerate(self._fold.tasks.shapes) if each.always and self._fold.is_search(at)
        ]
        self._early_search: int | None = None
        self._placeholders: set[tuple[int, int]] = set()
        """The maps and numbers of the rows that stand for unknown files."""
        self.rows: list[Mapping[str, Any]] | None = None
        """None: it looks at receipts, and not only for rows."""
        edges = definition.spec.edges
        self._checks = {each.child for each in edges} - {each.child for each in edges if each.slot != FILES_SLOT}
        """The tasks that get nothing but files, to compare their names."""
        steps = [at for at, each in enumerate(definition.spec.tasks) if each.has_files]
        self._before_files = {*steps, *self._fold.above(steps)}

    def tasks(self) -> Iterator[PlannedTask]:
        """Each task with its prospect. To adopt, this writes the receipts."""
        fold, spec = self._fold, self._definition.spec
        ready = fold.ready() if spec.autostart else ()
        while ready:
            self._visit_from(ready)
            ready = tuple(filter(self._can_split, fold.unsplit())) or self._next_search()
        left_out = {*fold.missing.left_out, *(each for each in self._unasked if each not in self._findings)}
        for task in (*left_out, *fold.below(left_out, self._is_searched)):
            if not fold.tasks.shapes[task].always and (task in left_out or task not in self._findings):
                self._findings[task] = Prospect.LEFT_OUT, ""
        if self._lacks:
            self._settle_temporaries()
        for task, save in self.judge.adoptions.items():
            if self._findings[task][0] is Prospect.ADOPTED:
                save()
        for task, step in enumerate(step_names(fold.tasks.names[: len(spec.tasks)])):
            yield from self._planned(task, step)

    def _visit_from(self, ready: Sequence[int]) -> None:
        visit_all = read_ahead.each if self._mode.is_dry else map  # Adoption writes between its lookups.
        while ready:
            ready = [task for successors in visit_all(self._advance, ready) for task in successors]

    def _advance(self, task: int) -> Sequence[int]:
        """Visit a task, and return those that may be ready then. `read_ahead` may end the visit, and repeat it."""
        fold = self._fold
        if task in self._visited or not (fold.is_open(task) or self._can_split(task) or task == self._early_search):
            return ()
        report = None if fold.tasks.shapes[task].is_remover else self._visit(task)
        self._visited.add(task)
        if report is None:
            return ()
        end = finished_entry(report, fold, "")
        if end.retry:
            self._visited.remove(task)
        if end.labels:
            self._labels[task] = end.labels.split("\n")
        successors = [*fold.apply(end).ready, *fold.instances(task)]
        self._unasked += [fold.instances(task)[at] for at in self._unasked_rows.pop(task, ())]
        return successors

    def _next_search(self) -> tuple[int, ...]:
        """The search of a checkpoint that can find the files of the kept rows, although other rows would run."""
        fold = self._fold
        for task in self._searches if self.rows is None else ():
            if task not in self._visited and all(fold.states[parent].is_final for parent, _ in fold.parents(task)):
                self._early_search = task
                return (task,)
        return ()

    def _is_searched(self, task: int) -> bool:
        return task in self._searches and task in self._visited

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
        remade = makers_to_run(fold, running, self.judge.unmade(), lambda task: self._lacks[task]().absent)
        for maker, (name, reader) in remade.items():
            need = "is gone" if reader is None else f"is needed by {fold.tasks.names[reader]}"
            why = f"missing: {name}" if maker in self.judge.adoptions else f"its output {name} {need}"
            findings[maker] = Prospect.RUN, why
        if not remade and all(fold.states[task].is_final for task in range(fold.total_count)):
            return
        stuck = [task for task, (prospect, _) in findings.items() if prospect in (Prospect.FAIL, Prospect.LEFT_OUT)]
        for task, why in tasks_in_doubt(fold, [*remade], [*running, *stuck]).items():
            if findings.get(task, (None,))[0] not in (None, Prospect.RUN, Prospect.LEFT_OUT):
                findings[task] = Prospect.MAY_RUN, why

    def _planned(self, task: int, step: str) -> Iterator[PlannedTask]:
        fold, labels = self._fold, self._labels.get(task)
        awaited, gone = cache(lambda: self._awaited(task)), cache(lambda: self._gone_outputs(task))
        missing = cache(lambda: self._missing_script(task, step))
        for index, each in enumerate(fold.instances(task) or (task,)):
            if each not in self._findings and fold.states[each].is_final:
                continue
            prospect, why = self._findings.get(each) or (Prospect.MAY_RUN, awaited())
            if fold.tasks.shapes[each].is_builtin and prospect is not Prospect.FAIL:
                continue
            name, label = fold.tasks.names[each], labels[index] if labels else ""
            remark = ""
            if prospect in (Prospect.RUN, Prospect.MAY_RUN) and (script := missing()):
                if each in self._findings:
                    prospect = Prospect.FAIL
                    why = f"task {step!r} starts the script {script!r}, which the project does not have"
                else:  # An earlier task may make it.
                    remark = f"; the project does not have its script {script!r} yet"
            if fold.tasks.shapes[each].splits is None and (task, index) not in self._placeholders:
                yield PlannedTask(self._dag, step, name, prospect, why + remark, label)
            else:
                why += "" if each in self._findings else f", so its rows are not known yet{gone()}"
                yield PlannedTask(self._dag, step, name, prospect, why + remark, label, has_rows=True)

    def _missing_script(self, task: int, name: str) -> str:
        if self.rows is not None or name in self._without_commands:
            return ""
        bundle, step = self._bundle(task), None
        with suppress(MeshflowError):  # It may need packages that only the nodes have.
            step = bundle.task(self._fold.tasks.names[task], True)
        if not isinstance(step, Step):
            self._without_commands.add(name)
            return ""
        folders = [bundle.folder or current_folder(), os.path.dirname(self._submission.source)]
        return missing_script(step, self._submission.arguments, folders)

    def _gone_outputs(self, task: int) -> str:
        if self.rows is not None or not self._fold.tasks.shapes[task].has_files:
            return ""
        step = self._bundle(task).task(self._fold.tasks.names[task], True)
        gone = self.judge.gone_outputs(step) if isinstance(step, Step) else []
        return f"; of its earlier outputs, these are gone: {format_keys(gone, 3)}" if gone else ""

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
            self._findings[task] = self.judge.without_receipt(task, self._bundle(task))
            return None
        try:
            return self._attempt(task)
        except Exception as problem:  # The user's code may raise anything.
            text = str(problem) if isinstance(problem, MeshflowError) else f"{type(problem).__name__}: {problem}"
            self._findings[task] = Prospect.FAIL, text
            return None

    def _attempt(self, number: int) -> Finished | None:
        job = self._job(number)
        host = self._host(number)
        attempt = pipeline.load(job, host)
        if self.rows is not None and not (attempt.is_split or makes_rows(attempt.task)):
            return None
        try:
            ended = pipeline.run(attempt, host)
        finally:
            self._take_findings(number, attempt.task, host)
        if ended is pipeline.MUST_RUN:
            return None
        if ended.temporary is not None:
            self._lacks.setdefault(number, Temporary)
        assert isinstance(ended.value, bytes)
        end = Finished(job.attempt, ended.state, Value(ended.value), ended.limit, "", 0.0, 0.0)
        if not attempt.is_split:
            return replace(end, temporary=ended.temporary)
        follows = any(each.count for each in job.inputs)
        return replace(end, rows=ended.rows, links=ended.links, follows=follows, labels=ended.labels)

    def _host(self, task: int) -> DryRunHost:
        return DryRunHost(
            bundle=self._bundle(task),
            run=RUN,
            dag=f"{self._dag}:1",
            store=self.judge.document,
            signal=TaskSignal(NoRun(), self._dag),
            seed="",
            foretells=bool(self._wanted or self._searches),
            judge=self.judge,
            runs_function=not self._mode.is_dry and self._fold.mapped_of(task) in self._before_files,
            may_lack=bool(self._fold.temporaries.absent),
        )

    def _take_findings(self, number: int, task: BaseTask, host: DryRunHost) -> None:
        if host.finding is not None:
            self._findings[number] = host.finding
        if host.lacks is not None:
            self._lacks[number] = host.lacks
        if host.split is not None and host.split.foresight is not None:
            self._take_rows(number, task, host.split.foresight.rows)
        has_rows = isinstance(task, BuiltinStep) and number not in self._searches
        if self.rows is not None and host.result is not None and has_rows:
            self.rows += returned_by(host.result)

    def _take_rows(self, number: int, task: BaseTask, rows: list[dict[str, Any]]) -> None:
        """A map will have these rows."""
        self._placeholders |= {(number, at) for at, row in enumerate(rows) if PLACEHOLDER in row}
        if not self._wanted:
            return
        self._foreseen[number] = rows
        if not isinstance(task, TableTask):
            self._unasked_rows[number] = [at for at, row in enumerate(rows) if not fits([row], self._wanted)]
        elif task.is_join:
            self._joins.append(number)
        if self.rows is not None:
            self.rows += rows

    def collect_rows(self) -> tuple[list[Mapping[str, Any]], bool]:
        """The rows that are known before any step has run, and whether these are all."""
        self.rows = []
        list(self.tasks())
        spec = self._definition.spec
        for number, task in enumerate(spec.tasks):
            self.rows += own_rows(self._bundle(number).task(task.name))
        has_failed = any(prospect is Prospect.FAIL for prospect, _ in self._findings.values())
        return self.rows, not has_failed and all(spec.tasks[task].is_remover for task in self._fold.unsplit())

    def partners(self) -> list[Mapping[str, Any]]:
        """After `collect_rows`: the rows from which the pairs are made that `only` names."""
        fold = self._fold
        rows = {
            task: row
            for step, own in self._foreseen.items()
            for task, row in zip(fold.instances(step), own, strict=True)
        }
        pairs = [task for join in self._joins for task in fold.instances(join) if fits([rows[task]], self._wanted)]
        named = [task for task in pairs if all(values_of([rows[task]], name) for name in self._wanted)]
        return [rows[task] for task in (*named, *fold.above(named)) if task in rows]

    def _bundle(self, task: int) -> Bundle:
        digest = self._fold.tasks.shapes[task].payload
        if digest not in self._bundles:
            self._bundles[digest] = Bundle(self._definition.payloads[digest])
        return self._bundles[digest]

    def _job(self, task: int) -> SingleJob:
        inputs = self._fold.inputs(task, self._fold.tasks.shapes[task].splits, so_far=task == self._early_search)
        return replace(self._builder.job(Attempt(RUN, task, 1, 1), inputs), persist=True)  # No node holds its rows.
