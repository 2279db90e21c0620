"""Automatic removal of old runs: the permanent node with the lowest id cleans the store regularly.

This is off unless a setting says how long runs are kept, because results may be impossible to measure again. If this
node dies, the next one continues at its own next time. Two nodes that clean at the same time do no harm.
"""

import math
from collections.abc import Sequence

from meshflow.core.upkeep.cleaner import Cleaner, Rule
from meshflow.protocol.asks import PendingAsks, StoreCleanup
from meshflow.protocol.effects import Effect, Emit
from meshflow.protocol.events import StoreCleaned
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct


class RetentionSettings(Struct):
    """How long runs that have ended are kept."""

    runs_s: float | None = None
    """Runs that ended longer ago are removed, unless `keep` keeps them; None: no run is removed because of its age."""
    output_s: float | None = None
    """The output of tasks is removed this long after the end of their run; None: with the run."""
    keep: int | None = None
    """This number of newest runs of each workflow is kept; without `runs_s`, all others are removed. None: the number
    of runs does not matter."""
    clean_s: float = 3600.0
    """Seconds between two cleanings. Each reads the records of all runs that have ended."""
    first_s: float = 60.0
    """Seconds before the first cleaning, so that it does not disturb a mesh that has just started."""
    pause_s: float = 0.05
    """Seconds between two steps of a cleaning. Each keeps the store busy for some 50 ms."""


class Retention:
    """Cleans the store according to the settings. `answered` gets the answers to the requests with the purpose
    `StoreCleanup`."""

    def __init__(self, asks: PendingAsks, settings: RetentionSettings, now: float) -> None:
        self._asks = asks
        self._settings = settings
        self._cleaning: Cleaner | None = None
        is_on = (settings.runs_s, settings.output_s, settings.keep) != (None, None, None)
        self._due_at = now + settings.first_s if is_on else math.inf

    def flush(self, me: Member, alive: Sequence[Member], now: float, wall_at: float) -> list[Effect]:
        """Perform the next step, if it is due and this node is responsible."""
        if now < self._due_at:
            return []
        if not me.may_own:
            self._due_at = math.inf  # the next cleaning does the rest
            return []
        if self._cleaning is None:
            if any(member.id < me.id and member.may_own for member in alive):
                self._due_at = now + self._settings.clean_s
                return []
            self._cleaning = Cleaner(self._rules(wall_at), wall_at)
        requests = self._cleaning.requests()
        if requests:
            self._due_at = math.inf  # until the answers have come
            return [self._asks.ask(StoreCleanup(), *requests)]
        done, self._cleaning = self._cleaning, None
        self._due_at = now + self._settings.clean_s
        if not done.run_count and not done.row_count:
            return []
        return [Emit(StoreCleaned(done.run_count, done.row_count, done.size_bytes))]

    def answered(self, answers: Sequence[object], now: float) -> None:
        """The store has performed the requests."""
        if self._cleaning is not None:
            self._cleaning.answered(answers)
            self._due_at = now + self._settings.pause_s

    def deadline(self) -> float:
        """When `flush` is next due."""
        return self._due_at

    def _rules(self, wall_at: float) -> list[Rule]:
        settings = self._settings
        rules = [Rule(None if settings.runs_s is None else wall_at - settings.runs_s, settings.keep)]
        if settings.output_s is not None:
            rules.append(Rule(wall_at - settings.output_s, output_only=True))
        return rules
