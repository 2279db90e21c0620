"""Where the store of a mesh is, if no URL names it: the embedded store of a host, or a replica set of the nodes.

Each move increases the *generation*, and the highest one holds. A host notes it in `store.json` in its state folder.

Invariant: a store is closed for good before anybody learns of the next generation.
"""

import fcntl
import os
from pathlib import Path

from meshflow.errors import StoreError
from meshflow.protocol.replicas import SET_PREFIX
from meshflow.protocol.structs import Struct, msgspec
from meshflow.system.durable_files import replace_file

EMBEDDED_FILE = "store.sqlite"
_FILE = "store.json"


class Location(Struct):
    """The place of the store."""

    generation: int = 0
    """0: it has never moved."""
    replica_set: str = ""
    """Empty: it is an embedded store."""
    is_here: bool = False
    """Whether it has moved to the embedded store of this host."""
    addresses: tuple[str, ...] = ()
    """Where it was last seen: the servers of the set, or the nodes with the embedded store."""

    @property
    def name(self) -> str:
        """The name of the replicated store, as nodes gossip it."""
        return SET_PREFIX + self.replica_set


def is_automatic(url: str) -> bool:
    """Whether a node with this `store.url` follows the store when it moves."""
    return url.strip() in ("", "embedded")


def read_location(state: Path) -> Location:
    """The location that is noted in a state folder.

    Raises:
        StoreError: the note cannot be read.
    """
    try:
        return msgspec.json.decode((state / _FILE).read_bytes(), type=Location)
    except (FileNotFoundError, NotADirectoryError):
        return Location()
    except (OSError, msgspec.MsgspecError) as problem:
        raise StoreError(
            f"{state / _FILE} says where the store is, and cannot be read: {problem}; remove it, and start the node "
            "with --join"
        ) from problem


def note_location(state: Path, location: Location) -> None:
    """Note a location, unless a later one is noted.

    Raises:
        OSError: it cannot be written.
        StoreError: as `read_location`.
    """
    lock = os.open(state / f"{_FILE}.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        noted = read_location(state)
        if (location.generation, location.is_here) >= (noted.generation, noted.is_here) and location != noted:
            replace_file(state / _FILE, msgspec.json.encode(location))
    finally:
        os.close(lock)
