"""The folders of the run for which this process works, and the way to the folders that this host does not see.

`Storage` looks here to choose its backend. Tasks, the dry run and `debug` set `active`.
"""

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple

from meshflow.dependencies.check import ON_DISK, View
from meshflow.dependencies.observer import observer
from meshflow.protocol.dependencies import ABSENT, POSSIBLE, Dependency, Kind
from meshflow.protocol.folders import BoundFolder, FolderIdentity, Server
from meshflow.system.platforms import IS_LINUX
from meshflow.volumes.errors import VolumeFailed
from meshflow.volumes.keys import covering

if TYPE_CHECKING:
    from meshflow.volumes.server_link import ServerLink


class FolderAccess(NamedTuple):
    """How a process reaches the hosts of folders."""

    open_link: "Callable[[BoundFolder], ServerLink]"
    inspect: Callable[[str, Sequence[Dependency]], Mapping[Dependency, str]] | None = None
    """For a client: the states of files and variables on a host. A task looks at the programs of its own host."""
    find_server: Callable[[BoundFolder], Server] | None = None
    """For a task, which uses the folder of its host directly if that host has replaced the server."""


class RunFolders:
    """The folders of one run."""

    def __init__(self, folders: Sequence[BoundFolder], access: FolderAccess) -> None:
        self.folders = folders
        self.replacements: dict[BoundFolder, str] = {}
        """The folders whose hosts were renamed or replaced, each with its present host."""
        self._access = access
        self._by_path = {folder.path: folder for folder in folders}
        self._links: dict[str, ServerLink | None] = {}
        self._inspected: dict[Dependency, str] = {}
        self._inputs: dict[str, ServerLink] = {}
        """The served inputs of the job, by their absolute paths with a slash at the end."""

    def identity_of(self, path: str | None) -> FolderIdentity | None:
        """That of the folder at this path; None: the run has not bound the path."""
        return self._by_path[path].identity if path is not None and path in self._by_path else None

    def link(self, path: str | None) -> "ServerLink | None":
        """The link to the server of a folder; None: this host sees the folder, or the run has not bound the path."""
        if path is None or path not in self._by_path:
            return None
        if path not in self._links:
            with observer.paused():
                self._links[path] = self._new_link(self._by_path[path])
        return self._links[path]

    def _new_link(self, folder: BoundFolder) -> "ServerLink | None":
        if folder.identity.is_of_client and not self._access.find_server:
            from meshflow.system.folder_identity import is_own_folder

            if is_own_folder(folder.identity):
                return None
        if IS_LINUX:
            from meshflow.system.folder_identity import find_replacement, sees

            if sees(folder.identity):
                return None
            if self._access.find_server:
                server = self._access.find_server(folder)
                if server.host == os.uname().nodename and find_replacement(folder.identity, server.claim):
                    self.replacements[folder] = server.host
                    return None
                if server.host != folder.server:
                    self.replacements[folder] = server.host
        return self._access.open_link(folder)

    @property
    def sees_all(self) -> bool:
        """Whether this host needs no server."""
        return not any(map(self.link, self._by_path))

    def add_input(self, folder: str | None, path: str) -> None:
        """A step with its volume in `folder` declares the input at this absolute path, which may be outside."""
        if link := self.link(folder):
            self._inputs[f"{path.rstrip('/')}/"] = link

    def link_for(self, dependency: Dependency) -> "ServerLink | None":
        """The link to the server that has a file which was used by its absolute path."""
        if _has_absolute_path(dependency):
            for tree in covering(f"{dependency.name}/"):
                if link := self.link(tree[:-1]) or self._inputs.get(tree):
                    return link
        return None

    def binds(self, path: str) -> bool:
        """Whether an absolute path is in one of the folders."""
        return any(f"{path}/".startswith(f"{folder}/") for folder in self._by_path)

    def check_used(self, used: Iterable[Dependency]) -> None:
        """Compare the files that a task has used on this host with the files of the servers.

        Raises:
            VolumeFailed: a file differs.
        """
        for each in filter(is_used_path, used):
            link = self.link_for(each)
            if link is not None and (each.kind is Kind.APPENDED or link.state_of(each) != each.state):
                raise VolumeFailed(
                    f"the task has used {each.name} on this host, but the run works in {link.folder}; "
                    + self._advice(each.name)
                )

    def _advice(self, path: str) -> str:
        if any(tree in self._inputs for tree in covering(f"{path}/")):
            return "use the label of this input in place of its absolute path"
        return "only files in inputs= and outputs= are sent, and the task must use their labels or relative paths"

    def view(self, view: View, path: str | None = None, wanted: Iterable[Dependency] = ()) -> View:
        """The view in which served folders have the files of their servers. A client also gets the other `wanted`
        files and variables from the server of `path`, because tasks do not run on the client."""
        if self.sees_all:
            return view
        if self._access.inspect and (link := self.link(path)):
            new = [each for each in wanted if _is_of_host(each) and each not in self._inspected]
            if outside := [each for each in new if not self.link_for(each)]:
                self._inspected |= self._access.inspect(link.folder.server, outside)

        def look(dependency: Dependency) -> str:
            if link := self.link_for(dependency):
                return link.state_of(dependency)
            return self._inspected[dependency] if dependency in self._inspected else view.state_of(dependency)

        return view._replace(files=look, variables=look)

    def look_again(self) -> None:
        """Forget which folders this host sees, because a disk may be unmounted between two tasks."""
        self._links = {path: link for path, link in self._links.items() if link}
        if self.replacements:
            self.replacements = {each: host for each, host in self.replacements.items() if each.path in self._links}
        self._inputs = {}

    @property
    def links(self) -> "list[ServerLink]":
        """The links that were needed so far."""
        return [link for link in self._links.values() if link]

    def close(self) -> None:
        """Close all connections."""
        for link in self.links:
            link.close()
        self._links = {}


