"""From the duration of tasks to the number of jobs held beyond the running ones."""

import pytest

from meshflow.core.worker.pace import Pace, median_s


def test_no_prefetch_before_first_measurement() -> None:
    assert Pace(0.01, 256).prefetch(4) == 0


@pytest.mark.parametrize(("took_s", "count"), [(0.001, 40), (0.0001, 256), (0.0, 256), (0.04, 1), (1.0, 0)])
def test_prefetch_equals_jobs_done_within_horizon(took_s: float, count: int) -> None:
    pace = Pace(0.01, 256)
    pace.note_duration(took_s)
    assert pace.prefetch(4) == count


def test_average_tracks_task_duration() -> None:
    pace = Pace(1.0, 1000)
    pace.note_duration(0.1)
    pace.note_duration(0.35)
    assert pace.prefetch(1) == 6
    for _ in range(50):
        pace.note_duration(0.01)
    assert pace.prefetch(1) > 90


def test_durations_are_tracked_separately_per_kind_of_work() -> None:
    pace = Pace(0.01, 256)
    pace.note_duration(0.001)
    pace.set_kind("calls")
    assert not pace.is_measured
    pace.raise_estimate(0.01)
    assert pace.prefetch(4) == 4
    pace.set_kind("task")
    assert pace.prefetch(4) == 40


def test_one_slow_outlier_barely_changes_prefetch() -> None:
    pace = Pace(0.01, 256)
    pace.note_duration(0.001)
    pace.note_duration(60.0)
    assert pace.prefetch(1) == 6


def test_usual_duration_of_chain_ignores_slow_outlier() -> None:
    assert median_s(100.0, (100.25, 100.5, 130.0, 130.25)) == 0.25
    assert median_s(100.0, (100.5,)) == 0.5


def test_long_running_task_lowers_prefetch_before_it_ends() -> None:
    pace = Pace(0.01, 256)
    pace.raise_estimate(0.005)
    assert pace.prefetch(4) == 8
    pace.raise_estimate(0.001)
    assert pace.prefetch(4) == 8
    pace.raise_estimate(1.0)
    assert pace.prefetch(4) == 0


def test_duration_measured_by_process_is_used_if_positive_and_smaller() -> None:
    pace = Pace(horizon_s=1.0, max_prefetch=1000)
    pace.note_duration(0.1, 0.01)
    assert pace.jobs_in(1.0) == 100
    for nonsense_s in (-5.0, 0.0, 3.0):
        other = Pace(horizon_s=1.0, max_prefetch=1000)
        other.note_duration(0.1, nonsense_s)
        assert other.jobs_in(1.0) == 10
