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


class Rotation:
    """The order in which peers are probed, and random selections among them.

    Invariants:
    1. Each peer is probed once per round. Each round has a new random order, so a dead peer is detected within two
       rounds (SWIM, section 4.3).
    2. A new peer gets a random position in the round, so that many new peers cannot delay the others.
    3. A step has the same cost in a mesh of ten nodes and of ten thousand. The order is drawn one position at a time
       (Fisher and Yates). Peers that are gone are removed when they are reached, or all at once when they are half of
       the list.
    """

    def __init__(self, rng: random.Random, peers: Iterable[NodeId] = ()) -> None:
        self._rng = rng
        self._order = list(peers)
        self._next = 0
        """The peers before this position were probed in this round."""
        self._gone: dict[NodeId, None] = {}
        """Peers that are still in the list but must not be picked."""

    def __len__(self) -> int:
        return len(self._order) - len(self._gone)

    def add(self, peer: NodeId) -> None:
        """Add `peer`, which is not in the rotation."""
        if peer in self._gone:
            del self._gone[peer]
            return
        self._order.append(peer)
        self._swap(self._draw(0), len(self._order) - 1)

    def remove(self, peer: NodeId) -> None:
        """Remove `peer`, which is in the rotation."""
        self._gone[peer] = None
        if 2 * len(self._gone) > len(self._order):
            probed = sum(peer not in self._gone for peer in self._order[: self._next])
            self._order = [peer for peer in self._order if peer not in self._gone]
            self._next = probed
            self._gone = {}

    def next(self) -> NodeId | None:
        """The peer to probe now, or None if there is no peer."""
        while len(self):
            if self._next >= len(self._order):
                self._next = 0
            place = self._draw(self._next)
            peer = self._order[place]
            if peer in self._gone:
                self._swap(place, len(self._order) - 1)
                self._order.pop()
                del self._gone[peer]
                continue
            self._swap(place, self._next)
            self._next += 1
            return peer
        return None

    def sample(self, count: int, without: NodeId | None = None) -> list[NodeId]:
        """Up to `count` different random peers, none of them `without`."""
        if len(self) <= 4 * count:
            peers = [peer for peer in self._order if peer != without and peer not in self._gone]
            return self._rng.sample(peers, min(count, len(peers)))
        # More than half of the places are valid, and at most a quarter of these are already used.
        chosen: list[NodeId] = []
        while len(chosen) < count:
            peer = self._order[self._draw(0)]
            if peer != without and peer not in self._gone and peer not in chosen:
                chosen.append(peer)
        return chosen

    def _draw(self, low: int) -> int:
        return low + int(self._rng.random() * (len(self._order) - low))

    def _swap(self, one: int, other: int) -> None:
        order = self._order
        order[one], order[other] = order[other], order[one]
