"""Who claims which run, and that a claim follows everything that was read before it."""

import math
from collections.abc import Iterator
from dataclasses import replace

import pytest

from meshflow.core.dispatch.placement import owner_of
from meshflow.core.owner.claims import Claims, ClaimSettings, Load
from meshflow.errors import PeerError
from meshflow.ids import NodeId, RunId
from meshflow.protocol.asks import PendingAsks, RecordRepair, RunClaim, RunLoad
from meshflow.protocol.effects import Ask, Effect, Emit, Send
from meshflow.protocol.events import StoreProblem
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.member import Member, Status
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.outcome_adapter import with_end, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import Batch, Claimed, Entry, Noted, RunEnded, RunRecord, State, Stop
from meshflow.protocol.requests import Append, GetBlob, LoadRun, ReadLog, RegisterNode, UpdateRun
from meshflow.version import BUILD
from tests.core.builders import ANN, BOB, ME, RUN, WF, dag_record, member, workflow, workflow_record

WALL = 2000.0
RECORD = workflow_record()
SPEC = workflow()
DEAD, CLIENT = NodeId("dead"), NodeId("client")
LATER = 5.0
"""After the start's `settle_s`."""


class Stored:
    """Reads definitions: `broken` is none."""

    def workflow(self, data: bytes) -> WorkflowSpec:
        if data == b"broken":
            raise PeerError("nonsense")
        return SPEC

    def dag(self, data: bytes) -> DagDefinition:
        raise AssertionError(data)


def claims(*members: Member) -> Claims:
    made = Claims(ME, ClaimSettings(settle_s=1.0), PendingAsks(), Stored(), started_at=0.0)
    made.set_members(members or (member(ME),))
    made.pulses.observe((), RegisterNode(ME, "sim://me", WALL))
    return made


def reading(run: RunId = WF, blob: str = "workflow") -> list[Effect]:
    return [Ask(1, (LoadRun(run), ReadLog(run), GetBlob(WF, blob)))]


def record_of(owner: NodeId) -> RunRecord:
    """An unclaimed run that the hash gives to `owner`, of ME, ANN and BOB."""
    for number in range(100):
        run = RunId(f"{number:024x}")
        if owner_of(run, [ME, ANN, BOB]) == owner:
            return workflow_record(run=run)
    raise AssertionError(owner)


ALL = (member(ME), member(ANN), member(BOB))


# --- who ---


def test_unowned_run_is_loaded_by_only_member_serving_its_queue() -> None:
    made = claims(member(ME), member(ANN, queues=("task",)))
    assert made.consider(workflow_record(), None, now=0.0) == reading()


class Counted(tuple[str, ...]):
    """The queues of a member, which count how often they are gone through."""

    looks = 0

    def __iter__(self) -> Iterator[str]:
        Counted.looks += 1
        return super().__iter__()

    def __contains__(self, queue: object) -> bool:
        Counted.looks += 1
        return super().__contains__(queue)


def test_considering_many_runs_scans_members_once() -> None:
    """Else the cost of each run would grow with the mesh, in each of its nodes."""
    others = [member(NodeId(f"n{number}"), queues=Counted(["workflow"])) for number in range(100)]
    made = claims(member(ME), *others)
    for number in range(50):
        made.consider(workflow_record(run=RunId(f"{number:024x}")), None, 0.0)
    assert Counted.looks == len(others)


def test_dag_definition_key_handles_colons_and_slashes_in_dag_name() -> None:
    assert claims().consider(dag_record(), None, 0.0) == reading(RUN, "dag/d")
    run = RunId(f"{WF}/a:b/c:12")
    assert claims().consider(dag_record(run=run), None, 0.0) == reading(run, "dag/a:b/c")


def test_a_run_that_is_being_read_is_not_read_twice() -> None:
    made = claims()
    made.consider(workflow_record(), None, 0.0)
    assert made.consider(workflow_record(), None, 0.0) == []


