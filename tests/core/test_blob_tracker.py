"""What the owner of a dag run does about large values that stay with nodes."""

from typing import Any

import pytest

from meshflow.ids import NodeId
from meshflow.protocol.blob_messages import BlobsDone, BlobsWanted
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.jobs import Job
from meshflow.protocol.messages import Finished, Message, Returned
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import RunEnded, State, Stop, TaskEnded, TasksQueued, Value, ValuesLost
from tests.core.builders import ANN, BOB, ME, RUN, attempt, dag, finished, member, typed
from tests.core.driven import DrivenDag


def large(key: str, holder: NodeId = ANN) -> Value:
    """A value that stays with a node."""
    return Value(b"", key, 100_000, holder)


def made(key: str, index: int, number: int = 1, holder: NodeId = ANN) -> Finished:
    """The report of the node that made one."""
    return finished(attempt(index, number), value=large(key, holder))


def reported(effects: list[Effect], kind: type[Message]) -> list[Send]:
    """The messages of a kind."""
    return [each for each in effects if isinstance(each, Send) and isinstance(each.message, kind)]


def driven(names: str, edges: str, **settings: Any) -> DrivenDag:
    """A dag run whose first task has left a large value with ANN."""
    run = DrivenDag(dag(names, edges), **settings)
    run.begin()
    run.hand_out(0)
    run.report(made("k", 0))
    run.write()
    return run


@pytest.mark.usefixtures("without_chains")
def test_unneeded_blob_is_dropped_only_after_log_write() -> None:
    run = driven("a b c", "a>b b>c")
    run.hand_out(1, to=BOB)
    assert reported(run.report(finished(attempt(1)), by=BOB), BlobsDone) == []
    assert reported(run.write().released, BlobsDone) == [
        Send(ANN, BlobsDone(RUN, ("k",))),
        Send(BOB, BlobsDone(RUN, ("k",))),
    ]


@pytest.mark.usefixtures("without_chains")
def test_lost_input_is_recomputed_before_its_consumer_reruns() -> None:
    run = driven("a b", "a>b")
    run.hand_out(1, to=BOB)
    run.report(Returned(attempt(1), lacks=("k",)), by=BOB)
    returned = TaskEnded(1, 1, State.QUEUED, retry=True)
    assert run.write().entries == [typed(returned), ValuesLost((0,)), TasksQueued((0,))]
    assert run.queued() == [0]
    run.hand_out(0, to=BOB)
    run.report(made("again", 0, 2, BOB), by=BOB, first=2)
    run.write()
    assert run.queued() == [1]


@pytest.mark.usefixtures("without_chains")
def test_missing_input_that_cannot_be_recomputed_fails_task_after_max_losses() -> None:
    run = DrivenDag(dag("a b", "a>b"), max_losses=2)
    run.begin()
    run.hand_out(0)
    run.report(finished(attempt(0), value=Value(b"", "stored", 100_000)))
    for number in (1, 2):
        run.hand_out(1)
        run.report(Returned(attempt(1, number), lacks=("stored",)), first=1 + number)
    assert run.fold.states[1] is State.FAILED
    assert (
        run.fold.outcome.text == "task 'b' failed: its input 'stored' cannot be read: no node has it, nor has the store"
    )


@pytest.mark.usefixtures("without_chains")
def test_value_lost_max_losses_times_fails_its_consumer() -> None:
    run = driven("a b", "a>b", max_losses=1)
    run.hand_out(1)
    run.report(Returned(attempt(1), lacks=("k",)), first=2)
    assert (
        run.fold.outcome.text
        == "task 'b' failed: the result of task 'a' was lost with its node; this has happened 1 times"
    )


def test_a_job_goes_to_the_node_that_has_its_large_inputs() -> None:
    run = driven("a b c", "a>b a>c")
    run.dispatcher.demand(ME, 9, 0, 0.0)
    run.dispatcher.demand(ANN, 1, 0, 0.0)
    given = {allotment.to: [job.task for job in allotment.jobs] for allotment in run.dispatcher.assign(0.0)}
    assert given == {ANN: [1], ME: [2]}


def test_blob_of_dead_node_is_fetched_from_node_with_a_copy() -> None:
    run = driven("a b c d", "a>b a>c a>d")
    run.hand_out(1, to=BOB)
    before = run.job(2, ME, 0.0)
    run.dispatcher.set_members([member(ME), member(BOB)])
    after = run.job(3, ME, 0.0)
    holders = [each.inputs[0].value.holder for each in (before, after) if isinstance(each, Job)]
    assert holders == [ANN, BOB]


def test_remaining_blobs_are_dropped_when_run_ends() -> None:
    run = driven("a b", "")
    run.hand_out(1)
    run.report(finished(attempt(1)), first=2)
    written = run.write()
    assert written.entries[-1] == RunEnded(State.COMPLETED)
    assert written.released[-1] == Send(ANN, BlobsDone(RUN, ()))


@pytest.mark.usefixtures("without_chains")
def test_failed_run_ends_only_after_blobs_for_retry_are_stored() -> None:
    run = driven("a b", "a>b")
    run.hand_out(1)
    run.report(finished(attempt(1), State.FAILED, reason="no"), first=2)
    assert reported(run.write().released, BlobsWanted) == [Send(ANN, BlobsWanted(RUN, ("k",)))]
    assert run.fold.ended is None
    run.owner.blobs.note_saved(ANN, ("k",))
    assert run.write().entries == [typed(RunEnded(State.FAILED, "task 'b' failed: no"))]


@pytest.mark.usefixtures("without_chains")
def test_the_owner_sleeps_while_blobs_for_retry_are_stored() -> None:
    run = driven("a b", "a>b")
    run.hand_out(1)
    run.report(finished(attempt(1), State.FAILED, reason="no"), first=2)
    for now in (0.0, 10.0):
        run.write(now)
        assert run.owner.writer.deadline() > now


@pytest.mark.usefixtures("without_chains")
def test_dead_or_silent_blob_holder_does_not_block_run_end() -> None:
    gone, silent = (driven("a b", "a>b", keep_s=60.0) for _ in range(2))
    for run in (gone, silent):
        run.owner.ask_stop(Stop.STOP, Outcome(Cause.STOP_REQUESTED, "enough"))
        run.write()
        assert run.fold.ended is None
    gone.dispatcher.set_members([member(ME)])
    gone.write(1.0)
    assert gone.fold.ended is State.STOPPED
    assert reported(silent.write(3.0).released, BlobsWanted) == [Send(ANN, BlobsWanted(RUN, ("k",)))]
    silent.write(60.0)
    assert silent.fold.ended is State.STOPPED


def test_value_of_stale_attempt_is_dropped() -> None:
    run = driven("a b", "a>b")
    run.report(made("stale", 0, 7, BOB), by=BOB)
    assert reported(run.write().released, BlobsDone) == [Send(BOB, BlobsDone(RUN, ("stale",)))]
    run.report(made("k", 0), by=ANN, first=2)
    assert reported(run.write().released, BlobsDone) == []
