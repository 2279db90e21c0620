"""What a run has kept of one of its tasks: its inputs and its code. This only reads from the store."""

import dataclasses
import re
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from meshflow.client.debugging.edited_classes import dump_classes
from meshflow.client.debugging.recorded_calls import RecordedCall, lists_of
from meshflow.client.reloading import current_submission
from meshflow.core.reasons import failed_tasks, failures
from meshflow.core.retry.changes import ARGUMENT, CodeChange, align_fingerprints, code_changes
from meshflow.core.run.call_results import describe_end
from meshflow.core.run.dagrun import DagRun, Step
from meshflow.core.run.job_builder import JobBuilder
from meshflow.core.run.task_calls import translate
from meshflow.core.run.task_table import attempt_rows
from meshflow.core.upkeep.code import FILES
from meshflow.errors import UsageError
from meshflow.ids import RunId
from meshflow.packing.bundles import Bundle
from meshflow.packing.submission import Submission
from meshflow.pickling.pickler import Large
from meshflow.pickling.random_streams import attempt_name
from meshflow.pickling.run_data import Fetch
from meshflow.protocol import wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.dependencies import Dependency, Kind, decode, may_have
from meshflow.protocol.earlier_calls import EarlierCalls, order_key
from meshflow.protocol.folders import BoundFolder, Ticket
from meshflow.protocol.graph import OF_LISTS, DagDefinition, DagSpec, TaskSpec, WorkflowSpec
from meshflow.protocol.jobs import Input, InstanceJob, SingleJob
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import RunRecord, State, TaskCalled, TaskEnded
from meshflow.protocol.requests import Answer, GetBlob, LoadRun, ReadLog, Request
from meshflow.protocol.structs import replace
from meshflow.session.runs.data import fetcher
from meshflow.session.runs.durable import has_calls
from meshflow.session.runs.explanation import TaskFinder
from meshflow.session.runs.handle import RunHandle
from meshflow.sources.snapshot import with_present_modules
from meshflow.system.memory_file import MemoryFile
from meshflow.tasks.calls_task import calls_of
from meshflow.views.references import Ambiguous, NotFound, check_task
from meshflow.views.run import DagView, RunView

Tell = Callable[[str], None]
"""Shows a sentence to the user."""

_MAX_LISTED = 5
_MAX_ANCESTORS = 50


def listed(texts: Sequence[str]) -> str:
    """The first of them, for a message."""
    more = f" and {len(texts) - _MAX_LISTED} more" if len(texts) > _MAX_LISTED else ""
    return ", ".join(texts[:_MAX_LISTED]) + more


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


def find_call(run: RunHandle, name: str | None) -> tuple[str | None, int | None]:
    """In a run of `map_durable`, the task that has made the call with this number, and the place of the call in it.
    None: the first call that has failed. All other names stay as they are, and have no place."""
    view = run.view()
    if not has_calls(view):
        return name, None
    if name is None and not failures(view.dags):
        name = next((str(number) for number, row in enumerate(run.rows()) if row.state == State.FAILED.value), None)
    number = (name or "").removeprefix("call=")
    for task in view.tasks:
        if number.isdecimal() and int(number) in calls_of(task.name):
            return task.name, calls_of(task.name).index(int(number))
    return name, None


class _LastAttempt(NamedTuple):
    node: str
    dependencies: bytes


class _Fold(DagRun):
    """Replays the scheduler to find the inputs that it has given to tasks, and that it forgets at their ends."""

    def __init__(self, spec: DagSpec, *, keep_going: bool, is_wanted: Callable[[int], bool]) -> None:
        super().__init__(spec, keep_going=keep_going)
        self._is_noted = is_wanted
        self.given: dict[int, tuple[Input, ...]] = {}
        self.last_attempts: dict[int, _LastAttempt] = {}
        self.called_payloads: dict[str, bytes] = {}
        self._call_entries: dict[tuple[int, str], TaskCalled] = {}
        self.recorded_calls: dict[int, dict[str, RecordedCall]] = {}
        """For each caller, its calls by their sites, in the order of their first ends."""

    def _add_call(self, entry: TaskCalled) -> Step:
        self.called_payloads |= entry.payloads
        self._call_entries[entry.caller, entry.key] = entry
        return super()._add_call(entry)

    def _become_final(self, entry: TaskEnded, cause: int | None = None) -> None:
        if self._is_noted(entry.task):
            with suppress(KeyError):  # The task has not started, and a parent or one of its instances has no result.
                self.given[entry.task] = self.inputs(entry.task)
        super()._become_final(entry, cause)
        task = entry.task
        while self.states[task].is_final and (call := self.calls.of_task.get(task)) and not call.open_count:
            if self._is_noted(call.caller):
                made = self._call_entries[call.caller, call.key]
                recorded = RecordedCall(describe_end(self, call, sys.maxsize), lists_of(made.spec))
                self.recorded_calls.setdefault(call.caller, {})[made.site] = recorded
            task = call.caller  # The call of a failed caller may have waited for this one.


