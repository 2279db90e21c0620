"""The jobs that a node has, waiting or running."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator

from meshflow.core.worker.outbox import Outbox
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import Job
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct

NO_OWNER = NodeId("")
"""The owner of calls whose client is gone."""


class HeldJob(Struct, frozen=False):
    """One attempt, from its arrival until it has ended or was returned."""

    job: Job
    codes: dict[str, bytes]
    owner: NodeId
    since: float
    """The time of its arrival, and later the time at which it was passed to the task processes."""
    is_started: bool = False
    """Whether it was passed to the task processes."""
    turn: float = 1.0
    """The number of tasks that a slot runs until this one has ended, including this one."""
    is_cancelled: bool = False
    last_result: Value | None = None
    """In a chain: the latest result that has stayed on this node."""


class HeldJobs:
    """All attempts on a node, in the order of their arrival. Those of a pack or chain share their data."""

    def __init__(self) -> None:
        self._held: dict[Attempt, HeldJob] = {}
        self._behind: dict[Attempt, HeldJob] = {}
        """Attempts of chains that wait for the one before them. They need no slot, and are not counted."""
        self._waiting: deque[Attempt] = deque()
        """The first attempts of jobs that were not passed to the task processes."""
        self.started_count = 0
        """The number of attempts that were passed to the task processes."""

    def __len__(self) -> int:
        return len(self._held)

    def __contains__(self, attempt: object) -> bool:
        return attempt in self._held or attempt in self._behind

    def has_any(self, attempts: Iterable[Attempt]) -> bool:
        """Whether any of these attempts is on this node."""
        return not (self._held.keys().isdisjoint(attempts) and self._behind.keys().isdisjoint(attempts))

    def __iter__(self) -> Iterator[Attempt]:
        return iter([*self._held, *self._behind])

    @property
    def waiting_count(self) -> int:
        """The number of attempts that wait here."""
        return len(self._held) - self.started_count

    @property
    def first(self) -> HeldJob | None:
        """The first job that waits here; None: no job waits."""
        return self._held[self._waiting[0]] if self._waiting else None

    @property
    def last(self) -> HeldJob | None:
        """The last job that waits here."""
        return self._held[self._waiting[-1]] if self._waiting else None

    def get(self, attempt: Attempt) -> HeldJob | None:
        """The data of an attempt; None: it is not on this node."""
        return self._held.get(attempt) or self._behind.get(attempt)

    def items(self) -> Iterable[tuple[Attempt, HeldJob]]:
        """All attempts with their data."""
        return [*self._held.items(), *self._behind.items()] if self._behind else self._held.items()

    def add(self, job: Job, codes: dict[str, bytes], owner: NodeId, now: float) -> HeldJob:
        """Add a job that has arrived. None of its attempts may be on this node."""
        held, attempts = HeldJob(job, codes, owner, now), job.attempts
        self._held.update(dict.fromkeys(attempts[: job.width], held))
        self._behind.update(dict.fromkeys(attempts[job.width :], held))
        if job.needs != NO_NEEDS:  # Its slots are free.
            self._waiting.appendleft(job.attempt)
        else:
            self._waiting.append(job.attempt)
        return held

    def start(self, slots: int, now: float) -> HeldJob:
        """Pass the first waiting job to the task processes, which run this number of tasks at the same time."""
        held = self._held[self._waiting.popleft()]
        self.started_count += held.job.width
        held.is_started, held.since, held.turn = True, now, max(1.0, self.started_count / slots)
        return held

    def end(self, attempts: Iterable[Attempt]) -> list[HeldJob]:
        """These attempts have left the task processes and this node. Returns the data of those that were here."""
        # If there are several attempts, they belong to one job.
        ran = [held for attempt in attempts if (held := self._held.pop(attempt, None)) is not None]
        self.started_count -= len(ran)
        if not self._behind:
            return ran
        behind = [held for attempt in attempts if (held := self._behind.pop(attempt, None)) is not None]
        following = ran[0].job.attempts[ran[0].job.width :] if ran else ()
        if successor := next((attempt for attempt in following if attempt in self._behind), None):
            self._held[successor] = self._behind.pop(successor)
            self.started_count += 1
        return ran + behind

    def remove(self, held: HeldJob) -> tuple[Attempt, ...]:
        """Remove a waiting job with all its attempts."""
        self._waiting.remove(held.job.attempt)
        for attempt in held.job.attempts:
            (self._behind if attempt in self._behind else self._held).pop(attempt)
        return held.job.attempts

    def running(self) -> list[tuple[Attempt, str, float]]:
        """The attempts in task processes: the attempt, the name of its task, and the time of its start. For a pack,
        only the running one."""
        first: dict[Attempt, tuple[Attempt, str, float]] = {}
        for attempt, held in self._held.items():
            if held.is_started and held.job.attempt not in first:
                first[held.job.attempt] = (attempt, held.job.name_of(attempt), held.since)
        return list(first.values())

    def started(self) -> tuple[Attempt, ...]:
        """All attempts that were passed to the task processes, including those that have not started."""
        return tuple([attempt for attempt, held in self.items() if held.is_started])

    def old_count(self, since: float) -> int:
        """The number of these attempts that were passed on before `since`."""
        return sum(held.is_started and held.since <= since for held in self._held.values())

    def stuck_count(self, since: float) -> int:
        """The same number, but counted only up to the first attempt for which this is not true."""
        count = 0
        for held in self._held.values():
            if not held.is_started or held.since > since:
                break
            count += 1
        return count

    def count_by_owner(self) -> Counter[NodeId]:
        """The number of attempts of each owner that have a slot, or wait for one."""
        return Counter([held.owner for held in self._held.values()])

    def by_owner(self, outboxes: Iterable[Outbox]) -> dict[NodeId, tuple[Attempt, ...]]:
        """For each owner, its attempts on this node whose end it has not acknowledged, or that have not ended. So the
        tasks of a chain are in order."""
        found: dict[NodeId, list[Attempt]] = {}
        for outbox in outboxes:
            found.setdefault(outbox.owner, []).extend(outbox.ended)
        for attempt, held in self.items():
            if held.owner != NO_OWNER:
                found.setdefault(held.owner, []).append(attempt)
        return {owner: tuple(attempts) for owner, attempts in found.items()}
