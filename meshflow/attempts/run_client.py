"""The connection of a running task to its run. It records what the task reads from the data store, and writes there."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from itertools import starmap

from meshflow.dependencies.observer import observer
from meshflow.ids import RunId
from meshflow.protocol import dependencies
from meshflow.protocol.requests import Answer, ExtendField, GetBlob, GetField, PutBlob, Request, SetFields
from meshflow.store.base import Store

CACHE = RunId("")
"""This run id in a request means the current generation of the cache, which the node knows."""


class RunClient(ABC):
    """For one attempt."""

    has_signalled = False
    """Whether the task has sent a request to its run. The following tasks may depend on that."""
    _has_written = False
    _fields: dict[str, Answer] | None = None

    @abstractmethod
    def ask(self, request: Request) -> Answer:
        """Send one request to the store, and return the answer."""

    @abstractmethod
    def cached(self, key: str) -> bytes | None:
        """The result for a key in the cache; None if there is none, or if it is not available at once."""

    @abstractmethod
    def save_cached(self, key: str, data: bytes) -> None:
        """Store a result in the cache, if that is possible now."""

    def expect_lookups(self, keys: Sequence[str]) -> bool:
        """Announce keys for which other tasks of the dag run will call `cached`. Returns whether that is of use."""
        return False

    @property
    @abstractmethod
    def cache(self) -> Store:
        """The cache as a store, for results in parts."""

    @property
    @abstractmethod
    def is_stopping(self) -> bool:
        """Whether the task was told to stop."""

    @property
    def is_node_gone(self) -> bool:
        """Whether the node of the task has died."""
        return False

    @property
    def has_effects(self) -> bool:
        """Whether the task has sent a request to its run, has written to the data store, or was told to stop. Then its
        result cannot replace it."""
        return self.has_signalled or self._has_written or self.is_stopping

    def read_once(self) -> None:
        """The task does not write to the data store, and may see each of its keys as it was at the first look."""
        self._fields = {}

    def perform(self, request: Request) -> Answer:
        """As `ask`, for a request of the task, which becomes a dependency."""
        if isinstance(request, GetField) and request.section == "data":
            fields = {} if self._fields is None else self._fields
            if request.key not in fields:
                fields[request.key] = self.ask(request)
            observer.add(dependencies.get_dependency(request.key, fields[request.key]))
            return fields[request.key]
        self._has_written = self._has_written or not isinstance(request, GetBlob | PutBlob)
        answer: Answer = True  # A request without an answer may have been performed.
        try:
            return (answer := self.ask(request))
        finally:
            if isinstance(request, SetFields) and request.section == "data" and answer is True:
                observer.add(*starmap(dependencies.set_dependency, request.items.items()))
            elif isinstance(request, ExtendField) and request.section == "data" and answer is True:
                observer.add(dependencies.push_dependency(request.key, request.values))
