"""Binds each folder volume of a submission to one real folder, which all its steps then use (`protocol/folders.py`).

A path means the folder that the submitter sees. There are two exceptions:
- All steps of the volume are tied to single hosts by their queues or needs, and these hosts have such a folder.
- No node sees the submitter's folder, as for a laptop. The submitter then serves the folders in its project, as far as
  `ClientFiles` says so. Any other path means the folder of the host that the submitter is connected to, or else the
  only one that the nodes have.

A path that no host has stays unbound, because a task may still create the folder.
"""

import dataclasses
import logging
import os
import socket
from collections.abc import Collection, Iterable, Sequence
from functools import cached_property, partial
from pathlib import Path

from meshflow.core.dispatch.constraints import match, requirements
from meshflow.errors import UsageError
from meshflow.packing.folder_uses import ClientFiles, FolderUse
from meshflow.packing.submission import Submission
from meshflow.protocol.folders import (
    AskFolder,
    BoundFolder,
    FolderAnswer,
    FolderIdentity,
    possible_relays,
    serving_nodes,
)
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.member import HostPath, Member
from meshflow.protocol.structs import replace
from meshflow.session.connection.mesh import Mesh
from meshflow.session.connection.task_slot import is_task_process
from meshflow.sources.script import current_folder
from meshflow.system.folder_identity import MARKER, identify, is_own_folder, sees, with_token_time
from meshflow.system.node_paths import local_name, source_name
from meshflow.system.platforms import IS_LINUX
from meshflow.system.time_limit import results_within
from meshflow.system.users import process_user

_MAX_ASKED = 32
_DISK_S = 30.0
_SERVER_ID_BYTES = 3

_log = logging.getLogger(__name__)


def with_folders(
    submission: Submission,
    mesh: Mesh,
    earlier: WorkflowSpec | None = None,
    *,
    is_dry: bool = False,
    may_serve: bool = True,
) -> Submission:
    """The submission with its folders. `earlier` is the run or schedule that it continues, possibly on another host.
    `is_dry`: nothing is written. `may_serve`: this client can stay until the run ends.

    Raises:
        UsageError: only this computer has a folder and has no node, or it is unclear which host's folder is meant.
    """
    by_path: dict[str, list[FolderUse]] = {}
    for use in submission.folder_uses:
        by_path.setdefault(use.path, []).append(use)
    is_packed_by_task = earlier is not None and bool(earlier.origin_host and (earlier.loader or earlier.flow))
    origin = earlier.origin_host if earlier and is_packed_by_task else mesh.nearest_host()
    before = {folder.path: folder for folder in (earlier.folders if earlier else ())}
    if by_path and not mesh.is_offline:
        mesh._request_status()  # Nodes may have come and gone.
    may_serve = may_serve and not (is_packed_by_task or is_task_process() or mesh.has_own_node())
    is_on_client = earlier is not None and earlier.project is not None and earlier.project.is_on_client
    if submission.has_parts:  # Its flows are packed on the nodes, and find the folders of a client only here.
        of_flows = [path for path, folder in before.items() if folder.identity.is_of_client]
        if may_serve and _code_path(submission):
            of_flows.append(source_name(os.path.dirname(_code_path(submission))))
        by_path = {path: [] for path in of_flows} | by_path
    folders = []
    for path, uses in by_path.items():
        is_project = source_name(_code_path(submission)).startswith(f"{path}/")
        search = _Search(mesh, path, uses, origin, is_project=is_project, is_dry=is_dry)
        if may_serve and _is_in_project(path, submission):
            search.client_files = ClientFiles.ALWAYS if is_on_client else submission.client_files
        if is_packed_by_task and path not in before:
            _refuse_unserved(path, before.values())
        if path in before:
            folders.append(search.renewed(before[path]))
        elif folder := search.folder(is_submitter=not is_packed_by_task):
            folders.append(folder)
    used = tuple(folder for folder in folders if by_path[folder.path])
    dags = {name: replace(dag, spec=replace(dag.spec, folders=used)) for name, dag in submission.dags.items()}
    spec = replace(submission.spec, folders=(*folders,), origin_host=origin)
    return dataclasses.replace(submission, spec=spec, dags=dags)


def _code_path(submission: Submission) -> str:
    """The file that defines the workflow; for a notebook or a prompt, the current folder. Empty: it is unknown."""
    submitted = submission.spec.submitted
    if submission.source or submitted is None:
        return submission.source
    return os.path.realpath(submitted.path) if submitted.path else os.path.join(submitted.loaded_in, "")


def _refuse_unserved(path: str, bound: Iterable[BoundFolder]) -> None:
    for folder in bound:
        if folder.identity.is_of_client and path.startswith(f"{folder.path}/"):
            raise UsageError(f"a flow of flows gets only the folder {folder}, not {path}; move the flow's script there")


