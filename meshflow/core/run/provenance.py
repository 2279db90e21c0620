"""The information about a dag run in the `meta` section of the workflow document: which node ran which task, when, for
how long.

Source: Lightflow's layout, `log.<dag run>.tasks.<task>`.
"""

from collections.abc import Mapping
from datetime import UTC, datetime

from meshflow.core.run.dagrun import DagRun

_LAST_INSTANT = datetime(9999, 12, 31, tzinfo=UTC).timestamp()

_MAX_LEVELS = 64
"""A much deeper document cannot be encoded, and the end of the run in the same batch would never be logged."""


def instant(at: float) -> datetime:
    """Wall-clock seconds as the date in the document. Times outside of the calendar become the nearest possible
    date."""
    # The times come from other hosts, and a wrong clock there must not end this node.
    return datetime.fromtimestamp(min(max(at, 0.0), _LAST_INSTANT), UTC)


def dag_provenance(
    fold: DagRun,
    queue: str,
    started_at: float,
    ended_at: float | None,
    running: Mapping[int, tuple[str, float]] | None = None,
) -> dict[str, object]:
    """The `log.<dag run>` subtree. `running` has `{task: (name of its node, start)}`; None: no task runs. Tasks that
    never ran are left out, and so are ends that are still unknown."""
    tasks: dict[str, object] = {}
    for index, spec in enumerate(fold.tasks):
        end = fold.ends.get(index)
        if end is not None and end.started_at:
            place(
                tasks,
                spec.name,
                {
                    "start_time": instant(end.started_at),
                    "end_time": instant(end.ended_at),
                    "duration": end.ended_at - end.started_at,
                    "worker": end.node,
                    "queue": spec.queue,
                    "state": end.state.value,
                },
            )
    for index, (node, at) in (running or {}).items():
        spec = fold.tasks[index]
        place(tasks, spec.name, {"start_time": instant(at), "worker": node, "queue": spec.queue})
    log: dict[str, object] = {"start_time": instant(started_at), "queue": queue, "tasks": tasks}
    if ended_at is not None:
        log["end_time"] = instant(ended_at)
        log["duration"] = ended_at - started_at
    return log


def place(tree: dict[str, object], dotted: str, fields: dict[str, object]) -> None:
    """Put `fields` under a name in which dots separate levels, as everywhere in the document. They are left out if
    another name already uses a level as a field (a task `a.queue` beside a task `a`), or if the name is too deep."""
    if dotted.count(".") >= _MAX_LEVELS:
        return
    for level in dotted.split("."):
        below = tree.setdefault(level, {})
        if not isinstance(below, dict):
            return
        tree = below
    tree.update(fields)
