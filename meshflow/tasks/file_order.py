"""Refuses a step that reads the output of a step which is not before it, because it would get an older file.

Placeholders whose values are not known before the run stay in the names of files, and equal only themselves.
What a step writes to the output `./` is not known before it runs.

Each dag is passed once, in the order of its edges. The files that exist before a task are the bits of a number.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property, reduce
from graphlib import TopologicalSorter
from operator import or_
from typing import NamedTuple

from meshflow.errors import WorkflowDefinitionError
from meshflow.models.dag import Dag
from meshflow.volumes.keys import covering, is_tree
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.volume import Volume

_MAY_WAIT = 1
"""The bit for a task that can wait for other dags."""


class DeclaredFiles(NamedTuple):
    """What is known of a step before the run."""

    name: str
    volume: Volume | None
    inputs: Sequence[str]
    outputs: Sequence[str]
    may_wait: bool
    """Whether code of the user gets its signal."""
    patterns: Sequence[Pattern] = ()
    """Its inputs with a star."""


class _Output(NamedTuple):
    dag: Dag
    step: DeclaredFiles
    key: str


def check_file_order(workflow: str, dags: Mapping[Dag, Sequence[DeclaredFiles | None]]) -> None:
    """Check all dags of a workflow, which have no cycles. Each has an entry for each task; None if this is no step.

    Raises:
        WorkflowDefinitionError: the message names both steps and the file.
    """
    files = _OutputIndex(
        [_Output(dag, step, key) for dag, steps in dags.items() for step in steps if step for key in step.outputs]
    )
    for dag, steps in dags.items():
        for step, before in _with_files_before(dag, steps, files):
            for key in step.inputs:
                if output := files.unordered(dag, step, key, before):
                    raise WorkflowDefinitionError(workflow, dag.name, _conflict_message(dag, step, key, output))
            for pattern in step.patterns:
                if output := files.unordered_match(dag, step, pattern, before):
                    message = _conflict_message(dag, step, pattern.text, output)
                    raise WorkflowDefinitionError(workflow, dag.name, message)


def tasks_before(dag: Dag, tasks: Sequence[int]) -> Iterator[tuple[int, list[int]]]:
    """Each of these tasks with all tasks before it, by their places in the dag."""
    parents: dict[int, list[int]] = defaultdict(list)
    for edge in dag.edges if tasks else ():
        parents[edge.child].append(edge.parent)
    for task in tasks:
        found, seen = [task], {task}
        for each in found:
            found += [parent for parent in parents[each] if parent not in seen]
            seen.update(parents[each])
        yield task, found[1:]


class _OutputIndex:
    """The outputs of all steps. The bit of an output belongs to its key, because a step gets the file of an earlier
    step from any volume."""

    def __init__(self, outputs: Sequence[_Output]) -> None:
        self._bits = {key: bit for bit, key in enumerate(dict.fromkeys(each.key for each in outputs), 1)}
        self._at: dict[str, list[_Output]] = defaultdict(list)
        self._below: dict[str, list[_Output]] = defaultdict(list)
        self._masks_below: dict[str, int] = {}
        for output in outputs:
            path, *trees = covering(_path(output.step, output.key))
            self._at[path].append(output)
            for tree in trees:
                self._below[tree].append(output)

    def mask(self, keys: Sequence[str]) -> int:
        """The bits of these outputs."""
        return reduce(or_, (1 << self._bits[key] for key in keys), 0)

    def unordered(self, dag: Dag, step: DeclaredFiles, key: str, before: int) -> _Output | None:
        """An output of another step that the input `key` overlaps, and that no earlier step has made."""
        if step.volume is None or self._is_produced(key, before):
            return None
        path = _path(step, key)
        outputs = [output for each in covering(path) for output in self._at.get(each, ())]
        if is_tree(key) and path in self._below:
            if path not in self._masks_below:
                self._masks_below[path] = self.mask([output.key for output in self._below[path]])
            if self._masks_below[path] & ~before:
                outputs += [output for output in self._below[path] if not self._is_produced(output.key, before)]
        return _first_unordered(outputs, dag, step, before)

    def unordered_match(self, dag: Dag, step: DeclaredFiles, pattern: Pattern, before: int) -> _Output | None:
        """The same for an input with a star. A placeholder in an output counts as a part of a name."""
        if step.volume is None or self._is_literal(pattern, before):
            return None
        start = _path(step, pattern.literals[0])
        paths = [
            *Pattern(escape(_path(step, "")) + pattern.text).select(self._paths),
            *filter(is_tree, covering(start)),
        ]
        outputs = [each for path in paths for each in self._at.get(path, ()) if not self._is_produced(each.key, before)]
        return _first_unordered(outputs, dag, step, before)

    def _is_literal(self, pattern: Pattern, before: int) -> bool:
        """Whether an earlier step writes a file with this very name."""
        return pattern.text in self._bits and self._is_produced(pattern.text, before)

    @cached_property
    def _paths(self) -> list[str]:
        return sorted(self._at)

    def _is_produced(self, key: str, before: int) -> bool:
        return any(before >> self._bits[each] & 1 for each in covering(key) if each in self._bits)


def _first_unordered(outputs: Sequence[_Output], dag: Dag, step: DeclaredFiles, before: int) -> _Output | None:
    others = (each for each in outputs if each.step is not step and (each.dag is dag or not before & _MAY_WAIT))
    return next(others, None)


def _with_files_before(
    dag: Dag, steps: Sequence[DeclaredFiles | None], files: _OutputIndex
) -> Iterator[tuple[DeclaredFiles, int]]:
    """The steps of a dag, each with the bits of all tasks before it."""
    parents: dict[int, list[int]] = {index: [] for index in range(len(steps))}
    for edge in dag.edges:
        parents[edge.child].append(edge.parent)
    waiting = Counter(edge.parent for edge in dag.edges)
    after: dict[int, int] = {}
    for index in TopologicalSorter(parents).static_order():
        step = steps[index]
        bits = 0 if dag.autostart and step and not step.may_wait else _MAY_WAIT
        for parent in parents[index]:
            waiting[parent] -= 1
            bits |= after[parent] if waiting[parent] else after.pop(parent)
        if step:
            yield step, bits
        if waiting[index]:
            after[index] = bits | files.mask(step.outputs if step else ())


def _path(step: DeclaredFiles, key: str) -> str:
    """The place of a file, which is the same for volumes that have other names or lie in each other."""
    return key if step.volume is None else f"{step.volume.url.removeprefix('file://').rstrip('/')}/{key}"


def _conflict_message(dag: Dag, step: DeclaredFiles, key: str, output: _Output) -> str:
    writer = output.step.name
    places = {task.name: index for index, task in enumerate(dag.tasks)}
    if output.dag is dag and places[step.name] in next(tasks_before(dag, [places[writer]]))[1]:
        return (
            f"task {step.name!r} reads {key!r}, and task {writer!r} writes {output.key!r} after it, so the next run "
            "would take this output for an input; give the output another name or folder"
        )
    where = "" if output.dag is dag else f" of dag {output.dag.name!r}"
    edge = f"add an edge from {writer!r} to {step.name!r}"
    advice = edge if output.dag is dag else f"put both into one dag and {edge}"
    return (
        f"task {step.name!r} reads {key!r}, and task {writer!r}{where} writes {output.key!r} but is not before it, so "
        f"it would get an older file or none; {advice}, or give the output another name"
    )
