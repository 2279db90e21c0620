"""Which folder a folder volume means, and the messages by which other hosts reach it (`docs/internals/volumes.md`)."""

import os
from collections.abc import Collection, Iterable, Iterator
from enum import IntEnum
from typing import NamedTuple, Protocol
from weakref import WeakSet

from meshflow.protocol.member import HostPath, Member, is_client_name
from meshflow.protocol.structs import Struct

OPEN_FOLDER = "open_folder"
"""The action by which a task asks its node for a `Ticket`. The request goes to no run."""

FIND_SERVER = "find_server"
"""The same for the `Server` of a folder."""

FIRST_BUILD_WITH_CLIENT_FOLDERS = 11


class FolderIdentity(Struct, tag=163):
    """What one host has seen of a folder. With this, any process can tell whether it sees the very same folder."""

    path: bytes
    host: str
    boot: str = ""
    """The running kernel. Empty: nobody has seen the folder, which is whatever `host` has at this path."""
    mount_namespace: int = 0
    device: int = 0
    inode: int = 0
    changed_ns: int = 0
    """The last change of the folder. With a marker, the time of the token."""
    is_local: bool = True
    """Whether the folder is on a disk of `host`, and not on a network disk."""
    is_empty: bool = False
    marker: str = ""
    """The file to which `token` was appended, relative to the folder; empty: nothing was written."""
    offset: int = 0
    token: bytes = b""
    booted_at: float = 0.0
    """The start of the kernel by its wall clock. Containers on one kernel share this, even with their own `boot`."""

    @property
    def is_of_client(self) -> bool:
        """Whether the folder is on the computer of a client, and no node sees it."""
        return is_client_name(self.host)


class BoundFolder(Struct, tag=164):
    """The folder that a path means throughout a run."""

    identity: FolderIdentity
    server: str
    """The host whose nodes serve the folder to the hosts that do not see it."""

    @property
    def path(self) -> str:
        """The path, without a slash at the end."""
        return os.fsdecode(self.identity.path)

    @property
    def place(self) -> HostPath:
        """The server and the path, as texts that can be sent."""
        return HostPath(self.server, self.identity.path.decode(errors="replace"))

    def __str__(self) -> str:
        return str(self.place)


class Claim(IntEnum):
    """Why a host may use its own folder in place of the very folder to which a run was bound."""

    NONE = 0
    INHERITED = 1
    """The host is the server of the folder, or its successor."""
    CHOSEN = 2
    """A user has said so."""


class Server(NamedTuple):
    """The host that serves a folder now."""

    host: str
    claim: Claim = Claim.NONE
    relayed: HostPath | None = None
    """The folder, if the host is a client."""

    def nodes(self, members: Iterable[Member]) -> list[Member]:
        """The members that may be asked for a ticket."""
        if self.relayed is not None:
            return [each for each in members if self.relayed in each.client_folders]
        return [each for each in members if each.host == self.host and not each.is_keeper]


def bound_server(place: HostPath) -> Server:
    """The host to which a folder was bound."""
    return Server(place.host, relayed=place if place.is_of_client else None)


def server_of(place: HostPath, living: Collection[Member]) -> Server:
    """The host to which a folder was bound; or, while that host has no node, the one host with the best claim."""
    bound = bound_server(place)
    if nodes := bound.nodes(living):
        if place.is_of_client:
            return bound
        views = {each.folder_claims.view for each in nodes if each.folder_claims}  # Two hosts may have one name.
        return Server(place.host, max(_claim_of(each, place) for each in nodes)) if len(views) == 1 else bound
    for claim in (Claim.CHOSEN, Claim.INHERITED):
        if claimants := [each for each in living if _claim_of(each, place) is claim]:
            is_missing = any(place in each.folder_claims.missing for each in claimants if each.folder_claims)
            hosts = {each.host for each in claimants}
            return Server(hosts.pop(), claim) if len(hosts) == 1 and not is_missing else bound
    return bound


def serving_nodes(place: HostPath, living: Collection[Member]) -> list[Member]:
    """The nodes of `server_of`."""
    return server_of(place, living).nodes(living)


def possible_relays(members: Iterable[Member]) -> list[Member]:
    """The nodes through which a client can serve a folder."""
    return [each for each in members if each.build >= FIRST_BUILD_WITH_CLIENT_FOLDERS and not each.is_keeper]


def _claim_of(member: Member, place: HostPath) -> Claim:
    claims = member.folder_claims
    if claims is None:
        return Claim.NONE
    if any(each.contains(place) for each in claims.rebound):
        return Claim.CHOSEN
    is_successor = not place.is_of_client and (claims.is_only_host or place.host in claims.names)
    return Claim.INHERITED if is_successor else Claim.NONE


def rebind_command(place: HostPath) -> str:
    """The command that binds a folder to the host on which the command is typed."""
    import shlex  # Task processes do not need it.

    return shlex.join(["meshflow", "rebind", place.path, "--from", place.host])


class Ticket(NamedTuple):
    """Admits one connection to a file server."""

    host: str
    port: int
    secret: bytes
    key: bytes
    """The key of the encryption."""


class AskFolder(Struct, tag=56):
    """To a node: look at this folder. Answered by FolderAnswer, unless the disk hangs."""

    number: int
    identity: FolderIdentity
    wants_ticket: bool = False
    may_mark: bool = False
    """Whether the node may write a marker for `FolderAnswer.own`."""
    server: str = ""
    """The host to which the folder was bound."""
    claim: Claim = Claim.NONE
    new_server: str = ""
    """Not empty: do not look, but note that a user has bound the folder to this host."""


def ticket_request(number: int, folder: BoundFolder, server: Server) -> AskFolder:
    """The request for a ticket, to a node of `server`."""
    return AskFolder(number, folder.identity, wants_ticket=True, server=folder.server, claim=server.claim)


class FolderAnswer(Struct, tag=57):
    """What a node has at the path of an AskFolder."""

    number: int
    is_same: bool = False
    own: FolderIdentity | None = None
    """The folder that the node has there. None: it has no folder, or a ticket was asked for."""
    ticket: Ticket | None = None
    """Only for the same folder. The asker fills in the address at which it reaches the node."""
    problem: str = ""
    """Why the node cannot serve any folder."""


class OfferFolders(Struct, tag=217):
    """From a client to one node, once a second: the client answers an AskFolder for these folders."""

    places: tuple[HostPath, ...]
    """Empty: the client leaves."""


def refusal(folder: BoundFolder, answer: FolderAnswer) -> str:
    """The error for an answer without a ticket."""
    if answer.problem:
        return f"the folder {folder} is not served: {answer.problem}"
    return (
        f"the folder {folder} is not there, or is not the one with which the run was submitted; see that its disk is "
        "mounted, and that the user of the node may read it; if you have replaced the folder, type on that host: "
        + rebind_command(folder.place)
    )


class ServerRequest(Struct):
    """A line from a node to its file server."""

    asker: str
    ask: AskFolder
    upstream: Ticket | None = None
    """For the folder of a client: the ticket of the connection to which the server passes the requests on."""


class ServerReport(Struct):
    """A line from a file server to its node."""

    connection_count: int
    asker: str = ""
    answer: FolderAnswer | None = None


class FolderSource(Protocol):
    """A client through which its process can read the folders of other hosts."""

    def _folders_at(self, path: str) -> Iterator[BoundFolder]: ...

    def _folder_ticket(self, folder: BoundFolder) -> Ticket: ...


folder_sources: "WeakSet[FolderSource]" = WeakSet()
"""The open clients of this process (`volumes/file_access.py`)."""
