"""A mesh whose runs can be read also while none of its nodes is up: from the store of this host.

Invariant: without a node, a request that would write fails as in every other mesh. The exceptions are for the runs
of `meshflow run`, and for Lightflow's functions (`may_write`).
"""

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import NoReturn

from meshflow.config.config import Config
from meshflow.protocol.client_messages import Watched
from meshflow.protocol.member import Destination
from meshflow.protocol.messages import Message
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import READS, Answer, AskStop, LoadRun, PauseRun, Request
from meshflow.session.connection.connect import local_store, open_mesh
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.store.base import Store, through_election
from meshflow.views.nodes import NodeReport


class OwnStore:
    """The store of this host, for all connections of a client. It is opened at its first use."""

    def __init__(self, open_store: Callable[[], Store | None]) -> None:
        """`open_store` returns None if this host has none."""
        self._open = open_store
        self._store: Store | None = None
        self._lock = threading.Lock()

    def exists(self) -> bool:
        """Raises StoreUnavailable, StoreError: there is one, but it cannot be opened."""
        with self._lock:
            self._store = self._store or self._open()
            return self._store is not None

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """As `Store.perform`, if it `exists`."""
        with self._lock:
            assert self._store is not None
            return through_election(partial(self._store.perform, requests))

    def close(self) -> None:
        """Close it, if it was opened."""
        with self._lock:
            if self._store is not None:
                self._store.close()


class OfflineMesh(Mesh):
    """It uses the nodes whenever one answers, and otherwise reads `own_store`."""

    own_store: OwnStore
    may_write = False
    _silent: Sequence[Destination] | None = None
    """The addresses at which no node has answered. They are tried again when they have changed."""

    @property
    def is_offline(self) -> bool:
        """Whether no node answers, and this host has the store.

        Raises:
            NoMesh: no node answers, and this host has no store.
        """
        if self._link is not None:
            return False
        addresses = self.addresses()
        if addresses != self._silent:
            try:
                super().connect()
            except NoMesh:
                if not self.own_store.exists():
                    raise
                self._silent = addresses
                self._members.clear()
            else:
                self._silent = None
        return self._silent is not None

    def connect(self) -> None:
        """Find a node that answers, or else the store. Raises as the base class."""
        if not self.is_offline:
            super().connect()

    def end(self) -> None:
        """Close the connection for good, and the store, unless this is a clone."""
        super().end()
        if self._is_original:
            self.own_store.close()

    def clone(self) -> Mesh:
        """A new connection to the same mesh and store, for another thread."""
        mesh = super().clone()
        assert isinstance(mesh, OfflineMesh)
        mesh.own_store, mesh._silent = self.own_store, self._silent
        mesh.may_write = self.may_write
        return mesh

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """As in the base class. Requests that only read need no node."""
        if (self.may_write or all(isinstance(each, READS) for each in requests)) and self.is_offline:
            return self.own_store.perform(requests)
        if requests and all(map(self._is_for_foreground_run, requests)):
            return self.own_store.perform(requests)
        return super().perform(requests)

    def _is_for_foreground_run(self, request: Request) -> bool:
        """The private node of such a run finds a stop or a pause in the store."""
        if not isinstance(request, AskStop | PauseRun) or not self.is_offline:
            return False
        (record,) = self.own_store.perform([LoadRun(request.run)])
        return isinstance(record, RunRecord) and bool(record.foreground)

    @property
    def writable_store(self) -> Store:
        """The store, also for requests that write."""
        return self.own_store if self.is_offline else self

    def hint(self, message: Message) -> None:
        """Send a message that may get lost, as it does without a node."""
        if not self.is_offline:
            super().hint(message)

    def next_push(self, timeout_s: float) -> Watched | None:
        """As in the base class. Without a node there is none."""
        if not self.is_offline:
            return super().next_push(timeout_s)
        self.sleep(timeout_s)
        return None

    def nodes(self) -> list[NodeReport]:
        """As in the base class. Without a node there is none."""
        if not self.is_offline:
            with suppress(NoMesh):  # The last one has just gone.
                return super().nodes()
        return []

    def _can_look_up(self) -> bool:
        return self._link is not None or self._silent is not None


def open_offline(config: Config, connect: str | None = None) -> Mesh:
    """As `open_mesh`. If a node is named, its store is never one of this host."""
    mesh = open_mesh(config.settings, connect, kind=OfflineMesh)
    assert isinstance(mesh, OfflineMesh)
    mesh.own_store = OwnStore(lambda: None if connect else local_store(config, os.environ, create=False))
    return mesh


def without_nodes(open_store: Callable[[], Store], *, may_write: bool = False) -> Mesh:
    """A mesh that looks for no node, and only has this store."""
    mesh = OfflineMesh(refuse_dial, list, timeout_s=0.0)
    mesh.own_store = OwnStore(open_store)
    mesh.may_write = may_write
    return mesh


def refuse_dial(address: object) -> NoReturn:
    """The `dial` of a mesh without nodes."""
    raise NoMesh(f"no node is up; '{address}' was not asked")
