"""A cleaning, against the memory store."""

from collections.abc import Sequence

import pytest

from meshflow.core.upkeep.cleaner import NAMED_S, ORPHAN_S, PAGE, Cleaner, Rule
from meshflow.ids import NodeId, RunId
from meshflow.protocol.catalog import as_schedule
from meshflow.protocol.records import RunRecord, Schedule, State
from meshflow.protocol.requests import (
    Answer,
    CreateRun,
    GetBlob,
    ListNodes,
    ListRuns,
    PutBlob,
    Refused,
    RegisterNode,
    RemoveRun,
    Request,
    WriteOutput,
)
from meshflow.store.memory import MemoryStore

NOW = 1_000_000.0


class Shelf:
    """A store with runs that are so many seconds old."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.largest_step = 0

    def add(self, name: str, age_s: float, state: State = State.COMPLETED, *, took_s: float = 0.0) -> RunId:
        """A run that ended `age_s` ago."""
        run = RunId(f"{len(self.names()):024x}")
        ended_at = NOW - age_s if state.is_final else None
        record = RunRecord(run, name, name, "workflow", state=state, created_at=NOW - age_s - took_s, ended_at=ended_at)
        self.store.perform([CreateRun(record, {"code": b"1"}, {}), WriteOutput(run, "t", 1, "stdout", 0, b"printed")])
        return run

    def records(self) -> list[RunRecord]:
        """All runs, oldest first."""
        (found,) = self.store.perform([ListRuns()])
        assert isinstance(found, tuple)
        return list(reversed(found))

    def names(self) -> list[str]:
        """The workflows of all runs, oldest first."""
        return [record.name for record in self.records()]

    def ages(self) -> list[float]:
        """How old all runs are."""
        return [NOW - record.created_at for record in self.records()]

    def clean(self, *rules: Rule, at: float = NOW, is_dry: bool = False) -> tuple[Cleaner, list[RunRecord]]:
        """A whole cleaning; and the runs that went."""
        cleaning = Cleaner(rules, at, is_dry=is_dry)
        pending: list[RunRecord] = []
        while requests := cleaning.requests():
            self.largest_step = max(self.largest_step, len(requests))
            pending += cleaning.answered(self.perform(requests))
        return cleaning, pending

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """What the store answers."""
        return self.store.perform(requests)


@pytest.fixture
def shelf() -> Shelf:
    return Shelf()


def test_expired_runs_are_removed_with_their_data(shelf: Shelf) -> None:
    old = shelf.add("fit", 50.0)
    shelf.add("fit", 30.0)
    cleaning, pending = shelf.clean(Rule(ended_before=NOW - 40.0))
    assert [record.run for record in pending] == [old]
    assert shelf.ages() == [30.0]
    assert (cleaning.run_count, cleaning.row_count, cleaning.size_bytes) == (1, 2, 8)
    assert shelf.store.perform([GetBlob(old, "code")]) == [None]


def test_run_age_is_measured_from_its_end(shelf: Shelf) -> None:
    shelf.add("fit", 10.0, took_s=1000.0)
    assert shelf.clean(Rule(ended_before=NOW - 40.0))[0].run_count == 0


@pytest.mark.parametrize("state", [state for state in State if not state.is_final])
def test_open_runs_are_never_removed(shelf: Shelf, state: State) -> None:
    shelf.add("fit", 1000.0, state)
    assert shelf.clean(Rule(ended_before=NOW), Rule(keep=0))[0].run_count == 0
    assert shelf.names() == ["fit"]


def test_the_newest_of_each_workflow_are_kept(shelf: Shelf) -> None:
    for age_s in (60.0, 50.0, 40.0):
        shelf.add("fit", age_s)
    shelf.add("plot", 70.0)
    shelf.clean(Rule(keep=2))
    assert list(zip(shelf.names(), shelf.ages(), strict=True)) == [("plot", 70.0), ("fit", 50.0), ("fit", 40.0)]


def test_run_is_removed_only_if_age_and_keep_count_both_allow_it(shelf: Shelf) -> None:
    for age_s in (60.0, 50.0, 40.0, 30.0, 20.0):
        shelf.add("fit", age_s)
    shelf.clean(Rule(ended_before=NOW - 35.0, keep=3))
    assert shelf.ages() == [40.0, 30.0, 20.0]
    shelf.clean(Rule(ended_before=NOW - 35.0, keep=1))
    assert shelf.ages() == [30.0, 20.0]


def test_rule_filters_by_state_and_workflow(shelf: Shelf) -> None:
    shelf.add("fit", 60.0, State.FAILED)
    shelf.add("fit", 50.0)
    shelf.add("plot", 40.0)
    shelf.clean(Rule(ended_before=NOW, workflow="fit", states=(State.COMPLETED,)))
    assert list(zip(shelf.names(), shelf.ages(), strict=True)) == [("fit", 60.0), ("plot", 40.0)]


def test_runs_of_other_states_do_not_count_among_those_that_are_kept(shelf: Shelf) -> None:
    shelf.add("fit", 60.0, State.FAILED)
    shelf.add("fit", 50.0)
    shelf.clean(Rule(keep=1, states=(State.FAILED,)))
    assert shelf.ages() == [60.0, 50.0]


@pytest.mark.parametrize("rules", [(), (Rule(),), (Rule(workflow="fit"),), (Rule(states=(State.COMPLETED,)),)])
def test_rule_without_age_or_keep_count_removes_nothing(shelf: Shelf, rules: tuple[Rule, ...]) -> None:
    shelf.add("fit", 1e9)
    assert shelf.clean(*rules)[0].run_count == 0
    assert shelf.names() == ["fit"]


def test_output_only_rule_removes_output_once_and_keeps_run(shelf: Shelf) -> None:
    shelf.add("fit", 60.0)
    rule = Rule(ended_before=NOW, output_only=True)
    assert [
        (each.run_count, each.row_count, each.size_bytes) for each in (shelf.clean(rule)[0], shelf.clean(rule)[0])
    ] == [
        (1, 1, 7),
        (0, 0, 0),
    ]
    assert shelf.names() == ["fit"]


def test_dry_run_lists_runs_and_changes_nothing(shelf: Shelf) -> None:
    runs = [shelf.add("fit", 100.0 - number) for number in range(PAGE + 5)]
    shelf.store.perform([PutBlob(RunId("f" * 24), "k", b"1")])
    cleaning, pending = shelf.clean(Rule(keep=3), is_dry=True)
    assert [record.run for record in pending] == runs[-4::-1]
    assert (cleaning.run_count, cleaning.row_count) == (PAGE + 2, 0)
    assert len(shelf.names()) == PAGE + 5
    shelf.clean(at=NOW + 2 * ORPHAN_S)
    assert shelf.store.perform([GetBlob(RunId("f" * 24), "k")]) == [b"1"], "it was noted by the dry one"


def test_many_runs_are_removed_in_pages(shelf: Shelf) -> None:
    for number in range(2 * PAGE + 5):
        shelf.add("fit", 5000.0 - number)
    cleaning, pending = shelf.clean(Rule(keep=1))
    assert cleaning.run_count == len(pending) == 2 * PAGE + 4
    assert len(shelf.names()) == 1
    assert shelf.largest_step <= PAGE + 2


def test_orphaned_blobs_are_removed_a_day_after_detection(shelf: Shelf) -> None:
    orphan = RunId("f" * 24)
    shelf.store.perform([PutBlob(orphan, "k", b"123")])
    for at, left in ((NOW, b"123"), (NOW + ORPHAN_S, b"123"), (NOW + ORPHAN_S + 1, None)):
        shelf.clean(at=at)
        assert shelf.store.perform([GetBlob(orphan, "k")]) == [left]


def test_nodes_not_seen_for_a_month_are_forgotten(shelf: Shelf) -> None:
    old, new = (RegisterNode(NodeId(name), "", NOW - age_s, name) for name, age_s in (("a", NAMED_S + 1), ("b", 5.0)))
    shelf.store.perform([old, new])
    assert shelf.clean()[0].node_count == 1
    assert shelf.store.perform([ListNodes()]) == [(new,)]


def test_interrupted_cleanup_is_finished_by_the_next() -> None:
    for steps in range(10):
        shelf = Shelf()
        runs = [shelf.add("fit", 60.0) for _ in range(3)]
        cleaning = Cleaner([Rule(ended_before=NOW)], NOW)
        for _ in range(steps):
            cleaning.answered(shelf.perform(cleaning.requests()))
        shelf.clean(Rule(ended_before=NOW))
        assert shelf.names() == []
        assert shelf.store.perform([GetBlob(run, "code") for run in runs]) == [None] * 3


@pytest.mark.parametrize("answer", [None, False, Refused("no"), 1.5, ()], ids=repr)
def test_malformed_store_answers_end_cleanup_without_removing_anything(shelf: Shelf, answer: object) -> None:
    """A store of a later MeshFlow may have its reasons."""
    shelf.add("fit", 60.0)
    cleaning = Cleaner([Rule(ended_before=NOW)], NOW)
    for _ in range(5):
        requests = cleaning.requests()
        if not requests:
            break
        assert not any(isinstance(request, RemoveRun) for request in requests)
        assert cleaning.answered([answer] * len(requests)) == []
    assert cleaning.requests() == ()
    assert (cleaning.run_count, cleaning.row_count, cleaning.size_bytes) == (0, 0, 0)


def test_schedules_and_delayed_runs_are_kept() -> None:
    shelf = Shelf()
    later = RunRecord(RunId("a" * 24), "later", "later", "workflow", created_at=0.0, start_at=NOW + 1.0)
    daily = as_schedule(RunRecord(RunId("b" * 24), "daily", "daily", "workflow"), Schedule("0 6 * * *", "UTC", ()))
    shelf.store.perform([CreateRun(record, {"workflow": b"1"}, {}) for record in (later, daily)])
    for at in (NOW, NOW + 2 * ORPHAN_S):
        shelf.clean(Rule(keep=0), Rule(ended_before=at), at=at)
    assert sorted(shelf.names()) == ["daily", "later"]
    assert shelf.store.perform([GetBlob(daily.run, "workflow"), GetBlob(later.run, "workflow")]) == [b"1", b"1"]
