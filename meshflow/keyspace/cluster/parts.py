"""Divides the keys into parts by hash slot, so that only changed parts are saved in the store.

Invariant: the parts and their numbers never change, because the store contains parts from earlier versions.
"""

from collections.abc import Iterator

from meshflow.keyspace.cluster.slots import SLOTS, slot_of
from meshflow.keyspace.database import Keyspace
from meshflow.keyspace.dumps import dump

PARTS = 256


def parts_of(space: Keyspace) -> Iterator[bytes]:
    """All keys, in parts. The first part also contains the functions."""
    parts = [Keyspace() for _ in range(PARTS)]
    parts[0].libraries = space.libraries
    for database in space.databases:
        for key, value in database.values.items():
            part = parts[slot_of(key) * PARTS // SLOTS].databases[database.index]
            part.values[key] = value
            if key in database.expires_at_ms:
                part.expires_at_ms[key] = database.expires_at_ms[key]
    for each in parts:
        yield b"".join(dump(each))