def test_hashed_member_claims_run_and_others_only_send_it_a_hint() -> None:
    made = claims(*ALL)
    mine, anns = record_of(ME), record_of(ANN)
    assert made.consider(mine, None, 0.0) == [
        Ask(1, (LoadRun(mine.run), ReadLog(mine.run), GetBlob(mine.run, "workflow")))
    ]
    assert made.consider(anns, None, 0.0) == []
    assert made.consider(anns, CLIENT, 0.0) == [Send(ANN, RunOpen(anns.run))]
    assert made.consider(anns, ME, 0.0) == [Send(ANN, RunOpen(anns.run))]


def test_a_suspect_gets_no_run_while_another_member_serves_its_queue() -> None:
    suspect, anns = replace(member(ANN), status=Status.SUSPECT), record_of(ANN)
    (hint,) = claims(member(ME, queues=()), suspect, member(BOB)).consider(anns, CLIENT, 0.0)
    assert hint == Send(BOB, RunOpen(anns.run))
    (hint,) = claims(member(ME, queues=()), suspect).consider(anns, CLIENT, 0.0)
    assert hint == Send(ANN, RunOpen(anns.run)), "it may be alive, and nobody else would do"


def test_node_of_newer_build_is_preferred_as_owner() -> None:
    later, anns = replace(member(BOB), build=member(ANN).build + 1), record_of(ANN)
    assert claims(member(ME), member(ANN), later).consider(anns, CLIENT, 0.0) == [Send(BOB, RunOpen(anns.run))]
    assert claims(member(ME), later).consider(record_of(ME), None, 0.0) == []


def test_hint_from_member_is_not_forwarded() -> None:
    anns = record_of(ANN)
    (ask,) = claims(*ALL).consider(anns, BOB, 0.0)
    assert isinstance(ask, Ask)


def test_hint_from_member_is_forwarded_if_node_does_not_serve_the_queue() -> None:
    made = claims(member(ME, queues=("task",)), member(ANN), member(BOB, queues=("task",)))
    assert made.consider(workflow_record(), BOB, 0.0) == [Send(ANN, RunOpen(WF))]


WORKER = member(ME, queues=("task",), build=BUILD)


@pytest.mark.parametrize(
    ("queue", "fields"), [("night", {}), ("workflow", {"is_draining": True}), ("workflow", {"lifetime_s": 60})]
)
def test_run_on_unserved_queue_is_not_claimed(queue: str, fields: dict[str, object]) -> None:
    assert claims(replace(WORKER, **fields)).consider(workflow_record(queue=queue), CLIENT, LATER) == []


@pytest.mark.parametrize(
    "others", [(), (member(ANN, is_draining=True),), (member(ANN, queues=("task",), build=BUILD - 1),)]
)
def test_any_permanent_node_manages_the_default_queues_while_no_node_serves_them(others) -> None:
    assert claims(WORKER, *others).consider(record_of(ANN), None, LATER) != []
    assert claims(WORKER, *others).consider(dag_record(), None, LATER) == reading(RUN, "dag/d")
    assert claims(WORKER, *others).suits(WF, "workflow", is_free=False)


def test_a_node_that_serves_a_default_queue_has_precedence_for_this_queue_even_if_it_is_older() -> None:
    made = claims(WORKER, member(ANN, queues=("workflow",), build=BUILD - 1))
    assert made.consider(workflow_record(), CLIENT, LATER) == [Send(ANN, RunOpen(WF))]
    assert made.consider(dag_record(), CLIENT, LATER) == reading(RUN, "dag/d")


def test_a_new_node_is_no_fallback_before_it_has_heard_of_the_others() -> None:
    assert claims(WORKER).consider(workflow_record(), None, 0.0) == []


def test_new_node_takes_over_immediately_from_owner_it_saw_die() -> None:
    """It may only not have heard yet of an owner that it never saw."""
    made = claims()
    driven = workflow_record(owner=DEAD, epoch=1)
    assert made.consider(driven, None, now=0.9) == []
    made.pulses.note_end(DEAD)
    assert made.consider(driven, None, now=0.9) == reading()