def _is_in_project(path: str, submission: Submission) -> bool:
    """Whether it is in the folder of the script, or in the current folder. A home folder is a project only for a
    script in it."""
    home = os.path.expanduser("~")
    roots = [os.path.dirname(_code_path(submission))]
    if not Path(home).is_relative_to(current_folder()):
        roots.append(current_folder())
    return any(Path(os.path.realpath(local_name(path))).is_relative_to(root) for root in roots if root)


def is_seen_by_nodes(mesh: Mesh, identity: FolderIdentity) -> bool:
    """Whether a node sees this folder of the client."""
    search = _Search(mesh, os.fsdecode(identity.path), [], mesh.nearest_host(), is_project=True, is_dry=True)
    return search.is_seen(identity)


def with_loader_folders(
    submission: Submission, mesh: Mesh, current_folder: str, task_queues: Collection[str] = ()
) -> Submission:
    """A schedule whose loader knows the folders that its script may read: the volumes, the folder of the script, and
    the current folder. The loader gets a queue by which it can reach the last two. `task_queues` are the queues of the
    workflow's tasks."""
    name = submission.spec.loader
    if not name:
        return submission
    if not mesh.is_offline:
        mesh._request_status()  # Nodes may have come and gone.
    loader, folders = submission.dags[name], {folder.path: folder for folder in submission.spec.folders}
    (task,) = loader.spec.tasks
    for path in dict.fromkeys((os.path.dirname(submission.source), current_folder)):
        if path in ("", "/"):
            continue
        use = FolderUse(path, task.queue, "", reads=False, writes=False, is_builtin=False)
        search = _Search(mesh, path, [use], submission.spec.origin_host, is_project=True, is_dry=True)
        folder = folders.get(path) or search.folder(is_submitter=True)
        if folder and (queue := search.loader_queue(folder, task_queues)):
            folders[path], task = folder, task._replace(queue=queue)
    loader = replace(loader, spec=replace(loader.spec, tasks=(task,), folders=(*folders.values(),)))
    return dataclasses.replace(submission, dags={name: loader})


def copy_warning(mesh: Mesh, earlier: WorkflowSpec, user: str) -> str:
    """A sentence if the script of a run of this `account@host` was in another folder than the one that this host has
    at its path; otherwise an empty text."""
    if earlier.submitted is None or not os.path.isfile(earlier.submitted.path) or mesh.is_offline:
        return ""
    script = earlier.submitted.path
    here = socket.gethostname()
    host = next((each.server for each in earlier.folders if script.startswith(f"{each.path}/")), earlier.origin_host)
    if host in ("", here) or (user.endswith(f"@{here}") and mesh.nearest_host() != here):  # A laptop has the original.
        return ""
    if not _Search(mesh, os.path.dirname(script), [], host, is_project=True, is_dry=True).has_copy_here():
        return ""
    return (
        f"The folder of the run is on {host}, but {script} and what it reads while loading now come from another "
        f"folder on {here}. If that copy is outdated, retry on {host}, or with --same-code."
    )


