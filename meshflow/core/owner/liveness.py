"""Finds the attempts of one dag run that will never be reported: their node is gone, has lost them, or is stuck.

Nodes send lists of their attempts as heartbeats, and a silent node is asked for its list.

Invariants:
1. A node that was declared dead is not heard while one of its attempts may still go on (`absent_nodes.py`). It repeats
   its reports when it is a member again, and has listed its attempts.
2. A change of the owner costs a task no loss, unless a node is gone with it for the first time, which the task may
   have killed.
3. A task whose node does not know of its attempt is UNLOGGED until an append succeeds. Another owner may have
   completed the task while this one was cut off.
4. An attempt with `at_most_once` stays current for `absent_s` after its far node has fallen silent. No other attempt
   can take its place, so this delays no recovery.
"""

import math
from collections.abc import Mapping, Sequence

from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.lifetime import needs_after_cut
from meshflow.core.owner.absent_nodes import AbsentNodes
from meshflow.core.owner.attempts import Attempts
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.owner.receipts import Receipts
from meshflow.core.owner.scheduler import DagScheduler
from meshflow.core.owner.takeover import Takeover
from meshflow.core.owner.task_placement import TaskPlacement
from meshflow.core.run.lineage import with_lost_inputs
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.member import NO_LINK, SLOW_INPUT, Member
from meshflow.protocol.messages import Cancel, Owned
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import Noted, Stop


