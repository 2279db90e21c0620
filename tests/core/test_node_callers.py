"""What a node does when a client may be gone."""

from meshflow.ids import NodeId, calls_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Kill
from meshflow.protocol.jobs import LeaseJob
from meshflow.protocol.messages import Demand, Holding, Offer, ReportsAck, Work
from tests.core.noding import Noding

CLIENT = NodeId("c000000000000001")
ATTEMPT = Attempt(calls_of(CLIENT), 1, 1, 1)


def calling() -> Noding:
    """A node that runs a call of a client."""
    noding = Noding()
    noding.handle(CLIENT, Offer({"task": 1}, is_caller=True))
    call = LeaseJob(attempt=ATTEMPT, name="f", queue="task", socket="socket")
    noding.handle(CLIENT, Work((call,), {}, 0))
    assert len(noding.starts) == 1
    noding.pop_sent(CLIENT)
    return noding


def kills(noding: Noding) -> list[Kill]:
    return [effect for effect in noding.others if isinstance(effect, Kill)]


def test_clients_are_probed_after_a_disconnect_and_responsive_one_keeps_its_calls() -> None:
    noding = calling()
    noding.node.connection_lost(0.1)
    noding.do(noding.node.flush(0.1))
    (reported,) = [message for message in noding.pop_sent(CLIENT) if isinstance(message, Holding)]
    assert reported.attempts == (ATTEMPT,)
    noding.node.send_failed(CLIENT)
    noding.handle(CLIENT, ReportsAck(ATTEMPT.run, 1), 0.4)
    for tick in range(5, 30):
        noding.do(noding.node.flush(tick / 10))
    assert kills(noding) == []


def test_calls_of_disconnected_client_are_killed() -> None:
    noding = calling()
    noding.node.connection_lost(0.1)
    now = 0.1
    while not kills(noding):
        assert now < 2.0
        noding.do(noding.node.flush(now))
        noding.node.send_failed(CLIENT)
        now = noding.node.deadline()
    assert [kill.attempt for kill in kills(noding)] == [ATTEMPT]
    assert noding.pop_sent(CLIENT)[-1] == Demand(0, 0)
