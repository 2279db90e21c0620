"""After a takeover: adopts the attempts that the previous owner has started, but has not written to the log.

Invariant: no job is sent until all living members have listed their attempts, or `adopt_s` has passed. The listed
attempts are adopted, and not started again. `inquiry.py` keeps track of the answers.
"""

import math
from collections.abc import Sequence

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.attempts import Attempts
from meshflow.core.owner.inquiry import TakeoverInquiry
from meshflow.core.owner.reports import ReportHandler
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.task_states import TAKEOVER
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.messages import Owned, Reports

_MAX_NUMBER = 2**62
"""The limit for the numbers of attempts that peers report. Numbers that continue from here still fit into 64 bits."""


class Takeover:
    """The attempts of earlier owners of the dag run of `scheduler`."""

    def __init__(
        self, scheduler: DagScheduler, attempts: Attempts, reports: ReportHandler, dispatcher: Dispatcher
    ) -> None:
        self.inquiry = TakeoverInquiry()
        self._scheduler, self._attempts, self._reports, self._dispatcher = scheduler, attempts, reports, dispatcher
        self._fold, self._log, self._active = scheduler.fold, scheduler.log, scheduler.active

    def begin(self, members: Sequence[NodeId], adopt_s: float, now: float) -> list[Effect]:
        """Ask the members for their attempts, and hold the ready tasks meanwhile."""
        if self._scheduler.limits:
            self._scheduler.limits.take_over(now)
        self.inquiry.begin(members, now + adopt_s)
        self._scheduler.suspend(TAKEOVER)
        return [Send(member, Owned(self._log.run, self._log.epoch)) for member in members]

    def accept(self, sender: NodeId, message: Reports, now: float) -> list[Effect]:
        """Process reports, except those that must wait until their attempts are adopted."""
        return self._reports.accept(sender, self.inquiry.ripe_part(sender, message), now)

    def supersedes(self, attempt: Attempt) -> bool:
        """Whether the previous owner has started this attempt in place of the one that its log shows."""
        if attempt.task not in self._active or attempt.epoch >= self._log.epoch or attempt in self._attempts.cancelled:
            return False
        logged, _ = self._active.get(attempt.task)
        return logged.epoch <= attempt.epoch and self._fold.attempts[attempt.task] < attempt.attempt < _MAX_NUMBER

    def adopt(self, attempt: Attempt, node: NodeId, now: float) -> bool:
        """A node has listed an attempt that is not current. Returns whether the attempt is adopted, or may still be."""
        if attempt in self.inquiry.early:
            return True
        if not self._is_inherited(attempt):
            return False
        if self._attempts.adopt(attempt, node, now):
            return True
        if not self.inquiry.is_open or self._fold.states[attempt.task].is_final:
            return False
        self.inquiry.note_early(attempt, node, now)
        return True

    def _is_inherited(self, attempt: Attempt) -> bool:
        """Whether the previous owner may have started an attempt that the log lacks."""
        task = attempt.task
        if not 0 <= task < self._fold.total_count or attempt.epoch >= self._log.epoch or task in self._active:
            return False
        return attempt not in self._attempts.cancelled and self._fold.attempts[task] < attempt.attempt < _MAX_NUMBER

    def advance(self, now: float) -> list[Effect]:
        """Adopt what has become possible, and release the held tasks if the inquiry is over."""
        effects = self._adopt_early(now) if self.inquiry.early else []
        if not self.inquiry.is_open or now >= self.deadline():
            self.inquiry.close()
            self._scheduler.resume(TAKEOVER)
        return effects

    def _adopt_early(self, now: float) -> list[Effect]:
        """The reports of an adopted attempt may make the task of the next one ready."""
        inquiry, members = self.inquiry, self._dispatcher.members
        effects: list[Effect] = []
        while True:
            before = len(inquiry.early), self._fold.done_count
            for attempt, node in [*inquiry.early.items()]:
                if node in members and self._is_inherited(attempt) and self._attempts.adopt(attempt, node, now):
                    inquiry.note_adopted(attempt, now)
            self._attempts.cancelled.update(dict.fromkeys(inquiry.give_up(now)))
            for sender, message in inquiry.take_deferred():
                effects += self.accept(sender, message, now) if sender in members else []
            if before == (len(inquiry.early), self._fold.done_count):
                return effects

    def deadline(self) -> float:
        """When `advance` stops waiting. As long as nothing is held up, late answers are welcome."""
        return self.inquiry.until if self.inquiry.early or TAKEOVER in self._scheduler.states.codes else math.inf
