"""Adds the local packages of declared environments (`environments/local_packages.py`) to the snapshot of a run."""

import os
from collections.abc import Iterable
from dataclasses import replace
from types import ModuleType

from meshflow.protocol.environment import Environment, local_entries
from meshflow.sources.importer import Origin, origin_of_snapshot
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.snapshot_builder import take_snapshot, with_files

_FIRST_ROOT = "0/"


def with_local_packages(
    snapshot: Snapshot | None, origin: Origin, environments: Iterable[Environment]
) -> tuple[Snapshot | None, Origin]:
    """The snapshot with the present files of these packages, and its origin."""
    entries = sorted({entry for each in environments for entry in local_entries(each.lock)})
    if not entries:
        return snapshot, origin
    snapshot = snapshot or Snapshot("", (), {}, (), (), {}, imported=())
    for root, key in entries:
        name = key.removesuffix(".py")
        if not name.isidentifier() or not os.path.isdir(os.path.join(root, key)):
            snapshot = with_files(snapshot, [(root, key)])
            continue
        found = take_snapshot(None, [root], [ModuleType(name)], include_all=False)
        places = [place for place in found.paths if place.startswith(_FIRST_ROOT)]
        snapshot = replace(
            with_files(snapshot, [(root, place.removeprefix(_FIRST_ROOT)) for place in places]),
            packages=tuple(sorted({*snapshot.packages, *found.packages})),
            left_out=tuple(dict.fromkeys((*snapshot.left_out, *found.left_out))),
        )
    return snapshot, origin_of_snapshot(snapshot, origin.script, origin.file, origin.changes)
