"""Reads the runs that a host has stored before it joined a mesh with another store. They are not copied into the mesh,
because its other users would see them, and its nodes would continue those that are open."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshflow.client.client import Client
from meshflow.network.folder import state_path
from meshflow.system.platforms import IS_LINUX


def former_store(client: Client) -> Path | None:
    """The embedded store of this host, if the mesh of the client uses another one, and has not moved from there."""
    settings = client.config.settings.mesh
    if not IS_LINUX or settings.connect or client.mesh.is_offline:
        return None
    from meshflow.store.location import EMBEDDED_FILE, read_location

    state = state_path(settings.name, os.environ)
    stores = {member.store for member in client.mesh.living() if member.store}
    path = state / EMBEDDED_FILE
    if not stores or not path.exists() or read_location(state).generation:
        return None
    from meshflow.store.host_file import own_file
    from meshflow.store.open import store_name

    path = own_file(path)
    return path if path.exists() and store_name("", path) not in stores else None


@contextmanager
def open_former(client: Client, path: Path) -> Iterator[Client]:
    """A client that has no nodes, and reads this store.

    Raises:
        StoreUnavailable, StoreError: the store cannot be opened.
    """
    from meshflow.session.connection.offline import without_nodes
    from meshflow.store.sqlite import SqliteStore

    with Client(client.config, mesh=without_nodes(lambda: SqliteStore(path))) as former:
        yield former