class _Search:
    """The search for the folder at one path. `origin` is the host of the submitter, or the one it is connected to."""

    def __init__(
        self, mesh: Mesh, path: str, uses: Sequence[FolderUse], origin: str, *, is_project: bool, is_dry: bool
    ) -> None:
        self._mesh, self._path, self._uses, self._origin, self._is_project = mesh, path, uses, origin, is_project
        self._is_dry = is_dry
        self._may_mark = not is_dry and any(use.writes for use in uses)
        self._nodes = [each for each in mesh.living() if not each.is_keeper]
        self._unseen = FolderIdentity(os.fsencode(path), origin)
        self.client_files = ClientFiles.NEVER

    def folder(self, *, is_submitter: bool) -> BoundFolder | None:
        """The folder for a first run; None: the path stays unbound."""
        if not is_submitter and not self._nodes_on(self._origin):
            successors = serving_nodes(BoundFolder(self._unseen, self._origin).place, self._nodes)
            if successors and self._identify_on(successors[0].host) is None and not self._is_project:
                return None
            own = self._identify_here()  # A copy on this host must not stand in for the folder of the origin.
            return BoundFolder(self._unseen if own is None or own.is_local else own, self._origin)
        own = self._identify_here() if is_submitter else self._identify_on(self._origin)
        has_node = own is not None and (self._is_here(self._origin) or not is_submitter)
        if own is not None and has_node and (self._is_project or self._tied_hosts in ([], [self._origin])):
            return BoundFolder(own, self._origin)
        answers = self._ask(self._candidates(), own)
        seeing = [host for host, answer in answers.items() if own and answer.is_same]
        found = {host: answer.own for host, answer in answers.items() if answer.own and not self._is_bare(answer, own)}
        if own is not None and not seeing and self.client_files is ClientFiles.ALWAYS and possible_relays(self._nodes):
            return self._bind_to_client()
        if self._tied_hosts and found.keys() >= {*self._tied_hosts} and not {*self._tied_hosts} <= {*seeing}:
            return self._bind_to(self._tied_hosts[0], own) if len(self._tied_hosts) == 1 else None
        if own is not None and (has_node or seeing):
            return BoundFolder(own, self._origin if has_node else seeing[0])
        if found:
            return self._bind_to(self._choose(found), own)
        is_certain = answers.keys() >= {each.host for each in self._candidates()}
        is_private = own is not None and (own.is_local or not IS_LINUX)
        if is_private and is_certain and self._has_all_nodes and self._is_declared:
            if self.client_files is not ClientFiles.NEVER:
                return self._bind_to_client()
            raise self._unserved("serves only its project folder, and only to runs that it waits for")
        return None

    def _unserved(self, reason: str) -> UsageError:
        return UsageError(
            f"the folder {local_name(self._path)} is only on this computer, which has no node, and {reason}; copy the "
            f"folder to {self._origin} and submit there, or name a folder of {self._origin} in Volume(...)"
        )

    def _bind_to_client(self) -> BoundFolder:
        """The token lets a later command serve the folder, so a run that only reads writes one too. Each run gets its
        own name for the server, because an abandoned run would otherwise wake up, and replace newer outputs."""
        if not possible_relays(self._nodes):
            raise self._unserved("cannot serve it to nodes of an earlier version")
        identity = self._identify_here(marks=not self._is_dry)
        assert identity is not None
        server = f"{process_user()}#{os.urandom(_SERVER_ID_BYTES).hex()}"
        return BoundFolder(replace(with_token_time(identity), host=process_user(), is_local=True), server)

    def is_seen(self, own: FolderIdentity) -> bool:
        """Whether a node sees this folder."""
        return any(answer.is_same for answer in self._ask(self._candidates(), own).values())

    def loader_queue(self, folder: BoundFolder, task_queues: Collection[str]) -> str:
        """A queue by which a loader can reach the folder, if possible its present queue; empty: there is none.

        A queue of the workflow's tasks comes next, because the run needs its nodes anyway. Then comes the queue that
        most of the present nodes serve too, so that a script which reads nothing does not depend on one host.
        """
        (use,), (able,) = self._uses, self._able_nodes
        servers = serving_nodes(folder.place, self._nodes)
        if any(each in servers for each in able):
            return use.queue
        if not folder.identity.is_local:
            asked = [*{each.host: each for each in able}.values()][:_MAX_ASKED]
            if all(answer.is_same for answer in self._ask(asked, folder.identity).values()):
                return use.queue
        served = {queue for each in servers if each.slots for queue in each.queues}
        return max(
            sorted(served),
            key=lambda queue: (queue in task_queues, sum(queue in each.queues for each in able)),
            default="",
        )

    def renewed(self, earlier: BoundFolder) -> BoundFolder:
        """The folder of an earlier run. The user may have replaced the folder, but an empty mount point is no
        replacement. A laptop may have another name by now."""
        before = earlier.identity
        if before.is_of_client:
            is_here = self.client_files is not ClientFiles.NEVER and self._identify_here(marks=False) is not None
            is_own = is_here and (process_user() == before.host or is_own_folder(before))
            return self._bind_to_client() if is_own else earlier
        if not self._nodes_on(earlier.server):
            if serving_nodes(earlier.place, self._nodes):
                return earlier  # The successor checks its folder for each step.
            own = self._identify_here() if self._nodes_on(socket.gethostname()) else None
            is_renamed = own and (own.device, own.inode) == (before.device, before.inode) and self._has_token(before)
            return BoundFolder(own, own.host) if own and is_renamed else earlier
        now = self._identify_on(earlier.server)
        is_unmounted = now is None or (now.is_empty and before.boot and now.device != before.device)
        return earlier if now is None or is_unmounted else BoundFolder(now, earlier.server)

    def has_copy_here(self) -> bool:
        """Whether this host has another folder than the origin or its successor. If that host does not answer, a
        network disk counts as shared."""
        servers = serving_nodes(HostPath(self._origin, self._path), self._nodes)[:1]
        own = self._identify_here()
        if own is None or any(self._is_here(each.host) for each in servers):
            return False
        return next((not answer.is_same for answer in self._ask(servers, own).values()), own.is_local)

    @staticmethod
    def _has_token(identity: FolderIdentity) -> bool:
        return sees(replace(identity, host=socket.gethostname()))

    # --- the steps ---

    @cached_property
    def _able_nodes(self) -> list[list[Member]]:
        """For each use, the nodes that may run its tasks."""
        uses = [use for use in self._uses if not use.is_builtin] or self._uses
        matches = [match(requirements(use.queue, read_needs(use.needs)), self._nodes).mismatches for use in uses]
        return [[node for node in self._nodes if node.id not in m or m[node.id].is_preference] for m in matches]

    @cached_property
    def _tied_hosts(self) -> list[str]:
        """The hosts of the steps, if each step can run on only one; otherwise none."""
        hosts = [{node.host if not node.is_guest else "" for node in nodes} for nodes in self._able_nodes]
        is_tied = all(len(each) == 1 and "" not in each for each in hosts)
        return sorted(set().union(*hosts)) if is_tied else []

    @property
    def _has_all_nodes(self) -> bool:
        """False: a node that is still to come may have the folder."""
        return all(self._able_nodes)

    @property
    def _is_declared(self) -> bool:
        return any(use.reads or use.writes for use in self._uses)

    def _is_bare(self, answer: FolderAnswer, own: FolderIdentity | None) -> bool:
        """Whether a node has only an empty folder in place of the submitter's data."""
        needs_data = self._is_project or any(use.reads for use in self._uses)
        return bool(needs_data and answer.own and answer.own.is_empty and own and not own.is_empty)

    # --- the hosts ---

    def _choose(self, found: dict[str, FolderIdentity]) -> str:
        """The host whose folder is meant. An empty folder beside full ones is probably a mount point."""
        hosts = [host for host, identity in found.items() if not identity.is_empty] or [*found]
        if len(hosts) == 1 or not self._may_mark or (hosts[0] == self._origin and self._mesh.has_chosen_host):
            return hosts[0]
        answers = self._ask([self._nodes_on(host)[0] for host in hosts], self._identify_on(hosts[0]))
        if others := [host for host, answer in answers.items() if not answer.is_same]:
            raise UsageError(
                f"{hosts[0]} and {others[0]} have different folders at {self._path}; submit on the host whose folder "
                f"is meant, or connect to that host: --connect ssh://{hosts[0]}"
            )
        return hosts[0]

    def _bind_to(self, host: str, own: FolderIdentity | None) -> BoundFolder | None:
        identity = self._identify_on(host)
        if identity is not None and own is not None and not own.is_empty:
            advice = "; `meshflow run` uses yours" if self.client_files is ClientFiles.IF_NEEDED else ""
            _log.warning("the run uses the files in %s on %s, not those on %s%s", self._path, host, own.host, advice)
        return None if identity is None else BoundFolder(identity, host)

    def _nodes_on(self, host: str) -> list[Member]:
        return [each for each in self._nodes if each.host == host]

    def _is_here(self, host: str) -> bool:
        return host == socket.gethostname() and not self._mesh.route.is_remote

    def _candidates(self) -> list[Member]:
        """One node of each host, the most likely hosts first."""
        nodes = {each.host: each for each in self._nodes}.values()
        first = (self._origin, *self._tied_hosts)
        ordered = sorted(
            nodes, key=lambda each: (each.host != first[0], each.host not in first, each.is_guest, each.host)
        )
        return ordered[:_MAX_ASKED]

    def _ask(
        self, nodes: Sequence[Member], own: FolderIdentity | None, *, marks: bool = False
    ) -> dict[str, FolderAnswer]:
        identity = own or self._unseen
        answers = self._mesh.ask_current_first(nodes, lambda _, number: AskFolder(number, identity, may_mark=marks))
        found = {each.host: answers.get(each.id) for each in nodes}
        return {host: each for host, each in found.items() if isinstance(each, FolderAnswer) and not each.problem}

    def _identify_on(self, host: str) -> FolderIdentity | None:
        if self._is_here(host) and (own := self._identify_here()):
            return own
        nodes = self._nodes_on(host)[:1]
        answer = self._ask(nodes, None, marks=self._may_mark).get(host)
        return answer.own if answer else replace(self._unseen, host=host) if nodes else None

    def _identify_here(self, *, marks: bool | None = None) -> FolderIdentity | None:
        marker = MARKER if (self._may_mark if marks is None else marks) else ""
        if not IS_LINUX and self.client_files is ClientFiles.NEVER:  # No node sees the disks of such a computer.
            is_there = os.path.isdir(local_name(self._path))
            return FolderIdentity(self._unseen.path, socket.gethostname(), boot="unknown") if is_there else None
        found = results_within(_DISK_S, {0: partial(identify, local_name(self._path), marker)})
        if not found:
            raise UsageError(f"the disk of the folder {self._path} does not answer within {_DISK_S:g} s")
        return found[0] and replace(found[0], path=self._unseen.path)
