"""One keeper of the keyspace as a process: a member of the mesh that runs no tasks. The shell of `ClusterMember`.

A turn is as in `node/loop.py`: read the messages from peers and clients, pass them to the core, and send the resulting
messages. Clients get their answers after the other holders of the same keys have the changes.

A script is checked between its instructions for its time limit. But a function such as `string.find` is one
instruction, and may run for ever with a malicious pattern. It then blocks the main thread of the keeper. The thread of
`ScriptWatch` does the necessary work meanwhile, which Lua allows. It holds `Engine.guard`, and no result of the script
can leave Lua without this lock. So the two threads never change anything at the same time.
"""

import asyncio
import os
import platform
import random
import resource
import threading
import time
from collections.abc import Callable, Sequence
from itertools import chain
from pathlib import Path

from meshflow.core.membership.membership import Membership
from meshflow.core.membership.relaying import pass_on, route, unwrap
from meshflow.event_log import log_problem
from meshflow.ids import KEYSPACE, NodeId
from meshflow.keyspace import run_keys, run_requests
from meshflow.keyspace.client import Client
from meshflow.keyspace.cluster.coordinator import Voter
from meshflow.keyspace.cluster.layouts import first
from meshflow.keyspace.cluster.member import ClusterMember
from meshflow.keyspace.cluster.slots import Span
from meshflow.keyspace.engine import Engine
from meshflow.keyspace.engine_host import EngineHost
from meshflow.keyspace.redis_port import RedisPort, now_ms
from meshflow.keyspace.replies import CommandError, Wait
from meshflow.keyspace.run_keys import RunKeys
from meshflow.keyspace.run_requests import RunRequests
from meshflow.keyspace.saver import Saver
from meshflow.keyspace.settings import Settings
from meshflow.keyspace.table import Command
from meshflow.network.key_ring import KeyRing
from meshflow.network.transport import Transport
from meshflow.node.key_manager import KeyManager
from meshflow.node.timer import LATE_S, Timer
from meshflow.protocol.effects import Effect, Emit, Forget, Send, SendTo
from meshflow.protocol.events import MemberDied, MemberJoined, MemberLeft, MemberUpdated
from meshflow.protocol.key_messages import AskKeys, UseKeys
from meshflow.protocol.keyspace_messages import AskToSave, Decided, Keeper, KeyspaceMessage, Layout
from meshflow.protocol.messages import Gossip, MembershipMessage, Message, News, Relayed, Signal, SignalAnswer
from meshflow.protocol.noted_adapter import (
    founder_entry,
    read_founder,
)
from meshflow.protocol.records import Batch, Noted
from meshflow.protocol.requests import Answer, Append, ReadLog
from meshflow.store.store_thread import StoreThread

_SCRIPT_POLL_S = 0.25
"""The interval between two checks whether a script is running. Most scripts end before the next check."""

_HEARTBEAT_S = 0.05

_RECEIVE_LIMIT = 256
_POLL_S = 1.0
"""The pause between two checks of the key file."""

_STUCK_S = 10.0
"""The time limit for a script within a single function of Lua. Other scripts are stopped much sooner."""
_STUCK_EXIT_CODE = 70
"""The exit code after this time."""


