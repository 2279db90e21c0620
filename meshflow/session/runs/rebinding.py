"""Tells the nodes that another host now has a folder (`node/folder_claims.py`)."""

import logging
import os

from meshflow.errors import StoreUnavailable, UsageError
from meshflow.protocol.catalog import SCHEDULES
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    FolderAnswer,
    FolderIdentity,
    rebind_command,
    serving_nodes,
)
from meshflow.protocol.member import HostPath
from meshflow.protocol.requests import ListRuns
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.stored_folders import stored_folders

_SEARCHED_COUNT = 200
"""So many of the newest open runs, and of the newest ended runs, are searched for their folders."""

_log = logging.getLogger(__name__)


def rebind_folder(mesh: Mesh, path: str, former: str, host: str | None) -> BoundFolder | None:
    """Bind the folder of the `former` host to the same path on `host`; None: the nearest host. Returns the new folder;
    None: nothing is known to use it.

    Raises:
        UsageError: the former host is up or is not the one that is waited for, or the new host cannot take its place.
    """
    mesh.connect()
    host = host or mesh.nearest_host()
    if former != host and any(each.host == former and not each.is_keeper for each in mesh.living()):
        raise UsageError(f"{former} still has a node, which serves its folders; stop that node first")
    nodes = [each for each in mesh.living() if each.folder_claims]
    servers = [each for each in nodes if each.host == host]
    if not servers:
        hosts = ", ".join(sorted({each.host for each in nodes})) or "none"
        raise UsageError(f"{host} has no permanent node of this version; the hosts with such a node are: {hosts}")
    server = servers[0]
    unseen = FolderIdentity(os.fsencode(path), former)
    found = mesh.ask_each([server], lambda _, number: AskFolder(number, unseen)).get(server.id)
    if not isinstance(found, FolderAnswer) or found.own is None:
        raise UsageError(f"{host} does not find the folder {path}; restore it there, or name another host with --to")
    if found.own.is_empty:
        _log.warning("%s is empty on %s; runs that had files there wait until these are restored", path, host)
    is_used = _check_use(mesh, BoundFolder(unseen, former).place)
    answers = mesh.ask_each(nodes, lambda _, number: AskFolder(number, unseen, server=former, new_server=server.host))
    answer = answers.get(server.id)
    if not isinstance(answer, FolderAnswer):
        raise UsageError(f"node {server.name} does not answer; try again")
    if answer.problem:
        _log.warning("node %s will forget this when it ends: %s", server.name, answer.problem)
    return BoundFolder(found.own, host) if is_used else None


def _check_use(mesh: Mesh, place: HostPath) -> bool:
    """Whether anything is bound to this folder. Warns of the folders at its path that will still be waited for.

    Raises:
        UsageError: only such other folders are in use.
    """
    try:
        needed = _places_of_schedules(mesh) | _places_of_runs(mesh, is_open=True)
        is_used = any(map(place.contains, needed)) or any(map(place.contains, _places_of_runs(mesh, is_open=False)))
    except StoreUnavailable:
        _log.warning("the store does not answer, so it is unknown whether anything is bound to %s", place)
        return False
    awaited = [each for each in sorted(needed) if not place.contains(each) and not serving_nodes(each, mesh.living())]
    related = [each for each in awaited if HostPath(each.host, place.path).contains(each)]
    sentences = [] if is_used else [f"no schedule or recent run is bound to {place}"]
    sentences += [
        f"runs or schedules are bound to {each}, which has no node (to replace it: {rebind_command(each)})"
        for each in _outermost(related if related or is_used else awaited)
    ]
    if related and not is_used:
        raise UsageError("; ".join(sentences))
    for sentence in sentences:
        _log.warning("%s", sentence)
    return is_used


def _outermost(places: list[HostPath]) -> list[HostPath]:
    return [each for each in places if not any(other != each and other.contains(each) for other in places)]


def _places_of_schedules(mesh: Mesh) -> set[HostPath]:
    entries = SCHEDULES.read(mesh.perform([SCHEDULES.all()])[0])
    watches = [each.value.schedule.watch for each in entries]
    watched = {HostPath(each.host, each.folder) for each in watches if each is not None}
    return watched | {folder.place for folder in stored_folders(mesh, [each.id for each in entries])}


def _places_of_runs(mesh: Mesh, *, is_open: bool) -> set[HostPath]:
    (records,) = mesh.perform([ListRuns(is_open=is_open, workflows_only=True, limit=_SEARCHED_COUNT)])
    runs = [each.run for each in records] if isinstance(records, tuple) else []
    return {folder.place for folder in stored_folders(mesh, runs)}
