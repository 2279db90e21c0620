"""The result of an experiment: a row for each cell, with the problems."""

import statistics
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from meshflow.testing.chaos.checker import Finding, Problem
from meshflow.testing.chaos.history import (
    Accepted,
    Applied,
    BrokenOff,
    Event,
    Healed,
    Observed,
    Refused,
    Repaired,
    Reported,
    Submitted,
)
from meshflow.testing.chaos.pauses import pauses

_NOT_APPLIED = ("not applied", "-")
"""The cell for problems before the fault of an incomplete round."""

HEADS = ("FAULT", "VICTIM", "ROUNDS", "RUNS", "REFUSED", "LOST", "DOUBLED", "OTHER", "WORST DELAY")
REPLICA_HEADS = (*HEADS[:-1], "MEDIAN PAUSE", "WORST PAUSE", "WORST REPAIR")
HALF_BROKEN_HEADS = (*REPLICA_HEADS[:-1], "RESTARTED", "NAMED")


@dataclass(frozen=True, slots=True)
class Row:
    """The results for a fault and a victim."""

    fault: str
    victim: str
    rounds: int
    runs: int
    """The number of accepted runs."""
    refused: int
    """The number of refused runs: the client got an error, or died."""
    lost: int
    doubled: int
    other: int
    """The number of all other problems."""
    worst_delay_s: float
    """The longest time from the submission of a run to its end."""
    pauses_s: tuple[float, ...] = ()
    """On three hosts: for each round, the longest time for which one of its runs stood still."""
    repairs_s: tuple[float, ...] = ()
    """On three hosts: for each round, the time from the end of the fault until the mesh was whole."""
    restarted: int = 0
    """The number of tasks on healthy hosts that began again. They are among `other`."""
    named: int = 0
    """The number of rounds in which `status` has named the host."""


def rows(history: Sequence[Event], problems: Iterable[Problem]) -> list[Row]:
    """The table, in the order of the first visits."""
    applied = {event.round: (event.fault, event.victim) for event in history if isinstance(event, Applied)}
    broken_off = {event.round: _NOT_APPLIED for event in history if isinstance(event, BrokenOff)}
    cell_of = broken_off | applied
    round_of_mark = {event.mark: event.round for event in history if isinstance(event, Submitted)}
    accepted = {event.run: event.mark for event in history if isinstance(event, Accepted)}
    refused = [event.mark for event in history if isinstance(event, Refused)]
    delays: dict[tuple[str, str], float] = defaultdict(float)
    for event in history:
        if isinstance(event, Observed) and event.run in accepted:
            cell = cell_of[round_of_mark[accepted[event.run]]]
            delays[cell] = max(delays[cell], event.delay_s)
    found = [(cell_of[problem.round], problem.finding) for problem in problems]
    pause_of: dict[int, float] = defaultdict(float)
    for pause in pauses(history):
        pause_of[pause.round] = max(pause_of[pause.round], pause.duration_s)
    healed_at = {event.round: event.at for event in history if isinstance(event, Healed)}
    repair_of = {
        each.round: round(each.at - healed_at[each.round], 3) for each in history if isinstance(each, Repaired)
    }
    named = [cell_of[each.round] for each in history if isinstance(each, Reported) and each.is_named]

    def count(cell: tuple[str, str], marks: Iterable[int]) -> int:
        return sum(cell_of[round_of_mark[mark]] == cell for mark in marks)

    def problems_of(cell: tuple[str, str], *findings: Finding) -> int:
        return sum(where == cell and finding in findings for where, finding in found)

    return [
        Row(
            *cell,
            rounds=list(cell_of.values()).count(cell),
            runs=count(cell, accepted.values()),
            refused=count(cell, refused),
            lost=problems_of(cell, Finding.LOST),
            doubled=problems_of(cell, Finding.DOUBLED),
            other=problems_of(cell, *(set(Finding) - {Finding.LOST, Finding.DOUBLED})),
            worst_delay_s=delays[cell],
            pauses_s=tuple(seconds for number, seconds in pause_of.items() if cell_of[number] == cell),
            repairs_s=tuple(seconds for number, seconds in repair_of.items() if cell_of[number] == cell),
            restarted=problems_of(cell, Finding.RESTARTED),
            named=named.count(cell),
        )
        for cell in dict.fromkeys(cell_of.values())
    ]


def cells_of(row: Row) -> list[str]:
    """A row as texts, under `HEADS`."""
    numbers = (row.rounds, row.runs, row.refused, row.lost, row.doubled, row.other)
    return [row.fault, row.victim, *map(str, numbers), f"{row.worst_delay_s:.1f} s"]


def replica_cells_of(row: Row) -> list[str]:
    """A row as texts, under `REPLICA_HEADS`."""
    times = ((statistics.median, row.pauses_s), (max, row.pauses_s), (max, row.repairs_s))
    return [*cells_of(row)[:-1], *(f"{pick(values):.1f} s" if values else "-" for pick, values in times)]


def half_broken_cells_of(row: Row) -> list[str]:
    """A row as texts, under `HALF_BROKEN_HEADS`."""
    return [*replica_cells_of(row)[:-1], str(row.restarted), str(row.named)]
