"""Keeps an outdated attempt from undoing later work: its host may have been frozen or cut off, while the mesh went on.

Invariant: an attempt replaces a file, or writes a temporary one, only if the owner of its dag run has just confirmed
that this process still works for it. An outdated attempt gets no answer, and waits until its node ends it.

The files themselves cannot show this, because a node that wakes also starts the jobs that have waited there.
"""

import math
import time
from collections.abc import Callable

from meshflow.ids import RunId

_VALID_S = 1.0
"""How long an answer holds, from the question on. A silent node is never declared dead sooner."""


class Fence:
    """That of one process. Outside of the tasks of dag runs, it lets everything pass."""

    def __init__(self) -> None:
        self.confirm: Callable[[], object] = lambda: None
        """Returns when the owner has confirmed the running attempt."""
        self.run: RunId | None = None
        """The dag run of this attempt."""
        self._confirmed_run: RunId | None = None
        self._asked_at = -math.inf

    def wait(self) -> None:
        """Return when the running attempt is known to count."""
        now = time.clock_gettime(time.CLOCK_BOOTTIME)  # It goes on while the host sleeps.
        is_confirmed = self.run == self._confirmed_run and now - self._asked_at < _VALID_S
        if self.run is not None and not is_confirmed:
            self.confirm()
            self._confirmed_run, self._asked_at = self.run, now


fence = Fence()
