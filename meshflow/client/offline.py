"""A client of a mesh without living nodes, for the operations that need only its store. This corresponds to Lightflow's
queues without a worker.

A run that is submitted in this way waits in the store for the next node.
"""

import os
from collections.abc import Mapping

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.session.connection.connect import local_store
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.connection.offline import without_nodes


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
        return Client(config, mesh=without_nodes(lambda: store, may_write=True))
