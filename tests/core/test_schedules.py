"""Which node makes the run of a schedule, for which time, and what becomes of times that were missed."""

import math
from dataclasses import replace

import pytest

from meshflow.core.dispatch.placement import ranked
from meshflow.core.upkeep.schedules import Schedules, run_for
from meshflow.errors import UsageError
from meshflow.ids import NodeId, RunId
from meshflow.protocol.asks import OverlapCheck, PendingAsks, ScheduledCreation, ScheduleScan
from meshflow.protocol.catalog import as_schedule
from meshflow.protocol.effects import Ask, Effect, Emit, Send
from meshflow.protocol.member import Member
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import Missed, RunRecord, Schedule, State
from meshflow.protocol.requests import CreateRun, GetBlob, GetField, ListRuns, RemoveRun, Request, UpdateRun
from meshflow.store.memory import MemoryStore
from tests.core.builders import member

WALL_S = 1_000_000.0
"""Wall clock minus the time of the machine; a multiple of all periods."""
PLAN = RunId("5" * 24)
NODES = [member(NodeId(name * 8)) for name in ("aa", "bb", "cc")]
FIRST, SECOND = ranked(PLAN, NODES, 2)


class Every:
    """A calendar for which a schedule says how many seconds are between its times."""

    def next_time(self, schedule: Schedule, after: int) -> float:
        if not schedule.cron.isdigit():
            raise UsageError(f"{schedule.cron!r} is no number")
        period_s = int(schedule.cron)
        return (after // period_s + 1) * period_s if period_s else math.inf

    def last_times(self, schedule: Schedule, after: int, until: int, count: int) -> list[int]:
        return [at for at in range(after + 1, until + 1) if at % int(schedule.cron) == 0][-count:]


class Bench:
    """One node that looks after a schedule, and the store, which answers at once."""

    def __init__(
        self, cron: str = "100", *, me: NodeId = FIRST, store: MemoryStore | None = None, **options: object
    ) -> None:
        self.me = next(each for each in NODES if each.id == me)
        self.asks = PendingAsks()
        self.store = store or MemoryStore()
        self.schedules = Schedules(me, self.asks, Every(), 0.0)
        self.effects: list[Effect] = []
        if store is None:
            schedule = Schedule(cron, "UTC", ("d",), **options)  # type: ignore[arg-type]
            record = RunRecord(PLAN, "fit", "fit", "workflow", created_at=WALL_S, arguments={"a": 1})
            blobs = {"workflow": b"w", "dag/d": b"d"}
            self.store.perform([CreateRun(as_schedule(record, schedule), blobs, {"meta": {}, "data": {"a": 1}})])

    def run(self, until: float, alive: list[Member] = NODES) -> None:
        """Let the time pass."""
        while (now := self.schedules.deadline()) <= until:
            self.flush(now, alive)

    def flush(self, now: float, alive: list[Member] = NODES) -> None:
        """One look, and all that follows at once."""
        waiting = self.schedules.flush(self.me, alive, now)
        for effect in waiting:  # grows while it is read
            if not isinstance(effect, Ask):
                self.effects.append(effect)
                continue
            purpose = self.asks.take(effect.token)
            assert isinstance(purpose, ScheduleScan | OverlapCheck | ScheduledCreation)
            waiting += self.schedules.answered(purpose, self.store.perform(effect.requests), now, now + WALL_S)

    def runs(self) -> list[float]:
        """The times for which there are runs, in seconds after the schedule was made."""
        (found,) = self.store.perform([ListRuns(workflows_only=True)])
        assert isinstance(found, tuple)
        return sorted(record.start_at - WALL_S for record in found)


def test_schedule_creates_full_copy_of_run_at_each_time() -> None:
    bench = Bench()
    bench.run(99.9)
    assert bench.runs() == []
    bench.run(100.1)
    assert bench.runs() == [100.0]
    run = run_for(PLAN, int(WALL_S) + 100)
    assert bench.effects == [Send(FIRST, RunOpen(run))]
    made = RunRecord(run, "fit", "fit", "workflow", created_at=WALL_S + 100, arguments={"a": 1})
    made = replace(made, start_at=WALL_S + 100, scheduled_by=PLAN)
    asked: list[Request] = [
        ListRuns(workflows_only=True),
        GetBlob(run, "workflow"),
        GetBlob(run, "dag/d"),
        GetField(run, "data", ""),
    ]
    assert bench.store.perform(asked) == [(made,), b"w", b"d", (True, {"a": 1})]
    bench.run(350.0)
    assert bench.runs() == [100.0, 200.0, 300.0]


def test_other_node_creates_run_only_if_responsible_node_did_not() -> None:
    other = Bench(me=SECOND)
    other.run(104.9)
    assert other.runs() == []
    other.run(105.1)
    assert other.runs() == [100.0]


def test_late_node_does_not_recreate_removed_scheduled_run() -> None:
    bench = Bench()
    late = Bench(me=SECOND, store=bench.store)
    (ask,) = late.schedules.flush(late.me, NODES, 106.0)
    assert isinstance(ask, Ask)
    listed = bench.store.perform(ask.requests)
    bench.run(106.0)
    run = run_for(PLAN, int(WALL_S) + 100)
    assert bench.store.perform([UpdateRun(run, 1, State.COMPLETED), RemoveRun(run)]) == [True, True]
    (make,) = late.schedules.answered(ScheduleScan(), listed, 106.0, 106.0 + WALL_S)
    assert isinstance(make, Ask)
    assert late.store.perform(make.requests)[-1] is False
    assert bench.runs() == []


@pytest.mark.parametrize(
    ("missed", "runs"),
    [(Missed.LATEST, [500.0, 600.0]), (Missed.SKIP, [600.0]), (Missed.ALL, [100.0, 200.0, 300.0, 400.0, 500.0, 600.0])],
)
def test_missed_times_follow_schedule_catch_up_policy(missed: Missed, runs: list[float]) -> None:
    bench = Bench(missed=missed)
    bench.flush(570.0)
    bench.run(601.0)
    assert bench.runs() == runs


def test_a_time_that_has_just_passed_was_not_missed() -> None:
    bench = Bench(missed=Missed.SKIP)
    bench.flush(530.0)
    assert bench.runs() == [500.0]


def test_catch_up_is_limited_to_last_hundred_missed_times() -> None:
    bench = Bench(missed=Missed.ALL)
    bench.flush(50_000.0)
    bench.run(50_001.0)
    assert bench.runs() == [float(at) for at in range(40_100, 50_001, 100)]


def test_without_overlaps_the_next_run_waits_for_the_end_of_the_last() -> None:
    bench = Bench(overlaps=False)
    bench.run(350.0)
    assert bench.runs() == [100.0]
    bench.store.perform([UpdateRun(run_for(PLAN, int(WALL_S) + 100), 1, State.COMPLETED)])
    bench.run(360.0)
    assert bench.runs() == [100.0, 300.0]


def test_overlap_check_considers_last_run_before_pause() -> None:
    bench = Bench(overlaps=False)
    bench.run(100.0)
    for state in (State.STOPPED, State.COMPLETED):
        bench.store.perform([UpdateRun(PLAN, int(WALL_S) + 150, state)])
    bench.run(350.0)
    assert bench.runs() == [100.0]
    bench.store.perform([UpdateRun(run_for(PLAN, int(WALL_S) + 100), 1, State.COMPLETED)])
    bench.run(360.0)
    assert bench.runs() == [100.0, 300.0]


def test_a_paused_schedule_makes_no_runs() -> None:
    bench = Bench()
    bench.store.perform([UpdateRun(PLAN, int(WALL_S), State.STOPPED)])
    bench.run(500.0)
    assert bench.runs() == []


def test_invalid_schedule_is_reported_once() -> None:
    bench = Bench("daily")
    bench.run(100.0)
    (reported,) = bench.effects
    assert isinstance(reported, Emit)
    assert f"schedule {PLAN} of 'fit' makes no runs: 'daily' is no number" in str(reported.event)


def test_schedule_without_due_time_is_only_polled() -> None:
    bench = Bench("0")
    bench.run(20.0)
    assert (bench.runs(), bench.schedules.deadline()) == ([], 25.0)


def test_draining_node_creates_no_scheduled_runs() -> None:
    bench = Bench()
    bench.me = replace(bench.me, is_draining=True)
    bench.flush(100.0)
    assert (bench.runs(), bench.schedules.deadline()) == ([], math.inf)


def test_node_without_calendar_ignores_schedules() -> None:
    assert Schedules(FIRST, PendingAsks(), None, 0.0).deadline() == math.inf
