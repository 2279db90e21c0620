"""A keeper: it forwards the requests of its clients to the leader. If it is the leader, it executes them itself;
otherwise it may have a copy.

The shell passes messages and the time to it, tells it which members are alive, and calls `flush` after each batch of
input and at `deadline`. Messages to send are returned as effects. Messages to itself do not leave this module.

Tells the leader which answers its clients have received and which clients are gone, so that no element is lost.
"""

import random
from collections.abc import Callable, Collection, Iterable

from meshflow.ids import NodeId
from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.council import STRANGER_S, Council, Voter
from meshflow.keyspace.cluster.front import Front
from meshflow.keyspace.cluster.holdings import Holdings
from meshflow.keyspace.cluster.layouts import holders, is_spread
from meshflow.keyspace.cluster.outbox import Outbox
from meshflow.keyspace.cluster.sessions import Sessions
from meshflow.keyspace.cluster.slots import Span, spans_of
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.upkeep import sweep, weigh
from meshflow.protocol.effects import Effect
from meshflow.protocol.keyspace_messages import (
    Answers,
    Ask,
    AskLayout,
    ClientRequest,
    Decided,
    Delivered,
    DeliveryState,
    Follow,
    Followed,
    Keeper,
    KeyspaceMessage,
    Layout,
    Published,
    Settled,
    ShardData,
)

_REMEMBERED_S = 30.0
"""For this time, new leaders are told of a client that has left. It is longer than the detection of a dead keeper
takes."""


class Endings:
    """Reports to the leader which answers have reached the clients of the keeper `me`."""

    def __init__(self, me: NodeId, holdings: Holdings, fronting: Front, outgoing: Outbox) -> None:
        self._me = me
        self._holdings = holdings
        self._fronting = fronting
        self._outgoing = outgoing
        self._gone: dict[DeliveryState, int] = {}
        """The clients that have left recently, with the Unix time in milliseconds."""

    def got_all(self, client: Client, now_ms: int) -> None:
        """A client has received its answers."""
        led = self._holdings.led
        if led is not None and (self._me, client.number) not in led.leader.shard.handed:
            client.engine.handed.pop(client, None)  # No other keeper knows of these values.
        else:
            self._tell(client, now_ms, has_got_all=True, is_gone=False)

    def arrived(self, client: Client, now_ms: int) -> None:
        """The answers to a client have reached its host."""
        self._tell(client, now_ms, has_got_all=False, is_gone=False)

    def left(self, client: Client, now_ms: int, *, has_got_all: bool) -> None:
        """A client has disconnected."""
        self._tell(client, now_ms, has_got_all=has_got_all, is_gone=True)
        self._fronting.forget(client)

    def install(self, layout: Layout, now_ms: int) -> None:
        """Report the recent endings to the new leader, because the old one may have died before it received them."""
        self._gone = {ending: at_ms for ending, at_ms in self._gone.items() if now_ms - at_ms < _REMEMBERED_S * 1000}
        for ending in self._gone:
            self._end(layout, ending)

    def _tell(self, client: Client, now_ms: int, *, has_got_all: bool, is_gone: bool) -> None:
        led, ending = self._holdings.led, DeliveryState(client.number, 0, has_got_all, is_gone)
        if led is not None:
            led.hand(self._me, client.number, client)
            led.end(self._me, ending, now_ms)
        elif self._fronting.knows(client):
            if is_gone:
                self._gone[ending] = now_ms
            self._end(self._fronting.layout, ending)

    def _end(self, layout: Layout, ending: DeliveryState) -> None:
        for leader in holders(layout)[:1]:
            self._outgoing.end(leader, ending)


_AGAIN_S = 0.1
"""The pause between two checks whether followers have been silent for too long, and whether the keys have arrived where
they should be."""

_ARRANGE_S = 0.005
"""The same pause while keys are being copied to other keepers."""

_SCRIPT_S = 0.5
"""If a script has run for longer, the next leader does not run it again, because it may have caused the death of the
last one."""

_REPEAT_S = 1.0
"""If the leader does not answer a request, the request is repeated after one to two times this time, in seconds."""

_SWEEP_S, _SWEEP_KEY_S = 1.0, 1e-6
"""The pause between two searches for expired keys, and the additional pause for each key that can expire. So the
searches take at most a twentieth of the time."""

