"""What the folders of a dag run (`protocol/folders.py`) mean for the placement of its steps.

The owner does not know which nodes see a folder. A node that needs the serving host, and finds that host down, returns
its step. The node then gets no such steps until the host is back, while the nodes that share the disk continue.
"""

from meshflow.core.dispatch.constraints import Avoided, Constraints
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.host_faults import History
from meshflow.core.dispatch.slow_links import ASSUMED_BYTES
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.folders import server_of, serving_nodes
from meshflow.protocol.graph import LOADER

RETURN_DELAY_S = 1.0
"""The delay of a returned step, because the owner may not know yet that the serving host is down."""

_MAX_PRODUCERS = 4


class FolderPlacement:
    """For one dag run that has folders."""

    def __init__(self, fold: DagRun, dispatcher: Dispatcher) -> None:
        self._fold, self._dispatcher = fold, dispatcher
        self._folders = fold.spec.folders
        self._places = tuple([folder.place for folder in self._folders])
        self.is_loader = fold.spec.name == LOADER
        """Whether the dag runs the script of a schedule, which may read the folders."""
        self._lacking: dict[str, tuple[NodeId, ...]] = {}
        """By kind of task, the nodes that have returned one."""
        self._workers: dict[int, tuple[NodeId, int]] = {}
        """For each completed step, the node that has its files, and their size."""
        self._members: object = None
        self._server = NO_NODE

    @property
    def has_returns(self) -> bool:
        """Whether the constraints depend on the kind of task."""
        return bool(self._lacking)

    def constrain(self, constraints: Constraints, task: int, kind: str) -> Constraints:
        """The constraints with the folders, if the task uses files."""
        spec = self._fold.tasks.shapes[task]
        if not (spec.has_files or spec.is_builtin or kind in self._lacking):
            return constraints
        return constraints._replace(folders=self._places, without_folders=self._lacking.get(kind, ()))

    def after_failure(self, avoided: Avoided, history: History) -> Avoided:
        """The constraint `avoided` after a fault of a host. The task may need the folder itself, which a further host
        would lack too, so the servers come next."""
        members = self._dispatcher.members.values()
        servers = {server_of(folder.place, members).host for folder in self._folders if folder.identity.is_local}
        if not history or not history[-1].is_excused or any(each.host in servers for each in history):
            return avoided
        return (*avoided, *[(server, -1) for server in sorted(servers)])

    def note_returned(self, kind: str, node: NodeId) -> bool:
        """A node has returned a task for lack of a server. Returns whether the constraints have changed."""
        known = self._lacking.get(kind, ())
        self._lacking[kind] = tuple(dict.fromkeys((*known, node)))
        return node not in known

    def note_files(self, task: int, node: NodeId, size_bytes: int) -> None:
        """A step has completed with inputs and outputs of this size."""
        if self.is_served:
            self._workers[task] = node, size_bytes

    @property
    def is_served(self) -> bool:
        """Whether files may have to cross between hosts, because a folder is on the disk of one of them."""
        return self._dispatcher.has_hosts and any(folder.identity.is_local for folder in self._folders)

    def home(self, task: int) -> tuple[NodeId, int]:
        """The node that has the input files of a step, and their size: the node that has made them all, or else the
        server, which has every file."""
        producers = [each for each, _ in zip(self._fold.producers(task), range(_MAX_PRODUCERS + 1), strict=False)]
        workers = [self._workers[each] for each in producers if each in self._workers]
        size_bytes = sum(size for _, size in workers)
        if len(producers) <= _MAX_PRODUCERS and len({node for node, _ in workers}) == 1:
            return workers[0][0], size_bytes
        return self._server_node(), max(size_bytes, ASSUMED_BYTES)

    def _server_node(self) -> NodeId:
        if self._members is not self._dispatcher.members:
            self._members = members = self._dispatcher.members
            local = [folder for folder in self._folders if folder.identity.is_local]
            servers = [each for folder in local for each in serving_nodes(folder.place, members.values())]
            self._server = max(servers, key=lambda each: each.slots).id if servers else NO_NODE
        return self._server
