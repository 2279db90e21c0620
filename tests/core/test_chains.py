"""Tasks that go to a node with those that follow them: which these are, and what their owner makes of what it hears."""

import itertools

import pytest

from meshflow.core.run.chains import ChainLength, followers
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.packs import expand_packs
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import BlobsDone
from meshflow.protocol.effects import Emit, Send
from meshflow.protocol.events import ResultDiscarded
from meshflow.protocol.jobs import InstanceJob
from meshflow.protocol.messages import Cancel, Completed, Returned
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Stop, TaskEnded, TaskStarted, Value, ValuesLost
from tests.core.builders import ANN, BOB, RUN, attempt, dag, ended, finished, member, task
from tests.core.driven import DrivenDag


def in_a_row(count: int = 3) -> DrivenDag:
    """So many tasks, one behind the other."""
    names = "abcdefgh"[:count]
    driven = DrivenDag(dag(" ".join(names), " ".join(f"{a}>{b}" for a, b in itertools.pairwise(names))))
    driven.dispatcher.set_members([member(node) for node in (ANN, BOB)])
    driven.begin()
    driven.queued()
    return driven


def done(*tasks: int) -> Completed:
    """What a node reports of them."""
    times = tuple(map(float, tasks)), tuple(each + 0.001 for each in tasks)
    return Completed(attempt(tasks[0]), tasks, tuple(str(each).encode() for each in tasks), *times)


def reported(driven: DrivenDag) -> list[tuple[str, int]]:
    """Starts and ends in what is written now."""
    return [
        ("start" if isinstance(entry, TaskStarted) else entry.state.value, entry.task)
        for entry in expand_packs(driven.write().entries)
        if isinstance(entry, TaskStarted | TaskEnded)
    ]


# --- which tasks ---


@pytest.mark.parametrize(
    ("edges", "special", "expected"),
    [
        ("a>b b>c c>d", {}, (1, 2, 3)),
        ("a>b a>c c>d", {}, ()),  # two successors
        ("a>b b>d c>d", {}, (1,)),  # which gets something of another one, too
        ("a>b b>c c>d", {"queue": "gpu"}, (1,)),
        ("a>b b>c c>d", {"priority": 1}, (1,)),
        ("a>b b>c c>d", {"timeout_s": 1.0}, (1,)),
        ("a>b b>c c>d", {"at_most_once": True}, (1,)),
        ("a>b b>c c>d", {"splits": ("b",)}, (1,)),
        ("a>b b>c c>d", {"has_files": True}, (1,)),
    ],
)
def test_only_eligible_successors_chain(edges: str, special: dict[str, object], expected: tuple[int, ...]) -> None:
    run = DagRun(dag("a b c d", edges, *([task("c", **special)] if special else [])))
    assert followers(run, 0, 8) == expected
    assert followers(run, 0, 1) == expected[:1]


def test_no_chain_is_formed_for_task_that_started_before() -> None:
    run = DagRun(dag("a b", "a>b"))
    run.apply(TaskStarted(0, 1, 1, ANN))
    assert followers(run, 0, 8) == ()


def test_chain_length_adapts_to_task_duration() -> None:
    length = ChainLength()
    assert length.limit > 0
    length.note_duration(3600.0)
    assert length.limit == 0
    lengths = []
    for _ in range(9):
        length.note_duration(0.0001)
        lengths.append(length.limit)
    assert lengths == [1, 3, 7, 15, 31, 63, 127, 127, 127]
    length.note_duration(-5.0)  # the clock was set
    assert length.limit == 127


# --- at the owner ---


def test_chained_task_starts_only_when_predecessor_end_is_reported() -> None:
    driven = in_a_row()
    (job,) = driven.owner.make_jobs([0], ANN, 0.0)
    assert job.attempts == (attempt(0), attempt(1), attempt(2))
    assert reported(driven) == [("start", 0)]
    assert driven.fold.states == [State.RUNNING, State.WAITING, State.WAITING]
    assert driven.report(done(0)) == []
    assert reported(driven) == [("completed", 0), ("start", 1)]
    assert driven.queued() == []
    assert driven.report(done(1, 2), first=2) == []
    assert reported(driven) == [("completed", 1), ("start", 2), ("completed", 2)]
    assert driven.fold.is_done


def test_chained_task_returned_unstarted_is_not_logged_and_keeps_attempt_number() -> None:
    driven = in_a_row()
    driven.owner.make_jobs([0], ANN, 0.0)
    driven.write()
    driven.report(Returned(attempt(1)), Returned(attempt(2)), finished(attempt(0)))
    assert reported(driven) == [("completed", 0)]
    assert driven.queued() == [1]
    (job,) = driven.owner.make_jobs([1], ANN, 0.0)
    assert job.attempt == Attempt(*attempt(1))  # The same number: the first of this task.


