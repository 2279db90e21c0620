"""The files of Dask's tasks. A node runs such a task only if it sees them as the program does.

A node may lack a file or have an older copy of it, and a writer would leave its files on the disks of the nodes. So the
tasks of Dask's and xarray's readers and writers carry *stamps*: files that the node compares first.
"""

import os
import re
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from types import FunctionType, ModuleType
from typing import Any

from meshflow.client.dask_task import Stamps, stamps_of
from meshflow.pickling.arrays import ZARR_FILES, zarr_folder
from meshflow.pickling.pickler import is_by_reference, visit
from meshflow.pickling.random_streams import captured_values

_READERS = ("OpenFile", "ParquetFunctionWrapper", "FragmentWrapper", "CachingFileManager")
"""The program has read the beginning of their files, and has made the graph for this content."""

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
        """Those of the files that a task reads, also in the `data` of its graph."""
        stamps = stamps_of(_Search(task).read)
        for key, value in data.items():
            if key not in self._of_data:
                self._of_data[key] = stamps_of(_Search(value).read)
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
        return stamps_of([os.path.join(folder, os.path.basename(file.name))])


def missed_file(error: BaseException) -> str:
    """The file of this host that a task on a node could not find; empty: its error is another one."""
    if not isinstance(error, FileNotFoundError):
        return ""
    named = [error.filename] if error.filename else map("".join, _PATH_IN_TEXT.findall(str(error)))
    return next((os.fsdecode(path) for path in named if os.path.exists(path)), "")


class _Search:
    """Finds the places of files in a value, wherever they are nested."""

    def __init__(self, value: object) -> None:
        self.folders: set[str | None] = set()
        """Those of Zarr stores, open files and Parquet writers; None: a service that every host reaches."""
        self._stores: set[str] = set()
        self._paths: set[str] = set()
        self._has_reader = False
        self._functions: set[FunctionType] = set()
        self._search(value)

    @property
    def read(self) -> list[str]:
        """The files that show whether a host has the same input."""
        of_stores = [os.path.join(folder, name) for folder in self._stores for name in ZARR_FILES]
        return [*of_stores, *filter(os.path.isfile, self._paths if self._has_reader else ())]

    def _search(self, value: object) -> None:
        with suppress(Exception):  # Such a task is not sent to a node.
            visit(value, self._note)

    def _note(self, part: Any) -> bool:
        """Returns whether nothing is to be found inside this part."""
        kind = type(part)
        self._has_reader |= kind.__name__ in _READERS
        if kind is str and part.startswith("/"):
            self._paths.add(part)
        elif kind is FunctionType and part not in self._functions and not is_by_reference(part):
            self._functions.add(part)
            for each in (*captured_values(part), *map(part.__globals__.get, part.__code__.co_names)):
                self._search(each)
        elif folder := zarr_folder(part):
            self._stores.add(folder)
            self.folders.add(folder)
        elif kind.__name__ in ("OpenFile", "ToParquetFunctionWrapper", "FsspecStore") and hasattr(part, "fs"):
            if "file" in part.fs.protocol:
                self._paths.add(part.path)
                self.folders.add(os.path.dirname(part.path) if kind.__name__ == "OpenFile" else part.path)
            elif getattr(part.fs, "async_impl", False) and not hasattr(part.fs, "sync_fs"):  # As S3 and HTTP.
                self.folders.add(None)
        else:
            is_plain = isinstance(part, FunctionType | ModuleType | type | bytes | str)
            return is_plain or str(kind.__module__).startswith("pandas")
        return True
