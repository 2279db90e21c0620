"""How a client reaches the nodes: directly, or through ssh (`tunnel.py`). The rest of a client is the same for both."""

import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from meshflow.network.problems import Unreachable

if TYPE_CHECKING:  # It imports ZeroMQ.
    from meshflow.network.mesh_key import MeshKey


class Route:
    """The direct way. Any thread may use a route."""

    is_remote = False
    """Whether this computer is outside the network of the nodes. Then its name means nothing to them, and it reaches
    only their own ports."""

    def __init__(
        self, addresses: Callable[[], Sequence[str]] = list, keys: Callable[[], Sequence["MeshKey"]] = tuple
    ) -> None:
        self.entry = ""
        """The address of the only node that this client reaches, which passes its messages on; empty: none."""
        self._find_addresses = addresses
        self._find_keys = keys

    def addresses(self) -> Sequence[str]:
        """Those at which nodes may be found. A route that has broken is opened again.

        Raises:
            UsageError: they cannot be found out.
        """
        return self._find_addresses()

    def keys(self) -> Sequence["MeshKey"]:
        """The keys of the mesh."""
        return self._find_keys()

    def local_address(self, address: str) -> str:
        """What this computer dials for an address of the mesh."""
        return address

    def explain(self, problem: Unreachable, address: str) -> Unreachable:
        """What a problem at the `local_address` says about this address."""
        return problem

    def busy_at(self) -> float:
        """The last monotonic time at which large data filled a line that all connections share."""
        return -math.inf

    def close(self) -> None:
        """End the route."""
