"""Where the attempts of a dag run have failed or got stuck, and which nodes its tasks avoid for this.

Invariants:
1. A task avoids the hosts on which it has failed or got stuck, as long as another one fits it as well.
2. A node is *barred* from a kind of task if it has failed several in a row, and others complete them. It is barred from
   the whole run if this happens with several kinds. This ends when it completes one, or they fail elsewhere too.
3. A failure is *excused*, and costs no retry, if the host is a likely cause and the task can go to another one: the
   node is barred, or the operating system has refused something. This must be the task's first failure, unless its
   hosts have completed none of its kind, and another one has, or runs one and has refused none.
4. Avoiding never holds a task up for good: among nodes that are all avoided, the least bad ones get it.
"""

from collections.abc import Sequence

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.restriction import Avoided
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.durations import kind_of_name
from meshflow.core.run.outcome import with_note
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Hindrance

_IN_A_ROW = 3

_BARRED, _SAME_HOST, _TRIED = 1, 2, 2
"""The penalties. A barred node may get what has failed elsewhere, so a wrong bar ends by itself."""

_MAX_QUEUES = 64
"""Each set of avoided nodes needs a queue. Beyond this number, tasks only avoid the barred nodes."""

_MAX_NOTES, _MAX_CAUSE_LENGTH = 10, 300

_BLAME_S = 300.0

_REFUSALS = (
    *("No such file or directory", "Permission denied", "No space left on device", "Disk quota exceeded"),
    *("Read-only file system", "Input/output error", "Stale file handle", "Transport endpoint is not connected"),
    *("Network is unreachable", "Illegal instruction", "SIGILL", ": not found", "command not found", "exit status 127"),
    *("FileNotFoundError", "PermissionError", "VolumeFailed", "no file on volume", "there is no file"),
    *("a notebook needs the extra", "this node has no kernel"),
)
"""What the operating system or a volume says if a host lacks something that others may have."""

_ALL = ""
"""In place of a kind."""


class Blames:
    """The nodes that have lately failed what others have completed, in any run of one owner."""

    def __init__(self) -> None:
        self._found: dict[str, tuple[str, float, str]] = {}

    def add(self, node: str, kind: str, text: str, now: float) -> None:
        """Blame the node of this name for a kind of task."""
        self._found = {name: each for name, each in self._found.items() if each[1] > now}
        self._found[node] = text, now + _BLAME_S, kind

    def withdraw(self, node: str, kind: str) -> None:
        """The node has completed a task of this kind."""
        if node in self._found and self._found[node][2] == kind:
            del self._found[node]

    def current(self, now: float) -> list[Hindrance]:
        """The last one of each node."""
        return [Hindrance("failing", node, text) for node, (text, until, _) in self._found.items() if until > now]


