"""Opens links to the servers of folders. The backend and its cipher are only imported when a link is needed."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from meshflow.protocol.folders import BoundFolder, Ticket

if TYPE_CHECKING:
    from meshflow.volumes.server_link import ServerLink


def link_opener(ticket: Callable[[BoundFolder], Ticket]) -> "Callable[[BoundFolder], ServerLink]":
    """The function for `FolderAccess.open_link`. `ticket` raises VolumeFailed if no node serves the folder."""

    def open_link(folder: BoundFolder) -> "ServerLink":
        from meshflow.volumes.server_link import ServerLink

        return ServerLink(folder, ticket)

    return open_link
