"""Opens the file of a `FileRef` in any process. A client that lacks the file gets it from a host of its mesh.

The reference has the checksum of the file, so it does not matter whose folder the content comes from.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import BinaryIO, TypeVar

from meshflow.errors import MeshflowError
from meshflow.protocol.folders import folder_sources
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.places import folder_of
from meshflow.volumes.storage import Access, FileChanged, MissingFile, Storage, VolumeFailed
from meshflow.volumes.volume import Volume

T = TypeVar("T")


@contextmanager
def open_file(ref: FileRef) -> Iterator[BinaryIO]:
    """Open exactly this version of a file. Raises as `Storage.opened`."""
    with ExitStack() as stack:
        yield _from_any_host(ref.volume, lambda storage: stack.enter_context(storage.opened(ref)))


def size_of(ref: FileRef) -> int:
    """The size of the file with this key and checksum. Raises as `Storage.locate`."""
    return _from_any_host(ref.volume, lambda storage: storage.locate(ref)[1].size)


def _from_any_host(volume: Volume, read: Callable[[Storage], T]) -> T:
    try:
        return read(Storage(volume))
    except (MissingFile, FileChanged, VolumeFailed):
        if (served := _from_server(volume, read)) is None:
            raise
        return served


def _from_server(volume: Volume, read: Callable[[Storage], T]) -> T | None:
    if not (path := folder_of(volume)) or not folder_sources:
        return None
    from meshflow.volumes.served_storage import ServedStorage  # They import the cipher.
    from meshflow.volumes.server_link import ServerLink

    for source in [*folder_sources]:
        with suppress(MeshflowError):
            for folder in source._folders_at(path):
                with suppress(MeshflowError), closing(ServerLink(folder, source._folder_ticket)) as link:
                    return read(ServedStorage(volume, Access.READ, link))
    return None