_MINORITY = "CLUSTERDOWN most hosts that store keys cannot be reached from here; the other side may continue alone"


def _asks(early: tuple[NodeId, Ask | Delivered], front: NodeId, session: int) -> bool:
    """Whether this is a request that the client has sent while no requests could be run."""
    sender, message = early
    return sender == front and isinstance(message, Ask) and [each.session for each in message.asked] == [session]


class ClusterMember:
    """One keeper.

    Args:
        me: this keeper, as the others know it.
        front: the engine of the clients of this keeper.
        voter: the voter of this host.
        found: called to decide the first layout if there is none; the result arrives as `Decided`.
        copies: the number of copies, without that of the leader.
    """

    def __init__(
        self,
        me: Keeper,
        front: Engine,
        voter: Voter,
        found: Callable[[Layout], None],
        rng: random.Random,
        copies: int = 1,
    ) -> None:
        self._outgoing = Outbox(me.node)
        self._tell = self._outgoing.tell
        self.council = Council(me, voter, self._tell, found, rng, copies)
        self.holdings = Holdings(me.node, front, self._outgoing.answer)
        self._me = me.node
        self._voter = me.voter
        self._front = front
        self._fronting = Front(front, self._ask)
        self.endings = Endings(me.node, self.holdings, self._fronting, self._outgoing)
        self._layout = Layout()
        """The layout to which this keeper has adapted."""
        self._seated_in: dict[NodeId, int] = {}
        """For each keeper of the layout, the number of the layout since which it has been part of all known ones."""
        self._is_arranged = True
        """Whether the keys, if this keeper leads, are on the right keepers."""
        self._is_busy = False
        """Whether followers have not confirmed all entries yet."""
        self._early: list[tuple[NodeId, Ask | Delivered]] = []
        """The requests that wait for the next layout, or for the saved keys."""
        self.restore: Callable[[], None] | None = None
        """Called when all copies of the keys are lost. `restored` must then be called with the saved keys. None: keys
        are never saved."""
        self._again_at = self._repeat_at = self._now = 0.0
        self._now_ms = 0
        self._is_starting = True
        """Whether this keeper may not know all other keepers yet. Clients wait in the meantime."""
        self._starts_until = float("inf")
        self._sweep_at = 0.0
        self.place = self._fronting.place
        """The function for `EngineHost.place` in the host of `front`."""
        front.is_direct = False

    def spans(self, client: Client) -> list[Span]:
        """The holders of the hash slots, in the form for this client of `front`."""
        return spans_of(self._layout, client.local_address, self._voter)

    # --- who is there ---

    def see(self, alive: Collection[NodeId]) -> None:
        """Update the present keepers from the membership. This keeper is always included."""
        self.council.see(alive)
        self._bury_fronts()
        self._check_majority()

    def _bury_fronts(self) -> None:
        """Put back the values that were removed for clients of dead keepers."""
        led = self.holdings.led
        for front in list(led.fronts()) if led is not None else ():
            if led is not None and front not in self.council.alive:
                led.front_died(front, self._now_ms)

    def leave(self) -> None:
        """Let other keepers take over the keys; `is_free` is true when they have done so."""
        self.council.leave()

    @property
    def is_free(self) -> bool:
        """Whether this keeper, which leaves, may end. If it still leads, it must call `freeze` and save the keys."""
        council, held_by = self.council, holders(self._layout)
        staying = set(council.alive) - council.leaving
        if self.holdings.led is None and held_by and held_by[0] not in staying:
            # The keys may be on their way to this keeper, and the leader needs a majority to save them.
            is_heir = self.holdings.copy.shard is not None and council.has_majority
            if held_by[0] in council.alive or is_heir:
                return False
        return not staying or self._me not in held_by

    def freeze(self) -> None:
        """Run no more requests here, so that the last save has every answered write."""
        self.holdings.freeze()
        self._direct()

    @property
    def is_stranded(self) -> bool:
        """Whether keepers of an earlier build have given this one a part of the keys, which it cannot use. This process
        must be replaced by a new one. The other keepers keep the keys in the meantime."""
        return self.council.is_member and is_spread(self._layout)

    def _check_majority(self) -> None:
        has_majority = self.council.has_majority or self._is_starting
        if has_majority == bool(self._fronting.refusal):
            if self.holdings.led is not None and not has_majority:
                self._give_up(self.holdings.led)
            self._fronting.refuse("" if has_majority else _MINORITY)
        self._direct()

    def _give_up(self, led: Sessions) -> None:
        """Drop the answers about changes that other keepers may never receive."""
        led.leader.give_up()
        for client in [client for client in self._front.clients.values() if client.output and not led.has(client)]:
            client.output.clear()
            client.leave()

    # --- clients that are connected here ---

    def when_safe(self, action: Callable[[], None], otherwise: Callable[[], None]) -> None:
        """Call `action` when all changes made here so far are safe, or `otherwise` if this will never be known. Must be
        called after `flush`."""
        if self.holdings.led is None or self._fronting.refusal:
            action()
        else:
            self.holdings.led.leader.when_safe(action, otherwise)

    # --- messages ---

    def handle(self, sender: NodeId, message: KeyspaceMessage, now: float, now_ms: int) -> None:
        """Process a message from a keeper."""
        self._now, self._now_ms = now, now_ms
        match message:
            case Ask():
                self._asked(sender, message)
            case Answers(answered=answered):
                for each in answered:
                    self._fronting.answered(each)
            case Delivered():
                self._delivered(sender, message)
            case Follow(parts=parts):
                if self._is_led_by(sender):
                    for part in parts:
                        self._tell(sender, self.holdings.copy.follow(part))
            case ShardData():
                if self._is_led_by(sender) and (followed := self.holdings.copy.take(message)) is not None:
                    self._tell(sender, followed)
            case Followed(marks=marks, missing=lacking):
                led = self.holdings.led
                if led is not None:
                    for _, mark in marks:
                        led.leader.heard(sender, mark, now)
                    if lacking:
                        self.holdings.teach(led, sender, self._tell)
            case Published(messages=messages):
                for channel, text, is_shard in messages:
                    (self._front.channels.tell_shard if is_shard else self._front.channels.tell)(channel, text)
            case _:
                self.council.handle(sender, message)
                self._install()

    def _is_led_by(self, sender: NodeId) -> bool:
        """Whether the sender is the leader. If it is not, one of the two keepers has an outdated layout, so they
        exchange their layouts."""
        if holders(self._layout)[:1] == (sender,):
            return True
        self._tell(sender, AskLayout(self._layout.number))
        self._tell(sender, Decided(self._layout))
        return False

    def _delivered(self, front: NodeId, message: Delivered) -> None:
        if message.number > self._layout.number:
            self._early.append((front, message))
            return
        for ending in message.endings:
            if ending.is_gone:
                self._early = [each for each in self._early if not _asks(each, front, ending.session)]
            if self.holdings.led is not None:
                self.holdings.led.end(front, ending, self._now_ms)

    def _asked(self, front: NodeId, message: Ask) -> None:
        if message.number > self._layout.number:
            self._early.append((front, message))
            self._tell(front, AskLayout(self._layout.number))
            return
        if message.number < self._layout.number:
            self._tell(front, Decided(self._layout))
        if front not in self._seated_in or message.number < self._seated_in[front]:
            return  # It was sent before a split, and must not replace newer data. A front repeats what it still needs.
        led = self.holdings.led
        for asked in message.asked if led is not None else ():
            if led is not None and not led.leader.is_paused:
                led.ask(front, asked, self._now_ms)
            else:
                self._early.append((front, Ask(message.number, (asked,))))

    # --- the layout ---

    def _install(self) -> None:
        """Arrange everything for a layout that has just become known."""
        if self.council.layout.number == self._layout.number:
            return
        had_led, self._layout = self.holdings.led, self.council.layout
        number = self._layout.number
        self._seated_in = {each.node: self._seated_in.get(each.node, number) for each in self._layout.keepers}
        is_lost = self.holdings.install(self._layout, self.council.wanted, may_restore=self.restore is not None)
        if is_lost and self.restore is not None:
            self.restore()
        self._is_arranged = False
        if had_led is not None and self.holdings.led is not had_led:
            for client in list(self._front.clients.values()):
                client.watch.lost |= bool(client.watch)
                if client.waiting is not None:
                    self._front.release(client)
        self._check_majority()
        self._fronting.install(self._layout, has_seat=self.council.is_member)
        weigh(self._front)
        self._front.copy_count = max(len(holders(self._layout)) - 1, 0)
        self.endings.install(self._layout, self._now_ms)
        self._bury_fronts()
        self._take_up()

    def _take_up(self) -> None:
        """Process the messages that had to wait."""
        early, self._early = self._early, []
        for front, message in early:
            self.handle(front, message, self._now, self._now_ms)

    def restored(self, saved: Iterable[bytes]) -> None:
        """Load the saved parts; none if nothing was saved."""
        self.holdings.load(saved)
        self._is_arranged = False
        weigh(self._front)
        self._direct()
        self._take_up()

    def _direct(self) -> None:
        """Let the engine run requests itself if it has all keys."""
        led = self.holdings.led
        is_direct = led is not None and not led.leader.is_paused and not self._fronting.refusal
        was_direct, self._front.is_direct = self._front.is_direct, is_direct
        if is_direct and not was_direct:
            self._fronting.go_on()

    def _arrange(self) -> None:
        """Check whether the keys of this leader must be moved or copied, and how far this is."""
        self._is_arranged, is_settled = self.holdings.arrange(self._layout, self.council.wanted, self._tell)
        self._direct()
        if is_settled:
            self._tell(self.council.first, Settled(self._layout.number, (0,)))

    # --- turns ---

    def note_script(self, took_s: float, now: float) -> list[Effect]:
        """A script is running, and nothing else may change. Returns the messages that must be sent at once."""
        led, client = self.holdings.led, self._front.scripted
        if took_s < _SCRIPT_S or led is None or client is None or not led.note_long(client):
            return []
        self._now = now
        self._send_news()
        return self._outgoing.take()

    def flush(self, now: float, now_ms: int) -> list[Effect]:
        """Perform everything that is due, and return the messages to send. Must be called after each batch of input,
        and at `deadline`."""
        self._now, self._now_ms = now, now_ms
        if self._is_starting:
            self._starts_until = min(self._starts_until, now + STRANGER_S)
            if self.council.is_member or now >= self._starts_until:
                self._is_starting = False
                self._check_majority()
        self.council.flush(now)
        if now >= self._sweep_at:
            count = sweep(self._front, now_ms) if self.holdings.led is not None else 0
            self._sweep_at = now + max(_SWEEP_S, count * _SWEEP_KEY_S)
        if now >= self._repeat_at:
            self._repeat_at = now + _REPEAT_S
            self._fronting.ask_again()
        if now >= self._again_at:
            self._again_at = now + (_AGAIN_S if self._is_arranged else _ARRANGE_S)
            if not self._is_arranged:
                self._arrange()
        self._settle()
        if self._front.channels.published:
            told = Published(tuple(self._front.channels.published))
            self._front.channels.published.clear()
            for node in self.council.alive:
                if node != self._me:
                    self._tell(node, told)
        return self._outgoing.take()

    def deadline(self) -> float:
        """The time at which `flush` must be called if nothing is received."""
        due = [self.council.deadline(), self._sweep_at]
        if not self._is_arranged or self._is_busy:
            due.append(self._again_at)
        if self._is_starting:
            due.append(self._starts_until)
        if self._fronting.is_waiting:
            due.append(self._repeat_at)
        return min(due)

    def _settle(self) -> None:
        """Send the collected messages, and process those to this keeper itself, until none is left."""
        while True:
            self._fronting.end_turn()
            led = self.holdings.led
            if led is not None:
                for client in [client for client in self._front.handed if not led.has(client)]:
                    led.hand(self._me, client.number, client)
                led.end_turn()
                self._send_news()
            self._outgoing.pack(self._layout.number)
            if not self._outgoing.inside:
                return
            while self._outgoing.inside:
                self.handle(self._me, self._outgoing.inside.popleft(), self._now, self._now_ms)

    def _send_news(self) -> None:
        """Send new entries to the followers. `_is_busy` is true until they have confirmed them."""
        led = self.holdings.led
        self._is_busy = led is not None and not led.leader.is_quiet
        for node, part in led.leader.news(self._now) if led is not None else ():
            self._tell(node, Follow((part,)))

    def _ask(self, asked: ClientRequest) -> None:
        """Send a request to the leader."""
        self._outgoing.ask(holders(self._layout)[0], asked)
