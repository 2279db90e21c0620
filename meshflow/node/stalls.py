"""Finds the attempts on a node that make no progress because of its disk or its link."""

import os
from collections.abc import Mapping, Sequence

from meshflow.core.worker.worker import STUCK_S
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import Job
from meshflow.protocol.member import NO_DISK, NO_LINK
from meshflow.system.hangs import Hangs
from meshflow.system.process_tree import tree_of

_SLOW_INPUT = "gets its input too slowly"
"""This is no ailment, because the link of the other side may be the slow one."""

_LOOK_S = 1.9
"""Every second round of the node's pollers."""


class Stalls:
    """The stalls of this process and of its descendants."""

    def __init__(self) -> None:
        self.ailment = ""
        """As in `Member`."""
        self.saving: dict[Attempt, str] = {}
        """The attempts whose results are on their way to the store, each with its key."""
        self._hangs = Hangs()
        self._hanging: list[int] = []
        self._is_waiting, self._look_at = False, 0.0

    def find(
        self, pids: Mapping[Attempt, int], fetching: Mapping[Attempt, Job], crawling: Sequence[str], now: float
    ) -> dict[Attempt, str]:
        """The stuck attempts, with their causes. `pids` has the process of each started attempt, or 0 if it waits for
        one. The jobs of `fetching` wait for blobs, and those with the keys in `crawling` hardly move."""
        if now >= self._look_at:
            waits = self._hangs.look(tree_of(os.getpid()) if pids or self._is_waiting else (), now)
            self._hanging = [pid for pid, seconds in waits.items() if seconds >= STUCK_S]
            self._is_waiting, self._look_at = bool(waits), now if waits else now + _LOOK_S
        stuck = {
            attempt: _SLOW_INPUT
            for attempt, job in fetching.items()
            if any(each.blob in crawling for each in job.blobs)
        }
        unsaved = [attempt for attempt, key in self.saving.items() if key in crawling]
        stuck |= dict.fromkeys(unsaved, NO_LINK)
        self.ailment = NO_DISK if self._hanging else NO_LINK if unsaved else ""
        for attempt, pid in pids.items() if self._hanging else ():
            if not pid or any(each in self._hanging for each in tree_of(pid)):
                stuck[attempt] = NO_DISK
        return stuck
