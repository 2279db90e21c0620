"""The hash slots of keys, as in Redis Cluster: which slot a key has, and which keepers have which slots."""

from binascii import crc_hqx
from typing import NamedTuple

from meshflow.protocol.keyspace_messages import Keeper, Layout

SLOTS = 16_384


def slot_of(key: bytes) -> int:
    """The hash slot of a key. If the first braces in the key contain text, only this text counts.

    Source: https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/#hash-tags
    """
    opened = key.find(b"{")
    if opened >= 0:
        closed = key.find(b"}", opened + 1)
        if closed > opened + 1:
            key = key[opened + 1 : closed]
    return crc_hqx(key, 0) % SLOTS


class Span(NamedTuple):
    """Consecutive slots with the same keepers."""

    first: int
    last: int
    keepers: tuple[tuple[bytes, bytes, int], ...]
    """The name, host and port of each keeper. The leader comes first, followed by the keepers with copies."""


def _is_reachable(keeper: Keeper, voter: str) -> bool:
    """Whether clients on the host `voter` can reach a port of this keeper."""
    is_loopback = keeper.address.startswith(("127.", "[::1]"))
    return bool(keeper.address) and (not is_loopback or keeper.voter == voter)


def spans_of(layout: Layout, local_address: str, voter: str) -> list[Span]:
    """The keepers of the slots, for a client on the host `voter` that is connected to `local_address` (`host:port`).
    Keepers that the client cannot reach are replaced by this address, because every keeper answers for all."""
    addresses = {
        keeper.node: keeper.address if _is_reachable(keeper, voter) else local_address for keeper in layout.keepers
    }
    holders = layout.shards[0].nodes if layout.shards else ()
    places = ((node.encode(), *addresses[node].rpartition(":")[::2]) for node in holders if node in addresses)
    keepers = tuple((node, host.encode(), int(port or 0)) for node, host, port in places)
    return [Span(0, SLOTS - 1, keepers)] if keepers else []
