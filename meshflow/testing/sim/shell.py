"""The shell of one simulated node: it performs effects as the real loop does, in virtual time.

Each input is followed by a flush, and the node is woken slightly after its deadline.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import assert_never

from meshflow.core.membership.relaying import route, unwrap
from meshflow.core.node import Node
from meshflow.core.owner.validation import violations
from meshflow.ids import NodeId, RunId
from meshflow.protocol.effects import (
    AnswerTask,
    Ask,
    Compare,
    DropBlobs,
    Effect,
    Emit,
    FetchBlobs,
    Forget,
    Kill,
    NotifyStopping,
    Recall,
    Resize,
    SaveBlobs,
    Send,
    SendTo,
    Start,
)
from meshflow.protocol.events import Event, MemberJoined
from meshflow.protocol.member import NO_STORE
from meshflow.protocol.messages import Message
from meshflow.testing.sim.commits import Commits, StoreFaults
from meshflow.testing.sim.shelves import Shelf
from meshflow.testing.sim.tasks import Tasks
from meshflow.testing.sim.violation import Violation
from meshflow.testing.sim.world import Lifecycle, World

_TICK_SLACK_S = 0.0005
"""A real loop wakes up slightly after its deadline."""

_LATE_S = 0.05
"""A node that wakes up this much after its deadline informs its core, as the real loop does."""


class Shell:
    """One simulated node, which starts immediately. `seeds` are the addresses to join."""

    def __init__(self, world: World, store_faults: StoreFaults, core: Node, seeds: Sequence[str]) -> None:
        self.core = core
        self.life = Lifecycle()
        self._world = world
        self._wake_at = math.inf
        self._forgotten: dict[NodeId, None] = {}
        """With `World.tcp`: the dead peers to which the transport has no route, until they send or join again."""
        self._commits = Commits(world, store_faults, core.id, self.life, self._on_answers)
        self._shelf = Shelf(world, self.life, self._commits, core)
        world.shelves[core.id] = self._shelf.blobs
        self._tasks = Tasks(world, self.life, core, self._commits, self._shelf, self._flush)
        world.listen(core.id, self.address, self)
        self._perform(core.start(seeds, world.clock.now))
        self._flush()

    @property
    def id(self) -> NodeId:
        """The node's id."""
        return self.core.id

    @property
    def address(self) -> str:
        """The address of the node."""
        return self.core.membership.me.address

    @property
    def is_idle(self) -> bool:
        """Whether the node runs no task, manages no run, and has no unsent report."""
        return not self._tasks and not self.core.status.owned and self._commits.is_idle

    @property
    def running_count(self) -> int:
        """The number of its task processes."""
        return len(self._tasks)

    def receive(self, sender: NodeId, message: Message) -> bool:
        """Receive a message; a paused node does so after its pause. False: the node is dead."""
        self._forgotten.pop(sender, None)
        self.input(lambda core: core.handle(*unwrap(core.membership, sender, message), self._world.clock.now))
        return self.life.is_alive

    def disconnected(self, peer: NodeId) -> None:
        """The connection to `peer` has ended."""
        self.input(lambda core: core.disconnected(peer, self._world.clock.now))

    def input(self, action: Callable[[Node], list[Effect]]) -> None:
        """Pass an event to the core; a paused node does so after its pause."""

        def act() -> None:
            self._perform(self.core.perform(action(self.core)))
            self._flush()

        self.life.do(act)

    def report_store_waits(self) -> None:
        """If the store does not answer, tell the core which attempts wait for it, as the real loop does."""
        if self.core.membership.me.ailment == NO_STORE:
            self.core.set_stuck(dict.fromkeys(self._tasks.transferring, NO_STORE))
            self._flush()

    def kill(self) -> None:
        """End the node and its tasks."""
        self._end()
        self._tasks.end_all()

    def _end(self) -> None:
        self.life.is_alive = False
        self._world.shelves.pop(self.id, None)

    def pause(self) -> None:
        """SIGSTOP: the node keeps its state and does nothing; its task processes continue."""
        self.life.is_paused = True

    def resume(self) -> None:
        """SIGCONT: the node reads the messages that have arrived meanwhile."""
        now = self._world.clock.now
        late_s = now - self._wake_at
        if late_s > _LATE_S:
            self.core.loop_was_late(late_s, now)
        self.life.resume()

    # --- inside ---

    def _on_answers(self, ask: Ask, answers: Sequence[object]) -> None:
        self.input(lambda core: core.answered(ask.token, answers, self._world.clock.now))

    def _on_fetched(self, run: RunId, blobs: object) -> None:
        self.core.inventory.note_fetched(run, self._world.clock.now)
        self._flush()

    def _on_saved(self, number: int) -> None:
        self.input(lambda core: core.inventory.note_saved(number))

    def _flush(self) -> None:
        now = self._world.clock.now
        self._perform(self.core.flush(now))
        if self._world.checks_deadlines and (outdated := self.core.timers.outdated()):
            raise Violation(f"node {self.id} would wake up too late for {outdated}")
        if self._world.checks_states and (found := next(violations(self.core.owner), "")):
            raise Violation(f"at node {self.id}, {found}")
        if (self.core.is_cut or (self.core.is_drained and self._commits.is_idle)) and self.life.is_alive:
            self._perform(self.core.leave(now))
            self.kill() if self.core.is_cut else self._end()
            return
        due = max(self.core.deadline(), now)
        if due < self._wake_at:
            self._wake_at = due
            self._world.clock.after(due - now + _TICK_SLACK_S, lambda: self.life.do(lambda: self._wake(due)))

    def _wake(self, at: float) -> None:
        if at == self._wake_at:
            self._wake_at = math.inf
            self._flush()

    def _emit(self, event: Event) -> None:
        if isinstance(event, MemberJoined):
            self._forgotten.pop(event.member.id, None)
        self._world.emit(self.id, event)

    def _forget(self, peer: NodeId) -> None:
        if self._world.tcp is not None:
            self._world.tcp.close((self.id, peer))
            self._forgotten[peer] = None

    def _perform(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send():
                    routed = route(self.core.membership, effect)
                    if routed.to not in self._forgotten:
                        self._world.send(self.id, routed.to, routed.message)
                case SendTo(address=address, message=message):
                    self._world.send_to(self.id, address, message)
                case Ask():
                    self._commits.ask(effect)
                case Start(job=job, codes=codes):
                    self._tasks.start(job, codes)
                case Resize(slots=slots):
                    self._tasks.resize(slots)
                case Recall(attempts=attempts):
                    self._tasks.recall(attempts)
                case Kill(attempt=attempt, reason=reason):
                    self._tasks.kill(attempt, reason)
                case AnswerTask():
                    self._tasks.answer(effect)
                case Emit(event=event):
                    self._emit(event)
                case SaveBlobs(keys=keys, number=number):
                    self._shelf.save(keys, partial(self._on_saved, number))
                case FetchBlobs(run=run, values=values):
                    self._shelf.fetch(values, partial(self._on_fetched, run))
                case DropBlobs(run=run, keys=keys):
                    self._shelf.drop(run, keys)
                case Forget(peer=peer):
                    self._forget(peer)
                case NotifyStopping() | Compare():
                    pass
                case _:
                    assert_never(effect)
