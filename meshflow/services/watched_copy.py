"""Notices that a watch has fallen to a host which has only a copy of its folder."""

import os
import socket
from collections.abc import Callable, Sequence
from typing import NamedTuple

from meshflow.core.upkeep.watches import watcher_of
from meshflow.protocol.catalog import Entry, Recurring
from meshflow.protocol.folders import BoundFolder, rebind_command, server_of
from meshflow.protocol.member import HostPath, Member
from meshflow.system import file_systems
from meshflow.system.folder_identity import sees


class CopyCheck(NamedTuple):
    """What the watcher reports, and whether it must leave the folder alone."""

    problem: str = ""
    must_wait: bool = False


def check_copy(
    entry: Entry[Recurring], folders: Sequence[BoundFolder], ask_living: Callable[[], Sequence[Member]]
) -> CopyCheck:
    """Whether this host may list the folder of a watch, which is bound to `folders`.

    The watch waits only for a folder that is known to be another one, and not if its queue has chosen this host.
    """
    watch = entry.value.schedule.watch
    assert watch is not None, entry
    here = socket.gethostname()
    if here == watch.host or not file_systems.is_local(f"{watch.folder}/"):
        return CopyCheck()
    around = [each for each in folders if _is_part_of(watch.folder, each.path)]
    bound = max(around, key=lambda each: len(each.path), default=None)
    if bound is not None and sees(bound.identity):
        return CopyCheck()
    living = ask_living()
    place = HostPath(watch.host if bound is None else bound.server, watch.folder)
    server = server_of(place, living)
    if server.host == here:
        return CopyCheck()
    is_up = any(each.may_own for each in server.nodes(living))
    warning = CopyCheck(f"it lists {watch.folder} on a disk of {here}, which may not have the files of {place.host}")
    if bound is None:
        had_node = any(each.server == watch.host for each in folders)
        return warning if had_node and not is_up else CopyCheck()
    if is_up and watcher_of(entry, living) in [each.id for each in living if each.host == here]:
        return warning
    return CopyCheck(
        f"it waits for the folder {bound}, which {here} does not see; start a node there, or if that host is gone for "
        f"good, type on the host that has the folder now: {rebind_command(bound.place)}",
        must_wait=True,
    )


def _is_part_of(path: str, folder: str) -> bool:
    """A link or a mount below the folder may lead to a shared disk."""
    if not f"{os.path.realpath(path)}/".startswith(f"{os.path.realpath(folder)}/"):
        return False
    try:
        return os.stat(path).st_dev == os.stat(folder).st_dev
    except OSError:
        return True
