"""The contract, part six: the runs of a schedule, one for each time."""

from meshflow.ids import RunId
from meshflow.protocol.catalog import SCHEDULES, as_schedule
from meshflow.protocol.records import Missed, Schedule, State
from meshflow.protocol.requests import CreateScheduled, ListRuns, LoadRun, RemoveRun, UpdateRun
from meshflow.protocol.structs import replace
from meshflow.store.base import Store
from tests.store.contract_base import OTHER, RUN, ContractPart, ask, create, end, load, record, sweep

DAILY = Schedule("0 6 * * *", "Europe/Berlin", ("main",), Missed.ALL, overlaps=False)
THIRD = RunId("61" * 12)


def add_schedule(store: Store) -> None:
    """Keep RUN as a schedule that is dealt with up to 100."""
    made = as_schedule(record(RUN, created_at=100.5), DAILY)
    assert ask(store, create(RUN, **{name: getattr(made, name) for name in ("parent", "state", "epoch", "schedule")}))


def make(run: RunId, at: int) -> CreateScheduled:
    """Make the run for a time."""
    return CreateScheduled(record(run, scheduled_by=RUN, start_at=float(at)), RUN, at)


class ScheduleContract(ContractPart):
    """Schedules."""

    def test_schedule_round_trips_and_is_not_listed_as_open_or_workflow_run(self, store: Store) -> None:
        add_schedule(store)
        assert load(store).schedule == DAILY
        assert ask(store, SCHEDULES.all()) == (load(store),)
        assert ask(store, ListRuns(is_open=True)) == ()
        assert ask(store, ListRuns(workflows_only=True)) == ()

    def test_scheduled_time_gets_one_run_and_is_recorded(self, store: Store) -> None:
        add_schedule(store)
        assert store.perform([make(OTHER, 200), make(OTHER, 200), make(THIRD, 200)]) == [True, False, False]
        assert (load(store).epoch, load(store).ended_at) == (200, 200.0)
        assert (load(store, OTHER).scheduled_by, load(store, OTHER).start_at) == (RUN, 200.0)
        assert ask(store, LoadRun(THIRD)) is None

    def test_time_not_after_last_handled_time_gets_no_run(self, store: Store) -> None:
        add_schedule(store)
        assert store.perform([make(OTHER, 100), make(OTHER, 99), LoadRun(OTHER)]) == [False, False, None]

    def test_removed_scheduled_run_is_not_recreated(self, store: Store) -> None:
        add_schedule(store)
        assert store.perform([make(OTHER, 200), end(OTHER), RemoveRun(OTHER)]) == [True, True, True]
        sweep(store)
        assert store.perform([make(OTHER, 200), LoadRun(OTHER)]) == [False, None]

    def test_a_schedule_that_was_removed_makes_no_runs(self, store: Store) -> None:
        add_schedule(store)
        assert store.perform([RemoveRun(RUN), make(OTHER, 200), LoadRun(OTHER)]) == [True, False, None]

    def test_paused_schedule_keeps_its_last_handled_time(self, store: Store) -> None:
        add_schedule(store)
        assert ask(store, UpdateRun(RUN, 150, State.STOPPED)) is True
        assert ask(store, UpdateRun(RUN, 149, State.COMPLETED)) is False
        assert (load(store).state, load(store).epoch) == (State.STOPPED, 150)

    def test_update_replaces_code_of_schedule(self, store: Store) -> None:
        add_schedule(store)
        before = load(store)
        code = replace(
            before, schedule=replace(DAILY, revision=1), snapshot="new", source="/p/a.py", arguments={"n": 2}
        )
        assert ask(store, UpdateRun(RUN, 99, code=code)) is False
        assert load(store) == before
        assert ask(store, UpdateRun(RUN, 100, code=replace(code, name="ignored"))) is True
        assert load(store) == code

    def test_runs_are_listed_by_folder(self, store: Store) -> None:
        assert ask(store, create(RUN, folders=("/p/thesis", "/p/thesis/workflow"), created_at=1.0))
        assert ask(store, create(OTHER, folders=("/p/thesis2",), created_at=2.0))
        assert ask(store, create(THIRD, created_at=3.0))
        assert ask(store, ListRuns(folders=("/p", "/p/thesis"), limit=1)) == (load(store),)
        assert ask(store, ListRuns(folders=("/p",))) == ()
