"""An owner holds the task of a `wait_for` until its value is sent, or its timeout has passed."""

import pytest

from meshflow.core.owner.validation import violations
from meshflow.ids import NodeId
from meshflow.protocol.inbox import SentValue, inbox_of, wait_id
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.noted_adapter import as_noted, sent_value
from meshflow.protocol.records import Batch, Noted, State, Stop
from meshflow.protocol.requests import Append, AskStop, LoadRun, ReadLog
from meshflow.protocol.structs import replace
from tests.core.builders import RUN, WF, dag, finished, task
from tests.core.noding import Noding
from tests.core.owning import WALL_OFFSET_S, Blueprints


def waiting(edges: str = "a>b") -> Noding:
    waits = [task(name, wait_name="ok", wait_s=100.0) for name in "ab"]
    noding = Noding(blueprints=Blueprints(dag("a b", edges, *waits)))
    noding.submit()
    assert started(noding, 0.0) == []
    return noding


def send(noding: Noding, text: str, at: float = 0.0, name: str = "ok", to: str = "") -> None:
    seq = len(noding.store.perform([ReadLog(inbox_of(WF))])[0])
    entry = Noted("", sent=SentValue(name, text, False, context=to))
    noding.store.perform([Append(Batch(inbox_of(WF), seq, text, (entry,), WALL_OFFSET_S + at))])


def started(noding: Noding, now: float) -> list[tuple[str, str | None]]:
    """The tasks that have started, each with its value."""
    for moment in (now, now + 0.1):
        noding.settle(moment)
    assert [*violations(noding.node.owner)] == []
    values = [(each.job.name, each.job.directives.wait.value) for each in noding.starts]
    return [(name, value and value.text) for name, value in values]


def restarted(old: Noding) -> Noding:
    noding = Noding(blueprints=old.blueprints)
    noding.store = old.store
    return noding


def test_waits_get_the_values_of_their_name_in_order_after_a_hint() -> None:
    noding = waiting("")
    for name, text in (("other", "0"), ("ok", "1"), ("ok", "2")):
        send(noding, text, name=name)
    noding.handle(NodeId("client"), RunOpen(RUN), 0.2)
    assert started(noding, 0.2) == [("a", "1"), ("b", "2")]


def test_a_new_owner_gives_no_value_twice() -> None:
    noding = waiting()
    send(noding, "1")
    assert started(noding, 3.0) == [("a", "1")]
    noding.node.reported(finished(noding.starts[0].job.attempt), 4.0)
    started(noding, 4.0)
    noding = restarted(noding)
    assert started(noding, 5.0) == []
    send(noding, "2")
    assert started(noding, 8.0) == [("b", "2")]


def test_a_value_with_an_id_reaches_only_its_wait_under_any_owner() -> None:
    noding = restarted(waiting(""))
    for text, task_number in (("for b", 1), ("for nobody", 2)):
        send(noding, text, to=wait_id(RUN, task_number))
    assert started(noding, 3.0) == [("b", "for b")]
    send(noding, "again", to=wait_id(RUN, 1))
    assert started(noding, 100.0) == [("b", "for b"), ("a", None)]


def test_the_key_of_a_value_survives_a_store_that_drops_new_fields() -> None:
    value = SentValue("ok", "1", False, key="once")
    stored = replace(as_noted(value), sent=replace(value, key=""))
    assert sent_value(Batch(inbox_of(WF), 0, "", (stored,), 0.0)) == value


def test_a_new_owner_keeps_the_deadline() -> None:
    noding = restarted(waiting())
    assert started(noding, 99.5) == []
    assert started(noding, 100.0) == [("a", None)]


@pytest.mark.parametrize(("sent_at", "value"), [(99.0, "1"), (101.0, None)])
def test_the_time_of_sending_decides_while_no_node_is_up(sent_at: float, value: str | None) -> None:
    noding = restarted(waiting())
    send(noding, "1", sent_at)
    assert started(noding, 200.0) == [("a", value)]


def test_a_stop_ends_the_wait() -> None:
    noding = waiting()
    noding.store.perform([AskStop(WF, Stop.STOP, "enough")])
    assert started(noding, 3.0) == []
    assert noding.store.perform([LoadRun(WF)])[0].state is State.STOPPED
