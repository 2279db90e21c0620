"""Commands for watching the keyspace."""

from meshflow.keyspace.client import Client
from meshflow.keyspace.numbers import at_least, integer
from meshflow.keyspace.replies import OK, Reply
from meshflow.keyspace.table import NO_KEYS, command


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
