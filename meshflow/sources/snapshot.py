"""The files of a run: its script, and everything that can be imported from beside it and from `libraries`.

A snapshot is taken when a workflow is submitted, and its name is computed from its content. It contains the modules and
packages of some folders, the *roots*; the folder of the script comes first. Packages include their data files. Other
data files beside the script, installed packages, environments and caches are not included. `snapshot_builder.py`
selects the files, and `importer.py` imports from them in task processes.

Invariant: equal names mean equal files under equal paths, wherever the roots are.
"""

import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields
from itertools import accumulate
from pathlib import Path

from meshflow.errors import MeshflowError
from meshflow.ids import short_digest
from meshflow.interpreter import outline
from meshflow.moved import stored_as
from meshflow.protocol import wire
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.sources.source_files import SUFFIXES, PinnedFile, absolute_name, read_file

NAME_BYTES = 12
"""The name is the id of a record in the store."""

MOVED = "//="
"""Separates a file or folder from its path in the snapshot, if these do not follow from a root. Such an entry stands
among the roots and contains no files, so that nodes of version 0.1.0 can import the module too."""


@stored_as("meshflow.models.snapshot")
@reads_older_fields()
@dataclass(frozen=True, slots=True)
class Snapshot:
    """The files, with their digests. Their content is read when it is stored."""

    name: str
    roots: tuple[str, ...]
    """The folders in which the files were found. Modules are imported from these folders."""
    digests: Mapping[str, str]
    """`{path: digest}`; paths begin with the number of the root."""
    packages: tuple[str, ...]
    """The top packages that have data files in them."""
    left_out: tuple[str, ...]
    """The paths of files that the script needs, or may need, but that were too large. A path with a slash at its end is
    a folder from which only imported modules were included."""
    paths: Mapping[str, str]
    """The original path of each file."""
    installed: tuple[tuple[str, str], ...] = ()
    """Other packages that the code imports, with the versions that they report, if they have been imported."""
    pinned: "Mapping[str, PinnedFile] | None" = None
    """Files that may have changed on disk, by their original paths."""
    imported: tuple[str, ...] | None = None
    """The paths of the script, and of the modules that it needs and that were imported when the snapshot was taken.
    None: it is from a stored schedule that lacks them."""
    foreign: tuple[str, ...] = ()
    """The top-level modules that the code imports anywhere, and that are not in it."""

    def relative_path(self, path: Path) -> str:
        """The path of a file in the snapshot; empty: it is not there."""
        return next((inside for inside, place in self.paths.items() if place == str(path)), "")

    def pack(self) -> tuple[bytes, bytes]:
        """All files, and their digests, as bytes for the store.

        Raises:
            SnapshotOutdated: a module has changed since the snapshot was taken.
        """
        content: dict[str, object] = {}
        pinned = self.pinned or {}
        for inside, path in self.paths.items():
            data, is_executable = b"", False
            with suppress(OSError):  # It is gone.
                data, is_executable = pinned[path].content if path in pinned else read_file(path)
            if path.endswith(SUFFIXES) and short_digest(data) != self.digests[inside]:
                raise SnapshotOutdated(path)
            content[inside] = [is_executable, data]  # If data is written all the time, any state is sufficient.
        return _pack_files(content), wire.encode_value(dict(self.digests))


@reads_older_fields()
@dataclass(frozen=True, slots=True)
class PackedSnapshot(Snapshot):
    """A snapshot that contains its files, so that the originals may change."""

    files: bytes = field(default=b"", repr=False)

    @classmethod
    def of(cls, snapshot: Snapshot) -> "PackedSnapshot":
        """Read the files of a snapshot. Raises as `Snapshot.pack`."""
        values = {each.name: getattr(snapshot, each.name) for each in fields(Snapshot) if each.name != "pinned"}
        return cls(**values, files=snapshot.pack()[0])

    def pack(self) -> tuple[bytes, bytes]:
        """All files, and their digests, as bytes for the store."""
        return self.files, wire.encode_value(dict(self.digests))


class SnapshotOutdated(MeshflowError):
    """A file has changed while the run was submitted."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} changes while the run is submitted; try again")


def unpack_files(files: bytes) -> Mapping[str, tuple[bool, bytes]]:
    """The files in the form of `Snapshot.pack`: whether each is a program, and its content."""
    found = wire.decode_value(zlib.decompress(files))
    assert isinstance(found, dict), type(found)
    return {path: (is_executable, data) for path, (is_executable, data) in found.items()}


def _pack_files(content: Mapping[str, object]) -> bytes:
    return zlib.compress(wire.encode_value(dict(content)), 1)


def with_present_modules(files: bytes, roots: Sequence[str]) -> tuple[bytes, list[str]]:
    """Packed files whose Python modules are as they are in the roots now, and the names of those that differ."""
    content, changed = {path: list(each) for path, each in unpack_files(files).items()}, []
    for path, entry in content.items():
        root, _, name = path.partition("/")
        if name.endswith(".py"):
            with suppress(OSError, ValueError, IndexError):  # It is gone, or does not follow from a root.
                if (data := Path(roots[int(root)].partition(MOVED)[0], name).read_bytes()) != entry[1]:
                    entry[1] = data
                    changed.append(name)
    return _pack_files(content), changed


def unpack_digests(data: bytes) -> dict[str, str]:
    """The digest of each file of a snapshot, by its path. `data` is the second result of `Snapshot.pack`."""
    found = wire.decode_value(data)
    assert isinstance(found, dict), type(found)
    return found


def imported_at_start(files: Mapping[str, bytes], script: str) -> list[str]:
    """The path of the script among these files, and those of the modules that it imports in any case."""
    places = {module_at(place): place for place in reversed([*files]) if place.endswith(".py")}
    found = [script]
    for place in found:
        for name in outline.of_text(files[place]).imported(only_top=True):
            for module in accumulate(absolute_name(name, place.partition("/")[2]).split("."), "{}.{}".format):
                inside = places.pop(module, script)
                if inside != script:
                    found.append(inside)
    return found


def module_at(place: str) -> str:
    """The name of the module at a path of a snapshot."""
    return place.partition("/")[2].partition(".")[0].removesuffix("/__init__").replace("/", ".")
