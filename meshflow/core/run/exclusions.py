"""Finds the tasks of a workflow function that have run although a parent has excluded them with `Action`.

Lightflow's rule runs a task if any parent allows it. In a workflow function every argument is an edge, so this happens
by accident.
"""

from collections.abc import Collection, Mapping, Sequence

from meshflow.core.run.task_graph import TaskGraph
from meshflow.protocol.graph import FILES_SLOT
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import State


def exclusion_notes(
    graph: TaskGraph, states: Sequence[State], attempts: Sequence[int], limits: Mapping[int, Collection[str]]
) -> list[Note]:
    """A note for each such task. `limits` has the successors that tasks and instances have selected."""
    names, shapes = graph.tasks.names, graph.tasks.shapes
    unanimous: dict[int, dict[str, None]] = {}
    for task, limit in limits.items():
        if shapes[task].is_wired and states[task] is State.COMPLETED:
            parent = graph.mapped_of(task)
            unanimous[parent] = {name: None for name in unanimous.get(parent, limit) if name in limit}
    notes = []
    for child, shape in enumerate(shapes if unanimous else ()):
        is_exempt = shape.force_run or shape.always or shape.is_builtin or graph.mapped_of(child) != child
        for parent, slot in graph.parents(child) if attempts[child] and not is_exempt else ():
            if slot != FILES_SLOT and parent in unanimous and names[child] not in unanimous[parent]:
                notes.append(Note(Topic.EXCLUDED, f"{names[child]!r} after {names[parent]!r}"))
    return notes
