"""Volumes, which are folders, buckets and other storage that nodes share, and the files on them.

A step that declares `inputs` and `outputs` works in a new folder. `staging.py` copies its inputs there, and copies its
outputs to the volume. Functions store single values with `save_file` and `load_file`. In both cases a `FileRef`
identifies the file, and can be passed between tasks like any other value.

*Repeated tasks.* A task may run twice, and the later attempt may end first. So when a file is replaced, the old one
stays on the volume under its checksum (`uploads.py`). Each task gets exactly the version that its `FileRef` identifies.

Only processes that access a volume need the extra `volumes`. Names are imported on first use, because most steps have
no files.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from meshflow.tasks.file_finder import find_files
    from meshflow.tasks.output_marks import directory, optional, temp
    from meshflow.tasks.sheet_reader import read_rows
    from meshflow.volumes.errors import FileChanged, MissingFile, VolumeFailed
    from meshflow.volumes.file_ref import FileRef
    from meshflow.volumes.file_types import FileType, UnknownFileType, register_file_type
    from meshflow.volumes.files import load_file, save_file
    from meshflow.volumes.keys import BadKey
    from meshflow.volumes.volume import BadVolume, Volume

__all__ = [
    "BadKey",
    "BadVolume",
    "FileChanged",
    "FileRef",
    "FileType",
    "MissingFile",
    "UnknownFileType",
    "Volume",
    "VolumeFailed",
    "directory",
    "find_files",
    "load_file",
    "optional",
    "read_rows",
    "register_file_type",
    "save_file",
    "temp",
]

_MODULES = {
    "BadKey": ".keys",
    "BadVolume": ".volume",
    "FileChanged": ".errors",
    "FileRef": ".file_ref",
    "FileType": ".file_types",
    "MissingFile": ".errors",
    "UnknownFileType": ".file_types",
    "Volume": ".volume",
    "VolumeFailed": ".errors",
    "directory": "..tasks.output_marks",
    "find_files": "..tasks.file_finder",
    "load_file": ".files",
    "optional": "..tasks.output_marks",
    "read_rows": "..tasks.sheet_reader",
    "register_file_type": ".file_types",
    "save_file": ".files",
    "temp": "..tasks.output_marks",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value: object = getattr(import_module(_MODULES[name], __name__), name)
    globals()[name] = value
    return value
