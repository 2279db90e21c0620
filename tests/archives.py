"""Unpacks tar files on every supported Python."""

import tarfile
from pathlib import Path


def unpack(archive: Path, folder: Path) -> None:
    """Before 3.11.4, as in Debian 12, Python has no filters. From 3.12 on, it warns if none is set."""
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(folder)
