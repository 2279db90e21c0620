"""Tells the fault of a host from the fault of a job, by the type of the error and by comparing hosts.

The rule is the same for tasks and calls. Jobs of one *kind* run the same code: the rows of a map, or the calls of a
function. A node *works* for a kind if it has completed such a job, and has not failed `_STREAK` in a row since.

A failure is *excused* if another host can run the job, and one of these holds. The job then goes there, and uses none
of its retries.
1. It is the job's first failure, and the type of the error points to the host, as that of a missing file does.
2. None of the nodes that the job has tried works for its kind, and another node does better. An error of the job's own
   code counts only in a streak, and against a node that works. For other errors, it is enough that the other node runs
   such a job and has failed none, because a broken host fails faster than a healthy one completes.

A node with a streak is *excluded* from the kind, and from all kinds if the errors point to its host. The exclusion
ends after `PATIENCE_S` if no other host can be compared, and otherwise after `_EXCLUSION_S`. There is no evidence
against a node in a job that fails on a working node too, nor in a type of error that does not point to the host and
also happens on working nodes.

Invariants:
1. A job is excused at most once for each host. On a single host, nothing is excused or excluded.
2. Exclusion is a preference (`constraints.py`): if all nodes are excluded, all of them get jobs.
"""

import math
from collections.abc import Callable, Container, Iterable, Sequence
from typing import NamedTuple

from meshflow.core.dispatch.constraints import Avoided, Exclusions
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.ids import NodeId
from meshflow.protocol.client_messages import Hindrance
from meshflow.protocol.outcomes import ErrorKind, Outcome
from meshflow.protocol.structs import Struct

_STREAK = 3

PATIENCE_S = 5.0
"""How long a mere suspicion holds work up while the other hosts are busy with other work."""

_EXCLUSION_S = 60.0
"""After this time a node gets jobs again, because somebody may have fixed it. Its next failure excludes it at once."""

_SUSPECT_PENALTY, _TRIED_PENALTY = 1, 2
"""A node that has failed other jobs is better than a host that has failed the very job."""

_MAX_HISTORY = 8
"""A job remembers so many of its last failures, and all excused ones."""

_BLAME_S = 300.0
_MAX_NOTES, _MAX_KINDS = 10, 4096

_ALL_KINDS = "*"


class Failure(NamedTuple):
    """A failed attempt of a job. An attempt that was stuck or lost has only its place."""

    node: NodeId
    host: str
    error_kind: ErrorKind = ErrorKind.OTHER
    error_type: str = ""
    text: str = ""
    """The line that shows the error best to a person."""
    is_counted: bool = False
    """Whether it is part of a streak of its node."""
    is_excused: bool = False

    @classmethod
    def of(cls, node: NodeId, host: str, outcome: Outcome) -> "Failure":
        """The failure of an attempt with this outcome."""
        return cls(node, host, outcome.error_kind, outcome.error.type_name if outcome.error else "", outcome.error_line)


History = tuple[Failure, ...]
"""The failures of one job, from the first."""


class _Record(Struct, frozen=False):
    """How a node does with one kind."""

    has_completed: bool = False
    streak: int = 0
    last: Failure | None = None
    """The last failure of the streak."""
    last_kind: str = ""
    excluded_at: float | None = None
    """The start of the last exclusion in this streak."""

    @property
    def works(self) -> bool:
        return self.has_completed and self.streak < _STREAK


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


