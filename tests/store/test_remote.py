"""The store of another node: which is asked, what is believed, and what is done with what does not fit.

The nodes here are functions. Over sockets it is tried in `tests/network/test_store_calls.py`, the contract included.
"""

from collections.abc import Callable, Iterator

import pytest

from meshflow.errors import StoreUnavailable
from meshflow.ids import RunId
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk, StoreFailure
from meshflow.protocol.outcome_adapter import ANSWERS_TOO_LARGE, NO_PRIMARY
from meshflow.protocol.requests import GetBlob, LoadRun, PutBlob, Refused, Request, SetFields
from meshflow.store.base import NoPrimary
from meshflow.store.remote import AskTooLarge, RemoteStore, TooLargeForMesh

_RUN = RunId("5f" * 12)

Node = Callable[[StoreAsk], StoreAnswers]


class Nodes:
    """A mesh of functions by address; those without one do not answer."""

    def __init__(self, **nodes: Node) -> None:
        self.nodes = nodes
        self.asked: list[str] = []
        self.numbers: list[int] = []
        self.is_closed = False

    def __call__(self, holder: str, ask: StoreAsk) -> StoreAnswers:
        self.asked.append(holder)
        self.numbers.append(ask.number)
        if holder not in self.nodes:
            raise StoreUnavailable(f"no answer from '{holder}'")
        return self.nodes[holder](ask)

    def close(self) -> None:
        self.is_closed = True

    def store(self, *holders: str) -> RemoteStore:
        return RemoteStore(self, lambda: holders)


def echo(ask: StoreAsk) -> StoreAnswers:
    """Answers each request with itself."""
    return StoreAnswers(ask.number, ask.requests)


def failing(ask: StoreAsk) -> StoreAnswers:
    """A node whose own store does not answer."""
    return StoreAnswers(ask.number, (), "disk I/O error")


def short(ask: StoreAsk) -> StoreAnswers:
    """A node that loses an answer."""
    return StoreAnswers(ask.number, ask.requests[1:])


def loads(*numbers: int) -> list[Request]:
    return [LoadRun(RunId(str(number))) for number in numbers]


# --- who is asked ---


def test_requests_are_answered_in_order_and_numbers_are_not_used_twice() -> None:
    nodes = Nodes(a=echo)
    store = nodes.store("a")
    assert store.perform(loads(1, 2, 3)) == loads(1, 2, 3)
    assert store.perform(loads(4)) == loads(4)
    assert len(set(nodes.numbers)) == len(nodes.numbers) == 2


def test_empty_batch_sends_no_request() -> None:
    nodes = Nodes(a=echo)
    assert nodes.store("a").perform([]) == []
    assert nodes.asked == []


@pytest.mark.parametrize("other", [failing, short, None], ids=["store away", "wrong answers", "silent"])
def test_remote_store_fails_over_to_next_holder_and_stays_with_it(other: Node | None) -> None:
    nodes = Nodes(b=echo, **({} if other is None else {"a": other}))
    store = nodes.store("a", "b", "c")
    assert store.perform(loads(1)) == loads(1)
    assert store.perform(loads(2)) == loads(2)
    assert nodes.asked == ["a", "b", "b"]


def test_remote_store_uses_current_list_of_holders() -> None:
    nodes, holders = Nodes(a=echo, b=echo), ["a"]
    store = RemoteStore(nodes, lambda: holders)
    store.perform(loads(1))
    holders[:] = ["b"]
    store.perform(loads(2))
    assert nodes.asked == ["a", "b"]


def test_others_are_looked_for_only_when_the_first_does_not_answer() -> None:
    looked: list[str] = []

    def holders() -> Iterator[str]:
        for holder in ("a", "b"):
            looked.append(holder)
            yield holder

    nodes = Nodes(a=echo, b=echo)
    store = RemoteStore(nodes, holders)
    store.perform(loads(1))
    looked.clear()
    store.perform(loads(2))
    assert looked == ["a"]
    del nodes.nodes["a"]
    assert store.perform(loads(3)) == loads(3)
    assert nodes.asked == ["a", "a", "a", "b"]


