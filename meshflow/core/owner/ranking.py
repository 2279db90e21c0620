"""The ranks of the tasks of one dag run: the expected seconds from the start of each to the end of the run.

The durations of a dag's last run are kept like a cached result (`core/upkeep/result_generations.py`). They are read
with the claim of a dag run and written with its end, so they need no commit of their own.

Invariants:
1. A run in which no two tasks are ever ready together has no ranks, and pays nothing for them.
2. Ranks are computed again when durations have changed, but in at most about 2 % of the time. A large dag of equal
   tasks gets its first ranks by the same rule, and only if they are not tiny, unless an earlier run has shown that.
3. Above `_MAX_SIZE`, ranks are not computed, because the node would do nothing else for too long.
"""

import math
from collections.abc import Callable, Sequence
from hashlib import blake2b

from meshflow.core.dispatch.run_queue import Ranks
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.durations import Durations
from meshflow.core.run.paths import Paths
from meshflow.core.upkeep.result_generations import lookup_requests, save_requests
from meshflow.protocol.graph import DagDefinition, DagSpec
from meshflow.protocol.records import PackEnded, TaskEnded
from meshflow.protocol.requests import Request

_MAX_SIZE = 500_000
"""In tasks and edges."""

_PAUSE_S = 5e-5
"""The time between two computations, for each task and edge."""

_SMALL_SIZE, _SIZE_PER_PAYLOAD = 500, 20
"""The tasks and edges whose ranks cost little beside the start of a run, and beside the pickling of a task."""

_TINY_S = 0.002
"""Ranks would cost a notable part of tasks with a shorter mean duration."""

_WAIT_DEPTH = 1000
"""A called wait ranks as if it were so deep."""
_CALL_RANK_S = 1e9
"""More than the rank of any task that was not called."""

_WORTH_S = 0.1
"""The durations of a run are not kept if all its tasks were shorter."""


def _key(workflow: str, spec: DagSpec) -> str:
    return "durations/" + blake2b(f"{workflow}/{spec.name}".encode(errors="replace"), digest_size=16).hexdigest()


def earlier_requests(workflow: str, definition: object, wall_at: float) -> Sequence[Request]:
    """The requests for the durations of the last run of a dag; none if it is no dag, or its order is plain."""
    if not isinstance(definition, DagDefinition):
        return ()
    spec = definition.spec
    has_choice = len(spec.tasks) > 2 or any(task.splits is not None for task in spec.tasks)
    return lookup_requests(_key(workflow, spec), wall_at) if has_choice else ()


def earlier_of(answers: Sequence[object]) -> bytes:
    """The durations in the answers to these requests; empty: there are none."""
    return next((answer for answer in answers if isinstance(answer, bytes)), b"")


class Ranking:
    """The ranks of the tasks of `fold`, a run of `definition`. `earlier` is from `earlier_of`."""

    def __init__(self, fold: DagRun, definition: DagDefinition, earlier: bytes) -> None:
        self.ranks: Ranks | None = None
        """None: all tasks are equal so far."""
        self.remembered: Callable[[], Sequence[str]] = tuple
        """Further lines that the next run gets with the durations."""
        self._fold = fold
        self._earlier = earlier
        self._durations: Durations | None = None
        self._paths: Paths | None = None
        self._has_choice = self._has_calls = False
        is_cheap = self._size <= _SMALL_SIZE + _SIZE_PER_PAYLOAD * len(definition.payloads)
        is_wanted = is_cheap or earlier or fold.spec.has_needs
        self._computed_at = -math.inf if is_wanted else math.inf
        self._excess_s = math.inf if is_wanted else 0.0
        """How much longer than tiny ones the tasks have taken before the first ranks."""

    @property
    def _size(self) -> int:
        return self._fold.total_count + len(self._fold.spec.edges)

    @property
    def paths(self) -> Paths | None:
        """Those of the dag; None: it is too large."""
        if self._paths is None and self._size <= _MAX_SIZE:
            self._paths = Paths(self._fold)
        return self._paths

    @property
    def is_long(self) -> Callable[[int], bool] | None:
        """Whether a task is known to be long; None: none is."""
        return self._durations.is_long if self._durations is not None and self._durations.has_long else None

    def note_ready(self, count: int) -> None:
        """So many tasks have become ready together."""
        self._has_choice |= count > 1

    def note_end(self, end: TaskEnded | PackEnded) -> None:
        """Attempts have ended."""
        if isinstance(end, TaskEnded):
            if self._durations is None:
                self._excess_s += end.ended_at - end.started_at - _TINY_S
            else:
                self._durations.note_end(end)
        elif self._durations is None:
            self._excess_s += end.ended_at[-1] - end.started_at[0] - _TINY_S * len(end.tasks)
        else:
            for task, started_at, ended_at in zip(end.tasks, end.started_at, end.ended_at, strict=True):
                self._durations.note(task, ended_at - started_at)

    def update(self, now: float) -> Ranks | None:
        """The new ranks, if it is time for some."""
        if self._fold.calls.callers and not self._has_calls:
            self._has_calls, self.ranks = True, self._with_calls(self.ranks)
            return self.ranks
        if not self._has_choice or (self._durations is not None and not self._durations.is_outdated):
            return None
        self._computed_at = min(self._computed_at, now)
        is_due = self._excess_s > 0 and now >= self._computed_at + _PAUSE_S * self._size
        if not is_due or self._size > _MAX_SIZE or self.paths is None:
            return None
        durations = self._durations = self._durations or Durations(self._fold, self._earlier)
        durations.update()
        behind_s, mapped_of = self.paths.behind(durations.expected_s), self._fold.mapped_of
        self.ranks = lambda tasks: [durations.expected_s(task) + behind_s[mapped_of(task)] for task in tasks]
        if self._has_calls:
            self.ranks = self._with_calls(self.ranks)
        self._computed_at = now
        return self.ranks

    def _with_calls(self, ranks: Ranks | None) -> Ranks:
        """Each waiting caller keeps a process, so the deepest calls go first."""

        def rank(task: int) -> float:
            depth = self._fold.calls.depth_of(task)
            if depth and self._fold.tasks.shapes[task].wait_name:  # Its caller may want to cancel the queued calls.
                return _WAIT_DEPTH * _CALL_RANK_S
            return depth * _CALL_RANK_S or (ranks([task])[0] if ranks else 0.0)

        return lambda tasks: [*map(rank, tasks)]

    def save_requests(self, workflow: str, wall_at: float) -> Sequence[Request]:
        """The requests that keep the durations for the next run."""
        sections = [line.encode(errors="replace") for line in self.remembered()]
        if self._durations is not None and (self._earlier or self._durations.longest_s >= _WORTH_S):
            sections.append(self._durations.to_bytes())
        return save_requests(_key(workflow, self._fold.spec), b"\n".join(sections), wall_at) if sections else ()