class Setbacks:
    """Those of the dag run whose state is `fold`."""

    def __init__(self, fold: DagRun, dispatcher: Dispatcher, blames: Blames) -> None:
        self.notes: list[str] = []
        """For the user. The owner removes them."""
        self.has_changed = False
        """Whether waiting tasks avoid other nodes now. The owner moves them, and resets this."""
        self._fold, self._dispatcher, self._blames = fold, dispatcher, blames
        self._tried: dict[int, dict[NodeId, None]] = {}
        self._excused: dict[int, tuple[str, str]] = {}
        """The node and the cause of each task's first failure, if that was excused."""
        self._failed: dict[str, dict[NodeId, dict[int, str]]] = {}
        """By kind and node, the failures that count against the node, each with its cause."""
        self._barred: dict[str, dict[NodeId, None]] = {}
        self._proven: dict[tuple[str, NodeId], None] = {}
        """The kinds that each node has completed."""
        self._refusing: dict[str, dict[NodeId, None]] = {}
        """By kind, the nodes that have refused something to such a task, and have completed none."""
        self._queues: dict[Avoided, None] = {}
        self._told: dict[tuple[str, NodeId], None] = {}

    @property
    def is_active(self) -> bool:
        """Whether any task avoids a node."""
        return bool(self._tried or self._barred)

    def avoided(self, task: int) -> Avoided:
        """The nodes and hosts that the next attempt avoids."""
        barred: dict[str, int] = dict.fromkeys(self._barred_from(self._kind(task)), _BARRED)
        penalties = dict(barred)
        for node in self._tried.get(task, ()):
            penalties |= {node: barred.get(node, 0) + _TRIED, self._dispatcher.host(node) or node: _SAME_HOST}
        if task in self._excused and len(self._tried.get(task, ())) > 1:
            penalties = dict.fromkeys(self._refusing.get(self._kind(task), ()), _BARRED) | penalties
        avoided = tuple(sorted(penalties.items()))
        if avoided not in self._queues and len(self._queues) >= _MAX_QUEUES:
            return tuple(sorted(barred.items()))
        self._queues[avoided] = None
        return avoided

    def failed(self, task: int, node: NodeId, reason: str, candidates: Sequence[NodeId]) -> bool:
        """An attempt has failed. Returns whether it is excused. The `candidates` could make the next one."""
        kind, refusal, is_first = self._kind(task), _refusal(reason), task not in self._tried
        is_split = self._fold.tasks.shapes[task].splits is not None  # It has no retries, and can always be repeated.
        is_suspect = node in self._barred_from(kind) or (is_first and (is_split or bool(refusal)))
        failures = self._failed.setdefault(kind, {})
        for other in [each for each in self._tried.get(task, ()) if each != node and each in failures]:
            failures[other].pop(task, None)
            if len(failures[other]) < _IN_A_ROW:
                self._clear(kind, other)
        if is_first and (refusal or (kind, node) not in self._proven):
            failures.setdefault(node, {})[task] = _cause(reason)
        if refusal and (kind, node) not in self._proven:
            self._refusing.setdefault(kind, {})[node] = None
            is_suspect = is_suspect or self._has_better_host(task, node, candidates)
        is_excused = self.leaves(task, node, candidates) and is_suspect
        if is_excused and is_first:
            self._excused[task] = self._dispatcher.name(node), _cause(reason)
        return is_excused

    def with_first_cause(self, task: int, reason: str) -> str:
        """The reason of a failure that counts. An excused one may have shown the real mistake, and this one only what
        another host lacks."""
        node, cause = self._excused.pop(task, ("", ""))
        return with_note(reason, f"before, on {node}: {cause}") if cause and cause != _cause(reason) else reason

    def leaves(self, task: int, node: NodeId, candidates: Sequence[NodeId]) -> bool:
        """The task has no luck on this node. Returns whether one of the `candidates` is on a host that it has not
        tried."""
        tried = self._tried.setdefault(task, {})
        tried[node] = None
        hosts, barred = [self._dispatcher.host(each) for each in tried], self._barred_from(self._kind(task))
        return any(self._dispatcher.host(each) not in hosts and each not in barred for each in candidates)

    def completed(self, tasks: Sequence[int], node: NodeId, now: float) -> None:
        """A node has completed these tasks, which are alike."""
        kind = self._kind(tasks[0])
        if (kind, node) not in self._proven or self._failed:
            self._proven[kind, node] = None
            self._refusing.get(kind, {}).pop(node, None)
            self._blames.withdraw(self._dispatcher.name(node), kind)
        if not self._failed and not self._tried:
            return
        for task in tasks:
            self._excused.pop(task, None)
        failures = self._failed.get(kind, {})
        failures.pop(node, None)
        self._clear(kind, node)
        retried = [task for task in tasks if self._tried.pop(task, None)]
        for other, causes in failures.items():
            cause = next((causes[task] for task in retried if task in causes), "")
            if len(causes) >= _IN_A_ROW and (cause or self._fold.states[next(iter(causes))].is_final):
                self._bar(kind, kind, other, cause or next(iter(causes.values())), now)
            elif _refusal(cause) and self._dispatcher.host(other) != self._dispatcher.host(node):
                self._tell(kind, other, f"has failed a task {kind!r} that another host has completed", cause, now)
                if sum(other in each for each in self._failed.values()) >= _IN_A_ROW:
                    self._bar(_ALL, kind, other, cause, now)

    def _bar(self, scope: str, kind: str, node: NodeId, cause: str, now: float) -> None:
        if node not in self._barred.setdefault(scope, {}):
            self._barred[scope][node], self.has_changed = None, True
            tasks = f"tasks {scope!r}" if scope else "tasks"
            self._tell(
                kind, node, f"has failed {tasks} that others complete, and gets no more in their run", cause, now
            )

    def _clear(self, kind: str, node: NodeId) -> None:
        for each in [each for each in (kind, _ALL) if node in self._barred.get(each, ())]:
            del self._barred[each][node]
            self.has_changed = True

    def _has_better_host(self, task: int, node: NodeId, candidates: Sequence[NodeId]) -> bool:
        """For a task that has failed before, and now on `node` (invariant 3)."""
        kind, tried = self._kind(task), self._tried.get(task, {})
        if node in tried or any((kind, each) in self._proven for each in tried):
            return False
        others = {each for each in candidates if each not in tried and each not in self._refusing[kind]}
        if not others or any((kind, each) in self._proven for each in others):
            return bool(others)
        return any(each in others and self._kind(other) == kind for other, (*_, each) in self._fold.started_on.items())

    def _barred_from(self, kind: str) -> list[NodeId]:
        return [*self._barred.get(kind, ()), *self._barred.get(_ALL, ())]

    def _tell(self, kind: str, node: NodeId, text: str, cause: str, now: float) -> None:
        name, host = self._dispatcher.name(node), self._dispatcher.host(node)
        self._blames.add(name, kind, f"{text}: {cause}", now)
        if (text, node) not in self._told and len(self._told) < _MAX_NOTES:
            self._told[text, node] = None
            self.notes.append(f"node {name}{host and f' on {host}'} {text}: {cause}")

    def _kind(self, task: int) -> str:
        return self._fold.mapped_name(task) or kind_of_name(self._fold.tasks.names[task])


def _cause(reason: str) -> str:
    return (_refusal(reason) or reason.partition("\n")[0])[:_MAX_CAUSE_LENGTH]


def _refusal(reason: str) -> str:
    """The first line of a reason with one of the `_REFUSALS`; empty: there is none."""
    return next((line.strip() for line in reason.split("\n") if any(each in line for each in _REFUSALS)), "")
