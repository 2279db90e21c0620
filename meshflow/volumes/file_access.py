"""Opens the file of a `FileRef` in any process. A client that lacks the file gets it from a host of its mesh.

The reference has the checksum of the file, so it does not matter whose folder the content comes from.
"""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import BinaryIO

from meshflow.errors import MeshflowError
from meshflow.protocol.folders import folder_sources
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.places import folder_of
from meshflow.volumes.storage import Access, FileChanged, MissingFile, Storage, VolumeFailed


@contextmanager
def open_file(ref: FileRef) -> Iterator[BinaryIO]:
    """Open exactly this version of a file. Raises as `Storage.opened`."""
    with ExitStack() as stack:
        try:
            file = stack.enter_context(Storage(ref.volume).opened(ref))
        except (MissingFile, FileChanged, VolumeFailed):
            if (served := _open_served(ref, stack)) is None:
                raise
            file = served
        yield file


def _open_served(ref: FileRef, stack: ExitStack) -> BinaryIO | None:
    if not (path := folder_of(ref.volume)) or not folder_sources:
        return None
    from meshflow.volumes.served_storage import ServedStorage  # They import the cipher.
    from meshflow.volumes.server_link import ServerLink

    for source in [*folder_sources]:
        with suppress(MeshflowError):
            for folder in source._folders_at(path):
                with suppress(MeshflowError), closing(ServerLink(folder, source._folder_ticket)) as link:
                    return stack.enter_context(ServedStorage(ref.volume, Access.READ, link).opened(ref))
    return None
