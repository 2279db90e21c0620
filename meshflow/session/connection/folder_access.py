"""How a client reads the folders of other hosts: for the dry run, `debug`, and the files of a run."""

import os
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError
from meshflow.ids import NodeId
from meshflow.network.address import Address, parse_address
from meshflow.protocol.dependencies import Dependency
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    FolderAnswer,
    FolderIdentity,
    Ticket,
    refusal,
    server_of,
    ticket_request,
)
from meshflow.protocol.member import Member
from meshflow.protocol.stream_messages import FIRST_BUILD_WITH_STREAMS
from meshflow.session.connection.inspection import ask, ask_hosts
from meshflow.session.connection.mesh import Mesh
from meshflow.values.transfer import CONNECT_S
from meshflow.volumes.errors import VolumeFailed
from meshflow.volumes.link_opener import link_opener
from meshflow.volumes.run_folders import FolderAccess

if TYPE_CHECKING:
    from meshflow.session.connection.loop import ClientLoop

_ANSWER_S = 20.0
_MAX_ASKED = 32


def folder_access(mesh: Mesh) -> FolderAccess:
    """The access through this connection."""
    return FolderAccess(link_opener(partial(ticket_for, mesh)), partial(_inspect, mesh))


def ticket_for(mesh: Mesh, folder: BoundFolder) -> Ticket:
    """A ticket with an address that this client can reach.

    Raises:
        VolumeFailed: no node serves the folder now.
    """
    problem = f"the folder {folder} cannot be reached, because no node of {folder.server} answers"
    server = server_of(folder.place, mesh.living())
    for member in server.nodes(mesh.living()):
        with suppress(MeshflowError), closing(mesh.dial(mesh.destination_of(member))) as link:
            answer = ask(link, lambda number: ticket_request(number, folder, server), _ANSWER_S)
            if isinstance(answer, FolderAnswer) and answer.ticket is not None:
                return _reachable(mesh, member, answer.ticket._replace(host=parse_address(link.address).host))
            if isinstance(answer, FolderAnswer):
                problem = refusal(folder, answer)
    raise VolumeFailed(problem)


def _reachable(mesh: Mesh, member: Member, ticket: Ticket) -> Ticket:
    """The ticket itself if its port can be reached. Otherwise one for a stream over the node's own port."""
    if member.build < FIRST_BUILD_WITH_STREAMS:
        address = parse_address(mesh.route.local_address(str(Address(ticket.host, ticket.port))))
        return ticket._replace(host=address.host, port=address.port)
    if not (mesh.route.is_remote or mesh.route.entry or member.via):
        with suppress(OSError), socket.create_connection((ticket.host, ticket.port), CONNECT_S):
            return ticket
    return _forward(mesh.start_loop(), member.id, ticket)


def _forward(loop: "ClientLoop", node: NodeId, ticket: Ticket) -> Ticket:
    """The loop carries the connection, and ends with it."""
    forwarded: Future[Ticket] = Future()

    def forward() -> None:
        try:
            forwarded.set_result(loop.transfers().streams.forward(node, ticket))
        except OSError as problem:
            forwarded.set_exception(VolumeFailed(f"no port can be opened for the files of a folder: {problem}"))
        loop.close_after_transfers()

    loop.soon(forward)
    return forwarded.result()


def _inspect(mesh: Mesh, host: str, wanted: Sequence[Dependency]) -> dict[Dependency, str]:
    return {each: each.state if state is None else state for each, state in ask_hosts(mesh, {host: wanted}).items()}


def folders_at(mesh: Mesh, path: str) -> Iterator[BoundFolder]:
    """The folders that other hosts have at this path, beginning with the nearest host.

    Raises:
        VolumeFailed: no host has answered.
    """
    nodes = {each.host: each for each in mesh.living() if not each.is_keeper}
    nearest = nodes.pop(mesh.nearest_host(), None)
    unseen = FolderIdentity(os.fsencode(path), "")
    ask_group = partial(mesh.ask_each, ask=lambda _, number: AskFolder(number, unseen))
    is_answered = nearest is None and not nodes
    for group in ([nearest] if nearest else [], [*nodes.values()][:_MAX_ASKED]):
        answers = ask_group(group) or ask_group(group)  # Silence of all is rather a break of the own connection.
        is_answered |= bool(answers)
        for answer in answers.values():
            if isinstance(answer, FolderAnswer) and answer.own is not None:
                yield BoundFolder(answer.own, answer.own.host)
    if not is_answered:
        raise VolumeFailed(f"no host answered the request for the folder {path}; check the connection, and try again")
