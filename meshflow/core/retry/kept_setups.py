"""Finds a task of a dag that keeps its result, although a clean-up may have undone what it has set up."""

from collections.abc import Collection

from meshflow.core.retry.changes import with_ancestors
from meshflow.core.retry.selection import OldDag
from meshflow.protocol.graph import AFTER_SLOT


def kept_setup(dag: OldDag, cleaning_callers: Collection[int]) -> list[str]:
    """A sentence about a kept parent of a task that runs again, if a clean-up has followed that task or is among its
    calls. `cleaning_callers` are the old numbers of the latter tasks."""
    spec = dag.old_spec
    rows = dag.history.table.tasks
    has_any = any(shape.always for shape in spec.kinds)
    cleanups = [task for task, shape in enumerate(spec.tasks) if shape.always and rows[task].attempt] if has_any else []
    if not cleanups and not cleaning_callers:
        return []
    users = with_ancestors(spec, cleanups) | dict.fromkeys(cleaning_callers)
    edges = [
        edge for edge in spec.edges if edge.child in users and dag.keeps(edge.parent) and not dag.keeps(edge.child)
    ]
    edges.sort(key=lambda edge: edge.slot != AFTER_SLOT)  # An order without data is the surest sign of a set-up.
    for edge in edges:
        parent = spec.tasks[edge.parent]
        child = spec.tasks[edge.child]
        if not (parent.wait_name or parent.is_builtin or child.always):
            return [
                f"{parent.name} is kept for {child.name}, although a clean-up has run since; if that has undone it, "
                f"add --again {parent.name}."
            ]
    return []
