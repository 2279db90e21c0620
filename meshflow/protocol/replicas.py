"""What nodes tell each other and their clients about the replicas of the store (`replication/`)."""

from enum import Enum

from meshflow.protocol.structs import Struct

SET_PREFIX = "replicas:"
"""The name of a replicated store (`Member.store`) is this, and the name of its replica set."""


class ReplicaState(Enum):
    """What a replica does."""

    PRIMARY = "primary"
    CURRENT = "current"
    """It follows the primary, and has caught up."""
    BEHIND = "behind"
    SILENT = "silent"


class ReplicaOffer(Struct, tag=142):
    """A host has a replica, or can have one. One node of the host gossips this."""

    replica: str
    """The id of its data folder. A wiped host has a new one."""
    port: int
    admitted: tuple[str, ...] = ()
    """At the primary: the ids of all replicas of the set."""
    is_leaving: bool = False
    """Whether its node has drained, and only waits until the others can do without the replica."""


class Replica(Struct, tag=143):
    """A member of the replica set, as one of them sees it."""

    id: str
    address: str
    """`host:port` of its server."""
    host: str = ""
    has_vote: bool = False
    state: ReplicaState = ReplicaState.SILENT
    silent_s: float = 0.0
