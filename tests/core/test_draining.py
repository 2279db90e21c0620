"""A node that takes nothing new: what it waits for before it leaves."""

from meshflow.core.worker.signals import LEND_SLOT
from meshflow.ids import NodeId, RunId
from meshflow.protocol.client_messages import Drain, Draining
from meshflow.protocol.messages import ReportsAck, Returned, Work
from tests.core.builders import ANN, attempt, finished, member
from tests.core.noding import Noding
from tests.core.working import job

CLIENT = NodeId("client")
OTHERS = RunId("other/d:1")


def test_draining_node_returns_queued_jobs_and_is_drained_once_reports_are_acknowledged() -> None:
    noding = Noding(member(ANN))
    noding.handle(ANN, Work(tuple(job(attempt(index, run=OTHERS)) for index in range(3)), {"digest": b"code"}, 0))
    noding.handle(CLIENT, Drain(7), 0.1)
    assert noding.pop_sent(CLIENT) == [Draining(7)]
    assert noding.node.is_draining
    assert noding.node.drain(0.1) == []
    assert noding.node.status.member.is_draining
    for index in range(2):
        assert not noding.node.is_drained
        if index:
            noding.node.reported(Returned(attempt(index, run=OTHERS)), 0.2)
        else:
            noding.node.reported(finished(attempt(index, run=OTHERS)), 0.2)
    noding.settle(0.2)
    noding.handle(ANN, ReportsAck(OTHERS, 4), 0.3)
    noding.settle(0.3)
    assert noding.node.is_drained


def test_only_last_node_finishes_draining_while_its_tasks_wait_for_others() -> None:
    for members in ((), (member(ANN),)):
        noding, first, second = Noding(*members), attempt(0, run=OTHERS), attempt(1, run=OTHERS)
        noding.handle(ANN, Work((job(first), job(second)), {"digest": b"code"}, 0))
        noding.settle(0.1)
        noding.node.drain(0.1)
        noding.node.task_signal(first, 1, LEND_SLOT, {}, None, 0.2)
        assert not noding.node.is_drained
        noding.node.task_signal(second, 1, LEND_SLOT, {}, None, 0.2)
        assert noding.node.is_drained == (not members)
