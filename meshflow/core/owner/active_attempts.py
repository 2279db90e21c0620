"""The current attempts of a dag run: at most one for each task, with the node that has it.

Invariants:
1. A report or list is about the current attempt only if number, epoch and node are all the same.
2. An attempt is lost if its node has died. It is also lost if its node does not list it when it is asked, and it was
   sent so long before the question that the job cannot still be on its way.
3. A list that nobody has asked for may be older than the job, however late it is read: a link or this process may have
   stood still. If it lacks an attempt, its node is asked.
"""

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt


class _SentJob(NamedTuple):
    """One job that was sent. The tasks of a pack share it."""

    first: Attempt
    node: NodeId
    at: float

    def attempt(self, task: int) -> Attempt:
        """The attempt at one of its tasks."""
        first = self.first
        return first if task == first.task else Attempt(first.run, task, first.attempt, first.epoch)


class ActiveAttempts:
    """The current attempts of one dag run. `lost_s`: the number of seconds for which a job may be on its way, so that
    its node does not list it yet."""

    def __init__(self, lost_s: float) -> None:
        self.abandoned: dict[int, int] = {}
        """By task, the number of an attempt in a chain that may have run, although the log lacks its start."""
        self.returned: dict[int, int] = {}
        """For tasks that could begin a chain: the number of attempts that were returned before any has run."""
        self._lost_s = lost_s
        self._current: dict[int, _SentJob] = {}
        self._by_node: dict[NodeId, dict[int, None]] = {}
        self._contact_at: dict[NodeId, float] = {}
        """The time of the last message from each node that has attempts; minus infinity: it must be asked."""
        self._asked_at: dict[NodeId, float] = {}
        """For each node that was asked, the time of the earliest question to which its next answer may belong."""
        self._unanswered: dict[NodeId, None] = {}

    def __len__(self) -> int:
        return len(self._current)

    def __contains__(self, task: int) -> bool:
        return task in self._current

    def without(self, tasks: Sequence[int]) -> list[int]:
        """Those of the tasks that have no current attempt, each once."""
        return [task for task in dict.fromkeys(tasks) if task not in self._current]

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """The current attempts, one for each task."""
        return tuple(sent.attempt(task) for task, sent in self._current.items())

    def count_at(self, node: NodeId) -> int:
        """The number of current attempts on a node."""
        return len(self._by_node.get(node, ()))

    def count_among(self, tasks: Mapping[int, object], node: NodeId) -> int:
        """The same, for only these tasks."""
        return len(self._by_node.get(node, {}).keys() & tasks.keys())

    def has(self, node: NodeId) -> bool:
        """Whether the node has any current attempts."""
        return node in self._by_node

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The nodes with current attempts."""
        return tuple(self._by_node)

    def put(
        self, attempt: Attempt, node: NodeId, now: float, more: Sequence[int] = (), *, is_sent: bool = True
    ) -> None:
        """Make `attempt` the current one of its task, and also of the `more` tasks of its pack. These tasks must have
        no current attempt. `is_sent`: whether the job was already sent. If not, `note_sent` must be called when it
        is."""
        tasks = dict.fromkeys((attempt.task, *more))
        assert self._current.keys().isdisjoint(tasks), attempt
        self._current.update(dict.fromkeys(tasks, _SentJob(attempt, node, now if is_sent else math.inf)))
        self._by_node.setdefault(node, {}).update(tasks)
        self._contact_at.setdefault(node, now)

    def renumber(self, tasks: Sequence[int], number: int) -> None:
        """The later tasks of a chain that was just put have attempts with this number."""
        sent = self._current[tasks[0]]
        self._current.update(dict.fromkeys(tasks, sent._replace(first=sent.first._replace(attempt=number))))

    @property
    def in_flight(self) -> list[tuple[int, NodeId, float]]:
        """(task, node, when the job left) of the current attempts whose job has left."""
        return [(task, item.node, item.at) for task, item in self._current.items() if item.at < math.inf]

    def note_sent(self, attempt: Attempt, now: float) -> None:
        """The job of the attempt was sent. This changes nothing if the attempt is no longer current."""
        sent = self._current.get(attempt.task)
        if sent is not None and sent.attempt(attempt.task) == attempt:
            self._current[attempt.task] = sent._replace(at=now)

    def get(self, task: int) -> tuple[Attempt, NodeId]:
        """The task's current attempt, and its node."""
        sent = self._current[task]
        return sent.attempt(task), sent.node

    def is_first(self, task: int) -> bool:
        """Whether the task's current attempt is the first of its job, or was adopted."""
        return self._current[task].first.task == task

    def sent_at(self, task: int) -> float:
        """When the job of the task's current attempt was sent; infinity: it was not."""
        return self._current[task].at

    def take(self, task: int) -> tuple[Attempt, NodeId]:
        """Remove the task's current attempt. Returns the attempt and its node."""
        sent = self._current.pop(task)
        left = self._by_node[sent.node]
        del left[task]
        if not left:
            del self._by_node[sent.node]
            del self._contact_at[sent.node]
        return sent.attempt(task), sent.node

    def is_current(self, attempt: Attempt, node: NodeId) -> bool:
        """Whether the attempt is the current one of its task, on this node (invariant 1)."""
        sent = self._current.get(attempt.task)
        if sent is None or sent.node != node:
            return False
        run, _, number, epoch = sent.first
        return attempt.attempt == number and attempt.epoch == epoch and attempt.run == run

    def take_pack(self, node: NodeId, first: Attempt, tasks: Sequence[int]) -> list[bool]:
        """Remove the attempts at `tasks`, which have the same number and epoch as `first`. Returns for each whether it
        was current."""
        counted: list[bool] = []
        left, known = self._by_node.get(node, {}), None
        for task in tasks:
            sent = self._current.get(task)
            # All attempts of a pack have the same state.
            counts = sent is not None and (sent is known or self.is_current(first._replace(task=task), node))
            if counts:
                known = sent
                del self._current[task], left[task]
            counted.append(counts)
        if not left:
            self._by_node.pop(node, None)
            self._contact_at.pop(node, None)
        return counted

    def at(self, node: NodeId) -> tuple[tuple[int, Attempt], ...]:
        """The current attempts on `node`, as (task, attempt)."""
        return tuple((task, self._current[task].attempt(task)) for task in self._by_node.get(node, ()))

    def note_contact(self, node: NodeId, now: float) -> None:
        """The node has sent a message about this run."""
        if self._contact_at.get(node, -math.inf) > -math.inf:
            self._contact_at[node] = now

    def missing(
        self, node: NodeId, listed: Sequence[Attempt], epoch: int, now: float, *, is_answer: bool = True
    ) -> list[int]:
        """Process a list of `node`. Returns the tasks whose attempts are lost (invariants 2 and 3). An attempt with an
        epoch before `epoch` was sent before the take-over, so it is no longer on its way."""
        held = dict.fromkeys(listed)
        listed_at = self._asked_at.get(node, now) if is_answer else now
        lacking = [
            task
            for task in self._by_node.get(node, ())
            if (item := self._current[task]).attempt(task) not in held
            and (item.first.epoch < epoch or listed_at - item.at > self._lost_s)
        ]
        if is_answer:
            self._unanswered.pop(node, None)
        if node in self._contact_at and (is_answer or lacking):
            self._contact_at[node] = now if is_answer else -math.inf
        return lacking if is_answer else []

    def ask(self, since: float, now: float) -> tuple[NodeId, ...]:
        """The nodes that are `silent`. The caller must ask them for their lists now."""
        nodes = self.silent(since)
        self._asked_at |= {node: now for node in nodes if node not in self._unanswered}
        self._unanswered |= dict.fromkeys(nodes)
        return nodes

    def silent(self, since: float) -> tuple[NodeId, ...]:
        """Nodes with attempts that have sent nothing after `since`, or a list that leaves a doubt."""
        return tuple(node for node, at in self._contact_at.items() if at <= since)

    @property
    def earliest_contact_at(self) -> float:
        """The time of the oldest last message among nodes with attempts; `math.inf` if there are none."""
        return min(self._contact_at.values(), default=math.inf)
