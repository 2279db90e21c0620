"""Compares the code that a schedule has saved with the files from which it was taken.

Only the files of this host are compared. A file that is missing here says nothing, because the host may lack the
project.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress

from meshflow.core.upkeep.code import DIGESTS
from meshflow.ids import RunId, short_digest
from meshflow.protocol import wire
from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.requests import GetBlob, PutBlob
from meshflow.session.connection.mesh import Mesh
from meshflow.sources.snapshot import Snapshot, unpack_digests

SAVED_FILES = "code/files"
"""The key of a schedule's blob with the original path and the digest of each saved file."""

_SCRIPT_ROOT = "0/"
"""The paths in a snapshot begin with this if they are in the folder of the script."""


def saved_files(snapshot: Snapshot | None) -> dict[str, str]:
    """The digest of each file of a snapshot, by its original path."""
    return {} if snapshot is None else {path: snapshot.digests[inside] for inside, path in snapshot.paths.items()}


def note_saved_files(schedule: RunId, snapshot: Snapshot | None) -> PutBlob:
    """The request that stores what `outdated_code` compares."""
    pairs = [[os.fsencode(path), digest] for path, digest in saved_files(snapshot).items()]
    return PutBlob(schedule, SAVED_FILES, wire.encode_value(pairs))


def edited_files(digests: Mapping[str, str]) -> tuple[str, ...]:
    """The sorted paths of those files that have another digest now."""
    edited = []
    for path, digest in digests.items():
        with suppress(OSError), open(path, "rb") as file:
            if short_digest(file.read()) != digest:
                edited.append(path)
    return tuple(sorted(edited))


def outdated_code(mesh: Mesh, entry: Entry[Recurring]) -> tuple[str, ...]:
    """The files that were edited since a schedule has saved them."""
    (blob,) = mesh.perform([GetBlob(entry.id, SAVED_FILES)])
    if not isinstance(blob, bytes):
        return edited_files(_files_beside_script(mesh, entry.value))
    pairs = wire.decode_value(blob)
    assert isinstance(pairs, list), type(pairs)
    return edited_files({os.fsdecode(path): digest for path, digest in pairs})


def _files_beside_script(mesh: Mesh, schedule: Recurring) -> dict[str, str]:
    """For a schedule of an earlier version, the original paths of the other files are only in a pickle."""
    if not schedule.snapshot or not schedule.source:
        return {}
    (blob,) = mesh.perform([GetBlob(RunId(schedule.snapshot), DIGESTS)])
    digests = unpack_digests(blob) if isinstance(blob, bytes) else {}
    folder = os.path.dirname(schedule.source)
    return {
        os.path.join(folder, inside.removeprefix(_SCRIPT_ROOT)): digest
        for inside, digest in digests.items()
        if inside.startswith(_SCRIPT_ROOT)
    }


def file_names(paths: Sequence[str], folder: str, max_count: int = 3) -> list[str]:
    """Some of the paths for a message. Those in the folder are relative."""
    names = [path.removeprefix(os.path.join(folder, "")) for path in paths[:max_count]]
    return names if len(paths) <= max_count else [*names, f"other files ({len(paths) - max_count})"]
