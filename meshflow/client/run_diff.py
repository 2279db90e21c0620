"""What differs between two runs: arguments, code, packages, input files, tasks, results, output files and times.

Invariant: what is no longer stored is named as not compared, and never called equal.
"""

import difflib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

from meshflow.client.run_search import full_arguments, path_of
from meshflow.core.run.task_table import AttemptRow
from meshflow.fingerprints.fingerprint import OWN_FUNCTIONS
from meshflow.ids import flow_run_id
from meshflow.passwords import hide_in_code
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Kind
from meshflow.protocol.graph import OF_LISTS
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import LoadRun, Pickled
from meshflow.session.runs.logs import read_attempts
from meshflow.session.runs.provenance import provenance
from meshflow.session.runs.results import pickle_of, save_requester
from meshflow.views.call_groups import call_groups
from meshflow.views.references import NotFound
from meshflow.views.run import DagView, TaskView
from meshflow.views.value_diff import ABSENT, Difference, differences

if TYPE_CHECKING:
    from meshflow.client.client import Client

_MAX_DIFFERENCES = 100
"""The number of differences that are given for one result or argument."""

_READ, _WRITTEN = (Kind.READ, Kind.INPUT), (Kind.WROTE, Kind.SAVED)


class Timing(NamedTuple):
    """The seconds that a task took in each run; for a mapped task, the sum of its instances. None: it did not run."""

    task: str
    first_s: float | None
    second_s: float | None


class RunDiff(NamedTuple):
    """The differences between two runs."""

    arguments: list[Difference]
    code: dict[str, list[str]]
    """The lines of a unified diff for each file."""
    packages: list[Difference]
    inputs: list[Difference]
    """Files that tasks have read."""
    tasks: list[Difference]
    """Tasks that only one run has, that have other states, or other code outside of files."""
    results: list[Difference]
    outputs: list[Difference]
    """Files that tasks have made."""
    times: list[Timing]
    """All tasks, those with the largest difference first."""
    not_compared: list[str]
    """What could not be compared, and why."""


class _Task(NamedTuple):
    dag: DagView
    place: int
    view: TaskView
    end: AttemptRow | None
    group: str
    """The name of its mapped task or of its group of calls, or its own."""


class _Run:
    """One side. A run of flows includes the runs of its flows."""

    def __init__(self, client: "Client", record: RunRecord) -> None:
        self._client = client
        self.arguments = full_arguments(client, record)
        self.code: dict[str, str] = {}
        self.versions: dict[str, str] = {}
        self.tasks: dict[str, _Task] = {}
        self.read: dict[str, str] = {}
        self.written: dict[str, str] = {}
        self.is_observed = True
        self._add(record, "")

    def _add(self, record: RunRecord, prefix: str) -> None:
        view = self._client.run(record.run).view()
        origin = provenance(self._client, view)
        self.code |= origin.files
        self.versions |= origin.versions
        attempts = read_attempts(self._client, [dag.run for dag in view.dags.values()], with_packs=True)
        ends = {(run, row.task): row for run, row in attempts}
        for number, dag in enumerate(view.dags.values()):
            self.is_observed &= dag.spec is None or dag.spec.ingredients is not None
            start = prefix + (f"{dag.name}/" if number else "")
            groups = {index: task.name for task in dag.tasks for index in task.instances or ()}
            for calls in call_groups(dag):
                groups |= {at: calls.title for task in calls.tasks for at in (task, *(dag.tasks[task].instances or ()))}
            for index, task in enumerate(dag.tasks):
                end = None if record.has_parts else ends.get((dag.run, index))  # A flow returns the id of its run.
                self.tasks[start + task.name] = _Task(dag, index, task, end, start + groups.get(index, task.name))
                if end is not None and end.dependencies:
                    self._add_files(end.dependencies)
        for task in view.tasks if record.has_parts else ():
            if isinstance(part := self._client.ask(LoadRun(flow_run_id(record.run, task.name))), RunRecord):
                self._add(part, f"{prefix}{task.name}/")

    def _add_files(self, record: bytes) -> None:
        for each in dependencies.decode(record).dependencies:
            if each.state in (dependencies.ABSENT, dependencies.FOLDER) or each.detail == dependencies.POSSIBLE:
                continue
            if each.kind in _WRITTEN:
                self.written[path_of(each)] = each.state
            elif each.kind is Kind.TREE or (each.kind in _READ and each.detail != dependencies.MEASURED):
                self.read[path_of(each)] = each.state

    def result(self, task: _Task) -> Any:
        """Raises all exceptions of unpickling, and NotFound if it was not kept."""
        from meshflow.models.task_data import value_of
        from meshflow.packing.datasets import load_data
        from meshflow.volumes.output_files import without_files

        assert task.end is not None
        mesh = self._client.mesh
        data = load_data(
            pickle_of(self._client.ask, task.dag.run, task.end, "the task", save_requester(mesh), mesh.fetch)
        )
        value = value_of(data)
        return without_files(data) if value is data else value

    def seconds(self) -> dict[str, float]:
        sums: dict[str, float] = defaultdict(float)
        for task in self.tasks.values():
            view = task.view
            if view.started_at is not None and view.ended_at is not None and not (view.is_reused or view.instances):
                sums[task.group] += max(0.0, view.ended_at - view.started_at)
        return dict(sums)


