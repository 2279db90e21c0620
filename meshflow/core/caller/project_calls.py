"""Which calls of a client must see its folder, and which nodes do not (`docs/internals/project-folder.md`).

As for tasks (`core/owner/project_placement.py`), both are learned from returned jobs.

Invariant: a batch starts in a stand-in only if its calls could move to the client's host. The exception is a client
behind ssh, whose calls fail instead.
"""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from meshflow.core.caller.call_batches import Function
from meshflow.core.dispatch.constraints import Constraints, can_get_project
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.project_need import ProjectNeed
from meshflow.core.run import notes
from meshflow.ids import NodeId
from meshflow.protocol.directives import NO_DIRECTIVES, Directives, Start
from meshflow.protocol.outcomes import Note, Outcome, Topic
from meshflow.protocol.project import ProjectHost

_MAX_REMEMBERED = 10_000
"""The limit for functions, and for notes. A program that creates a closure for each call has as many functions."""

_MAX_CLOSURES = 8
"""After so many functions of one name have moved, all of that name move. Otherwise each would be tried in vain."""

_MAX_DOUBTS = 8

_DIRECTIVES = {start: Directives(start=start) for start in Start}

_Kind = tuple[str, bool]
"""The digest of a function, and its option `at_most_once`."""


class CallProject(NamedTuple):
    """The folder in which a program has made some calls."""

    host: ProjectHost
    encoded: bytes
    """Its present `Project`."""


class ProjectSource(Protocol):
    """Looks at the folders of a program."""

    host: str
    """That of the program. Its calls start in their folder anyway."""

    def find(self, function: Function) -> CallProject | None:
        """None: its calls have no project, and start in the folders of nodes."""


