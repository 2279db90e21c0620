"""What is expected of the durations of tasks."""

import math

import pytest

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.durations import Durations, kinds_of
from tests.core.builders import dag, ended


def durations(earlier: bytes = b"") -> Durations:
    made = Durations(DagRun(dag("a a_2 b")), earlier)
    made.update()
    return made


def test_calls_of_one_function_are_of_one_kind_and_so_are_names_that_differ_in_numbers() -> None:
    names = ["step_1", "step_1_2", "step_2", "step_2_2", "t0", "t17", "fit"]
    assert kinds_of(names) == ["step_1", "step_1", "step_2", "step_2", "t", "t", "fit"]


@pytest.mark.parametrize("earlier", [b"\xff", b"rate", b"rate 1", b"rate x a", b"rate nan a", b"correction -1 a"])
def test_earlier_durations_that_cannot_be_read_are_none(earlier: bytes) -> None:
    assert durations(earlier).expected_s(0) == durations().expected_s(0)


@pytest.mark.parametrize("took_s", [-5.0, math.nan, math.inf])
def test_a_changed_clock_gives_no_nonsense(took_s: float) -> None:
    made = durations()
    made.note(0, took_s)
    assert 0 < durations(made.to_bytes()).expected_s(1) < math.inf


def test_a_result_from_the_cache_leaves_the_durations_of_earlier_runs() -> None:
    first = durations()
    first.note(2, 60.0)
    second = durations(first.to_bytes())
    second.note_end(ended(2, reason="cached: run 1", started_at=5.0, ended_at=5.1))
    assert durations(second.to_bytes()).expected_s(2) == 60.0