class HostFaults:
    """What a dag run or a client has seen of the nodes. `noun` names a job in notes. `nodes_running` returns the nodes
    that have jobs of a kind now."""

    def __init__(
        self, dispatcher: Dispatcher, noun: str, nodes_running: Callable[[str], Iterable[NodeId]], blames: Blames
    ) -> None:
        self.notes: list[str] = []
        """For the user. The owner removes them."""
        self.excluded: dict[str, dict[NodeId, float]] = {}
        """By kind, the excluded nodes with the time at which each exclusion is reviewed."""
        self.revision = 0
        """Grows whenever `exclusions` may return something else for jobs that wait, which is once for each kind."""
        self._exclusions: dict[str, Exclusions] = {}
        self._dispatcher, self._noun, self._nodes_running, self._blames = dispatcher, noun, nodes_running, blames
        self._records: dict[str, dict[NodeId, _Record]] = {}
        self._told: dict[tuple[str, NodeId], None] = {}

    # --- placement ---

    def excluded_from(self, kind: str) -> list[NodeId]:
        """The nodes that get no jobs of this kind while others can."""
        return [*self.excluded.get(kind, ()), *self.excluded.get(_ALL_KINDS, ())]

    def exclusions(self, kind: str) -> Exclusions | None:
        """The constraint `exclusions` of a job."""
        return self._exclusions.get(kind) or self._exclusions.get(_ALL_KINDS)

    def avoided(self, kind: str, history: History) -> Avoided:
        """The constraint `avoided` of a job."""
        penalties: dict[str, int] = {}
        if history and history[-1].is_excused:  # The job must go to the node that does better.
            records = self._records.get(kind, {})
            penalties |= {node: _SUSPECT_PENALTY for node, each in records.items() if each.streak and not each.works}
        for failure in history:
            for name in (failure.node, failure.host or failure.node):
                penalties[name] = penalties.get(name, 0) + _TRIED_PENALTY
        return tuple(sorted(penalties.items()))

    def alternatives(self, kind: str, history: History, candidates: Sequence[NodeId]) -> list[NodeId]:
        """The candidates that are not excluded, on hosts that the job has not tried."""
        tried, excluded = [failure.host for failure in history], self.excluded_from(kind)
        return [node for node in candidates if self._dispatcher.host(node) not in tried and node not in excluded]

    def can_compare(self, kind: str, hosts: Container[str]) -> bool:
        """Whether a host besides these works for a kind, or runs such a job."""
        working = [node for node, record in self._records.get(kind, {}).items() if record.works]
        return any(self._dispatcher.host(node) not in hosts for node in (*working, *self._nodes_running(kind)))

    # --- evidence ---

    def failed(
        self,
        kind: str,
        history: History,
        failure: Failure,
        candidates: Sequence[NodeId],
        now: float,
        *,
        more_wait: bool = False,
    ) -> History:
        """Returns the history of the job with this failure, whose `is_excused` is the verdict. The `candidates` are the
        healthy nodes that could make the next attempt; none if the job may not be repeated. `more_wait`: further
        jobs of the kind wait, so other nodes are about to run some."""
        history = (*(each for each in history[:-_MAX_HISTORY] if each.is_excused), *history[-_MAX_HISTORY:])
        if not self._dispatcher.has_hosts:
            return (*history, failure)
        record = self._record(kind, failure.node)
        if record.works and any(each.host != failure.host for each in history):
            return (*(self._withdraw(kind, each) for each in history), failure)
        if failure.error_kind is ErrorKind.HOST or not record.works:
            failure = self._count(kind, failure, now)
        else:
            self._forgive_alike(kind, failure)
        is_excused = self._is_excused(kind, (*history, failure), candidates, more_wait)
        return (*history, failure._replace(is_excused=is_excused))

    def _is_excused(self, kind: str, history: History, candidates: Sequence[NodeId], more_wait: bool) -> bool:
        *earlier, failure = history
        if any(each.is_excused and each.host == failure.host for each in earlier):  # invariant 1
            return False
        if failure.error_kind is ErrorKind.HOST and not earlier:  # rule 1
            return any(self._dispatcher.host(node) != failure.host for node in candidates)
        if any(self._record(kind, each.node).works for each in history):
            return False
        others = {node: self._record(kind, node) for node in self.alternatives(kind, history, candidates)}
        has_working_node = any(each.works for each in others.values())
        if failure.error_kind is ErrorKind.OTHER:
            return has_working_node and self._record(kind, failure.node).streak >= _STREAK
        clean = {node for node, each in others.items() if not each.streak}
        return has_working_node or (bool(clean) and (more_wait or not clean.isdisjoint(self._nodes_running(kind))))

    def completed(self, kind: str, node: NodeId, history: Sequence[Failure], now: float) -> None:
        """A node has completed jobs of a kind. `history` has the earlier failures of these jobs."""
        record = self._record(kind, node)
        if record.streak or not record.has_completed:
            record.has_completed = True
            self._set_streak(kind, node, 0)
            self._blames.withdraw(self._dispatcher.name(node), kind)
        if node in self._records.get(_ALL_KINDS, ()):
            self._set_streak(_ALL_KINDS, node, 0)
        for failure in history:
            if failure.host == self._dispatcher.host(node):
                continue
            if failure.is_counted and failure.node in self.excluded_from(kind):
                self._blame(kind, failure, f"{self._noun}s {kind!r} that others complete, and is avoided", now)
            elif failure.is_excused:
                self._blame(kind, failure, f"a {self._noun} {kind!r} that another host has completed", now)

    def earlier_error(self, history: History) -> str:
        """A remark for the last failure of a job; empty: none. An excused failure may have shown the real mistake, and
        the last one only what another host lacks."""
        if not history or not history[0].is_excused or history[0].text == history[-1].text:
            return ""
        return f"before, on {self._dispatcher.name(history[0].node)}: {history[0].text}"

    def _record(self, kind: str, node: NodeId) -> _Record:
        if kind not in self._records and len(self._records) >= _MAX_KINDS:
            self._records = {each: self._records[each] for each in self.excluded}
        return self._records.setdefault(kind, {}).setdefault(node, _Record())

    def _count(self, kind: str, failure: Failure, now: float) -> Failure:
        for scope in _scopes(kind, failure):
            record = self._record(scope, failure.node)
            record.streak, record.last, record.last_kind = record.streak + 1, failure, kind
            if record.streak < _STREAK or failure.node in self.excluded.get(scope, ()):
                continue
            if record.excluded_at is None or self.can_compare(kind, [failure.host]):
                record.excluded_at = now
                self._exclude(scope, failure.node, now)
        return failure._replace(is_counted=True)

    def _withdraw(self, kind: str, failure: Failure) -> Failure:
        for scope in _scopes(kind, failure) if failure.is_counted else ():
            self._set_streak(scope, failure.node, max(0, self._record(scope, failure.node).streak - 1))
        return failure._replace(is_counted=False)

    def _forgive_alike(self, kind: str, failure: Failure) -> None:
        for node, record in [*self._records[kind].items()]:
            last = record.last
            if last and (last.error_kind, last.error_type) == (failure.error_kind, failure.error_type):
                self._set_streak(kind, node, 0)

    def _set_streak(self, kind: str, node: NodeId, streak: int) -> None:
        record = self._record(kind, node)
        record.streak = streak
        if streak < _STREAK:
            record.excluded_at = None
            if node in self.excluded.get(kind, ()):
                self._end_exclusion(kind, node)

    def _exclude(self, kind: str, node: NodeId, now: float) -> None:
        if kind not in self._exclusions:
            self._exclusions[kind] = Exclusions()
            self.revision += 1
        self.excluded.setdefault(kind, {})[node] = now + PATIENCE_S
        self._publish(kind)

    def _end_exclusion(self, kind: str, node: NodeId) -> None:
        del self.excluded[kind][node]
        if not self.excluded[kind]:
            del self.excluded[kind]
        self._publish(kind)

    def _publish(self, changed: str) -> None:
        for kind in self._exclusions if changed == _ALL_KINDS else (changed,):
            self._exclusions[kind].nodes = self.excluded_from(kind)
        self._dispatcher.rematch()

    def _blame(self, kind: str, failure: Failure, what: str, now: float) -> None:
        name, text = self._dispatcher.name(failure.node), f"has failed {what}: {failure.text}"
        self._blames.add(name, kind, text, now)
        if (what, failure.node) not in self._told and len(self._told) < _MAX_NOTES:
            self._told[what, failure.node] = None
            self.notes.append(f"node {name}{failure.host and f' on {failure.host}'} {text}")

    # --- time ---

    def readmit(self, now: float) -> None:
        """End the exclusions whose time is over."""
        over = [(kind, node) for kind, nodes in self.excluded.items() for node, until in nodes.items() if now >= until]
        for kind, node in over:
            record = self._record(kind, node)
            until = (record.excluded_at or 0.0) + _EXCLUSION_S
            if now < until and self.can_compare(record.last_kind, [self._dispatcher.host(node)]):
                self.excluded[kind][node] = until
            else:
                self._end_exclusion(kind, node)

    def deadline(self) -> float:
        """When `readmit` is next due."""
        return min((min(nodes.values()) for nodes in self.excluded.values()), default=math.inf)


def _scopes(kind: str, failure: Failure) -> tuple[str, ...]:
    return (kind, _ALL_KINDS) if failure.error_kind is ErrorKind.HOST else (kind,)
