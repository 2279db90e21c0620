"""The peers that a node probes, and to which it sends its gossip.

Talking to random members would keep a connection between any two nodes, each with its handshake and its pings, and all
nodes would react to each death. So the members stand on several rings, in the order of a hash of their ids, and a node
talks to those next to it. Such a graph is nearly as well connected as a complete one.

Invariants:
1. If two nodes have the same view, each is a neighbour of the other, or neither is.
2. A node has at most `MOST` neighbours. If there are no more peers than that, all of them are neighbours.
3. In a larger mesh, a member that comes or goes changes only the neighbours of its own neighbours.

Source: the monitoring rings of Rapid (USENIX ATC 2018).
"""

import hashlib
import random
from collections.abc import Iterable
from functools import lru_cache

from meshflow.core.membership.rotation import Rotation
from meshflow.ids import NodeId

_RINGS = 8
MOST = 2 * _RINGS

_PLACE_BYTES = 4
_RING_LENGTH = 256**_PLACE_BYTES


class Neighbours:
    """The neighbours of the node `me` among its living peers."""

    def __init__(self, me: NodeId, rng: random.Random, peers: Iterable[NodeId] = ()) -> None:
        self._places = _places_of(me)
        self._peers = list(peers)
        self._chosen = self._nearest(self._peers)
        self.rotation = Rotation(rng, self._chosen)
        """Always has the current neighbours."""

    def __contains__(self, peer: NodeId) -> bool:
        return peer in self._chosen

    def add(self, peer: NodeId) -> None:
        """Add a peer that is not known here."""
        self._peers.append(peer)
        self._choose([*self._chosen, peer])

    def remove(self, peer: NodeId) -> None:
        """Remove a known peer."""
        self._peers.remove(peer)
        if peer in self._chosen or len(self._peers) <= MOST:
            self._choose(self._peers)

    def _choose(self, candidates: list[NodeId]) -> None:
        before, self._chosen = self._chosen, self._nearest(candidates)
        for peer in before:
            if peer not in self._chosen:
                self.rotation.remove(peer)
        for peer in self._chosen:
            if peer not in before:
                self.rotation.add(peer)

    def _nearest(self, candidates: list[NodeId]) -> dict[NodeId, None]:
        if len(self._peers) <= MOST:
            return dict.fromkeys(candidates)
        nearest: dict[NodeId, None] = {}
        for own, places in zip(self._places, zip(*map(_places_of, candidates), strict=True), strict=True):
            ways = [(place - own) % _RING_LENGTH for place in places]
            nearest |= {candidates[ways.index(way)]: None for way in (min(ways), max(ways))}
        return nearest


@lru_cache(maxsize=20_000)
def _places_of(member: NodeId) -> tuple[int, ...]:
    """The place of a member on each ring."""
    digest = hashlib.blake2s(member.encode(errors="replace"), digest_size=_RINGS * _PLACE_BYTES).digest()
    return tuple(int.from_bytes(digest[at : at + _PLACE_BYTES]) for at in range(0, len(digest), _PLACE_BYTES))
