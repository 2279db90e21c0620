"""Finds the attempts on a node that make no progress because of its disk or its link.

When stuck attempts are ended, the evidence ends with them. So the ailment stays for a while, and longer each time.
"""

import os
from collections.abc import Mapping

from meshflow.core.worker.worker import STUCK_S
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import Job
from meshflow.protocol.member import NO_DISK, NO_LINK, SLOW_INPUT
from meshflow.system.hangs import Hangs
from meshflow.system.process_tree import is_running, tree_of

_LOOK_S = 1.9
"""Every second round of the node's pollers."""

_FIRST_REST_S, _LONGEST_REST_S = 60.0, 600.0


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
        self._ailing_until, self._rest_s = -_LONGEST_REST_S, _FIRST_REST_S

    def of_disk(self, pids: Mapping[Attempt, int], now: float) -> dict[Attempt, str]:
        """The attempts that wait for a disk. `pids` has the process of each started attempt, or 0 if it waits for
        one."""
        if now >= self._look_at:
            waits = self._hangs.look(tree_of(os.getpid()) if pids or self._is_waiting else (), now)
            if any(pid not in waits and is_running(pid) for pid in self._hanging):
                self._ailing_until = now  # The disk has answered.
            self._hanging = [pid for pid, seconds in waits.items() if seconds >= STUCK_S]
            self._is_waiting, self._look_at = bool(waits), now if waits else now + _LOOK_S
        self._note(NO_DISK if self._hanging else "", now)
        trees = {pid: tree_of(pid) for pid in set(pids.values()) if pid} if self._hanging else {}
        stuck = [0, *(pid for pid, tree in trees.items() if any(each in self._hanging for each in tree))]
        return {attempt: NO_DISK for attempt, pid in pids.items() if pid in stuck} if self._hanging else {}

    def of_link(
        self, fetching: Mapping[Attempt, Job], crawling: Mapping[str, NodeId], slow_host_count: int, now: float
    ) -> dict[Attempt, str]:
        """The attempts that wait for a link. The jobs of `fetching` wait for blobs. For `crawling`, see `Exchange`. If
        blobs crawl to or from several hosts, the link of this one is the slow one."""
        unsaved = [attempt for attempt, key in self.saving.items() if key in crawling]
        self._note(NO_LINK if unsaved or slow_host_count > 1 else "", now)
        slow = [*dict.fromkeys(crawling.values())]
        waiting = [
            attempt
            for attempt, job in (fetching.items() if slow else ())
            if any(each.blob in crawling or each.holder in slow for each in job.blobs)
        ]
        return dict.fromkeys(waiting, SLOW_INPUT) | dict.fromkeys(unsaved, NO_LINK)

    def _note(self, ailment: str, now: float) -> None:
        if ailment and not self.ailment:
            is_relapse = now < self._ailing_until + _LONGEST_REST_S
            self._rest_s = min(2 * self._rest_s, _LONGEST_REST_S) if is_relapse else _FIRST_REST_S
        if ailment:
            self.ailment, self._ailing_until = ailment, now + self._rest_s
        elif now >= self._ailing_until:
            self.ailment = ""
