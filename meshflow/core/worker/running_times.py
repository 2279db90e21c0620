"""How long the attempts on a node have really run. After an absence, their owners keep the attempt that is ahead."""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from meshflow.core.worker.held_jobs import HeldJobs
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import COMPLETED_S

_LEAST_S = 1.0
"""Shorter attempts are simply repeated, and shorter stops do not count."""

_MAX_STOPS = 1024


class _Stop(NamedTuple):
    ended_at: float
    seconds: float


class RunningTimes:
    """For the attempts in `held`. A cut link stops no task, but a suspended job or a sleeping host does."""

    def __init__(self, held: HeldJobs) -> None:
        self._held = held
        self._stops: deque[_Stop] = deque(maxlen=_MAX_STOPS)
        self._completed: dict[Attempt, None] = {}

    def note_stop(self, seconds: float, now: float) -> None:
        """This node has not run for this time."""
        if seconds >= _LEAST_S:
            self._stops.append(_Stop(now, seconds))

    def note_completed(self, attempt: Attempt, took_s: float) -> None:
        """An attempt has its result."""
        if took_s >= _LEAST_S:
            self._completed[attempt] = None

    def keep_only(self, unacknowledged: Iterable[Attempt]) -> None:
        """Owners have the results of all other attempts."""
        if self._completed:
            self._completed = {attempt: None for attempt in unacknowledged if attempt in self._completed}

    def of(self, attempts: Sequence[Attempt], now: float) -> tuple[tuple[Attempt, float], ...]:
        """`Holding.running_times` for these attempts."""
        times = {attempt: COMPLETED_S for attempt in attempts if attempt in self._completed}
        listed = dict.fromkeys(attempts)
        for attempt, _, since in self._held.running():
            held = self._held.get(attempt)
            if now - since >= _LEAST_S and attempt in listed and held is not None and not held.is_cancelled:
                times[attempt] = now - since - sum(stop.seconds for stop in self._stops if stop.ended_at > since)
        return tuple(times.items())
