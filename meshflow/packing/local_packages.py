"""Adds the local packages of declared environments (`environments/local_packages.py`) to the snapshot of a run."""

import logging
import os
import re
from collections.abc import Iterable
from dataclasses import replace
from types import ModuleType

from meshflow.protocol.environment import Environment, local_entries
from meshflow.sources.command_roots import command_root_numbers
from meshflow.sources.importer import Origin, origin_of_snapshot
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.snapshot_builder import take_snapshot, with_files

_log = logging.getLogger(__name__)

_FIRST_ROOT = "0/"
_METADATA = re.compile(r"(\d+)/([^/-]+)-[^/]*\.dist-info/METADATA")
_REQUIREMENT = re.compile(r"^([\w.-]+)(?:\[.*?\])? *(?:==|@)", re.MULTILINE)


def with_local_packages(
    snapshot: Snapshot | None, origin: Origin, environments: Iterable[Environment]
) -> tuple[Snapshot | None, Origin]:
    """The snapshot with the present files of these packages, and its origin."""
    environments = [*environments]
    if snapshot is not None:
        _warn_of_hidden_releases(snapshot, environments)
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


def _warn_of_hidden_releases(snapshot: Snapshot, environments: Iterable[Environment]) -> None:
    """Tasks import the snapshot before the packages of their environment."""
    of_commands = command_root_numbers(snapshot.roots)
    metadata = filter(None, map(_METADATA.fullmatch, snapshot.paths))
    editable = {_normalized(found[2]) for found in metadata if int(found[1]) not in of_commands}
    for each in environments if editable else ():
        if names := sorted(editable.intersection(map(_normalized, _REQUIREMENT.findall(each.lock)))):
            _log.warning(
                "environment %s installs %s, but tasks import your editable version, which comes with the run; to use "
                "the installed one, submit from a Python without the editable version",
                each.name,
                ", ".join(names),
            )


def _normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()
