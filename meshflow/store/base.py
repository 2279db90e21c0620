"""The interface of all stores. A common test suite (`tests/store/`) checks each of them."""

import time
from collections.abc import Callable, Generator, Sequence
from itertools import islice
from typing import Protocol, TypeVar

from meshflow.errors import StoreUnavailable
from meshflow.protocol.requests import Answer, Append, CreateRun, Request

T = TypeVar("T")

Asks = Sequence[tuple[Sequence[Request], Sequence[Request]]]
"""Lists of requests, each with the requests that may follow it (`effects.Ask`)."""

BUSY_S = 10.0
"""The time that a batch waits for the write lock, in seconds. A write takes milliseconds, unless the disk hangs."""

ELECTION_S = 20.0
"""The time for which a command waits for a new primary. With MongoDB's own settings, an election takes 12 s."""

_ELECTION_PAUSE_S = 0.1


class NoPrimary(StoreUnavailable):
    """A replica set does not answer, and may be electing a primary. This usually ends within seconds."""


class Store(Protocol):
    """A store performs batches of requests. It is called from one thread at a time.

    Promises:
    1. Requests of a batch are performed in order; each is atomic; each gets one answer.
    2. When `perform` returns, the whole batch is durable (survives power loss).
    3. After `StoreUnavailable`, a batch can be sent again. The result is the same as if it was sent once.
    4. Of two appends at one `(run, seq)`, exactly one is answered True, even if they use different store handles.
    """

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers.

        Raises:
            StoreUnavailable: the store cannot be reached or a write failed. Some of the requests may have been
                performed.
        """

    def close(self) -> None:
        """Close files and connections."""


def through_election(
    perform: Callable[[], T], now: Callable[[], float] = time.monotonic, sleep: Callable[[float], None] = time.sleep
) -> T:
    """The result of `perform`, which is repeated for `ELECTION_S` while the store has no primary.

    Raises: as `perform`.
    """
    give_up_at = now() + ELECTION_S
    while True:
        try:
            return perform()
        except NoPrimary:
            if now() >= give_up_at:
                raise
        sleep(_ELECTION_PAUSE_S)


def perform_steps(store: Store, steps: Generator[Sequence[Request], Sequence[Answer], T]) -> T:
    """Perform the requests that a generator yields, send it the answers, and return its result.

    Raises:
        StoreUnavailable: as `perform`; and all exceptions of the generator.
    """
    try:
        requests = next(steps)
        while True:
            requests = steps.send(store.perform(requests))
    except StopIteration as end:
        result: T = end.value
        return result


def perform_asks(store: Store, asks: Asks) -> list[list[Answer]]:
    """The answers for each of these. A store that commits a batch at once saves time by going on with follow-ups."""
    if any(then for _, then in asks) and (together := getattr(store, "perform_asks", None)):
        return list(together(asks))
    answers = iter(store.perform([request for requests, _ in asks for request in requests]))
    return [list(islice(answers, len(requests))) for requests, _ in asks]


def perform_with_follow_ups(
    perform: Callable[[Request], Answer], requests: Sequence[Request], then: Sequence[Request]
) -> list[Answer]:
    """The answers to `requests`, and to those of `then` that may be performed (`effects.Ask`)."""
    answers: list[Answer] = []
    may_continue = True
    for index, request in enumerate((*requests, *then)):
        if index >= len(requests) and not may_continue:
            break
        answers.append(perform(request))
        may_continue = may_continue and (answers[-1] is True or not isinstance(request, Append | CreateRun))
    return answers
