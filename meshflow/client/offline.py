"""A mesh without living nodes: the operations that need only its store. This corresponds to Lightflow's queues without
a worker.

A run that is submitted in this way waits in the store for the next node.
"""

import os
from collections.abc import Mapping, Sequence
from typing import NoReturn

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.protocol.client_messages import Watched
from meshflow.protocol.messages import Message
from meshflow.protocol.requests import Answer, Request
from meshflow.session.connection.connect import local_store
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.store.base import Store, through_election
from meshflow.views.nodes import NodeReport


class OfflineMesh(Mesh):
    """A store that is used like a mesh. It has no nodes, and pushes nothing."""

    def __init__(self, store: Store) -> None:
        super().__init__(refuse_dial, list, timeout_s=0.0)
        self._direct_store = store

    def connect(self) -> None:
        """Do nothing: there is no node."""

    def close(self) -> None:
        """Close the store."""
        self._direct_store.close()

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """Perform `requests` in order, and return the answers.

        Raises:
            StoreUnavailable: the store cannot be reached.
        """
        return through_election(lambda: self._direct_store.perform(requests))

    def hint(self, message: Message) -> None:
        """Do nothing: there is no node."""

    def _request_status(self) -> None:
        """Do nothing: there is no node."""

    def next_push(self, timeout_s: float) -> Watched | None:
        """Returns None: followers of runs read the store."""
        self.sleep(timeout_s)
        return None

    def nodes(self) -> list[NodeReport]:
        """An empty list: there are no nodes."""
        return []


def connect_or_offline(config: Config, environ: Mapping[str, str] = os.environ) -> Client:
    """A connection to the mesh. If no node is running, this is the store that the next node on this host will use.

    Raises:
        NoMesh: no node answered, though there are some here, or a certain one was asked for, or the store is another
            host's.
        StoreUnavailable, StoreError: the store cannot be opened.
    """
    from meshflow.network.folder import runtime_folder

    try:
        return Client(config)
    except NoMesh:
        is_up = runtime_folder(config.settings.mesh.name, environ).peers()
        store = None if is_up else local_store(config, environ, create=True)
        if store is None:
            raise
        return Client(config, mesh=OfflineMesh(store))


def refuse_dial(address: object) -> NoReturn:
    """The `dial` of a mesh without nodes."""
    raise NoMesh(f"no node is up; '{address}' was not asked")
