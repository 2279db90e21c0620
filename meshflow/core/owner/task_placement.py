"""The constraints of the tasks of one dag run: from their options, and from what the owner learns about the nodes."""

from collections.abc import Sequence

from meshflow.core.dispatch.constraints import Constraints, requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.fits import Fits
from meshflow.core.dispatch.host_faults import Blames, Failure, History, HostFaults
from meshflow.core.dispatch.job_sizes import JobSizes
from meshflow.core.owner.folder_placement import FolderPlacement
from meshflow.core.owner.probes import Probes
from meshflow.core.owner.project_placement import ProjectPlacement
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.durations import kind_of_name
from meshflow.ids import NodeId, RunId
from meshflow.protocol.directives import Start
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcomes import ErrorKind, Outcome
from meshflow.protocol.records import Stop


class TaskPlacement:
    """Where the tasks of the dag run `run` may go."""

    def __init__(
        self,
        run: RunId,
        fold: DagRun,
        dispatcher: Dispatcher,
        blames: Blames,
        project: ProjectPlacement | None = None,
        earlier: bytes = b"",
    ) -> None:
        self.sizes = JobSizes(earlier)
        self.project = project
        self.fits = Fits(run, dispatcher)
        self.faults = HostFaults(dispatcher, "task", self._nodes_running, blames)
        self.probes = Probes(fold, dispatcher)
        self.folders = FolderPlacement(fold, dispatcher) if fold.spec.folders else None
        self._fold, self._dispatcher = fold, dispatcher
        self._histories: dict[int, History] = {}

    @property
    def differs_by_task(self) -> bool:
        """Whether tasks with equal options may have different constraints."""
        if self._fold.calls.callers or (self.folders and self.folders.has_returns):
            return True
        if self.project is not None and self.project.differs_by_task:
            return True
        return bool(self._fold.needs.own or self.probes.examined or self._histories or self.faults.revision)

    def signature(self, task: int) -> object:
        """Tasks with the same signature have the same constraints, which take much longer to compute."""
        is_special = task in self._histories or task in self.probes.examined or task in self._fold.calls.callers
        is_special |= self.project is not None and self.project.is_special(task)
        spec = self._fold.tasks.shapes[task]
        return task if is_special else (spec, self._fold.needs.of(task, spec), self._kind(task))

    def constraints(self, task: int) -> Constraints:
        """The constraints of the next attempt at a task."""
        found = self._without_avoidance(task)
        if found.needs != NO_NEEDS and self.probes.is_due(task):
            found = found._replace(needs=NO_NEEDS)
        if task in self._histories:
            avoided = self.faults.avoided(self._kind(task), history := self._histories[task])
            found = found._replace(avoided=self.folders.after_failure(avoided, history) if self.folders else avoided)
        if task in self._fold.calls.callers:
            found = found._replace(prefers_newest=True)
        if self.faults.revision:
            found = found._replace(exclusions=self.faults.exclusions(self._kind(task)))
        return found

    def _requirements(self, task: int) -> Constraints:
        spec = self._fold.tasks.shapes[task]
        return requirements(spec.queue, self._fold.needs.of(task, spec), spec.at_most_once and spec.splits is None)

    def _without_avoidance(self, task: int) -> Constraints:
        found, spec = self._requirements(task), self._fold.tasks.shapes[task]
        if self.fits.revision:
            found = found._replace(packages=self.fits.packages(self._fold.profile_of(spec), spec.payload))
        if self.project is not None and (spec.at_most_once or self.project.differs_by_task):
            found = found._replace(project=self.project.need_of(task, self._kind(task)))
        return self.folders.constrain(found, task, self._kind(task)) if self.folders else found

    def allows(self, task: int, node: NodeId) -> bool:
        """Whether the next attempt at a task may run on a node."""
        return node in self._dispatcher.match(self.constraints(task)).nodes

    def candidates(self, task: int) -> list[NodeId]:
        """The healthy nodes that could make a further attempt at a task."""
        return self.substitutes(task) if self._fold.stop is Stop.NONE else []

    def substitutes(self, task: int) -> list[NodeId]:
        """The same, regardless of a stop."""
        if self._fold.tasks.shapes[task].at_most_once:
            return []
        return self._dispatcher.healthy_nodes(self._without_avoidance(task))

    def job_bytes(self, task: int, input_bytes: int) -> int:
        """As `JobBytes`."""
        return self.sizes.expected(self._kind(task), input_bytes, has_files=self._fold.tasks.shapes[task].has_files)

    def hand_back(self, task: int, node: NodeId, summary: str) -> bool:
        """A node could not load the code of a task. Returns whether another node is left to try."""
        spec = self._fold.tasks.shapes[task]
        if self.project is not None:
            self.project.note_unfit(task, self._kind(task), node)
        return self.fits.hand_back(node, self._requirements(task), spec.payload, summary, self._fold.profile_of(spec))

    def lacks_folder(self, task: int, node: NodeId) -> bool:
        """A node has returned a task, because its folder is not served. Returns whether constraints have changed."""
        return self.folders is not None and self.folders.note_returned(self._kind(task), node)

    # --- the project folder ---

    def start_of(self, task: int, node: NodeId) -> Start:
        """Where the next attempt at a task starts on a node."""
        if self.project is None or self.project.is_plain_for(node):
            return Start.ANYWHERE
        return self.project.start_of(task, self._kind(task), self._requirements(task), node)

    def project_failure(self, task: int, outcome: Outcome) -> Outcome | None:
        """As `ProjectPlacement.failure_for`."""
        return None if self.project is None else self.project.failure_for(task, self._kind(task), outcome)

    def lacks_project(self, task: int, node: NodeId, outcome: Outcome) -> bool:
        """As `ProjectPlacement.note_returned`."""
        return self.project is not None and self.project.note_returned(task, self._kind(task), node, outcome)

    # --- faults of hosts ---

    def failed(self, task: int, node: NodeId, outcome: Outcome, now: float) -> bool:
        """An attempt has failed. Returns whether the host is the likely cause, so that the attempt costs no retry."""
        history, failure = self._histories.get(task, ()), Failure.of(node, self._dispatcher.host(node), outcome)
        project = self.project if self._fold.stop is Stop.NONE else None
        if project is not None and project.falls_back(task, self._kind(task), outcome):
            if outcome.error is not None and not outcome.error.is_in_node_folder:
                self.avoid(task, node)
            return True
        if self._fold.tasks.shapes[task].splits is not None:  # A split has no retries, and can always be repeated.
            failure = failure._replace(error_kind=ErrorKind.HOST)
        self._histories[task] = self.faults.failed(self._kind(task), history, failure, self.candidates(task), now)
        return self._histories[task][-1].is_excused

    def avoid(self, task: int, node: NodeId) -> bool:
        """An attempt was stuck or lost on a node. Returns whether a host that the task has not tried can run it."""
        history = self._histories.get(task, ())
        if all(each.node != node for each in history):
            history = self._histories[task] = (*history, Failure(node, self._dispatcher.host(node)))
        return bool(self.faults.alternatives(self._kind(task), history, self.candidates(task)))

    def completed(self, tasks: Sequence[int], node: NodeId, now: float, size_bytes: int = 0) -> None:
        """A node has completed these tasks, which are of one kind. Each had a result and files of this size."""
        if self._dispatcher.slow_links.links and self._fold.tasks.shapes[tasks[0]].splits is None:
            self.sizes.note(self._kind(tasks[0]), size_bytes)
        history = [failure for task in tasks for failure in self.forget(task)] if self._histories else []
        if self._dispatcher.has_hosts:
            self.faults.completed(self._kind(tasks[0]), node, history, now)

    def forget(self, task: int) -> History:
        """A task has ended. Returns its failures."""
        return self._histories.pop(task, ())

    def _kind(self, task: int) -> str:
        return self._fold.mapped_name(task) or kind_of_name(self._fold.tasks.names[task])

    def _nodes_running(self, kind: str) -> list[NodeId]:
        return [node for task, (_, _, node) in self._fold.started_on.items() if self._kind(task) == kind]
