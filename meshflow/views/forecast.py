"""When a running run is likely to end.

The first source is the run itself: tasks of one kind, such as the instances of a mapped task, take about as long as
those of them that have just completed. Kinds that have not begun take as long as in an earlier run. If this does not
tell enough, the run takes as long as earlier runs of its workflow, provided that they agree. Otherwise there is no
forecast.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from heapq import nlargest
from statistics import fmean, median
from typing import NamedTuple

from meshflow.protocol.graph import Tasks
from meshflow.protocol.records import RunRecord, State
from meshflow.views.graph import stem
from meshflow.views.run import RunView, TaskView

_MIN_ENDED = 3
_MAX_ENDED = 1000
"""Only the latest tasks count, because the number of slots may have changed."""
_MAX_UNKNOWN = 3
"""So many tasks that follow, such as a sum and a plot, are taken to be short."""
_STALLED_S = 5.0
"""If no task has completed for this time, and for three times as long as any took, the pace is no longer known."""
_MAX_FORECAST_S = 365 * 86400
_MAX_HISTORY = 5
_SPREAD = 1.5
"""The largest factor between the durations or sizes of runs that are alike."""


class History(NamedTuple):
    """What is known of earlier runs of a workflow."""

    records: Sequence[RunRecord] = ()
    """Newest first."""
    took_s: Mapping[str, float] = {}
    """The `durations` of one of them."""


def estimate_end(view: RunView, history: History, now: float) -> float | None:
    """The wall clock time of the end; None: it is unknown."""
    if view.started_at is None or view.state.is_final:
        return None
    return _by_own_tasks(view, history.took_s, now) or _by_earlier_runs(view, history.records, now)


def durations(view: RunView) -> dict[str, float]:
    """The mean seconds of each kind of task that has completed."""
    return {kind: fmean(end - start for end, start in own) for kind, own in _completed(view).items()}


def _completed(view: RunView) -> dict[str, list[tuple[float, float]]]:
    """The ends and starts of the latest completed tasks of each kind."""
    found: dict[str, list[tuple[float, float]]] = defaultdict(list)
    for dag in view.dags.values():
        for task in dag.tasks:
            if (
                task.state is State.COMPLETED
                and task.started_at
                and task.ended_at
                and not (task.instances or task.is_reused)
            ):
                found[stem(task.name)].append((task.ended_at, task.started_at))
    return {kind: nlargest(_MAX_ENDED, own) for kind, own in found.items()}


def _by_own_tasks(view: RunView, earlier_s: Mapping[str, float], now: float) -> float | None:
    if any(_unsplit(view)) or _may_call_more(view):
        return None
    remaining: dict[str, list[TaskView]] = defaultdict(list)
    for task in (task for dag in view.dags.values() for task in dag.tasks if not task.state.is_final):
        remaining[stem(task.name)].append(task)
    known = {kind: own for kind, own in _completed(view).items() if kind in remaining and len(own) >= _MIN_ENDED}
    unknown = [task for kind, own in remaining.items() if kind not in known and kind not in earlier_s for task in own]
    if not known or len(unknown) > _MAX_UNKNOWN or any(task.state is not State.WAITING for task in unknown):
        return None
    times = [each for own in known.values() for each in own]
    last_at, took = max(times)[0], [max(0.0, end - start) for end, start in times]
    if not any(took) or now - last_at > max(3 * max(took), _STALLED_S):
        return None
    slots = sum(took) / (last_at - min(start for _, start in times))
    took_s = {kind: earlier_s[kind] for kind in remaining if kind in earlier_s}
    took_s |= {kind: fmean(end - start for end, start in own) for kind, own in known.items()}
    end_at = last_at + sum(max(each, each * len(remaining[kind]) / slots) for kind, each in took_s.items())
    delayed = (task.next_at + took_s[kind] for kind in took_s for task in remaining[kind] if task.next_at is not None)
    end_at = max([end_at, *delayed])
    return end_at if now < end_at < now + _MAX_FORECAST_S else None


def _may_call_more(view: RunView) -> bool:
    """Whether a task that has called tasks is still open, so that the number of tasks is not known yet."""
    callers = ((dag, dag.tasks[number].caller) for dag in view.dags.values() for number in dag.called)
    return any(caller is not None and not dag.tasks[caller].state.is_final for dag, caller in callers)


def _unsplit(view: RunView) -> Iterator[TaskView]:
    """The mapped tasks whose number of instances is not known yet."""
    for dag in view.dags.values():
        shapes = Tasks.of(dag.spec.tasks).shapes if dag.spec else ()
        for shape, task in zip(shapes, dag.tasks, strict=False):
            if shape.splits is not None and not task.state.is_final:
                yield task


def _by_earlier_runs(view: RunView, earlier: Sequence[RunRecord], now: float) -> float | None:
    complete = [each for each in earlier if each.state is State.COMPLETED and not each.reused]
    if not any(_unsplit(view)):
        total = view.counts.total
        complete = [each for each in complete if total / _SPREAD <= each.total <= total * _SPREAD]
    same = [each for each in complete if each.arguments == view.arguments]
    took_s = [each.ended_at - each.started_at for each in same or complete if each.ended_at and each.started_at]
    took_s = took_s[:_MAX_HISTORY]
    if not took_s or view.reused or view.started_at is None:
        return None
    median_s = median(took_s)
    similar = [each for each in took_s if median_s / _SPREAD**0.5 <= each <= median_s * _SPREAD**0.5]
    end_at = view.started_at + median_s
    return end_at if 2 * len(similar) > len(took_s) and end_at > now else None


def time_left(end_at: float | None, now: float) -> str:
    """A likely end in words, no more exact than it is; empty for None."""
    if end_at is None:
        return ""
    left_s = max(1.0, end_at - now)
    unit, unit_s = next(
        each for each in (("days", 86400), ("h", 3600), ("min", 60), ("s", 0.5)) if left_s >= 2 * each[1]
    )
    return f"about {round(left_s / max(1, unit_s))} {unit} left"
