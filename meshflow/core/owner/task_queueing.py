"""Puts the tasks of one dag run into the dispatcher: with which constraints, in which order, and for which node.

Tasks that free memory go before the other tasks of their priority (`order.py`), and then those on the critical path
(`ranking.py`). For data locality, a task has a *home*: the node that has its large inputs, or will need its result.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshflow.core.dispatch.constraints import Constraints, requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.queue import Waiting
from meshflow.core.dispatch.run_queue import PLANNED
from meshflow.core.owner.blob_tracker import BlobTracker
from meshflow.core.owner.ranking import Ranking
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.run import order
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.packs import packs
from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.needs import NO_NEEDS


class _Position(NamedTuple):
    """Where a task waits in the dispatcher."""

    constraints: Constraints
    priority: int
    home: NodeId = NO_NODE
    home_bytes: int = 0


class TaskQueueing:
    """The entries of the dag run `run` in the dispatcher."""

    def __init__(
        self,
        run: RunId,
        fold: DagRun,
        dispatcher: Dispatcher,
        placement: TaskPlacement,
        blobs: BlobTracker,
        ranking: Ranking,
    ) -> None:
        self._run, self._fold, self._dispatcher = run, fold, dispatcher
        self._placement, self._blobs, self._ranking = placement, blobs, ranking

    def push(self, tasks: Sequence[int]) -> None:
        """Queue tasks that have become ready together."""
        fold = self._fold
        self._ranking.note_ready(len(tasks))
        if fold.held or fold.total_count > len(fold.spec.tasks):
            first = {task: None for task in tasks if order.frees_memory(fold, task)}
            self.push_first([*first])
            tasks = [task for task in tasks if task not in first]
        signature = self._placement.signature if self._placement.differs_by_task else fold.tasks.shapes.__getitem__
        positions: dict[_Position, list[int]] = {}
        has_homes = self._blobs.has_homes or (self._placement.folders and self._placement.folders.is_served)
        for group in packs(tasks, self._position if has_homes or fold.calls.holds else signature, len(tasks)):
            positions.setdefault(self._position(group[0]), []).extend(group)
        for position, group in positions.items():
            may_plan = self._dispatcher.has_hosts and fold.spec.edges and not position.home_bytes
            self._add(self._plan(group, position) if may_plan else group, position)

    def push_first(self, tasks: Sequence[int], meeting: NodeId = NO_NODE) -> None:
        """Queue tasks at the front, or move them there. Their results are needed at the node `meeting`."""
        for group in reversed([*packs(tasks, self._position, len(tasks))]):
            position = self._position(group[0])
            if meeting and self._dispatcher.has_hosts and not position.home_bytes:
                position = position._replace(home=meeting, home_bytes=PLANNED)
            self._add(group, position, is_first=True)

    def remove(self, tasks: Iterable[int]) -> None:
        """Remove tasks. The entries far behind the front of a large dag stay (`run_queue.py`)."""
        for task in tasks:
            self._dispatcher.remove(Waiting(self._run, task))

    def remove_all(self) -> list[int]:
        """Remove and return all tasks."""
        return self._dispatcher.remove_run(self._run)

    def slot_count(self) -> int:
        """The slots of all nodes."""
        return sum(member.slots for member in self._dispatcher.members.values())

    def _position(self, task: int) -> _Position:
        spec = self._fold.tasks.shapes[task]
        # Until a map is split, its large inputs pile up, and its instances cannot be chained.
        is_urgent = bool(spec.follows and self._fold.held) or self._placement.probes.is_due(task)
        is_urgent |= task in self._fold.calls.holds  # Another user of its instrument would make it repeat its calls.
        priority = self._fold.spec.priority + spec.priority + is_urgent
        home = self._blobs.home(task, len(self._dispatcher.match(requirements(spec.queue)).nodes))
        if (folders := self._placement.folders) and (spec.files or folders.is_loader) and folders.is_served:
            home = max(folders.home(task), home if self._fold.held else (NO_NODE, 0), key=lambda each: each[1])
        return _Position(self._placement.constraints(task), priority, *home)

    def _plan(self, tasks: Sequence[int], position: _Position) -> Sequence[int]:
        """Give tasks whose results will meet the same home, and queue them. Returns the other tasks."""
        nodes = self._dispatcher.match(position.constraints._replace(needs=NO_NEEDS)).nodes
        if slow := self._dispatcher.slow_links.links:
            nodes = {node: None for node in nodes if node not in slow} or nodes
        if not 1 < len(nodes) < len(tasks) or (paths := self._ranking.paths) is None:
            return tasks
        planned: dict[int, None] = {}
        for home, share in paths.divide(tasks, {node: max(1, self._dispatcher.slots(node)) for node in nodes}):
            self._add(share, position._replace(home=home, home_bytes=PLANNED))
            planned.update(dict.fromkeys(share))
        return [task for task in tasks if task not in planned]

    def _add(self, tasks: Sequence[int], position: _Position, *, is_first: bool = False) -> None:
        constraints, priority, home, home_bytes = position
        if tasks:
            ranks = self._ranking.ranks
            self._dispatcher.push_tasks(
                self._run, tasks, constraints, priority, home, home_bytes=home_bytes, is_first=is_first, ranks=ranks
            )
