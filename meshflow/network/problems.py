"""The possible problems of a connection, as errors with a sentence for the user.

A ClientConnection raises them. A Transport does not raise errors after it was created: it reports them as `Problem`s,
each once per peer.
"""

from meshflow.errors import MeshflowError, UsageError
from meshflow.protocol.structs import Struct


class PortInUse(UsageError):
    """Another program or node already uses the port."""

    def __init__(self, address: str) -> None:
        super().__init__(
            f"cannot listen on '{address}': the port is in use; stop what uses it, or choose another (0: any free one)"
        )


class CannotBind(UsageError):
    """The system does not allow listening on the address."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(
            f"cannot listen on '{address}': {reason}; give an address of this host, and a port that you may use"
        )


class OutOfSockets(UsageError):
    """No connection can be opened, because no socket or descriptor is left."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(
            f"cannot connect to '{address}': {reason}; raise the limit of open files (ulimit -n), or max_sockets"
        )


class TooManyConnections(UsageError):
    """A node has the maximum number of connections. New ones must wait."""

    def __init__(self, max_count: int) -> None:
        super().__init__(
            f"this node has {max_count} connections and accepts no more until some are closed (max_connections); "
            "check who connects (ss -tnp), raise the limit, or keep strangers away with a firewall"
        )


class KeyRefused(UsageError):
    """A peer connected without the key of this mesh."""

    def __init__(self) -> None:
        super().__init__(
            "a connection with another key than that of this mesh was refused; if a node or a client on that host "
            "belongs to this mesh, copy the key file there, and name it (--key-file, MESHFLOW_KEY_FILE)"
        )


class QueueFull(UsageError):
    """The maximum number of messages waits for a peer, and a further one was dropped."""

    def __init__(self, max_count: int) -> None:
        super().__init__(
            f"{max_count} messages wait for this peer, and more are dropped (max_queued_messages), because it or the "
            "network is too slow; important messages are sent again"
        )


class MessageTooLarge(UsageError):
    """A message is larger than the limit, and was not sent."""

    def __init__(self, kind: str, size_bytes: int, max_bytes: int) -> None:
        super().__init__(
            f"a {kind} message of {size_bytes} bytes was not sent: the limit is {max_bytes} (max_message_bytes); "
            "send less at once, or raise the limit on all nodes"
        )
        self.size_bytes = size_bytes
        self.max_bytes = max_bytes


class Unreachable(UsageError):
    """The other end cannot be reached. After this error, a ClientConnection cannot be used again."""

    def __init__(self, address: str, message: str) -> None:
        super().__init__(message)
        self.address = address


class NobodyThere(Unreachable):
    """Nothing listens at the address."""

    def __init__(self, address: str, reason: str = "connection refused") -> None:
        super().__init__(
            address,
            f"no node answers at '{address}' ({reason}); check the address, that the node is running, and that no "
            "firewall closes its port",
        )


class Silent(NobodyThere):
    """The address does not answer in time: the host is down, the network or a firewall drops all packets, or the node
    is stopped."""

    def __init__(self, address: str, *, is_whole_host: bool = False) -> None:
        super().__init__(address, "it is silent")
        self.is_whole_host = is_whole_host
        """Whether even TCP has not answered."""


class WrongKey(Unreachable):
    """A node was found, but it belongs to a mesh with another key."""

    def __init__(self, address: str) -> None:
        super().__init__(
            address,
            f"the node at '{address}' refused this mesh key: it belongs to another mesh, or the key of the mesh was "
            "changed while this host was away, or it is not a node; copy the key of its mesh to this host, and "
            "name the file in mesh.key_file or MESHFLOW_KEY_FILE",
        )


class NotANode(Unreachable):
    """The program that listens at the address is not a node."""

    def __init__(self, address: str) -> None:
        super().__init__(address, f"the program at '{address}' is not a node of MeshFlow; check the address and port")


class ConnectionLost(Unreachable):
    """The connection broke after it was made. Whether the last messages arrived is unknown."""

    def __init__(self, address: str) -> None:
        super().__init__(
            address, f"the connection to the node at '{address}' broke; the node, or its host, may be down"
        )


class Problem(Struct):
    """A problem for the log of a node."""

    where: str
    """The node id or the address that the problem concerns."""
    error: MeshflowError


class Problems:
    """The problems that were not logged yet. Each kind is kept once per place, so that a broken peer cannot fill the
    log."""

    _MAX_KNOWN = 10_000

    def __init__(self) -> None:
        self._known: dict[tuple[str, type[MeshflowError]], None] = {}
        self._new: list[Problem] = []

    def note(self, where: str, error: MeshflowError) -> bool:
        """Add a problem. Returns False if it is already known."""
        kind = (where, type(error))
        if kind in self._known:
            return False
        self.ignore(where, type(error))
        self._new.append(Problem(where, error))
        return True

    def ignore(self, where: str, *kinds: type[MeshflowError]) -> None:
        """Treat these problems of a place as known."""
        if len(self._known) >= self._MAX_KNOWN:
            self._known.clear()
        self._known.update(dict.fromkeys((where, kind) for kind in kinds))

    def contains(self, kind: type[MeshflowError]) -> bool:
        """Whether there was a problem of this kind at any place."""
        return any(known is kind for _, known in self._known)

    def drain(self) -> list[Problem]:
        """The problems since the last call."""
        new, self._new = self._new, []
        return new