class ProjectCalls:
    """For one client. Without a `source`, no call has a project."""

    def __init__(self, dispatcher: Dispatcher, source: ProjectSource | None) -> None:
        self.revision = 0
        """Rises when the constraints of a function change."""
        self.notes: list[str] = []
        """For the user. The shell removes them."""
        self._dispatcher = dispatcher
        self._source = source
        self._lacking: dict[ProjectHost, dict[NodeId, None]] = {}
        self._common: dict[ProjectHost, ProjectNeed] = {}
        self._needs: dict[_Kind, ProjectNeed | None] = {}
        """None: the function uses a file that only the folder of a node has."""
        self._move_counts: Counter[str] = Counter()
        self._needs_by_name: dict[str, ProjectNeed] = {}
        self._told: dict[tuple[Topic, str], None] = {}
        self._doubt_count = 0
        self._members: object = None
        self._can_move: dict[Constraints, bool] = {}

    def need_of(self, function: Function) -> ProjectNeed | None:
        """The constraint `project`."""
        return self._needs.get(_kind_of(function), self._needs_by_name.get(function.name))

    def start_of(self, function: Function, node: NodeId) -> tuple[bytes, Directives]:
        """The fields `project` and `directives` of a batch for this node."""
        source = self._source
        if source is None or self._dispatcher.host(node) == source.host or not (project := source.find(function)):
            return b"", NO_DIRECTIVES
        is_known = self._is_known(function)
        if project.host.place.is_of_client:
            may_try = not is_known and node not in self._lacking.get(project.host, ())
            return project.encoded, _DIRECTIVES[Start.PROJECT_OR_STAND_IN if may_try else Start.NODE_FOLDER]
        need = self.need_of(function) if is_known else self._common_need(project.host)
        if need is None:
            return project.encoded, _DIRECTIVES[Start.NODE_FOLDER]
        if not self._can_get(function.requirements._replace(project=need)):
            may_repeat = not (function.at_most_once or function.here)  # If only the node's folder has their file.
            return project.encoded, _DIRECTIVES[Start.ANYWHERE if may_repeat else Start.NODE_FOLDER]
        may_try = not (is_known or function.at_most_once or function.here)
        return project.encoded, _DIRECTIVES[Start.PROJECT_OR_STAND_IN if may_try else Start.PROJECT]

    def failure_for(self, function: Function, outcome: Outcome) -> str:
        """The error of returned calls that no host can run, because their project is on a client behind ssh. Empty:
        they are made again, as after a use of the host's copy, of which another process may be the cause."""
        project = self._source.find(function) if self._source else None
        if project is None or not project.host.place.is_of_client:
            return ""
        if outcome.error is not None and outcome.error.is_in_node_folder:
            if not function.at_most_once:
                return ""
        elif not outcome.summary:
            return ""
        elif any(note.topic is Topic.PROJECT_COPY for note in outcome.notes) and not function.at_most_once:
            self._doubt_count += 1
            if self._doubt_count <= _MAX_DOUBTS:
                return ""
        self.tell(outcome.notes)
        return (
            f"it uses {outcome.summary or 'a relative path'} in the folder {project.host.place}, which no node sees; "
            "pass the data as arguments and results, or use a workflow that declares its files"
        )

    def note_returned(self, function: Function, node: NodeId, outcome: Outcome) -> None:
        """A node has returned calls with the cause `NEEDS_PROJECT`."""
        self.tell(outcome.notes)
        project = self._source.find(function) if self._source else None
        if project is None:  # The folder was removed.
            return
        if outcome.error is not None and outcome.error.is_in_node_folder:
            self._learn(function, None)
            return
        if project.host.place.is_of_client:
            if not outcome.summary:  # The node cannot notice a use.
                self._lacking.setdefault(project.host, {})[node] = None
            return
        need = self._common_need(project.host)
        if node not in self._lacking[project.host]:
            self._lacking[project.host][node] = None
            self._rematch()
        if not self._is_known(function):
            self._learn(function, need)
            self._count_move(function.name, need)
        if outcome.summary:
            self.tell([Note(Topic.PROJECT_FILES, f"{function.name!r} ({outcome.summary})", function.name)])

    def note_unfit(self, function: Function, node: NodeId) -> None:
        """A node cannot load a function."""
        if (need := self.need_of(function)) is not None:
            own = ProjectNeed(need.host, self._lacking[need.host], may_wait=False)
            own.unfit = {**need.unfit, node: None}
            self._learn(function, own)

    def tell(self, found: Iterable[Note]) -> None:
        """Pass those of these notes to the user that say something new."""
        for note in found:
            key = note.topic, note.step or note.detail
            if note.topic in notes.CALL_WORDINGS and key not in self._told and len(self._told) < _MAX_REMEMBERED:
                self._told[key] = None
                self.notes.append(notes.CALL_WORDINGS[note.topic].sentence([note.detail]))

    def _is_known(self, function: Function) -> bool:
        return _kind_of(function) in self._needs or function.name in self._needs_by_name

    def _count_move(self, name: str, need: ProjectNeed) -> None:
        if name in self._move_counts or len(self._move_counts) < _MAX_REMEMBERED:
            self._move_counts[name] += 1
        if self._move_counts[name] == _MAX_CLOSURES:
            self._needs_by_name[name] = need

    def _common_need(self, host: ProjectHost) -> ProjectNeed:
        """Calls do not wait for a node on the client's host, because it need not have one."""
        if host not in self._common:
            self._common[host] = ProjectNeed(host, self._lacking.setdefault(host, {}), may_wait=False)
        return self._common[host]

    def _learn(self, function: Function, need: ProjectNeed | None) -> None:
        self._needs[_kind_of(function)] = need
        if len(self._needs) > _MAX_REMEMBERED:
            del self._needs[next(iter(self._needs))]
        self.revision += 1

    def _can_get(self, wanted: Constraints) -> bool:
        if self._members is not self._dispatcher.members:
            self._members = self._dispatcher.members
            self._can_move = {}
        if wanted not in self._can_move:
            self._can_move[wanted] = can_get_project(wanted, self._dispatcher.members.values())
        return self._can_move[wanted]

    def _rematch(self) -> None:
        self._can_move = {}
        self._dispatcher.rematch()


def _kind_of(function: Function) -> _Kind:
    return function.digest, function.at_most_once
