"""A paused run starts no task, whichever node manages its dag runs."""

import pytest

from meshflow.ids import NodeId
from meshflow.protocol.messages import RunOpen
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
