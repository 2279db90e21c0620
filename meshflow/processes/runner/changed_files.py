"""In a caller that has started again: whether the files of an ended call have changed (`core/run/call_files.py`).

The files that the call has read count, and its declared outputs. Other files that the call has written itself do not
count, even if it has read them: a repeated call would repeat its side effect on a log or a counter.
"""

import os
from collections.abc import Sequence

from meshflow.dependencies.check import ON_VOLUMES, first_change, own_view
from meshflow.dependencies.paths import CodeVersion, with_parents
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.task_calls import WRITTEN_KINDS
from meshflow.system import file_systems
from meshflow.volumes import run_folders
from meshflow.volumes.recorded_files import Volumes, path_of


def first_changed_file(files: Sequence[bytes]) -> str:
    """Why the end with these `CallEnd.files` no longer holds; empty: it does."""
    used = [(host, each, _path(each)) for host, own in map(dependencies.decode, files) for each in own]
    written = {path for _, each, path in used if each.kind in (*WRITTEN_KINDS, Kind.SAVED)}
    folders = {os.path.dirname(path) for path in written}
    trees = {parent for path in folders if os.path.isabs(path) for parent in with_parents(path)}
    exempt = {Kind.SAVED: set(), Kind.LISTED: folders, Kind.TREE: trees}
    look = Volumes().state_of
    view = own_view(CodeVersion.active())._replace(inputs=look, saved=look)
    view = run_folders.active.view(view) if run_folders.active else view
    checked = (
        each
        for host, each, path in used
        if path not in exempt.get(each.kind, written) and not _is_on_other_host(host, each, path)
    )
    return first_change(checked, view)


def _path(dependency: Dependency) -> str:
    """The key of a file whose volume is no folder. A temporary output is `WROTE`, with its volume."""
    if dependency.kind in ON_VOLUMES or (dependency.kind is Kind.WROTE and dependency.detail):
        return os.path.join(path_of(dependency._replace(kind=Kind.SAVED)), dependency.name)
    return dependency.name


def _is_on_other_host(host: str, dependency: Dependency, path: str) -> bool:
    """Whether this host cannot see a file that a task has used on `host`."""
    if host == os.uname().nodename or not os.path.isabs(path):
        return False
    if run_folders.active and run_folders.active.link_for(Dependency(Kind.READ, path)):
        return False
    place = path_of(dependency) if dependency.kind is Kind.INPUTS else path
    return not os.path.lexists(place) and file_systems.is_local(path)
