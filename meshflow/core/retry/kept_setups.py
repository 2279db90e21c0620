"""Finds a task of a dag that keeps its result, although a clean-up may have undone what it has set up."""

from collections.abc import Collection, Iterator

from meshflow.core.retry.changes import with_ancestors
from meshflow.core.retry.selection import OldDag
from meshflow.protocol.graph import AFTER_SLOT, Edge


def kept_setup(dag: OldDag, cleaning_callers: Collection[int]) -> list[str]:
    """A sentence about a kept parent of a task that runs again. `cleaning_callers` are the old numbers of the tasks
    that have made calls to clean up."""
    tasks = dag.old_spec.tasks
    if (edge := _before_cleanup(dag, cleaning_callers)) is not None:
        parent = tasks[edge.parent].name
        child = tasks[edge.child].name
        return [
            f"{parent} is kept for {child}, although a clean-up has run since; if that has undone it, "
            f"add --again {parent}."
        ]
    if (edge := _before_attempt(dag)) is not None:
        parent = tasks[edge.parent].name
        child = tasks[edge.child].name
        return [f"{parent} is kept for {child}, which has run since; if that has undone it, add --again {parent}."]
    return []


def _before_cleanup(dag: OldDag, cleaning_callers: Collection[int]) -> Edge | None:
    """An edge to a task that a clean-up has followed, or that has called one."""
    spec = dag.old_spec
    rows = dag.history.table.tasks
    has_any = any(shape.always for shape in spec.kinds)
    cleanups = [task for task, shape in enumerate(spec.tasks) if shape.always and rows[task].attempt] if has_any else []
    if not cleanups and not cleaning_callers:
        return None
    users = with_ancestors(spec, cleanups) | dict.fromkeys(cleaning_callers)
    edges = _from_kept_tasks(dag, [edge for edge in spec.edges if edge.child in users])
    # An order without data is the surest sign of a set-up.
    return min(edges, key=lambda edge: edge.slot != AFTER_SLOT, default=None)


def _before_attempt(dag: OldDag) -> Edge | None:
    """An order without data, to a task that has run, and so may have cleaned up in its own code. A retry checks the
    files of a parent that declares them."""
    spec = dag.old_spec
    rows = dag.history.table.tasks
    orders = [edge for edge in spec.edges if edge.slot == AFTER_SLOT and rows[edge.child].attempt]
    return next((edge for edge in _from_kept_tasks(dag, orders) if not spec.tasks[edge.parent].has_files), None)


def _from_kept_tasks(dag: OldDag, edges: list[Edge]) -> Iterator[Edge]:
    """Those from a user's task that is kept, to one that runs again and is no clean-up."""
    for edge in edges:
        if dag.keeps(edge.parent) and not dag.keeps(edge.child):
            parent = dag.old_spec.tasks[edge.parent]
            child = dag.old_spec.tasks[edge.child]
            if not (parent.wait_name or parent.is_builtin or child.always or child.is_builtin):
                yield edge
