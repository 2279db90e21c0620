"""Reports that a node keeps until the current owner of the run has acknowledged them.

Invariants:
1. Reports of one run are delivered in order, and kept until they are acknowledged. The owner acknowledges them after it
   has logged them.
2. After a change of the owner, all unacknowledged reports are sent to the new owner.
3. Unacknowledged reports are repeated, whatever is added meanwhile, but less and less often, because an owner without
   its store cannot acknowledge them.
4. At most `_MAX_UNACKNOWLEDGED_BYTES` are sent without an acknowledgement, because the owner must keep reports in
   memory until it can log them.
"""

import math
from collections.abc import Iterator

from meshflow.core.worker.backlog import Backlog, Spooled, attempts_of, size_of
from meshflow.ids import NodeId, RunId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.messages import Output, Report
from meshflow.protocol.structs import Struct, field

FEW_REPORTS, FEW_REPORTS_DELAY = 24, 3
"""If there are fewer reports than `FEW_REPORTS`, they wait `FEW_REPORTS_DELAY` times as long, because a message is
hardly worth it. In a mesh with many nodes, each node has only few reports."""

_MAX_REPORTS_A_MESSAGE = 512
_MAX_UNACKNOWLEDGED_BYTES = 8 * 1024 * 1024
"""The maximum size of reports without an acknowledgement, and of one message. It is more than an owner logs while an
acknowledgement is on its way."""
_MAX_PAUSE = 8
"""Reports are sent again after 1, 2, 4, then 8 times `resend_s`."""


class Outbox(Struct, frozen=False):
    """The reports for the owner of one run."""

    run: RunId
    owner: NodeId
    epoch: int
    first: int
    """The number of the oldest stored report, or of the next one if there is none."""
    resend_s: float = 1.0
    backlog: Backlog = field(default_factory=Backlog)
    """The place where the reports wait."""
    _reports: list[Report | Spooled] = field(default_factory=list)
    _sizes: list[int] = field(default_factory=list)
    """The size of each report, in bytes."""
    _sent: int = 0
    """How many of `_reports` have been sent to this owner."""
    _sent_bytes: int = 0
    """The size of these reports."""
    _sent_at: float = math.inf
    """The time at which all reports were sent, or at which the last acknowledgement was noticed. This happens at the
    next check."""
    _pause: int = 1
    _stalled_at: float = math.inf
    """The same time, except that repeated sending does not change it."""

    @property
    def is_empty(self) -> bool:
        """Whether everything was acknowledged."""
        return not self._reports

    @property
    def ended(self) -> list[Attempt]:
        """The attempts whose end or return is not acknowledged, oldest first."""
        return [attempt for item in self._reports if not _is_output(item) for attempt in attempts_of(item)]

    @property
    def unsent_count(self) -> int:
        """The number of reports that were not sent to this owner yet."""
        return len(self._reports) - self._sent

    @property
    def next(self) -> int:
        """The number of the next report."""
        return self.first + len(self._reports)

    def add(self, report: Report) -> None:
        """Add a report."""
        size_bytes = size_of(report)
        self._reports.append(self.backlog.put(report, size_bytes))
        self._sizes.append(size_bytes)

    def drop(self) -> None:
        """Remove all reports, because nobody needs them any more."""
        self.acknowledge(self.next)

    def redirect(self, owner: NodeId, epoch: int) -> None:
        """The run has another owner, which must receive all reports."""
        self.owner, self.epoch = owner, epoch
        self._sent = self._sent_bytes = 0
        self._reset_backoff()

    def acknowledge(self, upto: int) -> None:
        """The log contains the reports with numbers below `upto`."""
        count = min(max(0, upto - self.first), len(self._reports))
        if not count:
            return
        self._sent_bytes -= sum(self._sizes[: min(count, self._sent)])
        for item, size_bytes in zip(self._reports[:count], self._sizes, strict=False):
            self.backlog.drop(item, size_bytes)
        del self._reports[:count], self._sizes[:count]
        self.first += count
        self._sent = max(0, self._sent - count)
        self._reset_backoff()

    def _reset_backoff(self) -> None:
        self._sent_at = self._stalled_at = math.inf
        self._pause = 1

    def due(self, now: float) -> list[tuple[int, tuple[Report, ...]]]:
        """The reports to send now: new ones, or all again if nothing was acknowledged for too long. Returns (number of
        the first, reports) for each message."""
        if not self._reports:
            return []
        self._sent_at, self._stalled_at = min(self._sent_at, now), min(self._stalled_at, now)
        if self._sent and now >= self._resend_at:
            self._sent = self._sent_bytes = 0
            self._pause = min(2 * self._pause, _MAX_PAUSE)
        if not self._sent:
            self._sent_at = now
        messages: list[tuple[int, tuple[Report, ...]]] = []
        while self._may_send_more:
            messages.append(self._next_message())
        return messages

    @property
    def _may_send_more(self) -> bool:
        """Whether another report may be sent (invariant 4). A single report may always be sent."""
        if self._sent == len(self._reports):
            return False
        return not self._sent or self._sent_bytes + self._sizes[self._sent] <= _MAX_UNACKNOWLEDGED_BYTES

    def _next_message(self) -> tuple[int, tuple[Report, ...]]:
        start = self._sent
        for size_bytes in self._sizes[start : start + _MAX_REPORTS_A_MESSAGE]:
            if self._sent and self._sent_bytes + size_bytes > _MAX_UNACKNOWLEDGED_BYTES:
                break
            self._sent_bytes += size_bytes
            self._sent += 1
        return self.first + start, tuple(self.backlog.get(item) for item in self._reports[start : self._sent])

    @property
    def _resend_at(self) -> float:
        return self._sent_at + self._pause * self.resend_s

    def stalled_s(self, now: float) -> float:
        """For how long nothing has been acknowledged, seconds; 0 if nothing is waiting."""
        return max(0.0, now - self._stalled_at) if self._reports else 0.0

    def deadline(self) -> float:
        """The next time at which `due` returns something."""
        if self._may_send_more:
            return -math.inf
        return self._resend_at if self._reports else math.inf


