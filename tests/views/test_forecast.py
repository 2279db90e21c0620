"""The likely end of a run, and of calls."""

from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace

import pytest

import meshflow
from meshflow.protocol.graph import DagSpec, Edge, TaskSpec
from meshflow.protocol.records import Claimed, DagStarted, RunRecord, State, TaskEnded, Value
from meshflow.session.calls.progress import ProgressRenderer
from meshflow.views.forecast import History, estimate_end
from meshflow.views.run import RunView
from tests.client.run_stories import DAG, OWNER, RECORD, RUN, batch

SPEC = DagSpec("d", True, "dag", (TaskSpec("fit", "task", "d", splits=()), TaskSpec("sum", "task", "d")), (Edge(0, 1),))


def fitting(ended_count: int) -> RunView:
    """A run that began at 100 with 20 fits of 10 s each, on two slots."""
    view = RunView(RUN)
    view.describe(RECORD)
    view.apply(batch(RUN, 0, Claimed(OWNER, 1), DagStarted("main_dag:1", "d", "key")))
    view.dags["main_dag:1"].define(SPEC)
    starts = [100.0 + 10 * (number // 2) for number in range(ended_count)]
    ends = [TaskEnded(2 + n, 1, State.COMPLETED, started_at=at, ended_at=at + 10) for n, at in enumerate(starts)]
    view.apply(batch(DAG, 0, Claimed(OWNER, 1), TaskEnded(0, 1, State.COMPLETED, rows=(Value(),) * 20), *ends))
    return view


def earlier(*took_s: float, **more: object) -> list[RunRecord]:
    record = replace(RECORD, state=State.COMPLETED, started_at=1.0, total=21)
    return [replace(record, ended_at=1.0 + each, **more) for each in took_s]


def test_end_is_estimated_from_finished_instances() -> None:
    assert estimate_end(fitting(6), History(earlier(999)), 133.0) == 200.0
    assert estimate_end(fitting(6), History((), {"fit": 1.0, "sum": 60.0}), 133.0) == 260.0


def test_end_is_estimated_from_consistent_earlier_runs() -> None:
    assert estimate_end(fitting(0), History(earlier(95, 100, 400)), 101.0) == 200.0
    assert estimate_end(fitting(0), History([*earlier(7, 7, arguments={"quick": True}), *earlier(100)]), 101.0) == 200.0


@pytest.mark.parametrize(
    ("ended_count", "runs", "now"),
    [
        (2, [], 111.0),
        (6, [], 190.0),
        (0, earlier(10, 100, 1000), 101.0),
        (0, earlier(100), 201.0),
        (0, earlier(100, total=500), 101.0),
        (0, earlier(100, reused=18), 101.0),
        (0, earlier(100, state=State.FAILED), 101.0),
    ],
    ids=["too few", "stalled", "disagreeing", "overdue", "larger", "a retry", "failed"],
)
def test_no_estimate_without_reliable_data(ended_count: int, runs: list[RunRecord], now: float) -> None:
    assert estimate_end(fitting(ended_count), History(runs), now) is None


def test_call_progress_shows_count_failures_and_time_left() -> None:
    futures, clock = [Future[int]() for _ in range(20)], [0.0]
    look = ProgressRenderer(futures, lambda: clock[0])
    futures[0].set_exception(ValueError())
    look()
    clock[0] = 8.0
    for future in futures[1:5]:
        future.set_result(1)
    assert look().bundle()["text/plain"] == "all: 4/20 calls done\n1 failed, about 30 s left"


def test_progress_returns_when_the_calls_have_ended(capsys: pytest.CaptureFixture[str]) -> None:
    with ThreadPoolExecutor(1) as pool:
        meshflow.progress({number: pool.submit(divmod, 1, number) for number in range(3)})
        assert capsys.readouterr().err.splitlines()[-1] == "all: 2/3 calls done, 1 failed"
