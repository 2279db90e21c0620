"""Automatic removal of keys: those that have expired, and others if the memory is full."""

from typing import TYPE_CHECKING

from meshflow.keyspace.database import Database
from meshflow.keyspace.memory import Meter
from meshflow.protocol.keyspace_messages import Change

if TYPE_CHECKING:
    from meshflow.keyspace.engine import Engine


def evict(engine: "Engine", meter: Meter) -> bool:
    """Remove keys until the others fit into the memory limit. Returns whether they do."""
    settings, space = engine.settings, engine.space
    while meter.used_bytes > settings.max_memory_bytes:
        place = None
        if settings.policy != "noeviction":
            space.seed += 1
            place = meter.choose(settings.policy, space.random())
        if place is None:
            return False
        _remove(engine, place[0], [place[1]])
        engine.statistics["evicted_keys"] += 1
    return True


def sweep(engine: "Engine", now_ms: int) -> int:
    """Remove expired keys. Returns the number of remaining keys that will expire."""
    engine.space.now_ms = now_ms
    for database in engine.space.databases:
        if database.expires_at_ms and (
            expired := [key for key, due_ms in database.expires_at_ms.items() if due_ms <= now_ms]
        ):
            _remove(engine, database, expired)
            engine.statistics["expired_keys"] += len(expired)
    return sum(len(database.expires_at_ms) for database in engine.space.databases)


def reset_meter(engine: "Engine") -> None:
    """Start or stop measuring the size of all keys that this keeper leads, according to the settings."""
    space = engine.space
    space.meter = Meter() if engine.settings.max_memory_bytes else None
    if space.meter is not None:
        for database in space.databases:
            for key in database.values:
                space.meter.note(database, key)


def _remove(engine: "Engine", database: Database, keys: list[bytes]) -> None:
    for key in keys:
        database.remove(key)
    if engine.keeps_log:
        engine.log.append(Change(engine.space.now_ms, engine.space.seed, database.index, [b"DEL", *keys]))