def _is_output(item: Report | Spooled) -> bool:
    return item.is_output if isinstance(item, Spooled) else isinstance(item, Output)


class Outboxes:
    """All outboxes of a node, one for each run with unacknowledged reports. `backlog` is where reports wait."""

    def __init__(self, backlog: Backlog) -> None:
        self._backlog = backlog
        self._by_run: dict[RunId, Outbox] = {}
        self._next_report = 1

    def __len__(self) -> int:
        return len(self._by_run)

    def __iter__(self) -> Iterator[Outbox]:
        return iter(self._by_run.values())

    def __contains__(self, run: RunId) -> bool:
        return run in self._by_run

    def unsent_counts(self) -> dict[NodeId, int]:
        """For the owner of each outbox, the number of reports that were not sent yet."""
        counts: dict[NodeId, int] = {}
        for outbox in self._by_run.values():
            counts[outbox.owner] = counts.get(outbox.owner, 0) + outbox.unsent_count
        return counts

    def deadline(self) -> float:
        """The next time at which an outbox has something to send."""
        return min(map(Outbox.deadline, self._by_run.values()), default=math.inf)

    def add(self, report: Report, owner: NodeId, epoch: int) -> None:
        """Add a report for the owner of its run, which manages the run in `epoch`."""
        run = report.attempt.run
        outbox = self._by_run.get(run)
        if outbox is None:
            outbox = self._by_run[run] = Outbox(run, owner, epoch, self._next_report, backlog=self._backlog)
        outbox.add(report)
        # The next outbox of a run continues with higher numbers, so that a number never names two reports.
        self._next_report = max(self._next_report, outbox.next)

    def acknowledged(self, sender: NodeId, run: RunId, upto: int) -> None:
        """The owner of `run` has logged the reports with numbers below `upto`."""
        outbox = self._by_run.get(run)
        if outbox is not None and outbox.owner == sender:
            outbox.acknowledge(upto)
            if outbox.is_empty:
                del self._by_run[run]

    def redirect(self, run: RunId, owner: NodeId, epoch: int) -> None:
        """The run has a new owner, which must receive all unacknowledged reports."""
        if run in self._by_run:
            self._by_run[run].redirect(owner, epoch)

    def drop(self, run: RunId) -> None:
        """Remove all reports about this run, because nobody needs them any more."""
        if run in self._by_run:
            self._by_run.pop(run).drop()
