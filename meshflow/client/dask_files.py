"""The files of Dask's tasks. A node runs such a task only if it sees them as the program does.

Most readers raise an error for a missing file. But Zarr takes missing chunks for empty ones, and a writer would leave
its files on the disks of the nodes. So these tasks carry *stamps*: files that the node compares first.
"""

import errno
import os
import re
import sys
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from types import FunctionType
from typing import Any

from meshflow.pickling.pickler import visit

Stamps = dict[str, tuple[int, int]]
"""The size and time of files."""

_ZARR_FILES = ("zarr.json", ".zarray", ".zgroup")

_PATH_IN_TEXT = re.compile(r"'([^']+)'|(/[^\s']+)")


class Files:
    """The stamps for one computation. Use it in a `with` block, whose end removes the files that it has made."""

    def __init__(self) -> None:
        self._made = ExitStack()
        self._probes: dict[str | None, Stamps | None] = {}
        self._of_data: dict[Any, Stamps] = {}

    def __enter__(self) -> "Files":
        return self

    def __exit__(self, *exception: object) -> None:
        with suppress(OSError):  # A task has removed the folder.
            self._made.close()

    def of_reader(self, task: object, data: Mapping[Any, object]) -> Stamps:
        """Those of the Zarr stores that a task has, also in the `data` of its graph."""
        if "zarr" not in sys.modules:
            return {}
        stamps = _zarr_stamps(task)
        for key, value in data.items():
            if key not in self._of_data:
                self._of_data[key] = _zarr_stamps(value)
            stamps |= self._of_data[key]
        return stamps

    def of_writer(self, task: Any, data: Mapping[Any, object]) -> Stamps | None:
        """A new file in the folder into which a task writes; None: only the program can run it."""
        folders = _Search([task, *data.values()]).folders
        if len(folders) != 1 or task.kwargs.get("lock"):
            return None
        (folder,) = folders
        if folder not in self._probes:
            self._probes[folder] = {} if folder is None else self._probe(folder)
        return self._probes[folder]

    def _probe(self, folder: str) -> Stamps | None:
        try:
            file = self._made.enter_context(tempfile.NamedTemporaryFile(prefix=".meshflow-", dir=folder))  # noqa: SIM115
        except OSError:
            return None
        return _stamps([os.path.join(folder, os.path.basename(file.name))])


def compare(stamps: Stamps) -> None:
    """Raises FileNotFoundError: this host does not have one of these files."""
    here = _stamps(stamps)
    for path in stamps:
        if here.get(path) != stamps[path]:
            raise FileNotFoundError(errno.ENOENT, "This host does not have the file of the program", path)


def missed_file(error: BaseException) -> str:
    """The file of this host that a task on a node could not find; empty: its error is another one."""
    if not isinstance(error, FileNotFoundError):
        return ""
    named = [error.filename] if error.filename else map("".join, _PATH_IN_TEXT.findall(str(error)))
    return next((os.fsdecode(path) for path in named if os.path.exists(path)), "")


def _stamps(paths: Iterable[str]) -> Stamps:
    stamps: Stamps = {}
    for path in paths:
        with suppress(OSError):
            status = os.stat(path)
            stamps[path] = status.st_size, int(status.st_mtime)  # Some file systems have whole seconds.
    return stamps


def _zarr_stamps(value: object) -> Stamps:
    return _stamps(os.path.join(folder, name) for folder in _Search(value).stores for name in _ZARR_FILES)


class _Search:
    """Finds the places of files in a value, wherever they are nested."""

    def __init__(self, value: object) -> None:
        self.stores: set[str] = set()
        """The folders of Zarr stores."""
        self.folders: set[str | None] = set()
        """These, and those of open files and Parquet writers; None: a service that every host reaches."""
        with suppress(Exception):  # Such a task is not sent to a node.
            visit(value, self._note)

    def _note(self, part: Any) -> bool:
        """Returns whether nothing is to be found inside this part."""
        kind = type(part)
        if kind.__name__ in ("LocalStore", "DirectoryStore") and kind.__module__.startswith("zarr."):
            self.stores.add(folder := os.fspath(getattr(part, "root", None) or part.path))
            self.folders.add(folder)
        elif kind.__name__ in ("OpenFile", "ToParquetFunctionWrapper", "FsspecStore") and hasattr(part, "fs"):
            if "file" in part.fs.protocol:
                self.folders.add(os.path.dirname(part.path) if kind.__name__ == "OpenFile" else part.path)
                self.stores.update([part.path] if kind.__name__ == "FsspecStore" else ())
            elif getattr(part.fs, "async_impl", False) and not hasattr(part.fs, "sync_fs"):  # As S3 and HTTP.
                self.folders.add(None)
        else:
            return isinstance(part, FunctionType | type | bytes | str) or kind.__module__.startswith("pandas")
        return True
