"""What a node shows to members and clients that watch: each what it asked for."""

from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Watch, Watched
from meshflow.protocol.messages import Output, Reports
from meshflow.protocol.records import Batch, Noted
from meshflow.protocol.requests import WriteOutput
from tests.core.builders import ANN, RUN, WF, attempt, finished, member
from tests.core.noding import Noding

CLIENT = NodeId("client")
CHUNK = WriteOutput(RUN, "a", 1, "stdout", 0, b"hello")


def driving() -> Noding:
    """A node that drives a run of two tasks and runs the first itself."""
    noding = Noding(member(ANN, queues=()))
    noding.submit()
    noding.settle()
    noding.sent.clear()
    return noding


def test_watcher_without_tasks_gets_no_output_or_dag_run_logs() -> None:
    noding = driving()
    noding.handle(ANN, Watch(WF, 60.0, with_tasks=False))
    noding.handle(ANN, Reports(RUN, 1, 1, (Output(attempt(0), CHUNK),), 3, 0))
    noding.node.reported(finished(attempt(0)), 0.1)
    noding.settle(0.1)
    assert not any(isinstance(message, Watched) for message in noding.pop_sent(ANN))


def test_watching_client_gets_updates_from_local_node_and_from_members() -> None:
    noding = driving()
    noding.handle(CLIENT, Watch(WF, 60.0))
    assert Watch(WF, 60.0) in noding.pop_sent(ANN)
    batch = Batch(RUN, 9, "token", (Noted("hm"),))
    noding.handle(ANN, Watched(batch))
    noding.handle(ANN, Watched(None, (CHUNK,)))
    noding.handle(ANN, Watched(None))
    assert noding.pop_sent(CLIENT) == [Watched(batch), Watched(None, (CHUNK,))]
    noding.node.reported(finished(attempt(0)), 0.1)
    noding.settle(0.1)
    shown = [message.batch for message in noding.pop_sent(CLIENT) if isinstance(message, Watched)]
    assert [batch.run for batch in shown if batch is not None][:1] == [RUN]


def test_watch_of_run_owned_elsewhere_is_forwarded_to_members() -> None:
    noding = Noding(member(ANN))
    noding.handle(CLIENT, Watch(WF, 60.0, with_tasks=False))
    assert Watch(WF, 60.0, with_tasks=False) in noding.pop_sent(ANN)


def test_two_watching_clients_each_get_only_what_they_subscribed_to() -> None:
    noding = driving()
    follower, waiter = NodeId("follower"), NodeId("waiter")
    noding.handle(waiter, Watch(WF, 60.0, with_tasks=False))
    noding.handle(follower, Watch(WF, 60.0))
    watched = [message for message in noding.pop_sent(ANN) if isinstance(message, Watch)]
    assert watched == [Watch(WF, 60.0)], "what the waiter wants to see is only here"
    of_workflow, of_dag = (Batch(run, 9, "token", (Noted("hm"),)) for run in (WF, RUN))
    for news in (Watched(of_workflow), Watched(of_dag), Watched(None, (CHUNK,))):
        noding.handle(ANN, news)
    assert noding.pop_sent(waiter) == [Watched(of_workflow)]
    assert noding.pop_sent(follower) == [Watched(of_workflow), Watched(of_dag), Watched(None, (CHUNK,))]
