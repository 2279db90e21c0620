"""Access to the files of a volume from this process.

Each part builds on those before it: `connection.py` opens and lists the volume, `file_states.py` knows the checksums of
its files, and `downloads.py` and `uploads.py` copy them. `old_versions.py` removes replaced files.
"""

from meshflow.volumes import run_folders
from meshflow.volumes.connection import Access
from meshflow.volumes.downloads import Downloads
from meshflow.volumes.errors import DiskFull, FileChanged, MissingFile, VolumeFailed
from meshflow.volumes.file_states import size_and_checksum
from meshflow.volumes.old_versions import OldVersions
from meshflow.volumes.places import folder_of
from meshflow.volumes.uploads import Draft, Uploads
from meshflow.volumes.volume import Volume

__all__ = ["Access", "DiskFull", "Draft", "FileChanged", "MissingFile", "Storage", "VolumeFailed", "size_and_checksum"]


class Storage(Downloads, Uploads, OldVersions):
    """The files of one volume. For a folder of the running work that this host does not see, it is a
    `ServedStorage`."""

    def __new__(cls, volume: Volume, *_: object) -> "Storage":
        """Choose the backend."""
        link = run_folders.link_to(folder_of(volume)) if cls is Storage else None
        return super().__new__(cls if link is None else link.backend)
