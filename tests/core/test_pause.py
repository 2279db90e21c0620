"""A paused run starts no task, whichever node manages its dag runs."""

import pytest

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import AskStatus
from meshflow.protocol.effects import Recall
from meshflow.protocol.messages import Reports, Returned, RunOpen, Work
from meshflow.protocol.records import State, Stop
from meshflow.protocol.requests import AskStop, LoadRun, PauseRun
from tests.core.builders import ANN, WF, finished, member
from tests.core.noding import Noding

CLIENT = NodeId("client")


def told(noding: Noding, request: object, sender: NodeId = CLIENT) -> None:
    assert noding.store.perform([request]) == [True]
    noding.handle(sender, RunOpen(WF))
    noding.settle()


def begun() -> Noding:
    """The first of two tasks runs."""
    noding = Noding(member(ANN, queues=()))
    noding.submit()
    noding.settle()
    assert [start.job.name for start in noding.starts] == ["a"]
    return noding


def finish_first(noding: Noding) -> None:
    noding.node.reported(finished(noding.starts[0].job.attempt), 0.0)
    noding.settle()


@pytest.mark.usefixtures("without_chains")
def test_the_running_task_ends_and_its_successor_waits_until_the_run_is_resumed() -> None:
    noding = begun()
    told(noding, PauseRun(WF, 1.0))
    finish_first(noding)
    assert (len(noding.starts), noding.node.status.waiting) == (1, {})
    told(noding, PauseRun(WF, None))
    assert [start.job.name for start in noding.starts] == ["a", "b"]


def test_a_node_that_claims_a_paused_run_starts_nothing() -> None:
    noding = Noding()
    noding.submit()
    noding.store.perform([PauseRun(WF, 1.0)])
    noding.settle()
    assert (len(noding.node.status.owned), noding.starts) == (2, [])


def test_pause_and_resume_dequeue_and_requeue_tasks_without_hint() -> None:
    noding = Noding(queues=("workflow", "dag"))
    noding.submit()
    noding.settle()
    for now, at, waiting in ((3.0, 1.0, {}), (6.0, None, {"task": 1})):
        noding.store.perform([PauseRun(WF, at)])
        noding.settle(now)
        assert noding.node.status.waiting == waiting


def test_only_node_contacted_by_client_broadcasts_pause() -> None:
    noding = begun()
    told(noding, PauseRun(WF, 1.0))
    assert noding.pop_sent(ANN).count(RunOpen(WF)) == 1
    told(noding, PauseRun(WF, None), ANN)
    assert RunOpen(WF) not in noding.pop_sent(ANN)


@pytest.mark.usefixtures("without_chains")
def test_a_paused_run_can_be_stopped() -> None:
    noding = begun()
    told(noding, PauseRun(WF, 1.0))
    finish_first(noding)
    told(noding, AskStop(WF, Stop.STOP, "enough"))
    noding.settle(1.0)
    assert noding.store.perform([LoadRun(WF)])[0].state is State.STOPPED


def test_a_node_confirms_a_pause_after_it_has_halted_the_jobs_of_the_run() -> None:
    noding = begun()
    noding.store.perform([PauseRun(WF, 1.0)])
    (ask,) = noding.node.handle(CLIENT, AskStatus(7, paused_run=WF), 0.0)
    recall, answer = noding.node.answered(ask.token, noding.store.perform(ask.requests), 0.0)
    assert recall == Recall(noding.starts[0].job.attempts, halts=True)
    assert (answer.to, answer.message.number) == (CLIENT, 7)


def test_a_job_that_another_owner_has_sent_before_the_pause_is_returned() -> None:
    start = begun().starts[0]
    noding = Noding(member(ANN), queues=("task",))
    noding.submit()
    told(noding, PauseRun(WF, 1.0))
    noding.handle(ANN, Work((start.job,), start.codes, 0))
    noding.settle(0.1)
    reports = [each for sent in noding.pop_sent(ANN) if isinstance(sent, Reports) for each in sent.reports]
    assert (noding.starts, reports) == ([], [*map(Returned, start.job.attempts)])