class Caller(NamedTuple):
    """What a task needs of the program that debugs it, while it runs."""

    tell: Tell
    ask: Callable[[Request], Answer]
    """Reads from the store."""
    fetch_data: Fetch
    """Large data of its code and arguments."""
    folder_ticket: Callable[[BoundFolder], Ticket]


@dataclass(frozen=True)
class RecordedTask:
    """One task of a run, with the edited code or that of the run. It can be sent to another process."""

    run: RunId
    run_arguments: Mapping[str, Any]
    dag: str
    defined_as: str
    job: SingleJob
    producers: tuple[str, ...]
    """For each input of its job, the name of the task in the run. The job of a called task has local names."""
    payload: bytes
    code: bytes | None
    """The packed files from which it imports; None: it has none, or they are gone."""
    is_edited: bool
    """Whether the code was loaded again."""
    is_at_most_once: bool
    outcome: Outcome
    failed_on: str
    """The node on which it has failed; empty: none."""
    label: str
    """Its input, if it is a row of a map."""
    attempt_name: str
    """That from which it has got its random numbers."""
    used: tuple[Dependency, ...]
    """What it has read in the run, as far as this is known."""
    used_before: tuple[Dependency, ...] = ()
    """The same for the nearest tasks on which it depends."""
    has_changed: bool = False
    """Whether its code differs from that of the run."""
    classes: Mapping[str, bytes] = field(default_factory=dict)
    """The pickled classes of the edited script, by their names."""
    call: int | None = None
    """The place of the only call that it is to make, if it is a task of `map_durable`."""
    large_inputs: Mapping[str, bytes | MemoryFile] = field(default_factory=dict)
    """The values of its job that are not inline, by their keys."""
    calls: Mapping[str, RecordedCall] = field(default_factory=dict)
    """The calls that it has made, for `RecordedOwner`."""
    is_kept: bool = False
    """Whether a retry has kept its result, so that an earlier run has its calls."""
    edited_root: tuple[str, bytes] | None = None
    """For a called task with edited code: the name and the payload of the task of the dag above it."""

    @property
    def name(self) -> str:
        """Its name in its dag."""
        return self.job.name


