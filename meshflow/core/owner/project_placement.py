"""Which tasks of a dag run must see the project folder, and which nodes do not (`docs/internals/project-folder.md`).

Both are learned from returned jobs. They are not in the log, because a new owner learns them again in the same way.

Invariant: a job starts in a stand-in only if it could move to the project's host.
"""

from meshflow.core.dispatch.constraints import Constraints, can_get_project
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.project_need import ProjectNeed
from meshflow.core.run.dagrun import DagRun
from meshflow.ids import NodeId
from meshflow.protocol.directives import Start
from meshflow.protocol.folders import serving_nodes
from meshflow.protocol.graph import OF_LISTS, TaskSpec
from meshflow.protocol.outcomes import Cause, ErrorInfo, Note, Outcome, Topic
from meshflow.protocol.project import ProjectHost

_SECTION = "project "
_FIELD_COUNT = 3
_MAX_REMEMBERED = 100
_MAX_DOUBTS = 32
"""After so many tasks of a kind were returned for the use of a copy, the kind moves. The bound limits the lost work."""


class ProjectPlacement:
    """`earlier` has the lines `remembered` of the last run of the dag."""

    def __init__(self, host: ProjectHost, fold: DagRun, dispatcher: Dispatcher, earlier: bytes) -> None:
        self.notes: list[Note] = []
        """For the user. The owner removes them."""
        self._host = host
        self._fold = fold
        self._dispatcher = dispatcher
        self._lacking: dict[NodeId, None] = {}
        self._possible = ProjectNeed(host, self._lacking)
        self._of_unrepeatable = ProjectNeed(host, self._lacking, may_wait=False)
        self._needs: dict[str, ProjectNeed] = {}
        self._files: dict[str, str] = {}
        """By kind, the file that has shown its need."""
        self._told: dict[str, None] = {}
        self._told_of_hosts: dict[tuple[Topic, str], None] = {}
        self._doubts: dict[str, dict[int, None]] = {}
        """By kind, the tasks that were returned once, although another process may have used the copy."""
        self._with_node_files: dict[str, None] = {}
        """The kinds that have looked for a file which only the folder of some node has."""
        self._in_node_folder: dict[int, None] = {}
        self._members: object = None
        self._servers: dict[NodeId, None] = {}
        self._can_move: dict[Constraints, bool] = {}
        self.remembered: list[str] = []
        """Lines that spare the next run its discarded attempts, unless the code or the arguments of a task change."""
        if _SECTION.encode() in earlier:
            self._recall(earlier.decode(errors="replace").split("\n"))

    def _recall(self, lines: list[str]) -> None:
        codes = {_code_of(spec): None for spec in self._fold.spec.kinds}
        for fields in [line.removeprefix(_SECTION).split("\t", 2) for line in lines if line.startswith(_SECTION)]:
            if len(fields) == _FIELD_COUNT and fields[0] in codes:
                self._add_need(*fields)

    @property
    def differs_by_task(self) -> bool:
        """Whether the constraints depend on more than the options of a task."""
        return bool(self._needs or self._in_node_folder)

    def is_special(self, task: int) -> bool:
        """Whether its constraints differ from those of its kind."""
        return task in self._in_node_folder

    def need_of(self, task: int, kind: str) -> ProjectNeed | None:
        """The constraint `project`. A task that may run only once cannot try a stand-in first."""
        spec = self._fold.tasks.shapes[task]
        if task in self._in_node_folder:
            return None
        if spec.at_most_once and spec.splits is None and not spec.has_files:
            return self._of_unrepeatable
        return self._needs.get(kind)

    def is_plain_for(self, node: NodeId) -> bool:
        """A quick test; True: all tasks simply start in the project on this node."""
        if self._members is not self._dispatcher.members:
            self._members = self._dispatcher.members
            self._servers = {
                each.id: None for each in serving_nodes(self._host.place, self._dispatcher.members.values())
            }
            self._can_move = {}
        return node in self._servers and not self._in_node_folder

    def start_of(self, task: int, kind: str, required: Constraints, node: NodeId) -> Start:
        """Where a task with these requirements starts on a node. Call `is_plain_for` first."""
        if task in self._in_node_folder:
            return Start.NODE_FOLDER
        if node in self._servers:
            return Start.ANYWHERE
        need = self.need_of(task, kind)
        wanted = required._replace(project=need or self._possible)
        if wanted not in self._can_move:
            self._can_move[wanted] = can_get_project(wanted, self._dispatcher.members.values())
        if not self._can_move[wanted]:
            return Start.ANYWHERE
        return Start.PROJECT_OR_STAND_IN if need is None else Start.PROJECT

    def note_returned(self, task: int, kind: str, node: NodeId, outcome: Outcome) -> bool:
        """A node that does not see the project has returned a task. Returns whether its kind has a new constraint."""
        self._pass_on(outcome.notes)
        if self._may_be_false_alarm(task, kind, outcome):
            return False
        if node not in self._lacking:
            self._lacking[node] = None
            self._rematch()
        if outcome.error is not None and outcome.error.is_in_node_folder:
            self._with_node_files[kind] = None
        is_new = self.need_of(task, kind) is None
        if is_new:
            self._add_need(_code_of(self._fold.tasks.shapes[task]), kind, outcome.summary)
        if self._files.get(kind) and kind not in self._told:
            self._told[kind] = None
            name = self._fold.mapped_name(task) or self._fold.tasks.names[task]
            self.notes.append(Note(Topic.PROJECT_FILES, f"{name!r} ({self._files[kind]})", kind))
        return is_new

    def failure_for(self, task: int, kind: str, outcome: Outcome) -> Outcome | None:
        """The outcome of a returned task that no host can run; None: the task gets another attempt."""
        return None

    def _pass_on(self, notes: tuple[Note, ...]) -> None:
        for note in notes:
            key = note.topic, note.step or note.detail
            if key not in self._told_of_hosts:
                self._told_of_hosts[key] = None
                self.notes.append(note)

    def _may_be_false_alarm(self, task: int, kind: str, outcome: Outcome) -> bool:
        """One task that uses a copy would otherwise move all kinds that run beside it."""
        if not outcome.summary or all(note.topic is not Topic.PROJECT_COPY for note in outcome.notes):
            return False
        doubts = self._doubts.setdefault(kind, {})
        if task in doubts or len(doubts) >= _MAX_DOUBTS:
            return False
        doubts[task] = None
        return True

    def note_unfit(self, task: int, kind: str, node: NodeId) -> None:
        """A node cannot load the code of a task."""
        need = self.need_of(task, kind)
        if need is not None:
            need.unfit[node] = None
            self._rematch()

    def falls_back(self, task: int, kind: str, outcome: Outcome) -> bool:
        """An attempt has failed. Returns whether it has missed a file that the folder of a node has, in which the
        next attempt then starts."""
        error = outcome.error
        if error is None or not error.folder or task in self._in_node_folder:
            return False
        if self._fold.tasks.shapes[task].at_most_once or not (error.is_in_node_folder or kind in self._with_node_files):
            return False
        self._in_node_folder[task] = None
        return True

    def _add_need(self, code: str, kind: str, file: str) -> None:
        if code and file and len(self.remembered) < _MAX_REMEMBERED and (kind + file).isprintable():
            self.remembered.append(f"{_SECTION}{code}\t{kind}\t{file}")
        self._needs[kind] = ProjectNeed(self._host, self._lacking)
        self._files[kind] = file

    def _rematch(self) -> None:
        self._can_move = {}
        self._dispatcher.rematch()


