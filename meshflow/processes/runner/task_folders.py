"""In a task process: the folders of the running job (`volumes/run_folders.py`)."""

import sys
import time
from contextlib import suppress
from functools import partial

from meshflow.attempts.attempt import TaskAttempt
from meshflow.errors import MeshflowError
from meshflow.processes.runner.node_link import NodeLink
from meshflow.protocol.dependencies import decode
from meshflow.protocol.folders import FIND_SERVER, OPEN_FOLDER, BoundFolder, Server, Ticket
from meshflow.protocol.outcomes import PLAIN, Note, Outcome, Topic
from meshflow.protocol.structs import from_line, to_line
from meshflow.volumes import run_folders
from meshflow.volumes.errors import VolumeFailed
from meshflow.volumes.link_opener import link_opener
from meshflow.volumes.run_folders import FolderAccess, RunFolders

_REUSE_S = 2.0
"""Jobs that follow each other share a connection for this time. A draining server waits for its connections."""


class _ServerAway(Exception):
    pass


def begin_job(folders: tuple[BoundFolder, ...], node: NodeLink) -> None:
    """Make the folders of a job the active ones."""
    if run_folders.active is not None and run_folders.active.folders == folders:
        run_folders.active.look_again()
        return
    if run_folders.active is not None:
        run_folders.active.close()
    access = FolderAccess(link_opener(partial(_await_ticket, node)), find_server=partial(_find_server, node))
    run_folders.active = RunFolders(folders, access) if folders else None


def end_job(node: NodeLink) -> None:
    """Close the connections, unless the next job may use them."""
    active = run_folders.active
    if active is not None and (links := active.links):
        is_recent = all(time.monotonic() - link.connected_at < _REUSE_S for link in links)
        if not (is_recent and node.has_task(wait_s=0.05)):
            active.close()


def can_start(attempt: TaskAttempt, node: NodeLink) -> bool:
    """Whether this host sees the folders of a task, or is now connected to their servers.

    Raises:
        VolumeFailed: a serving host is up, but this host cannot use its folder.
    """
    active = run_folders.active
    if active is None or active.sees_all:
        return True
    try:
        for link in filter(None, map(active.link, attempt.folders)):
            link.open(partial(_ticket, node, is_starting=True))
    except _ServerAway:
        return False
    return True


def check_attempt(record: bytes) -> Outcome:
    """The outcome of a completed attempt, with a note for each folder whose host was renamed or replaced.

    Raises:
        VolumeFailed: the task has named a served file by its absolute path, and this host has another file there. This
            is the host's fault, so the task moves on.
    """
    active = run_folders.active
    if active is not None and record and not active.sees_all:
        active.check_used(decode(record).dependencies)
    if active is None or not active.replacements:
        return PLAIN
    places = [f"{folder}, now on {host}" for folder, host in active.replacements.items()]
    return PLAIN.with_notes([Note(Topic.REPLACED_HOST, each) for each in places])


def _find_server(node: NodeLink, folder: BoundFolder) -> Server:
    with suppress(MeshflowError):  # A process that the task has forked cannot ask.
        line = node.ask_node(FIND_SERVER, folder.place._asdict())
        if isinstance(line, bytes):
            return from_line(line, Server)
    return Server(folder.server)


def _await_ticket(node: NodeLink, folder: BoundFolder) -> Ticket:
    with suppress(_ServerAway):
        return _ticket(node, folder, is_starting=True)
    print(f"waiting for the folder {folder}", file=sys.stderr, flush=True)
    node.lend_slot(True)  # A laptop may stay away for days.
    try:
        return _ticket(node, folder, is_starting=False)
    finally:
        node.lend_slot(False)


def _ticket(node: NodeLink, folder: BoundFolder, *, is_starting: bool) -> Ticket:
    try:
        line = node.ask_node(OPEN_FOLDER, {"folder": to_line(folder), "is_starting": is_starting})
    except MeshflowError as problem:
        raise VolumeFailed(str(problem)) from None
    if not isinstance(line, bytes):
        raise _ServerAway
    return from_line(line, Ticket)


def access_without_waiting(node: NodeLink) -> FolderAccess:
    """With it, a request raises VolumeFailed if the server is down."""

    def ticket(folder: BoundFolder) -> Ticket:
        try:
            return _ticket(node, folder, is_starting=True)
        except _ServerAway:
            raise VolumeFailed(f"the host of the folder {folder} is down") from None

    return FolderAccess(link_opener(ticket), find_server=partial(_find_server, node))
