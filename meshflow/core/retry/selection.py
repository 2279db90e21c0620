"""Selects the tasks and dag runs of an old run that a retry keeps, by following the reasons for running again.

Invariant: the selection only shrinks. A task that depends on one that runs again runs again too, and the dag runs that
a task has started are kept only while it would start them in the same way.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property

from meshflow.core.retry.changes import (
    AFTER_CHANGED_DAG,
    DAG_CHANGED,
    DOWNSTREAM,
    FORCED,
    INCOMPLETE,
    OTHER_NEEDS,
    REMADE,
    UNOBSERVED,
    CodeChange,
    Translation,
    align_fingerprints,
    align_names,
    changes,
    code_changes,
    downstream_of,
    has_same_code,
    parents_of,
)
from meshflow.core.retry.history import History
from meshflow.core.retry.ledger import RecordedAttempt
from meshflow.core.retry.reuse import PreviousDag
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import RunId, dag_run_name, workflow_of
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.graph import DagSpec
from meshflow.protocol.keys import run_of, task_of
from meshflow.protocol.profile import profile_of
from meshflow.protocol.records import DagEnded, DagStarted
from meshflow.protocol.structs import Struct, field

_MAX_NAMED = 20


class OldDag(Struct, frozen=False):
    """A dag run of the old run, and the parts that the new run takes over."""

    started: DagStarted
    old_spec: DagSpec
    spec: DagSpec
    """The dag in the new run."""
    past: PreviousDag
    history: History
    ended: DagEnded | None
    """None: it has not ended successfully, so the new run continues it."""
    rerun: dict[int, str] = field(default_factory=dict)
    """Tasks that run again because of a change, and the reason for each."""
    stale: dict[int, str] = field(default_factory=dict)
    """The same for single instances, by their old numbers."""
    edited: dict[int, CodeChange] = field(default_factory=dict)
    """The tasks that are in `rerun` because of their own code."""
    reusing: dict[int, int | None] = field(default_factory=dict)
    """The `followed` of `InstanceResults`."""
    translation: Translation | None = None
    """None before `select_ends`."""
    reused_count: int = 0
    """The number of its tasks that have already ended when the new run starts."""
    fold: DagRun | None = None
    """The state of the new dag run at the beginning of its log; None before the log was written."""

    def select_ends(self, refused: Iterable[int]) -> None:
        """Decide anew which ends are kept. The tasks with the old numbers in `refused` were refused a dag run."""
        self.translation = Translation(self.history, self.old_spec, self.spec, self.rerun)
        self.past = PreviousDag(self.spec)
        self.past.take_over(self.history, self.translation.numbers, self.rerun, self.stale)
        for task in refused:
            if (number := self.translation.number(self.history.root(task))) is not None:
                self.past.refuse(number)
        if len(self.past.kept) < self.past.total_count:
            self.ended = None

    def number(self, task: int) -> int | None:
        """The number that a task of the old run has in the new run; None: it no longer exists, or it is an instance of
        a task that is split again."""
        found = None if self.translation is None else self.translation.number(task)
        return None if found is None else self.number_now(found)

    def keeps(self, task: int) -> bool:
        """Whether the task or instance with this old number keeps its result; for a called task, its root."""
        return self.translation is not None and self.translation.number(self.history.root(task)) in self.past.kept

    def number_now(self, task: int) -> int | None:
        """The number in the new run of a task with this number in `past`."""
        mapped, index = self.past.place(task)
        if index is None:
            return task
        instances = () if self.fold is None else self.fold.instances(mapped)
        return instances[index] if instances else None


class Selection:
    """The dag runs of the run with this id."""

    def __init__(self, run: RunId) -> None:
        self._run = run
        self.dags: dict[str, OldDag] = {}
        """Those with results that the new run may keep."""
        self.started: list[DagStarted] = []
        """All of them, in their order."""
        self.triggers: Collection[tuple[str, int]] = ()
        """As `Ledger.triggers`."""
        self.spared_triggers: dict[tuple[str, int], None] = {}
        """Those that have finished, and do not run again for a change of their dags."""
        self._numbers: dict[str, dict[str, int]] = {}
        """For each dag, the current numbers of its tasks by name."""

    def compare(self, forced: Collection[str], *, is_revised: bool, called: Collection[str] = ()) -> str:
        """Find the tasks that must run again because of a change of the workflow, or because they are `forced`.
        Returns a problem with these names; empty: there is none. `called` are those of called tasks."""
        unknown = {name: None for name in forced if name not in called}
        for dag in self.dags.values():
            numbers = self._numbers.get(dag.spec.name) or {
                task.name: place for place, task in enumerate(dag.spec.tasks)
            }
            self._numbers[dag.spec.name] = numbers
            if is_revised:
                dag.old_spec = align_names(align_fingerprints(dag.old_spec, dag.spec), dag.spec, dag.history.limited)
                dag.rerun = changes(dag.old_spec, dag.spec, dag.history.limited)
                dag.edited = code_changes(dag.old_spec, dag.spec) if dag.rerun else {}
                self._compare_needs(dag)
                if not dag.history.is_observed and dag.spec.ingredients is not None:
                    dag.rerun, dag.edited = dict.fromkeys(numbers.values(), UNOBSERVED), {}
            for name in forced:
                if name in numbers:
                    dag.rerun[numbers[name]] = FORCED
                    dag.edited.pop(numbers[name], None)
                    unknown.pop(name, None)
            for task in (task for added in dag.history.instances.values() for task in added) if forced else ():
                if dag.history.name(task) in forced:
                    self.mark_rerun(dag, task, FORCED)
                    unknown.pop(dag.history.name(task), None)
            for task in dag.history.incomplete():
                self.mark_rerun(dag, task, INCOMPLETE)
            for task in dag.history.with_failed_calls():
                self.mark_rerun(dag, task, "a call has raised an error")
            for task in dag.history.remade:
                self.mark_rerun(dag, task, REMADE)
            for each in dag.history.attempts():
                mapped, _ = dag.history.place(each.task)
                is_renamed = dag.old_spec.tasks[mapped].name != dag.history.name(mapped)
                if is_renamed and any(one.kind is Kind.STREAM for one in each.record.dependencies):
                    self.mark_rerun(dag, each.task, "its random numbers follow from its name")
        if unknown:
            names = list({name: None for numbers in self._numbers.values() for name in numbers})
            known = ", ".join(names[:_MAX_NAMED]) + ", ..." * (len(names) > _MAX_NAMED)
            return f"it has no task {next(iter(unknown))!r}; its tasks are {known}"
        return ""

    def _compare_needs(self, dag: OldDag) -> None:
        """A map that has instances left is split again if other functions say what they need. The instances that have
        completed keep their results (`reusing`)."""
        for mapped in filter(dag.history.is_unfinished, dag.history.instances):
            number = self._number(dag, mapped)
            if number is not None and dag.spec.tasks[number].needs_code not in (
                "",
                dag.old_spec.tasks[mapped].needs_code,
            ):
                dag.rerun.setdefault(number, OTHER_NEEDS)

    def is_kept(self, attempt: RecordedAttempt) -> bool:
        """Whether its task keeps its result. For a request: whether the task runs again, and finds that dag run."""
        dag = self.dags.get(attempt.dag_run)
        if attempt.started and dag is not None and dag.history.root(attempt.task) != attempt.task:
            return False
        is_kept = dag is not None and dag.keeps(attempt.task)
        return attempt.started in self.dags and dag is not None and not is_kept if attempt.started else is_kept

    def drop(self, attempt: RecordedAttempt, why: str) -> None:
        """Let the task of an attempt run again, and start its dags anew."""
        dag = self.dags[attempt.dag_run]
        number = None if dag.history.place(attempt.task)[1] is not None else self._number(dag, attempt.task)
        for table, task in ((dag.stale, attempt.task), (dag.rerun, number)):
            if task is not None and table.get(task) == DAG_CHANGED:
                del table[task]
        self.mark_rerun(dag, attempt.task, why)

    def made_with(self, others: Mapping[Dependency, str]) -> list[tuple[OldDag, int, str]]:
        """The kept tasks that have used these packages or programs, each with one of their texts. A task that has
        recorded none has used the packages that others of its bundle have recorded. A declared environment has
        its own versions."""
        found = []
        for dag in self.dags.values() if others else ():
            history, own, shared = dag.history, dict[int, list[str]](), dict[str, dict[str, None]]()
            instances = (task for added in history.instances.values() for task in added)
            tasks = [task for task in (*range(len(dag.old_spec.tasks)), *instances) if task not in history.instances]
            bundles = {task: dag.old_spec.tasks[history.place(task)[0]].payload for task in tasks}
            for each in history.attempts():
                if used := [one for one in each.record.dependencies if one.kind is Kind.PACKAGE]:
                    own[each.task] = [others[one] for one in used if one in others]
                    packages = {others[one]: None for one in used if one in others and not one.detail}
                    shared.setdefault(bundles.get(each.task, ""), {}).update(packages)
            for task in filter(dag.keeps, tasks):
                if profile_of(dag.old_spec.profile_for(bundles[task])).environment is None:
                    found += [(dag, task, text) for text in own.get(task, shared.get(bundles[task], ()))]
        return found

    def _number(self, dag: OldDag, task: int) -> int | None:
        """The current number of a task of the old dag; None: it no longer exists."""
        return self._numbers[dag.spec.name].get(dag.old_spec.tasks[task].name)

    def mark_rerun(self, dag: OldDag, task: int, why: str) -> None:
        """Let the task or instance with this old number run again; for a called task, its root."""
        task = dag.history.root(task)
        if dag.history.place(task)[1] is not None:
            dag.stale.setdefault(task, why)
        elif (number := self._number(dag, task)) is not None:
            dag.rerun.setdefault(number, why)

    def propagate(self) -> None:
        """Add all tasks that depend on those that run again, and remove the dag runs that they had started."""
        for started in reversed(self.started):
            changed = self.dags.get(started.name)
            if changed is not None:
                self._propagate_within(changed)
            # A task that started a completed dag run may have used its results.
            has_spared = any(dag_run == started.name for dag_run, _ in self.spared_triggers)
            if changed is None or ((changed.rerun or changed.stale or has_spared) and changed.ended is not None):
                requester, task = self.requester(started)
                if requester is None or task is None:
                    continue
                if changed is not None and self._is_finished_trigger(requester, task):
                    self._spare_trigger(requester, task)
                else:
                    self.mark_rerun(requester, task, DAG_CHANGED)
        for started in self.started:
            requester, task = self.requester(started)
            if started.name in self.dags and not (
                self._requests_again(requester, task) and self._is_requested(started)
            ):
                del self.dags[started.name]

    def _is_finished_trigger(self, dag: OldDag, task: int) -> bool:
        is_plain = dag.history.root(task) == task and dag.history.place(task)[1] is None
        return is_plain and (dag.started.name, task) in self.triggers and dag.history.keepable_end(task) is not None

    def _spare_trigger(self, dag: OldDag, task: int) -> None:
        """It would wait for events that do not come again. The tasks after it may have used the results of its dags."""
        if (dag.started.name, task) in self.spared_triggers:
            return
        self.spared_triggers[dag.started.name, task] = None
        for edge in dag.old_spec.edges:
            if edge.parent == task:
                self.mark_rerun(dag, edge.child, AFTER_CHANGED_DAG)

    def _propagate_within(self, dag: OldDag) -> None:
        history, old = dag.history, dag.old_spec
        children: dict[int, list[int]] = {}
        for edge in old.edges if dag.stale else ():
            children.setdefault(edge.parent, []).append(edge.child)
        ahead = list(dag.stale)
        for instance in ahead:
            mapped, index = history.place(instance)
            for child in children.get(mapped, ()):
                follows = child in history.following and old.tasks[mapped].name in old.tasks[child].follows
                after = history.instances[child][index or 0] if follows else child
                ahead += [after] if follows and after not in dag.stale else []
                self.mark_rerun(dag, after, DOWNSTREAM)
        dag.rerun |= dict.fromkeys(downstream_of(dag.spec, dag.rerun), DOWNSTREAM)
        for edge in dag.spec.edges if DAG_CHANGED in dag.rerun.values() else ():
            if edge.parent in dag.rerun and dag.rerun[edge.child] == DAG_CHANGED:  # It may start other dags now.
                dag.rerun[edge.child] = DOWNSTREAM

    def _requests_again(self, requester: OldDag | None, task: int | None) -> bool:
        """Whether a dag run would be started in the same way by the task with this old number."""
        if requester is None or task is None:
            return True
        root = requester.history.root(task)
        mapped, index = requester.history.place(root)
        number = self._number(requester, mapped)
        if root != task:  # A task that is called again has another number, and so cannot find its dag runs.
            is_changed = number is None or number in requester.rerun or root in requester.stale
            return not is_changed and requester.history.keepable_end(root) is not None
        if index is not None and number in requester.rerun:
            return False
        return (
            number is not None
            and (requester.rerun.get(number) or requester.stale.get(task, DAG_CHANGED)) == DAG_CHANGED
        )

    def reusing(self, dag: OldDag) -> Iterator[tuple[int, int | None]]:
        """The mapped tasks that are split again although their instances would get the same except for their rows, each
        with the task that its instances have followed."""
        if not dag.history.instances or not dag.rerun or dag.history.remade:
            return
        old, history = dag.old_spec, dag.history
        before, now = parents_of(old), parents_of(dag.spec)
        places = {task.name: number for number, task in enumerate(old.tasks)}
        for mapped, instances in history.instances.items():
            number = self._number(dag, mapped)
            if number is None or dag.rerun.get(number, FORCED) == FORCED or not instances or mapped in history.linked:
                continue
            was, task = old.tasks[mapped], dag.spec.tasks[number]
            shared = [each for each in before[mapped] if each[0] not in (was.splits or ())]
            parents = [places[name] for name, _ in shared]
            followed = [places[name] for name in was.follows if history.instances.get(places[name])]
            followed = followed if mapped in history.following else []
            if (
                has_same_code(was.fingerprint, task.fingerprint)
                and shared == [each for each in now[number] if each[0] not in (task.splits or ())]
                and all(dag.keeps(each) for parent in parents for each in (parent, *history.instances.get(parent, ())))
                and len(followed) <= 1
            ):
                yield mapped, next(iter(followed), None)

    def _is_requested(self, started: DagStarted) -> bool:
        """Whether the dag run started automatically, or the dag run of the task that has started it is kept."""
        run = run_of(started.key)
        return workflow_of(run) != self._run or dag_run_name(run) in self.dags

    def requesters_in(self, dag_run: str) -> Sequence[int]:
        """The old numbers of the tasks of this dag run that have started dag runs."""
        return self._requesters.get(dag_run, ())

    @cached_property
    def _requesters(self) -> dict[str, list[int]]:
        found: dict[str, list[int]] = {}
        for dag, task in map(self.requester, self.started):
            if dag is not None and task is not None:
                found.setdefault(dag.started.name, []).append(task)
        return found

    def requester(self, started: DagStarted) -> tuple[OldDag | None, int | None]:
        """The dag run and the old number of the task that have started this dag run; None: it started automatically."""
        run, task = run_of(started.key), task_of(started.key)
        requester = self.dags.get(dag_run_name(run)) if workflow_of(run) == self._run else None
        return (None, None) if requester is None or task is None else (requester, task)