def is_used_path(dependency: Dependency) -> bool:
    """Whether a task has really used an absolute path. A program may differ between hosts, as anywhere else."""
    is_guess = dependency.detail == POSSIBLE and dependency.state == ABSENT
    return _has_absolute_path(dependency) and not is_guess and not dependency.state.endswith(" bytes")


def _has_absolute_path(dependency: Dependency) -> bool:
    return dependency.name.startswith("/") and dependency.kind in (*ON_DISK, Kind.APPENDED)


def _is_of_host(dependency: Dependency) -> bool:
    return dependency.kind is Kind.VARIABLE or (dependency.kind in ON_DISK and dependency.name.startswith("/"))


report_download: Callable[[str, int, float], None] | None = None
"""Tells the node from which host a file has come, with its bytes and seconds."""

active: RunFolders | None = None
check_own_disk: Callable[[Sequence[Dependency]], None] | None = None
"""While a step runs on a host that does not see its project: raises if it must move for what it has used."""
check_outside_input: Callable[[str], None] | None = None
"""For a project on a client: raises if a step cannot get the input at this absolute path outside of its volume."""
names_beside_project: Collection[str] = ()
"""On such a host: some names in the parent of the project, which no server lists."""


def check_running_task() -> None:
    """As `check_own_disk` and `RunFolders.check_used`, for what the running task has used so far."""
    served = None if active is None or active.sees_all else active
    if observer.is_recording and (served or check_own_disk):
        from meshflow.dependencies.interim import dependencies_so_far  # Few hosts need it.

        used = dependencies_so_far()
        if check_own_disk is not None:
            check_own_disk(used)
        if served is not None:
            served.check_used(used)


def link_to(path: str | None) -> "ServerLink | None":
    """As `RunFolders.link`, for the active folders."""
    return None if active is None else active.link(path)


def is_own(path: str) -> bool:
    """Whether the active folders bind this path to a folder that this process sees."""
    return active is not None and any(each.path == path for each in active.folders) and active.link(path) is None


def sees(path: str) -> bool:
    """Whether an absolute path is in one of the active folders that this process sees."""
    return any(is_own(tree[:-1]) for tree in covering(f"{path}/"))


@contextmanager
def using(folders: Sequence[BoundFolder], access: FolderAccess) -> Iterator[None]:
    """Within the block, these folders are `active`."""
    global active
    before, own = active, RunFolders(folders, access)
    active = own
    try:
        yield
    finally:
        active = before
        own.close()