def diff_runs(client: "Client", first: RunRecord, second: RunRecord) -> RunDiff:
    """Compare two runs. Their results are unpickled, one pair at a time.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    one, other = _Run(client, first), _Run(client, second)
    _name_by_labels(one, other)
    unknown = [
        name for name in {**one.arguments, **other.arguments} if _is_missing(name, one) or _is_missing(name, other)
    ]
    not_compared = [f"argument {name}: it is large, and the data store of the run was not kept" for name in unknown]
    if not (one.is_observed and other.is_observed):
        not_compared.append("files: MeshFlow 0.1.0 has not recorded them")
    given = [{name: _unpickle(v) for name, v in run.arguments.items() if name not in unknown} for run in (one, other)]
    code = _compare_by_name(one.code, other.code, _diff_code)
    seconds = one.seconds(), other.seconds()
    times = [Timing(name, seconds[0].get(name), seconds[1].get(name)) for name in {**seconds[0], **seconds[1]}]
    read = [{path: state for path, state in run.read.items() if path not in run.written} for run in (one, other)]
    return RunDiff(
        _flatten(_compare_by_name(given[0], given[1], _diff_values)),
        code,
        _flatten(_compare_by_name(one.versions, other.versions, _diff_versions)),
        [each for each in _flatten(_compare_by_name(read[0], read[1], _diff_files)) if each.place not in code],
        [*_diff_states(one, other), *([] if code else _diff_fingerprints(one, other))],
        list(_diff_results(one, other, not_compared)),
        _flatten(_compare_by_name(one.written, other.written, _diff_files)),
        sorted(times, key=lambda each: -abs((each.first_s or 0.0) - (each.second_s or 0.0))),
        not_compared,
    )


def _name_by_labels(*runs: _Run) -> None:
    """If a list has gained or lost an element, the numbers of its instances shift. So these are named by their inputs,
    if the inputs tell them apart and the runs have some in common."""
    labels: dict[str, list[list[str]]] = defaultdict(lambda: [[] for _ in runs])
    for side, run in enumerate(runs):
        for name, task in run.tasks.items():
            if name != task.group:
                labels[task.group][side].append(task.view.label)
    usable = {
        group
        for group, sides in labels.items()
        if all(all(side) and len(set(side)) == len(side) for side in sides) and not set(sides[0]).isdisjoint(sides[1])
    }
    for run in runs:
        run.tasks = {
            f"{task.group}[{task.view.label}]" if task.group in usable and name != task.group else name: task
            for name, task in run.tasks.items()
        }


def _is_missing(name: str, run: _Run) -> bool:
    return run.arguments.get(name.partition(".")[0]) is ...


def _unpickle(value: object) -> object:
    from meshflow.pickling.pickler import load_restricted, loads

    if isinstance(value, Pickled):
        for load in (load_restricted, loads):
            with suppress(Exception):  # Its class may be missing here. Then the pickles are compared.
                return load(value.data)
        return value.data
    return [*map(_unpickle, value)] if isinstance(value, list) else value


def _compare_by_name(
    first: Mapping[str, Any], second: Mapping[str, Any], compare: Callable[..., list[Any]]
) -> dict[str, list[Any]]:
    compared = (
        (name, compare(name, first.get(name, ABSENT), second.get(name, ABSENT))) for name in {**first, **second}
    )
    return {name: found for name, found in compared if found}


def _flatten(by_name: Mapping[str, list[Difference]]) -> list[Difference]:
    return [each for found in by_name.values() for each in found]


def _diff_versions(name: str, first: object, second: object) -> list[Difference]:
    """A package of which a run has no record may have been installed all the same."""
    return _diff_values(name, *("(not recorded)" if each is ABSENT else each for each in (first, second)))


def _diff_values(name: str, first: object, second: object) -> list[Difference]:
    found = list(islice(differences(first, second, name), _MAX_DIFFERENCES + 1))
    more = Difference(name, note=f"it has more than these {_MAX_DIFFERENCES} differences")
    return found if len(found) <= _MAX_DIFFERENCES else [*found[:-1], more]


def _diff_code(name: str, first: object, second: object) -> list[str]:
    """The true lines are compared, and shown without secrets. A secret may stand below its name, so each text is
    hidden as a whole."""
    texts = [text if isinstance(text, str) else "" for text in (first, second)]
    one, other = (hide_in_code(text).splitlines() for text in texts)
    lines: list[str] = []
    for hunk in difflib.SequenceMatcher(None, texts[0].splitlines(), texts[1].splitlines()).get_grouped_opcodes(2):
        lines.append(f"@@ -{hunk[0][1] + 1},{hunk[-1][2] - hunk[0][1]} +{hunk[0][3] + 1},{hunk[-1][4] - hunk[0][3]} @@")
        for kind, start, end, other_start, other_end in hunk:
            lines += [f"{' ' if kind == 'equal' else '-'}{line}" for line in one[start:end]]
            lines += [f"+{line}" for line in other[other_start:other_end] if kind != "equal"]
    return lines


def _diff_files(path: str, first: object, second: object) -> list[Difference]:
    if first == second:
        return []
    if ABSENT in (first, second):
        return [Difference(path, note=f"only in {'B' if first is ABSENT else 'A'}")]
    (size, _, time), (other_size, _, other_time) = (str(state).partition(" ") for state in (first, second))
    is_unsure = bool(time) != bool(other_time) or (bool(time) and size == other_size)
    return [Difference(path, note="another time; its content was not recorded" if is_unsure else "other content")]


def _diff_states(one: _Run, other: _Run) -> Iterator[Difference]:
    for name in {**one.tasks, **other.tasks}:
        first, second = (run.tasks[name].view.state.value if name in run.tasks else ABSENT for run in (one, other))
        if first != second:
            yield Difference(name, first, second)


def _diff_fingerprints(one: _Run, other: _Run) -> Iterator[Difference]:
    """The code of notebooks is in no file, and a script may read its settings when it is imported."""
    for name, task in one.tasks.items():
        counterpart = other.tasks.get(name)
        if counterpart is not None and name == task.group:
            (before, first), (now, second) = _ingredients(task, counterpart), _ingredients(counterpart, task)
            changed = [each for each in {**first, **second} if first.get(each) != second.get(each)]
            is_code_changed = not changed or any(not key or key in OWN_FUNCTIONS for key in changed)
            if before != now and (is_code_changed or one.arguments == other.arguments):
                names = [each or "its function" for each in changed]
                yield Difference(name, note=f"differs in {', '.join(names) or 'its code or its arguments'}")


def _ingredients(task: _Task, counterpart: _Task) -> tuple[str, Mapping[str, str]]:
    spec, other = task.dag.spec, counterpart.dag.spec
    assert spec is not None
    assert other is not None
    fingerprint = task.dag.spec_of(task.place).fingerprint
    renewed = (other.former_fingerprints or {}).get(fingerprint, fingerprint)
    return renewed.partition(OF_LISTS)[0], (spec.ingredients or {}).get(fingerprint, {})


def _diff_results(one: _Run, other: _Run, not_compared: list[str]) -> Iterator[Difference]:
    """The results of the dags come first, because users look for them."""
    problems: dict[tuple[str, str], int] = Counter()
    for name, task in sorted(one.tasks.items(), key=lambda item: item[1].view.name != item[1].dag.result):
        counterpart = other.tasks.get(name)
        if counterpart is not None and task.view.name == task.dag.result:
            has = ["a result" if each.view.state is State.COMPLETED else ABSENT for each in (task, counterpart)]
            yield from [Difference(name, has[0], has[1])] * (has[0] != has[1])
        if counterpart is None or task.end is None or counterpart.end is None or task.view.instances is not None:
            continue
        is_same = not task.end.value.blob and task.end.value == counterpart.end.value
        if is_same or not task.end.state is counterpart.end.state is State.COMPLETED:
            continue
        try:
            yield from _diff_values(name, one.result(task), other.result(counterpart))
        except Exception as problem:  # Unpickling may raise anything.
            is_missing = isinstance(problem, NotFound)  # Both tasks have completed.
            why = "it is large, and was not kept" if is_missing else f"{type(problem).__name__}: {problem}"
            problems[task.group, why] += 1
    not_compared += [f"result of {group}{f' ({n:,} times)' * (n > 1)}: {why}" for (group, why), n in problems.items()]