class Liveness:
    """Watches the nodes that have attempts of the dag run of `scheduler`."""

    def __init__(
        self,
        scheduler: DagScheduler,
        attempts: Attempts,
        takeover: Takeover,
        placement: TaskPlacement,
        dispatcher: Dispatcher,
        receipts: Receipts,
        settings: OwnerSettings,
    ) -> None:
        self.absent = AbsentNodes(scheduler.fold, scheduler.active, dispatcher)
        self._scheduler, self._attempts, self._takeover, self._placement = scheduler, attempts, takeover, placement
        self._dispatcher, self._receipts, self._settings = dispatcher, receipts, settings
        self._fold, self._log, self._active = scheduler.fold, scheduler.log, scheduler.active
        self._asked_at = -math.inf
        self._awaited_until: dict[NodeId, float] = {}
        """The nodes of invariant 4."""

    # --- lists of attempts ---

    def awaits(self, node: NodeId) -> bool:
        """Whether it matters if the node lists no attempt of this run."""
        return self._takeover.inquiry.awaits(node) or self._active.has(node) or self.absent.is_awaited(node)

    def on_holding(
        self, sender: NodeId, listed: Sequence[Attempt], now: float, *, is_answer: bool = True
    ) -> list[Effect]:
        """A node lists its attempts of this run: adopt unknown ones, cancel outdated ones, and declare missing ones
        lost. Unless the list answers this owner, the node may still report to the previous one."""
        if self.absent.is_awaited(sender):  # invariant 1
            return []
        self._active.note_contact(sender, now)
        effects = self._adopt_or_cancel(sender, listed, now)
        if is_answer or listed:
            self._takeover.inquiry.settle(sender)
        epoch = 0 if self._takeover.inquiry.awaits(sender) else self._log.epoch
        if missing := self._active.missing(sender, listed, epoch, now, is_answer=is_answer):
            effects += self._lose_missing(sender, [self._active.get(task)[0] for task in missing])
        return effects + self._attempts.stop_messages(sender)

    def _adopt_or_cancel(self, node: NodeId, listed: Sequence[Attempt], now: float) -> list[Effect]:
        epoch = self._log.epoch  # A later owner decides about the attempts of a later epoch.
        unknown = [each for each in listed if each.epoch <= epoch and not self._active.is_current(each, node)]
        effects: list[Effect] = []
        for attempt in filter(self._takeover.supersedes, unknown):
            effects += self._attempts.lose(attempt.task, "the last owner has given it up", is_excused=True)
        stale = tuple([attempt for attempt in unknown if not self._takeover.adopt(attempt, node, now)])
        for task in [each.task for each in stale if each.epoch < epoch and each not in self._attempts.cancelled]:
            if self._fold.calls.is_cancelled_before_cleanup(task):  # See `dying_attempts.py`.
                self._attempts.warn(Topic.OVERLAPPING_CLEANUP, task)
        if stale and (self._log.is_idle or any(attempt not in self._attempts.cancelled for attempt in stale)):
            self._attempts.cancel(stale, node)
        return effects

    def _lose_missing(self, node: NodeId, missing: Sequence[Attempt]) -> list[Effect]:
        effects: list[Effect] = []
        if started := tuple([attempt for attempt in missing if attempt.task in self._fold.started_on]):
            self._scheduler.hold_until_logged([attempt.task for attempt in started])  # invariant 3
            if self._dispatcher.is_member(node):  # The question may have overtaken their jobs.
                effects.append(Send(node, Cancel(started, are_lost=True)))
        for attempt in missing:
            is_inherited = attempt.epoch < self._log.epoch
            effects += self._attempts.lose(attempt.task, "its node does not know of it", is_excused=is_inherited)
        return effects

    def ask_silent(self, now: float) -> list[Effect]:
        """Ask the nodes for their lists that have not mentioned their attempts for some time."""
        self._asked_at = now
        effects = self._give_up_awaited(now)
        silent = self._active.ask(now - self._settings.silent_s, now)
        return effects + [Send(node, Owned(self._log.run, self._log.epoch)) for node in silent]

    def _give_up_awaited(self, now: float) -> list[Effect]:
        is_cancelled = self._fold.stop is Stop.CANCEL
        effects: list[Effect] = []
        for node in [node for node, until in self._awaited_until.items() if until <= now or is_cancelled]:
            del self._awaited_until[node]
            effects += self._lose_with_node(node, self._active.at(node))
        return effects

    def deadline(self) -> float:
        """When `ask_silent` is next due."""
        return max(self._active.earliest_contact_at + self._settings.silent_s, self._asked_at + self._settings.resend_s)

    # --- stuck attempts ---

    def on_stuck(self, sender: NodeId, stuck: Sequence[tuple[Attempt, str]]) -> list[Effect]:
        """These attempts make no progress, each for a cause. Give up the attempts that another host can make,
        also in a stopping run, which would otherwise never end."""
        effects: list[Effect] = []
        if any(cause == SLOW_INPUT and attempt.run == self._log.run for attempt, cause in stuck):
            self._recompute_values_on([node for node in self._dispatcher.ailing(NO_LINK) if node != sender])
        for attempt, cause in stuck:
            if self._active.is_current(attempt, sender) and self._can_do_better(attempt.task, sender, cause):
                effects += self._attempts.take_back([attempt.task], f"it was given up, because its node {cause}")
        return effects

    def _can_do_better(self, task: int, node: NodeId, cause: str) -> bool:
        # An unhealthy node does not get the task again, and an input that is recomputed will arrive quickly.
        lacks_input = self._fold.stop is Stop.NONE and not self._fold.is_open(task)
        is_solved = cause == SLOW_INPUT if lacks_input else node in self._dispatcher.ailing(cause)
        if is_solved and self._dispatcher.has_hosts and self._placement.substitutes(task):
            return True
        return self._placement.avoid(task, node)

    def _recompute_values_on(self, holders: Sequence[NodeId]) -> None:
        """Declare the needed values on these nodes lost, if other nodes can make them."""
        fold = self._fold
        tasks = [task for task, value in fold.held.items() if value.holder in holders] if holders else ()
        tasks = [task for task in tasks if any(not fold.states[each].is_final for each in fold.consumers(task))]
        rerun = with_lost_inputs(fold, tasks)
        if rerun and all(self._placement.candidates(task) and not fold.history.losses[task] for task in rerun):
            self._attempts.recompute(rerun)

    # --- members ---

    def node_gone(self, node: NodeId) -> list[Effect]:
        """A node is dead. Its attempts are lost."""
        self._takeover.inquiry.settle(node)
        self._receipts.gone(node)
        self.absent.gone(node)
        self._attempts.dying.node_gone(node)
        attempts = self._active.at(node)
        if (until := self._dispatcher.absences.awaited_until(node)) > -math.inf:  # invariant 4
            self._awaited_until[node] = until
            attempts = tuple(each for each in attempts if not self._fold.tasks.shapes[each[0]].at_most_once)
        return self._lose_with_node(node, attempts)

    def _lose_with_node(self, node: NodeId, attempts: Sequence[tuple[int, Attempt]]) -> list[Effect]:
        effects: list[Effect] = []
        for task, attempt in attempts:
            if is_repeated := (task, node) in self._fold.history.lost_on:
                self._placement.avoid(task, node)
            is_excused = is_repeated and attempt.epoch < self._log.epoch  # invariant 2
            effects += self._attempts.lose(task, "its node is gone", is_excused=is_excused)
        return effects

    def node_back(self, node: NodeId, now: float) -> bool:
        """A node is a member, perhaps again. Returns whether attempts that were lost with the node go on."""
        self._awaited_until.pop(node, None)
        if resumed := self.absent.back(node):
            self._log.add(Noted(f"node {self._attempts.names.get(node, node)} is back, and its attempts go on"))
        for attempt in resumed:
            self._attempts.adopt(attempt, node, now)
        return bool(resumed)

    def keep_ahead(self, node: NodeId, running_times: Mapping[Attempt, float], now: float) -> list[Effect]:
        """A node has said how long its attempts have run. If it was absent, they may replace later ones."""
        effects: list[Effect] = []
        for attempt in self.absent.ahead(node, running_times, now):
            task = attempt.task
            name = self._attempts.names.get(node, node)
            effects += self._attempts.take_back([task], f"node {name} is back, and attempt {attempt.attempt} is ahead")
            self._attempts.adopt(attempt, node, now)
            self._attempts.warn(Topic.SECOND_START, task)
        return effects

    def guest_left(self, guest: Member, now: float) -> list[Effect]:
        """A node with a lifetime has left, and has preempted its attempts. Their tasks get more time."""
        effects: list[Effect] = []
        for task, _ in self._active.at(guest.id):
            needs = self._fold.needs.of(task, self._fold.tasks.shapes[task])
            more = needs_after_cut(needs, now - self._active.sent_at(task), guest.lifetime_s)
            effects += self._attempts.lose(task, "its node was stopped, or its time was over", more, is_preempted=True)
        return effects + self.node_gone(guest.id)
