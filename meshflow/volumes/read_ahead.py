"""Lets code that looks at a served folder, one request after the other, share its round trips.

`each` calls a function for a group of items. Where the function is `repeatable`, a lookup without a known answer is
noted and ends the call. The noted lookups of the whole group are then sent together, and those calls begin again. So a
group costs as many round trips as its longest chain of lookups, and nobody has to predict what the code will ask.

Invariants:
1. An answer is reused only for the same request, and only within its group. The function must not write to the folder.
2. Every call ends: after `_MAX_ROUNDS`, or if its group holds too many answers, a lookup waits for its own answer.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from meshflow.volumes.server_link import Answer, Request, ServerLink

Item = TypeVar("Item")
Result = TypeVar("Result")

_GROUP_SIZE = 256
_MAX_ROUNDS = 8
"""Each round repeats the work of the calls that have not ended."""
_MAX_HELD_CHARS = 32 * 1024 * 1024


class _Postponed(BaseException):
    """Ends a call that lacks an answer. It is no Exception, so that no handler takes it for a damaged file."""


class Lookups:
    """The requests and answers of one group."""

    def __init__(self) -> None:
        self.may_postpone = True
        self.is_repeatable = False
        self._wanted: dict[ServerLink, dict[str, Request]] = {}
        self._answers: dict[tuple[ServerLink, str], Answer] = {}
        self._held_chars = 0

    def expect(self, link: "ServerLink", request: "Request") -> None:
        """Note a request, so that it is sent with the next one that is needed."""
        text = repr(request)
        if not self._is_full and (link, text) not in self._answers:
            self._wanted.setdefault(link, {})[text] = request

    def answer(self, link: "ServerLink", request: "Request") -> "Answer | None":
        """The answer to a request; None: the caller must send it itself."""
        key = (link, repr(request))
        if key not in self._answers:
            self.expect(link, request)
            if self.is_repeatable and self.may_postpone:
                raise _Postponed
            self.send()
        return self._answers.get(key)

    def send(self) -> None:
        """Get the answers to the noted requests."""
        wanted = self._wanted
        self._wanted = {}
        for link, requests in wanted.items():
            for text, answer in zip(requests, link.answers_to(requests.values()), strict=True):
                if not self._is_full:
                    self._answers[link, text] = answer
                    self._held_chars += len(repr(answer))
        self.may_postpone &= not self._is_full

    @property
    def _is_full(self) -> bool:
        return self._held_chars > _MAX_HELD_CHARS


current: ContextVar[Lookups | None] = ContextVar("lookups", default=None)
"""Those of the group whose function is running."""


def each(function: Callable[[Item], Result], items: Sequence[Item]) -> Iterator[Result]:
    """The results of the function for these items, in their order. The calls may end in another order."""
    for start in range(0, len(items), _GROUP_SIZE):
        yield from _results_of_group(function, items[start : start + _GROUP_SIZE])


def _results_of_group(function: Callable[[Item], Result], items: Sequence[Item]) -> Iterable[Result]:
    lookups = Lookups()
    results: dict[int, Result] = {}
    round_count = 0
    token = current.set(lookups)
    try:
        while len(results) < len(items):
            lookups.send()
            round_count += 1
            lookups.may_postpone &= round_count < _MAX_ROUNDS
            for place, item in enumerate(items):
                if place not in results:
                    try:
                        results[place] = function(item)
                    except _Postponed:
                        continue
    finally:
        current.reset(token)
    return [results[place] for place in range(len(items))]


@contextmanager
def together(expect: Callable[[], object]) -> Iterator[None]:
    """Within this block, which only reads, the expected lookups share a round trip. `expect` notes the first ones."""
    token = current.set(current.get() or Lookups())
    try:
        expect()
        yield
    finally:
        current.reset(token)


@contextmanager
def repeatable() -> Iterator[None]:
    """The function of `each` has had no effects so far, and has none before the last lookup of this block."""
    lookups = current.get()
    if lookups is None:
        yield
        return
    lookups.is_repeatable = True
    try:
        yield
    finally:
        lookups.is_repeatable = False