def test_run_of_rejoined_owner_is_not_taken_over() -> None:
    made = claims()
    made.pulses.note_end(ANN)
    made.set_members(ALL)
    assert made.consider(workflow_record(owner=ANN, epoch=1), None, now=0.6) == []


def test_stopped_run_on_unserved_queue_is_claimed_by_any_non_draining_member() -> None:
    stopped = workflow_record(stop=Stop.CANCEL, stop_reason="not wanted any more")

    assert claims(member(ME, queues=("other",))).consider(stopped, None, LATER) == reading()
    assert claims(member(ME, queues=("other",), is_draining=True)).consider(stopped, None, LATER) == []


def test_is_others_is_true_only_for_another_live_owner() -> None:
    made = claims(*ALL)
    assert [made.is_owned_elsewhere(owner) for owner in (ANN, ME, DEAD, None)] == [True, False, False, False]


def test_run_with_live_owner_is_not_claimed() -> None:
    made = claims(*ALL)
    assert made.consider(workflow_record(owner=ANN), ANN, LATER) == []


def test_the_run_of_a_dead_owner_is_taken_over_but_not_by_a_node_that_has_just_started() -> None:
    made = claims()
    assert made.consider(workflow_record(owner=DEAD), None, now=0.9) == []
    assert made.consider(workflow_record(owner=DEAD), None, now=1.0) == reading()


def test_own_run_that_is_not_active_is_reclaimed() -> None:
    assert claims().consider(workflow_record(owner=ME), None, 0.0) == reading()


# --- reading ---


def batch(seq: int, *entries: Entry, at: float = 0.0) -> Batch:
    return Batch(WF, seq, f"token {seq}", entries, at)


def reading_all(*batches: Batch, record: RunRecord | None = RECORD, blob: bytes | None = b"blob") -> list[Effect]:
    """What follows when the store has this of the run."""
    made = claims()
    made.consider(workflow_record(), None, 0.0)
    effects = made.loaded(WF, [record, batches, blob], WALL)
    return made.loaded(WF, [()], WALL) if batches else effects


def test_a_log_is_read_to_its_end_and_the_claim_is_appended_behind_with_the_next_epoch() -> None:
    made = claims()
    made.consider(workflow_record(), None, 0.0)
    first, second = batch(0, Claimed(DEAD, 1)), batch(1, Noted("hm"), Claimed(DEAD, 4))
    assert made.loaded(WF, [RECORD, (first,), b"blob"], WALL) == [Ask(2, (ReadLog(WF, since=1),))]
    assert made.loaded(WF, [(second,)], WALL) == [Ask(3, (ReadLog(WF, since=2),))]
    claimed = Batch(WF, 2, f"{ME}/claim/2", (Claimed(ME, 5),), WALL)
    assert made.loaded(WF, [()], WALL) == [Ask(4, (Append(claimed),))]
    load = made.take(WF)
    assert load == Load(WF, RECORD, None, [first, second], SPEC)
    assert [type(entry) for entry in load.entries] == [Claimed, Noted, Claimed]
    assert (load.next_seq, load.epoch) == (2, 4)


def test_the_first_claim_is_of_epoch_one() -> None:
    claimed = Batch(WF, 0, f"{ME}/claim/0", (Claimed(ME, 1),), WALL)
    assert reading_all() == [Ask(2, (Append(claimed),))]


@pytest.mark.parametrize("record", [None, workflow_record(state=State.COMPLETED)])
def test_a_run_that_is_gone_or_has_ended_is_not_claimed(record: RunRecord | None) -> None:
    assert reading_all(record=record) == []


