"""Values as bytes that can be stored elsewhere, and information about their form in memory."""

from meshflow.keyspace.client import Client
from meshflow.keyspace.database import Database
from meshflow.keyspace.encodings import encoding_of
from meshflow.keyspace.memory import size_of
from meshflow.keyspace.numbers import at_least, integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.rdb import payload, value_of
from meshflow.keyspace.replies import OK, CommandError, Reply, syntax_error
from meshflow.keyspace.table import NO_KEYS, SECOND, command


@command("DUMP", "readonly")
def dump(db: Database, key: bytes) -> Reply:
    value = db.find(key)
    return None if value is None else payload(value)


@command("RESTORE", "write denyoom")
def restore(db: Database, key: bytes, ttl: bytes, data: bytes, *rest: bytes) -> Reply:
    options = Options(rest)
    is_absolute = replaces = False
    while options:
        if options.flag("REPLACE"):
            replaces = True
        elif options.flag("ABSTTL"):
            is_absolute = True
        elif options.flag("IDLETIME") or options.flag("FREQ"):
            at_least(0, integer(options.value()), "ERR Invalid IDLETIME value, must be >= 0")
        else:
            raise syntax_error()
    after_ms = at_least(0, integer(ttl), "ERR Invalid TTL value, must be >= 0")
    if not replaces and db.find(key) is not None:
        raise CommandError("BUSYKEY Target key name already exists.")
    db.put(key, value_of(data))
    if after_ms:
        db.expire(key, after_ms if is_absolute else db.space.now_ms + after_ms)
    return OK


# --- OBJECT, MEMORY ---


@command("OBJECT ENCODING", "readonly", SECOND)
def object_encoding(db: Database, key: bytes) -> Reply:
    value = db.find(key)
    return None if value is None else encoding_of(value)


@command("OBJECT REFCOUNT", "readonly", SECOND)
def object_refcount(db: Database, key: bytes) -> Reply:
    return None if db.find(key) is None else 1


@command("OBJECT IDLETIME", "readonly", SECOND)
def object_idletime(db: Database, key: bytes) -> Reply:
    return None if db.find(key) is None else 0


@command("OBJECT FREQ", "readonly", SECOND)
def object_freq(db: Database, key: bytes) -> Reply:
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
        "between policies at runtime LRU and LFU data will take some time to adjust."
    )


@command("MEMORY USAGE", "readonly", SECOND)
def memory_usage(db: Database, key: bytes, *options: bytes) -> Reply:
    if options and (len(options) != 2 or options[0].upper() != b"SAMPLES"):
        raise syntax_error()
    value = db.find(key)
    return None if value is None else size_of(key, value)


@command("MEMORY DOCTOR", "", NO_KEYS)
def memory_doctor(client: Client) -> Reply:
    return b"Sam, I detected no issues in this instance."


@command("MEMORY STATS", "", NO_KEYS)
def memory_stats(client: Client) -> Reply:
    used = client.engine.host.environment().get("used_memory", 0)
    assert isinstance(used, int)
    count = sum(len(database.values) for database in client.engine.space.databases)
    return {b"total.allocated": used, b"keys.count": count, b"keys.bytes-per-key": used // count if count else 0}


@command("MEMORY MALLOC-STATS", "", NO_KEYS)
def memory_malloc_stats(client: Client) -> Reply:
    return b"Python has the memory; see MEMORY STATS"


@command("MEMORY PURGE", "", NO_KEYS)
def memory_purge(client: Client) -> Reply:
    return OK
