"""Tells the nodes that another host now has a folder (`node/folder_claims.py`)."""

import logging
import os

from meshflow.errors import UsageError
from meshflow.protocol.folders import AskFolder, BoundFolder, FolderAnswer, FolderIdentity
from meshflow.session.connection.mesh import Mesh

_log = logging.getLogger(__name__)


def rebind_folder(mesh: Mesh, path: str, former: str, host: str | None) -> BoundFolder:
    """Bind the folder of the `former` host to the same path on `host`; None: the nearest host. Returns the new folder.

    Raises:
        UsageError: the former host is up, or the new host cannot take its place.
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
    answers = mesh.ask_each(nodes, lambda _, number: AskFolder(number, unseen, server=former, new_server=server.host))
    answer = answers.get(server.id)
    if not isinstance(answer, FolderAnswer):
        raise UsageError(f"node {server.name} does not answer; try again")
    if answer.problem:
        _log.warning("node %s will forget this when it ends: %s", server.name, answer.problem)
    return BoundFolder(found.own, host)