class KeeperLoop(EngineHost):
    """One running keeper.

    Args:
        membership: the membership of this process.
        settings: the settings that its clients may read and change.
        copies: the number of copies of the keys, without that of the leader.
    """

    def __init__(
        self,
        membership: Membership,
        me: Keeper,
        settings: Settings,
        voter: Voter,
        transport: Transport,
        store: StoreThread,
        keys: KeyRing,
        loop: asyncio.AbstractEventLoop,
        copies: int,
    ) -> None:
        self.engine = engine = Engine(settings, now_ms(), self)
        self.member = ClusterMember(me, engine, voter, self._bootstrap, random.Random(), copies)
        self.port = RedisPort(engine, self.member, loop, self.wake)
        self.is_ready = asyncio.Event()
        """Set once this keeper has its part in the keyspace."""
        self.is_free = asyncio.Event()
        """Set when the keeper was told to leave, and other keepers no longer need its data."""
        self.name = me.node
        self._port_number = me.address.rpartition(":")[2]
        self._is_leaving = False
        self._membership = membership
        self._transport = transport
        self._store = store
        self._keys = KeyManager(keys, transport, loop, self.wake)
        self._loop = loop
        self._timer = Timer(loop, self._on_timer)
        self._is_turn_due = False
        self._is_closed = False
        self._has_logged_wait = False
        """Whether the log already says that clients wait for the keepers with the keys."""
        self._is_view_stale = False
        """Whether the member does not know the current keepers yet."""
        self._deferred: list[tuple[NodeId, Message]] = []
        """The messages that arrived while a script was running."""
        self._poll_at = 0.0
        self._is_bootstrapping = False
        self.saver = Saver(self.member, engine, store, loop, self.wake, now_ms() // 1000)
        self._run_keys = RunKeys(engine, store, self.wake)
        self._run_requests = RunRequests(engine, store, self._signal, self.wake)
        self._watch = ScriptWatch(engine, self._heartbeat_from_thread)
        self._is_blocked = self._has_logged_stuck = False

    def start(self, seeds: Sequence[str]) -> None:
        """Join the mesh through `seeds`, and the other keepers in it."""
        self._loop.add_reader(self._transport.fileno(), self._receive)
        self._perform(self._membership.join(seeds, self._loop.time()))
        self.wake()

    def leave(self) -> None:
        """Let other keepers take over the keys; `is_free` is set when they have done so."""
        self._is_leaving = True
        self.member.leave()
        self.wake()

    def close(self) -> None:
        """Say goodbye, and release all resources."""
        self._is_closed = True
        self._watch.close()
        self._timer.cancel()
        self.port.close()
        self._perform(self._membership.leave(self._loop.time()))
        self._loop.remove_reader(self._transport.fileno())
        self._store.close(0.0)
        self._keys.close()
        self._transport.close()

    # --- turns ---

    def wake(self) -> None:
        """Schedule a turn soon."""
        if not self._is_turn_due:
            self._is_turn_due = True
            self._loop.call_soon(self._turn)

    def _on_timer(self, late_s: float) -> None:
        self._read_messages()
        now = self._loop.time()
        if late_s > LATE_S:
            self._membership.loop_was_late(late_s, now)
        self._transport.tick(now)
        self._turn()

    def _receive(self) -> None:
        if not self._is_closed:
            self._read_messages()
            self.wake()

    def _read_messages(self) -> None:
        now, at_ms = self._loop.time(), now_ms()
        deferred, self._deferred = self._deferred, []
        for received in chain(deferred, self._transport.receive(_RECEIVE_LIMIT)):
            self._dispatch(*unwrap(self._membership, *received), now, at_ms)
        for peer in self._transport.disconnected():
            self._perform(self._membership.disconnected(peer, now))
        for problem in self._transport.problems():
            log_problem(f"{problem.where}: {problem.error}")

    def _dispatch(self, sender: NodeId, message: Message, now: float, at_ms: int) -> None:
        """Process a message. Runs and tasks are the work of nodes, so their messages are ignored. Messages about the
        keyspace only count if the sender is a known keeper."""
        if isinstance(message, MembershipMessage):
            self._perform(self._membership.handle(sender, message, now))
        elif isinstance(message, Relayed):
            self._perform(pass_on(self._membership, sender, message))
        elif isinstance(message, AskKeys | UseKeys):
            self._keys.handle(sender, message)
        elif isinstance(message, SignalAnswer):
            self._run_requests.handle_answer(message)
        elif isinstance(message, AskToSave):
            self.saver.begin(at_ms // 1000)
        elif isinstance(message, KeyspaceMessage):
            self._update_view()
            if sender in self.member.coordinator.alive:
                self._membership.note_contact(sender, now)
                self.member.handle(sender, message, now, at_ms)

    def _heartbeat_from_thread(self, took_s: float) -> None:
        """Called by another thread if a script is running and does not call `on_script_tick`. This thread must not use
        the loop."""
        if not self._is_blocked:
            self._is_blocked = True
            self._loop.call_soon_threadsafe(self._resume)
        self._is_turn_due = True  # No other turn must be scheduled, because `_resume` does it.
        self._heartbeat(took_s)
        if took_s < _STUCK_S:
            return
        has_successor = self.engine.copy_count > 0 and any(
            each.is_keeper and not each.is_guest and not each.via and each.id != self._membership.me.id
            for each in self._membership.alive()
        )
        if not self._has_logged_stuck:
            self._has_logged_stuck = True
            then = (
                "its process ends, and a node with a copy takes over"
                if has_successor
                else "Redis clients wait for its end"
            )
            log_problem(
                f"a single function of a Lua script takes more than {took_s:.0f} s and cannot be stopped; {then}"
            )
        if has_successor:
            os._exit(_STUCK_EXIT_CODE)

    def _resume(self) -> None:
        self._is_blocked = self._has_logged_stuck = False
        self._on_timer(0.0)

    def _heartbeat(self, took_s: float) -> None:
        """Tell other nodes that this node is alive. Everything else is done later."""
        now = self._loop.time()
        for sender, message in self._transport.receive(_RECEIVE_LIMIT):
            if isinstance(message, MembershipMessage):
                self._perform(self._membership.handle(sender, message, now))
            else:
                self._deferred.append((sender, message))
        if now >= self._membership.deadline():
            self._perform(self._membership.flush(now))
        self._perform(self.member.note_script(took_s, now))

    def _update_view(self) -> None:
        if self._is_view_stale:
            self._is_view_stale = False
            self.member.update_alive([each.id for each in self._membership.alive() if each.is_keeper])

    def _turn(self) -> None:
        self._is_turn_due = False
        if self._is_closed:
            return
        self._update_view()
        now = self._loop.time()
        if now >= self._poll_at:
            self._poll_at = now + _POLL_S
            self._keys.poll()
            me, address, further = (
                self._membership.me,
                self._transport.follow_address(),
                self._transport.further_hosts(),
            )
            if (address, further) != (me.address, me.further_hosts):
                self._perform(self._membership.update_self(now, address=address, further_hosts=further))
            self._follow_node(now)
            self.port.close_idle()
            self._run_requests.repeat()
            self.saver.save_if_due(now, now_ms() // 1000)
        if now >= self._membership.deadline():
            self._perform(self._membership.flush(now))
        self.engine.wake(now_ms())
        self._perform(self.member.flush(now, now_ms()))
        while self.port.deliver():
            self._perform(self.member.flush(now, now_ms()))
        if self.member.coordinator.is_member:
            self.is_ready.set()
        if self.member.coordinator.is_waiting != self._has_logged_wait:
            self._has_logged_wait = self.member.coordinator.is_waiting
            if self._has_logged_wait:
                log_problem(
                    "the nodes with the keys do not respond; Redis clients wait until they continue, or have ended"
                )
        if self._is_leaving and self.member.is_free:
            self.is_free.set()
        due = min(self._membership.deadline(), self._poll_at, self._transport.deadline(), self.member.deadline())
        due = min(due, now + (self.engine.wakes_at_ms - now_ms()) / 1000)
        self._timer.set(max(due, now))
        if self._transport.has_more():
            self._loop.call_soon(self._receive)

    def _follow_node(self, now: float) -> None:
        """If the node of this keeper is its gateway, the keeper is reached through the gateways of that node."""
        via = self._membership.me.via
        node = self._membership.members.get(via[0].node) if via else None
        if node is None:
            return
        self._transport.send(node.id, Gossip(News()))  # The node answers only while the connection is open.
        if node.as_gateway != via:
            self._perform(self._membership.update_self(now, via=node.as_gateway))

    def _perform(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send():
                    send = route(self._membership, effect)
                    self._transport.send(send.to, send.message)
                case SendTo(address=address, message=message):
                    self._transport.send_to(address, message)
                case Forget(peer=peer):
                    self._transport.forget(peer)
                case Emit(event=event):
                    if isinstance(event, MemberJoined | MemberUpdated):
                        self._transport.introduce(event.member.id, *event.member.addresses, via=event.member.via)
                    if isinstance(event, MemberJoined | MemberUpdated | MemberDied | MemberLeft):
                        self._is_view_stale = True
                        self.wake()
                case _:
                    raise AssertionError(f"a keeper does not do {effect!r}")

    # --- what the engine asks ---

    clock_ns = staticmethod(time.perf_counter_ns)

    def environment(self) -> dict[str, object]:
        """The values for INFO about this process."""
        used = resource.getrusage(resource.RUSAGE_SELF)
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
        return {
            "os": f"{platform.system()} {platform.release()} {platform.machine()}",
            "process_id": os.getpid(),
            "tcp_port": self._port_number or 0,
            "used_memory": pages * resource.getpagesize(),
            "used_cpu_user": used.ru_utime,
            "used_cpu_sys": used.ru_stime,
            "rdb_last_save_time": self.saver.saved_at_s,
            "rdb_changes_since_last_save": self.saver.unsaved_count,
            "rdb_bgsave_in_progress": int(self.saver.is_running),
            "rdb_last_bgsave_status": "err" if self.saver.has_failed else "ok",
        }

    def save(self) -> bool:
        """Tell all keepers to save the keys that they lead."""
        for node in self.member.coordinator.alive:
            if node != self._membership.me.id:
                self._transport.send(node, AskToSave())
        return self.saver.begin(now_ms() // 1000)

    def on_script_tick(self, took_s: float) -> None:
        """Called while a script is running."""
        self._heartbeat(took_s)
        self._timer.set(self._membership.deadline())  # Otherwise it would be late, and this node would blame itself.
        self._loop.call_soon(self._receive)

    def route_reserved(self, client: Client, command: Command, request: list[bytes]) -> Wait | CommandError | None:
        """Requests for runs, and requests of tasks, are answered from the store and by the owners of the runs."""
        if request[1].startswith(run_keys.PREFIX) and command.on_keys:
            return self._run_keys.route(client, command, request)
        if request[1].startswith(run_requests.PREFIX):
            return self._run_requests.route(client, command, request)
        return None

    def route(self, client: Client, command: Command, request: list[bytes]) -> Wait | CommandError | None:
        """Another keeper may have to run the request."""
        return self.member.route(client, command, request)

    def spans(self, client: Client) -> list[Span]:
        """The holders of the hash slots, as the keepers have agreed."""
        return self.member.spans(client)

    def _signal(self, owner: NodeId, signal: Signal) -> None:
        self._transport.send(owner, signal)

    # --- the first layout ---

    def _bootstrap(self, layout: Layout) -> None:
        """Let the store decide which keeper founds the keyspace: the first one that writes its layout there."""
        if self._is_bootstrapping:
            return
        self._is_bootstrapping = True
        (keeper,) = layout.keepers
        batch = Batch(KEYSPACE, 0, keeper.node, (founder_entry(keeper),), time.time())
        self._store.ask([Append(batch), ReadLog(KEYSPACE)], self._on_bootstrapped)

    def _on_bootstrapped(self, answers: list[Answer]) -> None:
        self._is_bootstrapping = False
        _, log = answers
        if isinstance(log, tuple) and log and isinstance(log[0].entries[0], Noted):
            layout = first(read_founder(log[0].entries[0]))
            self.member.handle(self._membership.me.id, Decided(layout), self._loop.time(), now_ms())
            self.wake()


class ScriptWatch:
    """Calls `heartbeat` at intervals while a long script runs, with its duration in seconds."""

    def __init__(self, engine: Engine, heartbeat: Callable[[float], None]) -> None:
        self._engine = engine
        self._heartbeat = heartbeat
        self._is_closed = threading.Event()
        threading.Thread(target=self._run, name="meshflow-scripts", daemon=True).start()

    def close(self) -> None:
        """Stop watching."""
        self._is_closed.set()

    def _run(self) -> None:
        engine, seen, since, pause_s = self._engine, 0, 0.0, _SCRIPT_POLL_S
        while not self._is_closed.wait(pause_s):
            pause_s = _SCRIPT_POLL_S
            if engine.script_client is None:
                continue
            if engine.script_count != seen:
                seen, since = engine.script_count, time.monotonic()
                continue
            with engine.guard:
                if engine.script_client is not None and engine.script_count == seen:
                    self._heartbeat(time.monotonic() - since)
                    pause_s = _HEARTBEAT_S
