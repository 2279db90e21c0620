"""A part of a workflow: `--only`, `--until` and `--again`. Each is a change of its packed dags."""

import dataclasses
import re
from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches
from typing import TYPE_CHECKING, Any, NamedTuple

from meshflow.errors import UsageError
from meshflow.protocol.graph import AFTER_FILES_SLOT, AFTER_SLOT, DagDefinition, DagSpec, Edge
from meshflow.protocol.structs import replace

if TYPE_CHECKING:
    from meshflow.packing.submission import Submission

Only = Mapping[str, Any] | Sequence[str] | str | None
Steps = Sequence[str] | str | None

_MAX_NAMED = 20


class Part(NamedTuple):
    """What was asked for."""

    only: tuple[str, ...] = ()
    """Each is `name=value`."""
    until: tuple[str, ...] = ()
    again: tuple[str, ...] = ()

    @classmethod
    def of(cls, only: Only = None, until: Steps = None, again: Steps = None) -> "Part":
        """Raises:
        UsageError: `only` lacks a name or a value.
        """
        if isinstance(only, Mapping):
            only = [f"{name}={each}" for name, values in only.items() for each in _listed(values)]
        for text in _listed(only):
            if not all(str(text).partition("=")):
                raise UsageError(f"--only is {text!r:.80}; give a name of the rows and a value, as in sample=S41")
        return cls(*(tuple(map(str, _listed(each))) for each in (only, until, again)))


def _listed(given: Any) -> list[Any]:
    return [] if given is None else [*given] if isinstance(given, list | tuple | set | range) else [given]


def restricted(submission: "Submission", part: Part) -> "Submission":
    """The submission of this part.

    Raises:
        UsageError: it has no such step, or is a flow of flows.
    """
    if not any(part):
        return submission
    if submission.has_parts:
        raise UsageError("a flow of flows packs its flows only when it runs; ask for a part of one of them")
    specs = [dag.spec for dag in submission.dags.values()]
    until = _tasks_of(specs, part.until, "--until")
    again = _tasks_of(specs, part.again, "--again")
    dags = {}
    for name, dag in submission.dags.items():
        spec = _until(dag.spec, until)
        given = spec.directives
        directives = replace(given, again=_united(given.again, again), only=_united(given.only, part.only))
        dags[name] = DagDefinition(spec.with_directives(directives), dag.payloads)
    if cut := {*again} - {task.name for dag in dags.values() for task in dag.spec.tasks}:
        raise UsageError(f"--again {min(cut)} is not among the steps up to {', '.join(part.until)}")
    return dataclasses.replace(submission, dags=dags)


def _united(first: Sequence[str], second: Sequence[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys([*first, *second]))


def _tasks_of(specs: Iterable[DagSpec], steps: Sequence[str], option: str) -> list[str]:
    """The names of the tasks of these steps: `fit` stands for its further calls too, `fit_2` and so on."""
    names = [task.name for spec in specs for task in spec.tasks if not task.is_remover] if steps else []
    found: list[str] = []
    for step in (each for text in steps for each in ([text] if text in names else text.split(","))):
        if step not in names:
            close = get_close_matches(step, names, 1)
            known = ", ".join(names[:_MAX_NAMED]) + ", ..." * (len(names) > _MAX_NAMED)
            hint = f"did you mean {close[0]!r}?" if close else f"its steps are {known}"
            raise UsageError(f"{option}: the workflow has no step {step!r}; {hint}")
        found += filter(re.compile(rf"{re.escape(step)}(_\d+)?").fullmatch, names)
    return found


def _until(spec: DagSpec, names: Sequence[str]) -> DagSpec:
    """The dag with only these tasks, those before them, and what cleans up after these. Their temporary outputs
    stay."""
    wanted = {*names}
    targets = [at for at, task in enumerate(spec.tasks) if task.name in wanted] if names else []
    if not targets:
        return spec
    incoming: dict[int, list[Edge]] = {}
    for edge in spec.edges:
        incoming.setdefault(edge.child, []).append(edge)
    ahead, kept = [*targets], {*targets}
    for child in ahead:
        new = {edge.parent for edge in incoming.get(child, ())} - kept
        ahead += new
        kept |= new
    edges, added = [*spec.edges], set[int]()
    for at, task in enumerate(spec.tasks):
        own = incoming.get(at, ())
        givers = {edge.parent for edge in own if edge.slot not in (AFTER_SLOT, AFTER_FILES_SLOT)}
        if task.is_remover and givers.isdisjoint(targets) and kept >= {edge.parent for edge in own}:
            added.add(at)
        elif task.always and at not in kept and kept >= givers and not (task.has_files or task.is_builtin):
            added.add(at)
            edges += [Edge(each, at, AFTER_SLOT) for each in targets if all(edge.parent != each for edge in own)]
    places = {old: new for new, old in enumerate(sorted(kept | added))}
    edges = [Edge(places[a], places[b], slot) for a, b, slot in edges if a in places and b in places]
    tasks = tuple([spec.tasks[at]._replace(persist=spec.tasks[at].persist or at in targets) for at in places])
    return replace(
        spec, tasks=tasks, edges=tuple(edges), result=spec.tasks[targets[0]].name if len(targets) == 1 else ""
    )
