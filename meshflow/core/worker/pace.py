"""The duration of tasks on this node, and how many jobs the node should hold beyond the running ones."""

from collections.abc import Sequence

from meshflow.protocol.jobs import BatchJob, Job, LeaseJob
from meshflow.protocol.needs import NO_NEEDS

_WEIGHT = 0.2
"""The weight of the latest task in the average. Recent tasks matter most, but a single unusual one does not."""

_MAX_GROWTH = 4
"""The maximum duration of a task in the average, as a multiple of the average. A task that was delayed says little
about the next one."""

_SHORTEST_S = 3e-5
"""The time that any task of a pack costs in its process, on this node and at its owner, however short it is."""

BRIEF_S = 0.1
"""Beside a shorter task, the round trip to its owner is a notable part of the time."""

_KINDS: dict[type, str] = {LeaseJob: "lease", BatchJob: "calls"}

BYTES_PER_S = 200e6
"""A large result counts as work at this rate, if it was made faster. So the jobs that a slot holds in advance make some
megabytes."""


def median_s(began_at: float, ended_at: Sequence[float]) -> float:
    """The usual duration of successive tasks, in seconds. This is the median: if many processes share a CPU, one of
    these tasks may have waited for it longer than all others took together."""
    times = (began_at, *ended_at)
    took_s = sorted([after - before for before, after in zip(times, ended_at, strict=False)])
    return took_s[len(took_s) // 2]


def kind_of(job: Job) -> str:
    """The kind of a job. The durations of one kind say nothing about other kinds."""
    return "needs" if job.needs != NO_NEEDS else _KINDS.get(type(job), "task")


class Pace:
    """The measured duration of jobs, by their kind. The methods use the latest kind.

    `horizon_s`: the amount of work worth holding, in seconds; `max_prefetch`: the maximum number of jobs.
    """

    def __init__(self, horizon_s: float, max_prefetch: int) -> None:
        self._horizon_s = horizon_s
        self._max_prefetch = max_prefetch
        self._kind = "task"
        self._averages_s: dict[str, float] = {}

    def set_kind(self, kind: str) -> None:
        """The next jobs are of this kind."""
        self._kind = kind

    @property
    def is_measured(self) -> bool:
        """Whether the duration of this kind was measured."""
        return self._kind in self._averages_s

    def note_duration(self, seconds: float, own_s: float = 0.0, count: int = 1, kind: str = "task") -> None:
        """Note the duration of `count` jobs. `own_s` is the duration in their process. It is used if it is shorter,
        because most of `seconds` may be time without a CPU. It may be nonsense, because clocks are changed."""
        if 0.0 < own_s < seconds:
            seconds = own_s
        average_s = self._averages_s.get(kind, seconds)
        most_s = _MAX_GROWTH * max(average_s, _SHORTEST_S)
        self._averages_s[kind] = average_s + (1 - (1 - _WEIGHT) ** count) * (min(seconds, most_s) - average_s)

    def note_result_size(self, size_bytes: int) -> None:
        """A task has returned a value of this size that stays on the node."""
        self._averages_s["task"] = max(self._averages_s.get("task", 0.0), size_bytes / BYTES_PER_S)

    def raise_estimate(self, seconds: float) -> None:
        """The running job takes at least this long."""
        self._averages_s[self._kind] = max(self._averages_s.get(self._kind, 0.0), seconds)

    def prefetch(self, slots: int) -> int:
        """The number of jobs to hold beyond the running ones on `slots`; 0 before anything was measured."""
        return min(self._max_prefetch, self.jobs_in(slots * self._horizon_s))

    @property
    def is_brief(self) -> bool:
        """Whether a slot should have its next job before the running one ends, however few fit into the horizon."""
        return self._kind in ("task", "calls") and self.jobs_in(BRIEF_S) > 0

    def jobs_in(self, seconds: float) -> int:
        """The number of jobs that a slot performs in this time; 0 before anything was measured."""
        average_s = self._averages_s.get(self._kind)
        return 0 if average_s is None else int(seconds / max(average_s, _SHORTEST_S))
