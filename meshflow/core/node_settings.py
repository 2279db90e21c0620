"""The settings of all machines of a node."""

from meshflow.core.dispatch.dispatch import DispatchSettings
from meshflow.core.lifetime import IDLE_S
from meshflow.core.membership.membership_settings import MembershipSettings
from meshflow.core.owner.claims import ClaimSettings
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.upkeep.retention import RetentionSettings
from meshflow.core.worker.worker_settings import WorkerSettings
from meshflow.protocol.structs import Struct, field


class NodeSettings(Struct):
    """The settings of all machines of a node, in one group for each machine."""

    membership: MembershipSettings
    worker: WorkerSettings = field(default_factory=WorkerSettings)
    owner: OwnerSettings = field(default_factory=OwnerSettings)
    dispatch: DispatchSettings = field(default_factory=DispatchSettings)
    claims: ClaimSettings = field(default_factory=ClaimSettings)
    retention: RetentionSettings = field(default_factory=RetentionSettings)
    register_s: float = 10.0
    """Seconds between a node's entries in the store's list of nodes, where peers on other hosts look for a seed."""
    idle_s: float = IDLE_S
    """A guest leaves after this time without work."""
    command_lock: str = ""
    """For the node of `meshflow run`, as in `CommandReport`; empty: the node is a member of the mesh of its store."""
