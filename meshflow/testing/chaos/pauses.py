"""For how long runs have stood still. Pure.

A run moves when it is accepted, while one of its tasks works, when a task gets an answer to a write or completes, and
when the store shows its end. What happens on a host does not count while that host is lost. On a host that
half works, only the tasks count whose results the log has from there.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from meshflow.testing.chaos.history import (
    Accepted,
    Applied,
    Completed,
    Ended,
    Event,
    Healed,
    LoggedEnd,
    Started,
    Submitted,
    Written,
)


class Pause(NamedTuple):
    """The longest time in which a run did not move."""

    round: int
    run: str
    began_at: float
    duration_s: float


class FaultWindow(NamedTuple):
    """A fault, with its time."""

    nodes: tuple[str, ...]
    began_at: float
    ended_at: float
    is_partial: bool = False


def fault_windows(history: Sequence[Event]) -> list[FaultWindow]:
    """The faults of a history."""
    healed_at = {event.round: event.at for event in history if isinstance(event, Healed)}
    applied = [event for event in history if isinstance(event, Applied)]
    return [FaultWindow(each.nodes, each.at, healed_at.get(each.round, math.inf), each.is_partial) for each in applied]


def pauses(history: Sequence[Event]) -> list[Pause]:
    """The pause of each accepted run whose end was seen."""
    round_of = {event.mark: event.round for event in history if isinstance(event, Submitted)}
    ended_at = {event.run: event.at for event in history if isinstance(event, Ended)}
    windows = fault_windows(history)
    ends = [event for event in history if isinstance(event, LoggedEnd) and event.state == "completed"]
    used = {(end.run.partition("/")[0], end.task, end.node) for end in ends}
    moves: dict[str, list[tuple[float, float]]] = defaultdict(list)
    for event in history:
        if isinstance(event, Started | Completed | Written):
            faults = [each for each in windows if event.node in each.nodes and event.at < each.ended_at]
            is_used = (event.run, event.task, event.node) in used
            lost_at = min((each.began_at for each in faults if not (each.is_partial and is_used)), default=math.inf)
            if event.at < lost_at:
                work_s = event.work_s if isinstance(event, Started) else 0.0
                moves[event.run].append((event.at, min(event.at + work_s, lost_at)))
    return [
        Pause(round_of[event.mark], event.run, *_longest_gap(moves[event.run], event.at, ended_at[event.run]))
        for event in history
        if isinstance(event, Accepted) and event.run in ended_at
    ]


def _longest_gap(moves: Sequence[tuple[float, float]], first_at: float, last_at: float) -> tuple[float, float]:
    """The beginning and the length of the longest time between `first_at` and `last_at` that no move covers."""
    gap, moved_at = (first_at, 0.0), first_at
    for began_at, ended_at in sorted([*(move for move in moves if move[0] < last_at), (last_at, last_at)]):
        if began_at - moved_at > gap[1]:
            gap = moved_at, round(began_at - moved_at, 3)
        moved_at = max(moved_at, ended_at)
    return gap
