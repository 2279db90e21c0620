"""Decides when a foreground run stops waiting for a history that is unavailable."""

from collections.abc import Callable, Sequence

from meshflow.protocol.requests import READS, Request
from meshflow.store.base import ELECTION_S


class Outage:
    """The time since the first of the batches that have failed after the last successful write."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._began_at: float | None = None

    @property
    def is_long(self) -> bool:
        """Whether it has lasted longer than an election or a restart takes."""
        return self._began_at is not None and self._now() - self._began_at >= ELECTION_S

    def note_failure(self, sent_at: float) -> None:
        """The batch that was sent at this time has failed."""
        if self._began_at is None:
            self._began_at = sent_at

    def note_success(self, requests: Sequence[Request]) -> None:
        """These requests were answered. A locked or full store still answers reads."""
        if self._began_at is not None and not all(isinstance(each, READS) for each in requests):
            self._began_at = None
