"""Finds the tasks of a workflow function that have run although a parent has excluded them with `Action`.

Lightflow's rule runs a task if any parent allows it. In a workflow function every argument is an edge, so this happens
by accident.
"""

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

from meshflow.protocol.graph import FILES_SLOT
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import State

if TYPE_CHECKING:
    from meshflow.core.run.dagrun import DagRun


def exclusion_notes(run: "DagRun", limits: Mapping[int, Collection[str]]) -> list[Note]:
    """A note for each such task. `limits` has the successors that tasks and instances have selected."""
    names, shapes = run.tasks.names, run.tasks.shapes
    unanimous: dict[int, dict[str, None]] = {}
    for task, limit in limits.items():
        if shapes[task].is_wired and run.states[task] is State.COMPLETED:
            parent = run.mapped_of(task)
            unanimous[parent] = {name: None for name in unanimous.get(parent, limit) if name in limit}
    notes = []
    for child, shape in enumerate(shapes if unanimous else ()):
        is_exempt = shape.force_run or shape.always or shape.is_builtin or run.mapped_of(child) != child
        for parent, slot in run.parents(child) if run.attempts[child] and not is_exempt else ():
            if slot != FILES_SLOT and parent in unanimous and names[child] not in unanimous[parent]:
                notes.append(Note(Topic.EXCLUDED, f"{names[child]!r} after {names[parent]!r}"))
    return notes