class RecordedDag:
    """A dag run whose tasks are to run here."""

    def __init__(self, run: RunHandle, view: DagView, tell: Tell) -> None:
        """Raises NotFound: its code has been removed."""
        self.run, self.view, self._tell = run, view, tell
        self._client = run.session
        stored = self._client.ask(GetBlob(run.id, f"dag/{view.dag}"))
        if not isinstance(stored, bytes):
            raise NotFound(f"the code of run {run.id} has been removed; submit the workflow again")
        self._definition = wire.decode(DagDefinition, stored)
        self._edited: Submission | None = None
        self._earlier: dict[RunId, RunView] = {}
        self.caller = Caller(tell, self._client.ask, self._fetch_data, self._client._folder_ticket)

    def task(self, place: int, *, same_code: bool) -> RecordedTask:
        """The task that is to be debugged, without its large inputs. Raises as `RunHandle.debug`."""
        fold = self._read_log(lambda each: each == place)
        task = self._task(fold, place)
        workflow = self._client.ask(GetBlob(self.run.id, "workflow"))
        is_loader = isinstance(workflow, bytes) and wire.decode(WorkflowSpec, workflow).loader == self.view.dag
        if fold.tasks.shapes[place].is_remover or is_loader or self.run.record.has_parts:
            raise UsageError(f"task {task.name!r} is MeshFlow's own, and would change files or runs; name another one")
        used = (*task.used, *_packages_of_process(fold, place))
        task = dataclasses.replace(task, used=used, used_before=_used_before(fold, place))
        if same_code:
            return task
        if place in fold.calls.of_task:
            while call := fold.calls.of_task.get(place):
                place = call.caller
            return self._with_edited_root(task, fold.spec_of(fold.mapped_of(place)))
        return self._with_edited_modules(task) if has_calls(self.run.view()) else self._with_edited_code(task)

    def producer(self, name: str) -> RecordedTask:
        """Another task, with the code of the run."""
        return self._task(self._whole_log, self._places[name])

    @cached_property
    def _whole_log(self) -> _Fold:
        return self._read_log(lambda _: True)

    @cached_property
    def _places(self) -> dict[str, int]:
        return {task.name: place for place, task in enumerate(self.view.tasks)}

    def _read_log(self, is_wanted: Callable[[int], bool]) -> _Fold:
        fold, since = _Fold(self._definition.spec, keep_going=self.view.keep_going, is_wanted=is_wanted), 0
        while batches := self._client.ask(ReadLog(self.view.run, since)):
            assert isinstance(batches, tuple)
            for batch in batches:
                for entry in batch.entries:
                    fold.apply(entry)
                for row in attempt_rows(batch.entries):
                    if row.is_last:
                        fold.last_attempts[row.task] = _LastAttempt(row.node, row.dependencies)
            since = batches[-1].seq + 1
        return fold

    def _task(self, fold: _Fold, place: int) -> RecordedTask:
        shape, call = fold.tasks.shapes[place], fold.calls.of_task.get(place)
        local_names = call.local_names if call else {}
        inputs = self._inputs(fold, place)
        return RecordedTask(
            run=self.run.id,
            run_arguments=self.run.record.arguments,
            dag=self.view.name,
            defined_as=translate(fold.mapped_name(place) or self.view.tasks[place].name, local_names),
            calls=self._calls(fold, place),
            is_kept=self.view.tasks[place].is_reused or self.view.tasks[place].outcome.cause is Cause.REUSED,
            job=self._job(fold, place, inputs),
            producers=tuple(each.task for each in inputs),
            payload=(fold.called_payloads if call else self._definition.payloads)[shape.payload],
            code=self._code,
            is_edited=False,
            is_at_most_once=shape.at_most_once,
            outcome=self.view.tasks[place].outcome,
            failed_on=self.view.tasks[place].node if self.view.tasks[place].state is State.FAILED else "",
            label=self.view.tasks[place].label,
            attempt_name=self._attempt_name(fold, place),
            used=decode(fold.last_attempts[place].dependencies if place in fold.last_attempts else b"").dependencies,
        )

    def _calls(self, fold: _Fold, place: int) -> dict[str, RecordedCall]:
        """In a retry, the task has seen the order of the earlier run."""
        calls = fold.recorded_calls.get(place, {})
        stored = (
            self._client.ask(GetBlob(self.run.id, order_key(self.view.name, fold.path_of(place)))) if calls else None
        )
        earlier = wire.decode(EarlierCalls, stored).calls if isinstance(stored, bytes) else ()
        sites = [each.site for each in earlier if each.site in calls and each.keeps_place(calls[each.site].end.key)]
        return {site: calls[site] for site in (*sites, *calls)}

    def _inputs(self, fold: _Fold, place: int) -> tuple[Input, ...]:
        try:
            return fold.given[place] if place in fold.given else fold.inputs(place)
        except KeyError:
            name = self.view.tasks[place].name
            raise NotFound(f"the inputs of task {name!r} were lost with a node; retry the run first") from None

    def _job(self, fold: _Fold, place: int, inputs: tuple[Input, ...]) -> SingleJob:
        record = None if fold.has_parents(place) else self._client.ask(LoadRun(self.view.run))
        builder = JobBuilder(fold, self.run.record.workflow, record.data if isinstance(record, RunRecord) else None)
        job = builder.job(Attempt(self.view.run, place, 1, 1), inputs)
        return replace(job, directives=replace(job.directives, only=()))  # The user has named this task.

    def _attempt_name(self, fold: _Fold, place: int) -> str:
        """A task that a retry has kept has run in an earlier run."""
        dag, task, earlier = self.view, self.view.tasks[place], self.run.record.retry_of
        with suppress(NotFound, KeyError, StopIteration):  # That run is gone, or the task had another name there.
            while task.is_reused and earlier is not None:
                if earlier not in self._earlier:
                    self._earlier[earlier] = self._client.run(earlier).view()
                dag, earlier = self._earlier[earlier].dags[dag.name], self._earlier[earlier].retry_of
                task = next(each for each in dag.tasks if each.name == task.name)
        number = fold.calls.callers[place].first_attempt if place in fold.calls.callers else task.log_attempt
        return attempt_name(dag.run, fold.path_of(place) if place in fold.calls.of_task else task.name, number)

    @cached_property
    def _code(self) -> bytes | None:
        snapshot = self.run.record.snapshot
        answer = self._client.ask(GetBlob(RunId(snapshot), FILES)) if snapshot else None
        return answer if isinstance(answer, bytes) else None

    def _with_edited_modules(self, task: RecordedTask) -> RecordedTask:
        """For `map_durable`. Its program cannot be loaded again, because it would submit the calls."""
        code, changed = with_present_modules(task.code, Bundle(task.payload).roots) if task.code else (None, [])
        modules = f"this has changed: {listed(changed)}" if changed else "no module has changed"
        self._tell(f"since the run, {modules}; functions that the program itself defines are those of the run")
        return dataclasses.replace(task, code=code, is_edited=True, has_changed=True) if changed else task

    def _with_edited_root(self, task: RecordedTask, root: TaskSpec) -> RecordedTask:
        """For a called task. It keeps its arguments, and gets its function from `root` (`edited_function.py`)."""
        edited, why_not = current_submission(self._client, self.run.record)
        dag = edited.dags.get(self.view.dag) if edited else None
        now = next((each for each in dag.spec.tasks if each.name == root.name), None) if dag else None
        if edited is None or dag is None or now is None:
            self._tell(f"the code is that of the run: {why_not or f'the workflow has no task {root.name!r} any more'}")
            return task
        has_files = bool(edited.snapshot and edited.spec.submitted and edited.spec.submitted.path)
        is_same_snapshot = (edited.snapshot.name if edited.snapshot else "") == self.run.record.snapshot
        if is_same_snapshot and (now.fingerprint == root.fingerprint or (has_files and not self.run.record.source)):
            return dataclasses.replace(task, is_edited=True)
        self._edited, script = edited, getattr(edited.recipe and edited.recipe.workflow, "script", None)
        return dataclasses.replace(
            task,
            is_edited=True,
            has_changed=True,
            classes={} if script is None else dump_classes(script),
            code=edited.snapshot.pack()[0] if edited.snapshot else None,
            edited_root=(now.name, dag.payloads[now.payload]),
        )

    def _with_edited_code(self, task: RecordedTask) -> RecordedTask:
        edited, why_not = current_submission(self._client, self.run.record)
        old, dag = self._definition.spec, edited.dags.get(self.view.dag) if edited else None
        if dag is not None and _is_renumbered(old, dag.spec, task.defined_as):
            edited, why_not = None, f"the task has not changed, but is no longer named {task.name!r}"
        if edited is None:
            if why_not:
                self._tell(f"the code is that of the run: {why_not}")
            return task
        is_of_program = not self.run.record.source and bool(edited.spec.submitted and edited.spec.submitted.path)
        if is_of_program and edited.snapshot and edited.snapshot.name == self.run.record.snapshot:
            return task  # Nothing was edited, and loading the file does not repeat what its program has set.
        advice = f"use --same-code (in Python same_code=True), or first: meshflow retry {self.run.id}"
        wiring = _wiring(old, task.defined_as)
        name = task.defined_as if dag is None else _name_in_loop(old, dag.spec, task.defined_as)
        if not name:
            raise UsageError(f"the loop of task {task.name!r} has changed, so it may get another element; {advice}")
        if dag is None or wiring is None or _wiring(dag.spec, name) != wiring:
            raise UsageError(
                f"the edited workflow has no task {task.defined_as!r} with the inputs that it had in the run; {advice}"
            )
        changed = _changes(old, dag.spec)
        change, parents = changed.get(task.defined_as), sorted(wiring[1] & changed.keys())
        ingredients = change.ingredients if change else ()
        has_other_arguments = any(each.startswith(ARGUMENT) for each in ingredients)
        if parents and (has_other_arguments or name != task.defined_as):  # They may be those of another element.
            raise UsageError(
                f"since the run, task {task.defined_as!r} has {change or 'changed'}, and {listed(parents)} "
                f"before it has changed too, so its inputs would not fit together; {advice}"
            )
        if name != task.defined_as:
            self._tell(f"since the run, the task has changed, and with its arguments it is now named {name!r}")
        elif change:
            self._tell(f"since the run, the task has {change}")
        if change and is_of_program:
            self._tell("note: what the program has set below `if __name__ == '__main__'` may be missing")
        if parents:
            self._tell(f"note: it gets the results of the run, although these tasks have changed: {listed(parents)}")
        self._edited = edited
        is_same = not change and edited.snapshot is not None and edited.snapshot.name == self.run.record.snapshot
        before, own = _task_named(old, task.defined_as), _task_named(dag.spec, name)
        has_other_list = before.fingerprint.partition(OF_LISTS)[2] != own.fingerprint.partition(OF_LISTS)[2]
        if isinstance(task.job, InstanceJob) and (has_other_list or "its lists" in ingredients):
            self._tell("note: its list has changed, but it gets the element of the run; a retry uses the new ones")
        script = getattr(edited.recipe and edited.recipe.workflow, "script", None)
        return dataclasses.replace(
            task,
            defined_as=name,
            has_changed=not is_same,
            classes={} if is_same or script is None else dump_classes(script),
            job=replace(task.job, profile=dag.spec.profile_for(own.payload)),
            payload=dag.payloads[own.payload],
            code=edited.snapshot.pack()[0] if edited.snapshot else None,
            is_edited=True,
            is_at_most_once=task.is_at_most_once or own.at_most_once,
        )

    def _fetch_data(self, key: str, size_bytes: int) -> Large | MemoryFile | None:
        if self._edited is not None and key in self._edited.data:
            return self._edited.data[key]
        return fetcher(self._client, self.run.id)(key, size_bytes)


