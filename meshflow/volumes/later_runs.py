"""Warns if a run replaces outputs that a later run may have written (`docs/internals/volumes.md#overlapping-runs`).

The step does not fail, because runs that overlap on purpose may share outputs. A client that serves its folder refuses
instead (`client_session.py`).
"""

import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from meshflow.errors import WorkflowError
from meshflow.volumes import run_folders
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import format_keys
from meshflow.volumes.places import folder_of

if TYPE_CHECKING:
    from meshflow.volumes.uploads import Uploads

_log = logging.getLogger(__name__)


@contextmanager
def replacing(storage: "Uploads", refs: Iterable[FileRef]) -> Iterator[None]:
    """For a block that puts these files under their keys."""
    newer = _newer_files(storage, [*refs])
    yield
    with suppress(WorkflowError):  # Another process may replace them at the same time.
        if replaced := [ref.key for ref in newer if storage.checksum(ref.key) == ref.sha256]:
            _log.warning(
                "this run has replaced %s, which a later run may have written, so the folder may now have outdated "
                "results; to get the newer ones, start the later run again when this one has ended",
                format_keys(replaced, 3),
            )


def _newer_files(storage: "Uploads", refs: list[FileRef]) -> list[FileRef]:
    """If the folder has a later token: the files whose keys have got another content since the token of this run."""
    active = run_folders.active
    identity = active.identity_of(folder_of(storage.volume)) if active is not None and refs else None
    if identity is None or not identity.marker or identity.is_of_client:
        return []
    with suppress(WorkflowError):  # The block reports the problems of the volume.
        own_marker = FileRef(storage.volume, identity.marker, "", identity.offset + len(identity.token), "")
        if not storage.has_size(own_marker):
            newer = [ref for ref in refs if storage.changed_ns(ref.key) > identity.changed_ns]
            return [ref for ref in newer if storage.checksum(ref.key) != ref.sha256]
    return []