class ClientProjectPlacement(ProjectPlacement):
    """For a project on the computer of a client. No task can move there, so a task that uses the project fails."""

    def need_of(self, task: int, kind: str) -> None:
        """The project is no constraint."""

    def is_plain_for(self, node: NodeId) -> bool:
        """No node sees the project."""
        return False

    def start_of(self, task: int, kind: str, required: Constraints, node: NodeId) -> Start:
        """A node that cannot notice a use starts tasks in its own folder, with the notes for that."""
        if task in self._in_node_folder or node in self._lacking:
            return Start.NODE_FOLDER
        return Start.PROJECT_OR_STAND_IN

    def failure_for(self, task: int, kind: str, outcome: Outcome) -> Outcome | None:
        """A task is repeated after a possible false alarm, or for a file that only the folder of its node has."""
        self._pass_on(outcome.notes)
        is_in_node_folder = outcome.error is not None and outcome.error.is_in_node_folder
        may_repeat = not self._fold.tasks.shapes[task].at_most_once
        if not outcome.summary or (may_repeat and (is_in_node_folder or self._may_be_false_alarm(task, kind, outcome))):
            return None
        summary = (
            f"it uses {outcome.summary} in the project folder {self._host.place}, but only declared files are sent "
            "from and to that computer; declare its files in inputs= and outputs=, and open them by "
            "relative paths; no file is there during imports, so move such reads and imports into the task"
        )
        return Outcome(Cause.NEEDS_PROJECT, summary, error=ErrorInfo(is_permanent=True))

    def note_returned(self, task: int, kind: str, node: NodeId, outcome: Outcome) -> bool:
        """For a task that has no `failure_for`."""
        if not outcome.summary:
            self._lacking[node] = None
        elif outcome.error is not None and outcome.error.is_in_node_folder:
            self._in_node_folder[task] = None
        return False


def project_placement(host: ProjectHost, fold: DagRun, dispatcher: Dispatcher, earlier: bytes) -> ProjectPlacement:
    """The placement for a project on this host."""
    kind = ClientProjectPlacement if host.place.is_of_client else ProjectPlacement
    return kind(host, fold, dispatcher, earlier)


def _code_of(spec: TaskSpec) -> str:
    return spec.fingerprint.partition(OF_LISTS)[0]
