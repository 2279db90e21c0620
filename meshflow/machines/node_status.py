"""Asks the node of a host for its state, directly or through its gateway."""

from contextlib import closing, suppress

from meshflow.config.config import Config
from meshflow.errors import MeshflowError
from meshflow.ids import NodeId
from meshflow.network.address import is_loopback
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.member import Member
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import Mesh


def status_at(config: Config, address: str) -> NodeStatus | None:
    """The state of the node at this address. None: no node with the key of this host answers."""
    with closing(open_mesh(config.settings, address)) as mesh:
        return _ask(mesh, Member(NodeId(""), address))


def status_on(config: Config, host: str, address: str) -> NodeStatus | None:
    """The same for the node of the host with this name, which may be behind a gateway. Its address then leads nowhere
    from here, or to another node."""
    with suppress(MeshflowError), closing(open_mesh(config.settings)) as mesh:
        mesh.connect()
        for member in mesh.living():
            if member.host == host and member.address == address and (member.via or mesh.route.entry):
                return _ask(mesh, member)
    status = status_at(config, address)
    is_of_this_host = status is not None and status.member.host != host and is_loopback(address)
    return None if is_of_this_host else status


def _ask(mesh: Mesh, member: Member) -> NodeStatus | None:
    answer = mesh.ask_each([member], lambda _, number: AskStatus(number)).get(member.id)
    return answer if isinstance(answer, NodeStatus) else None