def test_chained_task_resent_before_log_write_is_not_cancelled_as_stale() -> None:
    driven = in_a_row()
    driven.owner.make_jobs([0], ANN, 0.0)
    driven.write()
    driven.report(Returned(attempt(1)), Returned(attempt(2)), finished(attempt(0)))
    driven.owner.liveness.on_holding(
        ANN, [attempt(0), attempt(1), attempt(2)], 0.0
    )  # Their reports are not acknowledged.
    assert driven.queued() == [1]
    driven.owner.make_jobs([1], ANN, 0.0)
    cancels = [each.message for each in driven.write().released if isinstance(each.message, Cancel)]
    assert cancels == [Cancel((attempt(0), attempt(2)))]


def test_node_death_counts_as_loss_only_for_first_task_of_chain() -> None:
    driven = in_a_row()
    driven.owner.make_jobs([0], ANN, 0.0)
    driven.write()
    driven.owner.liveness.node_gone(ANN)
    assert reported(driven) == [("lost", 0)]
    assert driven.fold.history.losses == {0: 1}
    assert driven.queued() == [0]


def test_whole_chain_goes_on_when_its_node_comes_back() -> None:
    driven = in_a_row()
    driven.owner.make_jobs([0], ANN, 0.0)
    driven.owner.liveness.node_gone(ANN)
    driven.owner.liveness.node_back(ANN, 0.0)
    assert driven.report(done(0, 1, 2)) == []
    assert driven.fold.is_done


def test_chained_task_of_returning_node_is_stale_if_its_parent_ran_elsewhere() -> None:
    driven = in_a_row(2)
    driven.owner.make_jobs([0], ANN, 0.0)
    driven.owner.liveness.node_gone(ANN)
    driven.owner.make_jobs([0], BOB, 0.0)
    driven.report(finished(attempt(0, 2)), by=BOB)
    driven.owner.make_jobs(driven.owner.sendable([1]), BOB, 0.0)
    driven.owner.liveness.node_gone(BOB)
    assert driven.fold.attempts == [2, 1], "the attempt at b has the number of that which ANN has"
    assert not driven.owner.liveness.node_back(ANN, 0.0)
    assert not driven.owner.active


def test_results_chained_to_stale_attempt_are_discarded() -> None:
    driven = in_a_row()
    driven.owner.make_jobs([0], ANN, 0.0)
    driven.write()
    driven.owner.active.take(0)  # as if it was given up
    discarded = [Emit(ResultDiscarded(*attempt(each), ANN)) for each in (0, 1, 2)]
    assert driven.report(done(0, 1, 2)) == discarded
    assert reported(driven) == []


def stopped_during_chain(how):
    """ANN has the chain a, b, c when the run stops. `tidy` cleans up."""
    driven = with_nodes(DrivenDag(dag("a b c other tidy", "a>b b>c other>tidy", task("tidy", always=True))))
    driven.hand_out(0)
    driven.hand_out(3, to=BOB)
    if isinstance(how, Stop):
        driven.owner.ask_stop(how, Outcome(Cause.STOP_REQUESTED, "enough"))
    driven.report(finished(attempt(3), State.COMPLETED if isinstance(how, Stop) else how), by=BOB)
    return driven


@pytest.mark.parametrize("how", [Stop.STOP, Stop.CANCEL, State.FAILED, State.ABORTED])
def test_results_that_a_chain_has_made_before_it_hears_of_a_stop_are_kept(how) -> None:
    driven = stopped_during_chain(how)
    driven.report(done(0, 1), Returned(attempt(2)))
    unstarted = State.CANCELLED if how is Stop.CANCEL else State.STOPPED
    assert driven.fold.states[:3] == [State.COMPLETED, State.COMPLETED, unstarted]
    assert not driven.owner.active


def test_cleanup_waits_for_a_chained_task_that_may_be_running() -> None:
    driven = stopped_during_chain(State.FAILED)
    driven.report(done(0), Returned(attempt(2)))
    assert driven.queued() == []
    driven.report(done(1), first=3)
    assert driven.queued() == [4]


def test_failure_that_is_retried_starts_no_chained_task() -> None:
    driven = with_nodes(DrivenDag(dag("a b other", "a>b", task("other", retries=1))))
    driven.hand_out(0)
    driven.report(finished(*driven.hand_out(2, to=BOB), State.FAILED), by=BOB)
    assert driven.fold.states[1] is State.WAITING


def test_stop_does_not_start_a_chained_task_whose_parent_has_moved_to_another_node() -> None:
    driven = in_a_row(2)
    driven.hand_out(0)
    driven.report(Returned(attempt(0)))
    driven.hand_out(0, to=BOB)
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    assert driven.fold.states == [State.RUNNING, State.STOPPED]


