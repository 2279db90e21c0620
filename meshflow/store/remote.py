"""The store of another node, used through the mesh, for nodes and clients without direct access to a store.

Invariants:
1. An answer counts only for the request with its number, and numbers are not reused.
2. Any node with the store may answer. If one is silent, the same requests go to the next one. The first one may have
   performed them too, which does no harm.
3. Values that no store accepts cannot be sent either. They are refused here, with the same messages as in every store.
4. If a batch or its answers do not fit into a message, the batch is divided into halves, repeatedly. If a single
   request or answer does not fit, this is an error: larger values than `max_message_bytes` cannot be stored or read in
   this way.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import count
from typing import Protocol

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.protocol.client_messages import StoreAnswers, StoreAsk, StoreFailure
from meshflow.protocol.member import Destination
from meshflow.protocol.outcome_adapter import read_store_failure
from meshflow.protocol.requests import (
    Answer,
    CreateDocument,
    CreateRun,
    ExtendField,
    FindFile,
    PutFile,
    Refused,
    Request,
    SetFields,
)
from meshflow.store.base import NoPrimary
from meshflow.store.document import items_to_set, new_section, sections_to_create, values_to_add
from meshflow.store.values import Refusal


class AskTooLarge(StoreError):
    """A request was not sent, because it is too large for a message."""

    def __init__(self, size_bytes: int, max_bytes: int) -> None:
        super().__init__(f"a request of {size_bytes} bytes to the store of another node; at most {max_bytes} fit")
        self.size_bytes = size_bytes
        self.max_bytes = max_bytes


class AnswersTooLarge(StoreError):
    """The requests were performed, but their answers are too large for a message."""


class TooLargeForMesh(StoreError):
    """A single value is too large for the mesh. It has not changed anything."""

    def __init__(self, request: Request, reason: str) -> None:
        super().__init__(
            f"cannot perform {type(request).__name__} in the store of another node: {reason}; raise max_message_bytes "
            "on all nodes, or give this node the store directly (store.url: mongodb://...)"
        )
        self.request = request


class Call(Protocol):
    """Sends requests to one node. The implementation is `network.store_calls.StoreCalls`."""

    def __call__(self, holder: Destination, ask: StoreAsk, /) -> StoreAnswers:
        """The answer of the node at the address `holder`.

        Raises:
            StoreUnavailable: there was no answer.
            AskTooLarge: the request was not sent.
        """

    def close(self) -> None:
        """Close the connections."""


class RemoteStore:
    """Performs requests in the store of one of the nodes from `holders`. `holders` is called for each batch, and
    returns addresses, the best one first. Further addresses are only used when necessary."""

    def __init__(self, call: Call, holders: Callable[[], Iterable[Destination]]) -> None:
        self._call = call
        self._holders = holders
        self._numbers = count(1)
        self._last: Destination = ""
        """The address of the node that answered last. It gets the next request."""

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers.

        Raises:
            StoreUnavailable: no node with the store answered. Some of the requests may have been performed.
            TooLargeForMesh: a request or its answer is too large for a message. The requests before it were performed.
        """
        return perform_valid(self._perform, requests, only_local=(PutFile, FindFile))

    def _perform(self, requests: Sequence[Request]) -> list[Answer]:
        if not requests:
            return []
        try:
            return self._ask(requests)
        except (AskTooLarge, AnswersTooLarge) as problem:
            if len(requests) == 1:
                raise TooLargeForMesh(requests[0], str(problem)) from problem
        middle = len(requests) // 2
        return self._perform(requests[:middle]) + self._perform(requests[middle:])

    def _ask(self, requests: Sequence[Request]) -> list[Answer]:
        reasons = []
        error_class = StoreUnavailable
        for holder in self._ordered_holders():
            try:
                reply = self._call(holder, StoreAsk(next(self._numbers), tuple(requests)))
            except StoreUnavailable as problem:
                reasons.append(str(problem))
                continue
            failure = read_store_failure(reply) if reply.error else None
            if failure is StoreFailure.TOO_LARGE:
                raise AnswersTooLarge(reply.error)
            if failure is StoreFailure.NO_PRIMARY:
                error_class = NoPrimary
            if not reply.error and len(reply.answers) == len(requests):
                self._last = holder
                return list(reply.answers)
            reasons.append(f"the node at '{holder}': {reply.error or 'the number of its answers is wrong'}")
        detail = "; ".join(reasons) or "no node of this mesh says that it has the store"
        raise error_class(f"the store cannot be reached through the mesh: {detail}")

    def _ordered_holders(self) -> Iterator[Destination]:
        """The addresses of the nodes, beginning with the one that answered last."""
        holders = iter(self._holders())
        for first in holders:
            if first == self._last:
                yield first
                yield from holders
            else:
                yield from sorted([first, *holders], key=lambda each: each != self._last)

    def close(self) -> None:
        """Close the connections."""
        self._call.close()


def perform_valid(
    perform: Callable[[Sequence[Request]], list[Answer]], requests: Sequence[Request], only_local: tuple[type, ...] = ()
) -> list[Answer]:
    """The answers to `requests`. Those with values that no store accepts are refused, those of the kinds `only_local`
    are answered with False, and `perform` gets the others."""
    reasons = (False if isinstance(request, only_local) else _refusal(request) for request in requests)
    refused = {index: reason for index, reason in enumerate(reasons) if reason is not None}
    answers = iter(perform([request for index, request in enumerate(requests) if index not in refused]))
    return [refused[index] if index in refused else next(answers) for index in range(len(requests))]


def _refusal(request: Request) -> Refused | None:
    try:
        match request:
            case SetFields():
                items_to_set(request)
            case ExtendField():
                values_to_add(request)
            case CreateRun(record):
                new_section(record.arguments, "arguments")
                sections_to_create(request)
            case CreateDocument():
                sections_to_create(request)
    except Refusal as problem:
        return Refused(str(problem))
    return None
