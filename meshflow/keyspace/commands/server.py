"""Commands about the whole keyspace."""

from collections import Counter

from meshflow.keyspace.client import Client
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.information import SECTIONS, information
from meshflow.keyspace.numbers import at_least, integer
from meshflow.keyspace.replies import OK, CommandError, Reply, Text, syntax_error
from meshflow.keyspace.table import NO_KEYS, command
from meshflow.keyspace.upkeep import reset_meter
from meshflow.keyspace.version import REDIS_VERSION


@command("TIME", "fast", NO_KEYS)
def time(client: Client) -> Reply:
    seconds, milliseconds = divmod(client.engine.space.now_ms, 1000)
    return [b"%d" % seconds, b"%d" % (milliseconds * 1000)]


@command("INFO", "", NO_KEYS)
def info(client: Client, *sections: bytes) -> Reply:
    wanted = [each.decode(errors="replace").lower() for each in sections]
    everything = not wanted or {"all", "default", "everything"} & set(wanted)
    return Text(information(client.engine, SECTIONS if everything else wanted))


@command("CONFIG GET", "noscript", NO_KEYS)
def config_get(client: Client, pattern: bytes, *patterns: bytes) -> Reply:
    tests = [matcher(each.lower()) for each in (pattern, *patterns)]
    settings = {name.encode(): value.encode() for name, value in client.engine.settings.as_text().items()}
    return {name: value for name, value in settings.items() if any(test(name) for test in tests)}


@command("CONFIG SET", "noscript", NO_KEYS)
def config_set(client: Client, name: bytes, value: bytes, *more: bytes) -> Reply:
    if len(more) % 2:
        raise CommandError("ERR wrong number of arguments for 'config|set' command")
    given = (name, value, *more)
    changed = client.engine.settings.changed(
        {each.decode(errors="replace").lower(): its for each, its in zip(given[::2], given[1::2], strict=True)}
    )
    if changed.password != client.engine.settings.password:
        client.engine.users.set_password(changed.password)
    client.engine.settings.copy_from(changed)
    reset_meter(client.engine)
    return OK


@command("CONFIG RESETSTAT", "noscript", NO_KEYS)
def config_resetstat(client: Client) -> Reply:
    client.engine.statistics = Counter()
    return OK


@command("ROLE", "fast noscript", NO_KEYS)
def role(client: Client) -> Reply:
    return [b"master", 0, []]


@command("WAIT", "noscript", NO_KEYS)
def wait(client: Client, copies: bytes, timeout: bytes) -> Reply:
    """The number of copies. There is no need to wait, because all copies already have every answered change."""
    integer(copies)
    at_least(0, integer(timeout), "ERR timeout is negative")
    return client.engine.copy_count


@command("LASTSAVE", "fast", NO_KEYS)
def lastsave(client: Client) -> Reply:
    saved_at_s = client.engine.host.environment().get("rdb_last_save_time", client.engine.started_ms // 1000)
    assert isinstance(saved_at_s, int)
    return saved_at_s


@command("BGSAVE", "noscript", NO_KEYS)
def bgsave(client: Client, schedule: bytes = b"SCHEDULE") -> Reply:
    if schedule.upper() != b"SCHEDULE":
        raise syntax_error()
    has_begun = client.engine.host.save()
    if has_begun is None:
        raise CommandError("ERR there is no store to save to")
    if not has_begun:
        raise CommandError("ERR Background save already in progress")
    return "Background saving started"


@command("SAVE", "noscript", NO_KEYS)
def save(client: Client) -> Reply:
    raise CommandError("ERR SAVE would hold up all clients: use BGSAVE, and LASTSAVE to see when it is done")


@command("REPLICAOF", "noscript", NO_KEYS)
@command("SLAVEOF", "noscript", NO_KEYS)
def replicaof(client: Client, host: bytes, port: bytes) -> Reply:
    if (host.upper(), port.upper()) != (b"NO", b"ONE"):
        raise CommandError("ERR copies are kept by the other nodes of the mesh, not by Redis servers")
    return OK


@command("MODULE LIST", "noscript", NO_KEYS)
def module_list(client: Client) -> Reply:
    return []


@command("LOLWUT", "readonly fast", NO_KEYS)
def lolwut(client: Client, *options: bytes) -> Reply:
    return Text(b"MeshFlow, which speaks like Redis ver. %b\n" % REDIS_VERSION)


# --- watching the keyspace ---


@command("MONITOR", "noscript", NO_KEYS)
def monitor(client: Client) -> Reply:
    client.engine.monitors[client] = None
    return OK


@command("SLOWLOG GET", "noscript", NO_KEYS)
def slowlog_get(client: Client, count: bytes = b"10") -> Reply:
    number = at_least(-1, integer(count), "ERR count should be greater than or equal to -1")
    entries = list(client.engine.slow.entries)
    return [
        [each.number, each.at_ms // 1000, each.took_us, list(each.request), each.address.encode(), each.client_name]
        for each in (entries if number == -1 else entries[:number])
    ]


@command("SLOWLOG LEN", "noscript", NO_KEYS)
def slowlog_len(client: Client) -> Reply:
    return len(client.engine.slow.entries)


@command("SLOWLOG RESET", "noscript", NO_KEYS)
def slowlog_reset(client: Client) -> Reply:
    client.engine.slow.entries.clear()
    return OK


@command("LATENCY LATEST", "noscript", NO_KEYS)
def latency_latest(client: Client) -> Reply:
    """An empty answer: no events are recorded. In Redis, this is also off by default."""
    return []


@command("LATENCY HISTORY", "noscript", NO_KEYS)
def latency_history(client: Client, event: bytes) -> Reply:
    return []


@command("LATENCY RESET", "noscript", NO_KEYS)
def latency_reset(client: Client, *events: bytes) -> Reply:
    return 0