def _used_before(fold: _Fold, place: int) -> tuple[Dependency, ...]:
    found = [place]
    for each in found:  # It grows.
        parents = [parent for parent, _ in fold.parents(each)[:_MAX_ANCESTORS] if parent not in found]
        found += parents[: _MAX_ANCESTORS - len(found)]
    ends = [fold.last_attempts[each] for each in found[1:] if each in fold.last_attempts]
    return tuple(dependency for end in ends for dependency in decode(end.dependencies).dependencies)


def _packages_of_process(fold: _Fold, place: int) -> set[Dependency]:
    """Only the first task with some code in a process notes the versions of its packages."""
    if place not in fold.last_attempts:
        return set()
    node, payload = fold.last_attempts[place].node, fold.tasks.shapes[place].payload
    alike = [
        end
        for each, end in fold.last_attempts.items()
        if (end.node, fold.tasks.shapes[each].payload) == (node, payload)
    ]
    records = {end.dependencies for end in alike if may_have(end.dependencies, Kind.PACKAGE)}
    return {each for record in records for each in decode(record).dependencies if each.kind is Kind.PACKAGE}


def _is_renumbered(old: DagSpec, new: DagSpec, name: str) -> bool:
    """The names of tasks in a loop shift when an element is added, as when a new file has arrived."""
    own = _task_named(old, name)
    names = [each.name for each in new.tasks if own.fingerprint and each.fingerprint == own.fingerprint]
    return bool(names) and name not in names


