"""The information about a node."""

from meshflow.protocol.client_messages import NodeStatus
from meshflow.protocol.member import Member, Status
from meshflow.protocol.structs import Struct


class NodeReport(Struct):
    """The state of a node, according to the mesh and, if it has answered, to the node itself."""

    member: Member
    status: NodeStatus | None
    """None: the node did not answer in time."""

    @classmethod
    def of(cls, member: Member, status: NodeStatus | None) -> "NodeReport":
        """The report of a node about itself takes precedence over the reports of other nodes."""
        return cls(member if status is None else status.member, status)

    @property
    def state(self) -> str:
        """`alive`, `draining`, `suspect`, `dead`, `left`, or `silent` if only this client gets no answer."""
        if self.member.status is not Status.ALIVE:
            return self.member.status.name.lower()
        if self.status is None:
            return "silent"
        return "draining" if self.member.is_draining else "alive"
