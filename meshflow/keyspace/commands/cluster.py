"""The leader of the hash slots, for clients that connect to it directly. Other clients do not need it."""

from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.slots import SLOTS, Span, slot_of
from meshflow.keyspace.replies import OK, CommandError, Reply
from meshflow.keyspace.table import NO_KEYS, command


@command("CLUSTER SLOTS", "", NO_KEYS)
def cluster_slots(client: Client) -> Reply:
    return [
        [span.first, span.last, *([host, port, name, []] for name, host, port in span.keepers)]
        for span in client.engine.host.spans(client)
    ]


@command("CLUSTER SHARDS", "", NO_KEYS)
def cluster_shards(client: Client) -> Reply:
    by_keepers: dict[tuple[object, ...], list[Span]] = {}
    for span in client.engine.host.spans(client):
        by_keepers.setdefault(tuple(span.keepers), []).append(span)
    return [
        {
            b"slots": [edge for span in spans for edge in (span.first, span.last)],
            b"nodes": [
                {
                    b"id": name,
                    b"port": port,
                    b"ip": host,
                    b"endpoint": host,
                    b"role": b"replica" if at else b"master",
                    b"replication-offset": 0,
                    b"health": b"online",
                }
                for at, (name, host, port) in enumerate(spans[0].keepers)
            ],
        }
        for spans in by_keepers.values()
    ]


@command("CLUSTER NODES", "", NO_KEYS)
def cluster_nodes(client: Client) -> Reply:
    own_name = client.engine.host.name.encode()
    lines = []
    for span in client.engine.host.spans(client):
        leader = span.keepers[0][0].decode()
        for name, host, port in span.keepers:
            is_leader = name == span.keepers[0][0]
            role, slots = ("master -", f" {span.first}-{span.last}") if is_leader else (f"slave {leader}", "")
            place = f"{name.decode()} {host.decode()}:{port}@{port}"
            lines.append(f"{place} {'myself,' * (name == own_name)}{role} 0 0 0 connected{slots}\n")
    return "".join(lines).encode()


@command("CLUSTER INFO", "", NO_KEYS)
def cluster_info(client: Client) -> Reply:
    spans = client.engine.host.spans(client)
    leaders = {span.keepers[0] for span in spans}
    keepers = {keeper for span in spans for keeper in span.keepers}
    lines = {
        "cluster_state": "fail" if client.engine.refusal else "ok",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": SLOTS,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": 0,
        "cluster_known_nodes": len(keepers),
        "cluster_size": len(leaders),
    }
    return "".join(f"{name}:{value}\r\n" for name, value in lines.items()).encode()


@command("CLUSTER MYID", "", NO_KEYS)
def cluster_myid(client: Client) -> Reply:
    return client.engine.host.name.encode()


@command("CLUSTER KEYSLOT", "", NO_KEYS)
def cluster_keyslot(client: Client, key: bytes) -> Reply:
    return slot_of(key)


@command("READONLY", "fast", NO_KEYS)
@command("READWRITE", "fast", NO_KEYS)
@command("ASKING", "fast", NO_KEYS)
def readonly(client: Client) -> Reply:
    """Do nothing: clients of a cluster may send this command, and every keeper allows them to read."""
    if len({keeper for span in client.engine.host.spans(client) for keeper in span.keepers}) == 1:
        raise CommandError("ERR This instance has cluster support disabled")
    return OK