def test_tasks_behind_the_failed_one_are_not_logged_as_started() -> None:
    driven = in_a_row()
    driven.hand_out(0)
    driven.write()
    driven.report(finished(attempt(0), State.FAILED), Returned(attempt(1)), Returned(attempt(2)))
    assert reported(driven) == [("failed", 0), ("stopped", 1), ("stopped", 2)]


# --- maps, further inputs and large values ---

ROWS = (Value(b"row 0"), Value(b"row 1"))
DARK = Value(b"", "dark", 8_000_000, ANN)


def with_nodes(driven: DrivenDag) -> DrivenDag:
    driven.dispatcher.set_members([member(node) for node in (ANN, BOB)])
    driven.begin()
    driven.queued()
    return driven


def two_maps(more_edges: str = "") -> DrivenDag:
    """The instances of `a` are 3, which has ended, and 4. Those of `b` are 5 and 6, and are not in the store yet."""
    spec = dag("a b c", f"a>b b>c {more_edges}", task("a", splits=()), task("b", splits=("a",), follows=("a",)))
    driven = with_nodes(DrivenDag(spec, ended(0, rows=ROWS), ended(3)))
    driven.hand_out(1)
    driven.report(finished(attempt(1), rows=ROWS, follows=True, ended_at=1001.001))
    return driven


def with_dark_frame() -> DrivenDag:
    return with_nodes(DrivenDag(dag("a b c dark", "a>b dark>b b>c"), ended(3, value=DARK)))


def test_instance_gets_the_same_job_in_a_chain_as_alone() -> None:
    chained, alone = two_maps(), two_maps()
    chained.write()
    chain, first = chained.job(4), alone.job(4)
    alone.write()
    alone.report(finished(attempt(4)), first=2)
    assert isinstance(first, InstanceJob)
    assert (chain.single(0), chain.single(1, Value(b"result"))) == (first, alone.job(6))


def test_instance_is_not_chained_before_its_number_is_in_the_store() -> None:
    assert two_maps().job(4).attempts == (attempt(4),)


@pytest.mark.parametrize(("node", "count"), [(ANN, 3), (BOB, 1)])
def test_task_with_further_large_input_is_chained_only_where_that_input_is(node, count: int) -> None:
    assert len(with_dark_frame().job(0, node).attempts) == count


def test_results_of_a_chain_are_discarded_after_the_loss_of_a_further_input() -> None:
    driven = with_dark_frame()
    driven.hand_out(0)
    driven.owner.scheduler.record(ValuesLost((3,)))
    driven.report(done(0, 1))
    driven.report(finished(*driven.hand_out(3, to=BOB)), by=BOB)
    assert driven.hand_out(1, to=BOB) == [attempt(1, 2)]
    driven.report(finished(attempt(1, 2)), by=BOB, first=2)
    assert driven.hand_out(2) == [attempt(2, 2)]
    assert driven.report(done(2), first=2) == [Emit(ResultDiscarded(*attempt(2), ANN))]


def test_stop_does_not_make_a_result_count_whose_further_input_was_lost() -> None:
    driven = with_dark_frame()
    driven.hand_out(0)
    driven.owner.scheduler.record(ValuesLost((3,)))
    driven.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
    driven.report(done(0, 1, 2))
    assert driven.fold.states[:3] == [State.COMPLETED, State.STOPPED, State.STOPPED]


def test_followers_of_an_attempt_that_is_taken_back_no_longer_count() -> None:
    driven = in_a_row()
    driven.hand_out(0)
    driven.owner._attempts.take_back([0], "it was stuck")
    assert not driven.owner.active


@pytest.mark.parametrize("state", [State.COMPLETED, State.FAILED])
def test_passed_value_is_deleted_without_waiting_for_the_log_if_its_reader_completes(state: State) -> None:
    driven = in_a_row(2)
    driven.hand_out(0)
    effects = driven.report(finished(attempt(0), value=DARK), finished(attempt(1), state))
    assert (Send(ANN, BlobsDone(RUN, ("dark",))) in effects) == (state is State.COMPLETED)


@pytest.mark.parametrize(("seconds", "size", "limit"), [(0.05, 0, 0), (0.05, 10**6, 5), (1.0, 10**6, 0)])
def test_longer_tasks_are_chained_if_they_return_large_values(seconds: float, size: int, limit: int) -> None:
    length = ChainLength()
    length.note_duration(seconds, size)
    assert length.limit == limit


def test_returned_chain_is_sent_again_and_its_later_tasks_keep_their_numbers() -> None:
    driven = with_nodes(DrivenDag(dag("a b c", "a>b b>c")))
    driven.report(*map(Returned, driven.job(0).attempts))
    attempts = driven.job(0).attempts
    assert attempts == (attempt(0, 2), attempt(1), attempt(2))
    assert driven.report(*map(finished, attempts), first=4) == []
    assert driven.fold.done_count == 3
