"""Which folder a folder volume means, and the messages by which other hosts reach it (`docs/internals/volumes.md`)."""

import os
from collections.abc import Iterator
from typing import NamedTuple, Protocol
from weakref import WeakSet

from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct

OPEN_FOLDER = "open_folder"
"""The action by which a task asks its node for a `Ticket`. The request goes to no run."""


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
    is_local: bool = True
    """Whether the folder is on a disk of `host`, and not on a network disk."""
    is_empty: bool = False
    marker: str = ""
    """The file to which `token` was appended, relative to the folder; empty: nothing was written."""
    offset: int = 0
    token: bytes = b""
    booted_at: float = 0.0
    """The start of the kernel by its wall clock. Containers on one kernel share this, even with their own `boot`."""


class BoundFolder(Struct, tag=164):
    """The folder that a path means throughout a run."""

    identity: FolderIdentity
    server: str
    """The host whose nodes serve the folder to the hosts that do not see it."""

    @property
    def path(self) -> str:
        """The path, without a slash at the end."""
        return os.fsdecode(self.identity.path)

    def is_served_by(self, member: Member) -> bool:
        """Whether this node may be asked for a ticket."""
        return member.host == self.server and not member.is_keeper

    def __str__(self) -> str:
        return f"{self.identity.path.decode(errors='replace')} on {self.server}"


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


def refusal(folder: BoundFolder, answer: FolderAnswer) -> str:
    """The error for an answer without a ticket."""
    if answer.problem:
        return f"the folder {folder} is not served: {answer.problem}"
    return (
        f"the folder {folder} is not there, or is not the one with which the run was submitted; see that its disk is "
        "mounted, and that the user of the node may read it"
    )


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