def test_when_no_holder_answers_each_is_named_with_its_reason() -> None:
    nodes = Nodes(a=failing, c=short)
    with pytest.raises(StoreUnavailable, match="'a': disk I/O error; no answer from 'b'; the node at 'c': the number"):
        nodes.store("a", "b", "c").perform(loads(1, 2))
    with pytest.raises(StoreUnavailable, match="no node of this mesh says that it has the store"):
        nodes.store().perform(loads(1))


def test_close_releases_connections() -> None:
    nodes = Nodes()
    nodes.store().close()
    assert nodes.is_closed


def test_invalid_request_is_rejected_locally_and_rest_is_performed() -> None:
    nodes = Nodes(a=echo)
    wrong = SetFields(_RUN, "data", {"key": 2**64})
    first, second, third = nodes.store("a").perform([*loads(1), wrong, *loads(2)])
    assert [first, third] == loads(1, 2)
    assert isinstance(second, Refused)
    assert "'key'" in second.reason
    assert nodes.store("b").perform([wrong]) == [second]
    assert nodes.asked == ["a"]


# --- what does not fit ---


def limited(max_count: int) -> Node:
    """A node to which asks of more than `max_count` requests are too large."""

    def node(ask: StoreAsk) -> StoreAnswers:
        if len(ask.requests) > max_count:
            raise AskTooLarge(1000 * len(ask.requests), 1000 * max_count)
        return echo(ask)

    return node


@pytest.mark.parametrize("max_count", [1, 2, 3, 7])
@pytest.mark.parametrize("count", [1, 2, 5, 16])
def test_oversized_batch_is_split(max_count: int, count: int) -> None:
    requests = loads(*range(count))
    assert Nodes(a=limited(max_count)).store("a").perform(requests) == requests


def test_batch_with_oversized_answers_is_split() -> None:
    def node(ask: StoreAsk) -> StoreAnswers:
        return echo(ask) if len(ask.requests) <= 2 else StoreAnswers(ask.number, (), ANSWERS_TOO_LARGE)

    requests = loads(*range(9))
    assert Nodes(a=node).store("a").perform(requests) == requests


def test_single_oversized_request_raises_naming_max_message_bytes() -> None:
    with pytest.raises(TooLargeForMesh, match=r"cannot perform PutBlob .* of 1000 bytes .* at most 0 fit") as caught:
        Nodes(a=limited(0)).store("a").perform([PutBlob(_RUN, "key", b"x")])
    assert "max_message_bytes" in str(caught.value)
    assert caught.value.request == PutBlob(_RUN, "key", b"x")


def test_single_oversized_answer_raises() -> None:
    nodes = Nodes(a=lambda ask: StoreAnswers(ask.number, (), ANSWERS_TOO_LARGE), b=echo)
    with pytest.raises(TooLargeForMesh, match=f"cannot perform GetBlob .*{ANSWERS_TOO_LARGE}"):
        nodes.store("a", "b").perform([GetBlob(_RUN, "key")])
    assert nodes.asked == ["a"]  # it would not fit from another node either


def test_requests_before_oversized_one_are_performed() -> None:
    done: list[Request] = []

    def node(ask: StoreAsk) -> StoreAnswers:
        if any(isinstance(request, PutBlob) for request in ask.requests):
            raise AskTooLarge(1000, 100)
        done.extend(ask.requests)
        return echo(ask)

    with pytest.raises(TooLargeForMesh):
        Nodes(a=node).store("a").perform([*loads(1, 2), PutBlob(_RUN, "key", b"x"), *loads(3)])
    assert done == loads(1, 2)


@pytest.mark.parametrize(
    ("error", "failure", "expected"),
    [
        ("in other words", StoreFailure.NO_PRIMARY, NoPrimary),
        ("in other words", StoreFailure.TOO_LARGE, TooLargeForMesh),
        (f"the store /{NO_PRIMARY} has gone", StoreFailure.OTHER, StoreUnavailable),
        ("not primary; its replica set may be electing a primary", None, NoPrimary),
        ("the answers are larger than a message may be", None, TooLargeForMesh),
    ],
)
def test_the_text_of_a_failure_counts_only_from_older_nodes(
    error: str, failure: StoreFailure | None, expected: type[Exception]
) -> None:
    nodes = Nodes(a=lambda ask: StoreAnswers(ask.number, (), error, failure), b=failing)
    with pytest.raises(expected) as raised:
        nodes.store("a", "b").perform(loads(1))
    assert raised.type is expected