def test_stale_record_of_ended_run_is_repaired_from_log() -> None:
    log = [batch(0, Claimed(DEAD, 3)), batch(1, RunEnded(State.STOPPED, "enough"), at=1700.0)]
    assert reading_all(*log) == [Ask(3, (UpdateRun(WF, 3, State.STOPPED, "enough", ended_at=1700.0),))]


@pytest.mark.parametrize(("blob", "why"), [(None, f"run {WF} has no definition in the store"), (b"broken", "nonsense")])
def test_run_with_missing_or_invalid_definition_fails(blob: bytes | None, why: str) -> None:
    reason = f"it cannot run: {why}"
    end = with_outcome(RunEnded(State.FAILED), Outcome(Cause.UNKNOWN, reason))
    assert reading_all(blob=blob) == [
        Emit(StoreProblem(f"run {WF} has failed: {reason}")),
        Ask(2, (with_end(UpdateRun(WF, 0, ended_at=WALL), end),)),
    ]


@pytest.mark.parametrize("answers", [[None, None, None], [None, (None,), None]])
def test_malformed_store_answers_are_ignored(answers: list[object]) -> None:
    made = claims()
    made.consider(workflow_record(), None, 0.0)
    assert made.loaded(WF, answers, WALL) == []


def test_a_run_that_was_not_claimed_may_be_read_again() -> None:
    made = claims()
    for _ in range(2):
        assert made.consider(workflow_record(), None, 0.0) != []
        made.loaded(WF, [None, (), None], WALL)


def test_claim_store_requests_are_tagged_with_their_purpose() -> None:
    asks = PendingAsks()
    made = Claims(ME, ClaimSettings(), asks, Stored(), 0.0)
    made.set_members([member(ME)])
    made.consider(workflow_record(), None, 0.0)
    made.loaded(WF, [RECORD, (), b"blob"], WALL)
    made.take(WF)
    made.consider(workflow_record(), None, 0.0)
    made.loaded(WF, [RECORD, (), None], WALL)
    assert [asks.take(token) for token in (1, 2, 3, 4)] == [RunLoad(WF), RunClaim(WF), RunLoad(WF), RecordRepair(WF)]


# --- runs that start later ---


WALL_S = 1000.0
"""Wall clock minus the time of the machine."""


def test_delayed_run_is_loaded_only_at_its_start_time() -> None:
    made = claims(member(ME))
    later = workflow_record(start_at=WALL_S + 1.5)
    assert made.consider(later, None, 0.0, WALL_S) == []
    assert made.deadline() == 1.5
    assert made.due(1.4) == ()
    assert made.due(1.5) == (WF,)
    assert made.deadline() == math.inf
    assert made.consider(later, None, 1.5, WALL_S) == reading()


def test_run_starting_after_next_scan_sets_no_deadline() -> None:
    made = claims(member(ME))
    assert made.consider(workflow_record(start_at=WALL_S + 60.0), None, 0.0, WALL_S) == []
    assert made.deadline() == math.inf


def test_overdue_run_starts_immediately() -> None:
    assert claims(member(ME)).consider(workflow_record(start_at=WALL_S - 3600.0), None, 0.0, WALL_S) == reading()


def test_cancelled_delayed_run_is_claimed_before_its_start_time() -> None:
    stopped = workflow_record(start_at=WALL_S + 60.0, stop=Stop.CANCEL)
    assert claims(member(ME)).consider(stopped, None, 0.0, WALL_S) == reading()


def test_many_runs_with_healthy_owners_are_read_less_often_but_before_any_start() -> None:
    made = claims(member(ME), member(ANN))
    records = [workflow_record(owner=ANN)] * 10_000
    for _ in range(10):
        horizon_s = made.scan_request(0.0).starts_before
        made.note_scan(records, 0.0)
        assert horizon_s is not None
        assert made.full_scan_at + ClaimSettings().scan_s < horizon_s
    assert made.full_scan_at == 48.0
    made.note_scan([*records, workflow_record(owner=DEAD)], 0.0)
    assert made.full_scan_at == 0.0
