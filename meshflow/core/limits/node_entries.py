"""Lets nodes that cannot exchange messages, such as those of `meshflow run`, tell each other their state.

Each node rewrites its own entry of the catalog. The epoch of the entry grows with each write, and serves as a
heartbeat.
"""

from typing import Generic, NamedTuple, TypeVar

from meshflow.ids import NodeId, RunId, short_digest
from meshflow.protocol import catalog
from meshflow.protocol.catalog import Kind
from meshflow.protocol.requests import Request, UpdateRun

T = TypeVar("T")

_FORGET_S = 60.0
"""An entry that has not changed for this long is removed."""


class Seen(NamedTuple, Generic[T]):
    """The entry of a node, as it was read last."""

    value: T
    epoch: int
    changed_at: float


class NodeEntries(Generic[T]):
    """The entries of one kind, as the node `me` sees them."""

    def __init__(self, kind: Kind[T], me: NodeId) -> None:
        self.seen: dict[NodeId, Seen[T]] = {}
        self._kind = kind
        self._me = me
        self._epoch = 0
        self._outdated: list[NodeId] = []

    def write(self, value: T) -> list[Request]:
        """The requests that create or replace the entry of this node."""
        self._epoch += 1
        id = self._id(self._me)
        return [self._kind.put(id, self._me, value, 0.0), UpdateRun(id, self._epoch, **self._kind.fields_of(value))]

    def remove(self, node: NodeId) -> Request:
        """The request that removes the entry of a node."""
        return catalog.remove(self._id(node))

    def scan(self) -> list[Request]:
        """Requests whose last answer is for `note_scan`."""
        return [*map(self.remove, self._outdated), self._kind.all()]

    def note_scan(self, answer: object, now: float) -> None:
        """Update `seen`."""
        before = self.seen
        self.seen = {}
        for entry in self._kind.read(answer):
            node = NodeId(entry.name)
            is_same = node in before and before[node].epoch == entry.epoch
            self.seen[node] = before[node] if is_same else Seen(entry.value, entry.epoch, now)
        self._outdated = [node for node, each in self.seen.items() if now >= each.changed_at + _FORGET_S]

    def _id(self, node: NodeId) -> RunId:
        return RunId(short_digest(f"{self._kind.parent}/{node}".encode())[:24])