def _name_in_loop(old: DagSpec, new: DagSpec, name: str) -> str:
    """The same if the code has changed too: the name of the call that has the task's arguments now, or else its own.
    Empty: the loop has another length, and its arguments are not known."""
    before, now = ([each for each in spec.tasks if _stem(each.name) == _stem(name)] for spec in (old, new))
    arguments = _arguments(old, _task_named(old, name))
    same = [each.name for each in now if _arguments(new, each) == arguments]
    if arguments is not None and same:
        return name if name in same else same[0]
    is_known = arguments is not None and all(_arguments(new, each) is not None for each in now)
    return name if is_known or len(before) == len(now) or not now else ""


def _stem(name: str) -> str:
    return re.sub(r"_\d+$", "", name)


def _arguments(spec: DagSpec, task: TaskSpec) -> dict[str, str] | None:
    """Their digests; None: they were not noted, as in a large dag."""
    ingredients = (spec.ingredients or {}).get(task.fingerprint)
    return {name: each for name, each in ingredients.items() if name.startswith(ARGUMENT)} if ingredients else None


def _task_named(spec: DagSpec, name: str) -> TaskSpec:
    return next(each for each in spec.tasks if each.name == name)


def _changes(old: DagSpec, new: DagSpec) -> dict[str, CodeChange]:
    """What differs in the code or the arguments of tasks, by their names."""
    changed = code_changes(align_fingerprints(old, new), new)
    return {new.tasks[place].name: change for place, change in changed.items()}


def _wiring(spec: DagSpec, name: str) -> tuple[object, set[str]] | None:
    """The lists and the parents of a task; None: there is no such task."""
    for place, task in enumerate(spec.tasks):
        if task.name == name:
            return task.splits, {spec.tasks[edge.parent].name for edge in spec.edges if edge.child == place}
    return None
