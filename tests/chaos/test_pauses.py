"""A run stands still unless a host that is not lost works for it."""

import pytest

from meshflow.testing.chaos.checker import Finding
from meshflow.testing.chaos.history import (
    Accepted,
    Applied,
    Completed,
    Ended,
    Event,
    Healed,
    Repaired,
    Started,
    Submitted,
    Written,
)
from meshflow.testing.chaos.pauses import Pause, pauses
from meshflow.testing.chaos.report import REPLICA_HEADS, replica_cells_of, rows
from tests.chaos.test_checker import FIRST, PLAN, RUN, good, kinds

LOST_HOST: list[Event] = [
    Submitted(0.0, 1, 1, "once", PLAN),
    Accepted(1.0, 1, RUN),
    Applied(2.0, 1, "partition", "primary", ("lost",)),
    Healed(8.0, 1),
    Ended(11.0, RUN),
]


@pytest.mark.parametrize(
    ("notes", "began_at", "duration_s"),
    [
        ([], 1.0, 10.0),
        ([Written(4.0, RUN, FIRST, "v", "other")], 4.0, 7.0),
        ([Completed(9.0, RUN, FIRST, "e", "other")], 1.0, 8.0),
        ([Started(1.5, RUN, FIRST, "e", "other", work_s=4.0), Written(3.0, RUN, FIRST, "v", "other")], 5.5, 5.5),
        ([Started(1.5, RUN, FIRST, "e", "lost", work_s=4.0), Completed(5.5, RUN, FIRST, "e", "lost")], 2.0, 9.0),
        ([Written(9.0, RUN, FIRST, "v", "lost")], 1.0, 8.0),
        ([Written(30.0, RUN, FIRST, "v", "other"), Written(5.0, "b" * 24, FIRST, "v", "other")], 1.0, 10.0),
    ],
    ids=["nothing", "write", "end of a task", "work", "on the lost host", "after its return", "late or of another run"],
)
def test_the_pause_is_the_longest_time_without_a_move(notes: list[Event], began_at: float, duration_s: float) -> None:
    assert pauses([*LOST_HOST, *notes]) == [Pause(1, RUN, began_at, duration_s)]


def test_a_run_may_stand_still_for_ten_seconds() -> None:
    assert kinds([*good(), Ended(14.5, RUN)]) == []
    assert kinds([*good(), Ended(14.6, RUN)]) == [Finding.STALLED]


def test_the_set_must_become_whole() -> None:
    assert kinds([*good(), Repaired(9.0, 1, is_whole=True)]) == []
    assert kinds([*good(), Repaired(99.0, 1, is_whole=False)]) == [Finding.UNREPAIRED]


def test_the_report_has_the_pause_and_the_repair_of_each_round() -> None:
    (row,) = rows([*LOST_HOST, Repaired(12.5, 1, is_whole=True)], [])
    assert (row.pauses_s, row.repairs_s) == ((10.0,), (4.5,))
    assert dict(zip(REPLICA_HEADS, replica_cells_of(row), strict=True))["WORST PAUSE"] == "10.0 s"
