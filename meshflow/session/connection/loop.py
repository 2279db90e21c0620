"""The event loop of a client, in its own thread. It makes calls on the mesh and waits for runs.

It hosts several machines, as `node/loop.py` does for a node: `Caller` (calls), `HeldResults`, `Uploads` and
`Transfers` (their large values), `CallCache` (their kept results),
`RunWaiters` (ends of runs), `HostedSubscriptions` (followers of runs) and `StoreRequests` (requests of these to the
store). Threads of the program put their requests into its inbox. The loop communicates directly with each node,
processes all available input, and completes futures. Callbacks of futures run in this thread. If a thread sends a
single request itself, it uses its own connection (`mesh.py`), because waking two more threads would take half as long
again.

Invariants:
1. Every future is completed, even if the client is closed at this moment, the program ends, or this thread fails. Only
   at the end of a program, threads that wait for runs get no error.
2. Calls wait if no node serves their queue, or if the mesh does not answer, and the log of the program says so.
3. A closed client *lingers* while the program has futures whose results are on nodes: it makes no further calls, but
   can still fetch these results, or make them again.
"""

import atexit
import concurrent.futures.thread  # noqa: F401  # Transfers need it, and it cannot be imported while the program ends.
import logging
import math
import os
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from meshflow.core.caller.call_batches import Call
from meshflow.core.caller.caller import Caller
from meshflow.core.caller.caller_settings import MARGIN_BYTES, CallerSettings
from meshflow.core.caller.lease_supply import EndLease, SendCalls
from meshflow.core.caller.outcomes import CallResults
from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.run import notes
from meshflow.errors import PeerError, UsageError
from meshflow.ids import NodeId, RunId, account_of
from meshflow.models import job_needs
from meshflow.network.address import BadAddress, parse_address
from meshflow.network.connections import SWEEPS, Connections, Target
from meshflow.network.limits import TransportSettings
from meshflow.network.problems import Problem, Problems, Unreachable, WrongKey
from meshflow.network.sockets import open_context
from meshflow.network.streams import SILENCE_S
from meshflow.network.wakeups import Wakeups
from meshflow.pickling.buffers import files
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.client_messages import AskStatus, NodeStatus, StoreAnswers, Watched
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.folders import AskFolder
from meshflow.protocol.member import FIRST_BUILD_WITH_GATEWAYS, Endpoints, Member, Status
from meshflow.protocol.messages import Message
from meshflow.protocol.records import RunRecord
from meshflow.protocol.stream_messages import NO_PORT, StreamMessage
from meshflow.protocol.structs import replace
from meshflow.protocol.wire import decode_message, encode_message
from meshflow.session.connection.call_cache import CallCache, KeyedCall
from meshflow.session.connection.call_projects import CallProjects
from meshflow.session.connection.call_results import failure_of, settle, settle_batch
from meshflow.session.connection.held_results import HeldResults, Remake
from meshflow.session.connection.lease_socket import LeaseSocket
from meshflow.session.connection.mesh import SHORT_ID
from meshflow.session.connection.references import HeldResult
from meshflow.session.connection.route import Route
from meshflow.session.connection.store_requests import StoreRequests, store_nodes
from meshflow.session.connection.subscriptions import HostedSubscriptions, Step, Subscription
from meshflow.session.connection.task_slot import TaskSlot
from meshflow.session.connection.uploads import PREFIX, Uploads
from meshflow.session.connection.waiters import OnPending, RunWaiters
from meshflow.sources import notebook
from meshflow.system.users import current_user
from meshflow.system.waiting import Poll, Wakeup
from meshflow.views.output import ChunkDecoder

if TYPE_CHECKING:
    from meshflow.session.connection.transfers import Transfers

_STATUS_S = 1.0
"""The interval at which a node is asked for the living members while there are open calls, and at which keys are
checked."""

_WARN_AFTER = 5
"""After this number of failed checks, the program is warned that its calls cannot run."""

_GONE_AFTER = 10
"""After this number of failed checks, a closed client ends."""

_ALIVE_S = 5.0
"""The interval at which nodes are shown that their values are still needed."""

_STEP_S = 0.02
"""The interval at which the timers of transfers are checked."""

_CLOSED = "its client was closed"

_EXIT_S = 5.0
"""The maximum time, in seconds, that the end of the program or of a notebook cell waits for this thread. The thread may
be in a callback of the program."""

_LAST_OUTPUT_S = 1.0
"""The maximum time, in seconds, that a closing client waits for the last output of its calls."""

_LAST_SAVE_S = 10.0
"""The same for the results that its cache saves."""

_LAST_POLL_MS = 20

_OUTPUT_DELAY_S = 0.1
"""The maximum time until a node has sent the output of a call."""

_RECEIVE_LIMIT = 256

_ANSWER_FRAMES = 2

_LOG = logging.getLogger("meshflow.calls")

_Action = Callable[[], Sequence[Effect | EndLease] | None]


class ClientLoop:
    """Makes calls and waits as the client `me`, until it is closed. `members` are the last known members. If none
    of them answers, it asks the addresses of the `route`. `max_out` is that of `CallerSettings`."""

    def __init__(
        self,
        me: NodeId,
        route: Route,
        members: Sequence[Member],
        settings: TransportSettings,
        max_out: int | None = None,
        names: Mapping[str, str] = MappingProxyType({}),
        timeout_s: float = 5.0,
    ) -> None:
        caller_settings = _caller_settings(settings.max_message_bytes, max_out)
        self._poll = Poll()
        self._lease_socket = LeaseSocket(me, self._poll, is_listening=not route.is_remote)
        self._uploads = Uploads(me)
        leases = self._lease_socket
        projects = CallProjects(is_remote=route.is_remote)
        self._caller = Caller(me, caller_settings, leases.name, leases, self._uploads.serialize, projects)
        self._results = HeldResults(me, self)
        self._transfers: Transfers | None = None
        self._transfers_number = 0
        """The number by which the poll reports the transfers."""
        self._transfer_messages: list[Effect] = []
        self._is_step_due = self._is_lingering = self._is_nested = self._is_for_transfers = False
        self._alive_at = -math.inf
        self._requests = StoreRequests(self._store_nodes, timeout_s, settings.max_message_bytes, route.busy_at)
        self._waiters = RunWaiters(self._requests)
        self._subscriptions = HostedSubscriptions(self._requests)
        self._cache = CallCache(self._requests, self.send_now, settings.max_message_bytes - MARGIN_BYTES)
        self._needs_store = False
        """Whether the waiters, subscriptions or cache need the store. Most programs only make calls."""
        self._route = route
        self._keys = tuple(route.keys())
        self._me = me
        self._settings = settings
        self._context, self._wakeups, self._problems = open_context(settings), Wakeups(), Problems()
        self._sockets_number = self._poll.register_selector(self._wakeups.selector)
        self._connections = Connections(
            me, self._keys, settings, self._context, self._wakeups, self._problems, self._on_frames, route.local_address
        )
        self._inbox: deque[_Action] = deque()
        self._received: list[tuple[NodeId, Message]] = []
        """The messages from nodes in this turn."""
        self._heard_at: dict[NodeId, float] = {}
        self._decoder = ChunkDecoder()
        self._told: dict[str, None] = {}
        self._wakeup = Wakeup()
        self._slot = TaskSlot()
        self._is_asleep = self._is_closing = self._has_ended = False
        self._end_lock = threading.Lock()
        self._last_thread = 0
        """The id of the thread that completes the remaining futures at the end."""
        self._pid = os.getpid()
        self._members: list[Member] = []
        """The living members."""
        self._names = dict(names)
        """The names of nodes."""
        self._addresses: dict[NodeId, str] = {}
        self._status_requested_at = -math.inf
        self._status_node: NodeId | None = None
        self._keys_checked_at = self._swept_at = time.monotonic()
        self._unanswered_count = 0
        """The number of checks since the last message from a node."""
        self._answered_at = -math.inf
        """The time at which a process last sent results while it had further calls."""
        self._flush_events: list[threading.Event] = []
        """These events are set when all idle leases have ended."""
        self._unserved: dict[Constraints, int] = {}
        """The number of consecutive checks at which no node served a queue."""
        self._unmet: set[Constraints] = set()
        self._start(members)

    def _start(self, members: Sequence[Member]) -> None:
        self._update_members(members)
        self._thread = threading.Thread(target=self._run, name="meshflow-client", daemon=True)
        self._thread.start()
        atexit.register(self._stop)
        self._unwatch_cells = notebook.watch(self.flush_output)

    # --- for the threads of the program ---

    def send(self, calls: Sequence[Call], code: bytes) -> None:
        """Send these calls of one function with this code. Each has its outcome as its `mark`.

        Raises:
            RuntimeError: the loop has ended, and this is the callback of a future that was completed for this reason.
        """
        if self._last_thread == threading.get_ident():  # Otherwise the callbacks of its new calls would run, and so on.
            raise RuntimeError("no further calls are possible: the client is closed, or the program ends")

        def add() -> None:
            if isinstance(calls[0], KeyedCall):
                self._cache.add(calls, code)
            elif calls[0].inputs:
                for call in calls:
                    self._results.add(call, code)
            else:
                self.send_now(calls, code)

        self._post(add)

    def wait(self, run: RunId, on_pending: OnPending | None = None) -> Future[RunRecord]:
        """The record of a run, as a future that completes when the run has ended. The future may be cancelled. It
        raises NotFound if the run does not exist, or no longer exists."""
        future: Future[RunRecord] = Future()

        def add() -> None:
            self._needs_store = True
            self._waiters.add(run, future, on_pending)

        self._post(add)
        return future

    def cancel(self, calls: Sequence[Call]) -> None:
        """End calls, even if they run; their futures are cancelled."""

        def abandon() -> Sequence[Effect]:
            for call in calls:
                future: Any = call.mark
                call.mark = None
                if future is not None:
                    future.abandon()
            return self._caller.cancel(calls)

        self._post(abandon)

    def step(self, subscription: Subscription) -> "Future[Step]":
        """The next updates of a subscription, which uses this loop as its mesh. The caller must call `unsubscribe` at
        the end."""
        future: Future[Step] = Future()

        def add() -> None:
            self._needs_store = True
            self._subscriptions.step(subscription, future)

        self._post(add)
        return future

    def unsubscribe(self, subscription: Subscription) -> None:
        """Remove a subscription."""
        self._post(partial(self._subscriptions.unsubscribe, subscription))

    def ping(self, node: NodeId) -> float:
        """Ask a node for a sign of life. Returns the monotonic time of its last one."""
        self.soon(partial(self._ask_status, node))
        return self._heard_at.get(node, -math.inf)

    def living(self) -> tuple[Member, ...]:
        """As `Mesh.living`."""
        return tuple(self._members)

    def node_name(self, node: NodeId) -> str:
        """As `Mesh.node_name`."""
        return self._names.get(node) or node[:SHORT_ID]

    def counts(self) -> tuple[int, int]:
        """The number of calls at nodes, and of calls that wait here."""
        return self._caller.counts

    def close(self) -> None:
        """End all running calls, and fetch the results that no call has taken. The thread ends when no future needs it
        any more."""
        self._unwatch_cells()
        self._unwatch_cells = lambda: None
        if self._results.is_holding and not self._has_ended and os.getpid() == self._pid:
            # A program that ends, or is interrupted, seldom reads its results.
            fetches = threading.main_thread().is_alive() and not isinstance(sys.exception(), KeyboardInterrupt)
            self._wait_for(partial(self._linger, fetches=fetches))
            while self._results.is_fetching and self._is_awaitable:
                time.sleep(_STEP_S / 4)
            self._wait_for(lambda: self._perform(self._results.flush()))
            if self._results.is_holding:
                return
        atexit.unregister(self._stop)
        self._stop(None)

    def close_after_transfers(self) -> None:
        """Close as soon as nothing is on its way."""
        self._is_for_transfers = True

    @property
    def is_own_thread(self) -> bool:
        """As in `CallSender`."""
        return threading.current_thread() is self._thread

    @property
    def _is_awaitable(self) -> bool:
        return not self._has_ended and not self.is_own_thread

    def _wait_for(self, action: Callable[[], object]) -> None:
        is_done = threading.Event()
        self.soon(action)
        self.soon(is_done.set)
        while self._is_awaitable and not is_done.wait(_STATUS_S):
            pass

    def _linger(self, *, fetches: bool) -> None:
        self._is_lingering = True
        calls = [*self._caller.open_calls(), *self._results.blocked]
        calls = [call for call in calls if not isinstance(call.mark, Remake) and not call.is_cancelled]
        self._perform([*self._caller.cancel(calls), *self._caller.lease_supply.end_idle()])
        self._caller.ended.append(CallResults(tuple(calls), reason=_CLOSED))
        self._deliver()
        if threading.main_thread().is_alive():
            self._fail_waiters(RuntimeError("the client was closed"))
        if fetches:
            self._results.fetch_untaken()

    # --- what held results need (Loop) ---

    def send_now(self, calls: Sequence[Call], code: bytes) -> None:
        """Pass calls to the nodes. Only for the thread of the loop."""
        if self._is_lingering and not calls[0].function.is_remake:
            self._caller.ended.append(CallResults(tuple(calls), reason=_CLOSED))
        else:
            self._caller.add(calls, code, may_forget=not self._is_nested)

    def transfers(self) -> "Transfers":
        """The exchange of large values. Only for the thread of the loop."""
        if self._transfers is None:
            from meshflow.session.connection.transfers import Transfers  # Most programs need none, nor asyncio.

            def send(node: NodeId, message: Message) -> None:
                self._transfer_messages.append(Send(node, message))

            self._transfers = Transfers(self._me, self._uploads.find, self._host_of, send, self._is_forwarded)
            self._transfers_number = self._poll.register_selector(self._transfers.selector)
        self._is_step_due = True
        return self._transfers

    def _is_forwarded(self, node: NodeId) -> bool:
        return self._route.is_remote or self._connections.has_gateways(node)

    def _host_of(self, node: NodeId) -> str:
        with suppress(BadAddress):
            if node in self._addresses and self._unanswered_count * _STATUS_S <= SILENCE_S:
                address = self._addresses[node]
                return (self._connections.address_in_use(Target(address, node)) or parse_address(address)).host
        return ""

    def soon(self, action: Callable[[], object]) -> None:
        """Call a function in the loop."""

        def act() -> None:
            action()

        self._post(act)

    def wake(self) -> None:
        """Make a turn soon."""
        self._wakeup.set()

    def pause(self, result: HeldResult) -> None:
        """Wait a moment for a result. In a callback of a future, this makes a turn in which no other future ends."""
        if not self.is_own_thread:
            result.arrived.wait(5 * _STEP_S)
        elif self._has_ended or self._is_closing:
            self._read_inbox()
            self._results.close(_CLOSED)
        else:
            was_nested, self._is_nested = self._is_nested, True
            try:
                self._run_once(self._sleep(5 * _STEP_S))
            finally:
                self._is_nested = was_nested

    # --- for the threads of the program, again ---

    def flush_output(self, *_: object) -> None:
        """Wait until the output of all ended calls has been printed, because a cell of a notebook is about to end."""
        if self._has_ended or os.getpid() != self._pid:
            return
        flushed = threading.Event()

        def release_leases() -> Sequence[EndLease]:
            self._flush_events.append(flushed)
            return self._caller.lease_supply.end_idle()

        self._post(release_leases)
        flushed.wait(_EXIT_S)
        # Processes with further calls continue, and their nodes will soon send the output.
        time.sleep(max(0.0, self._answered_at + _OUTPUT_DELAY_S - time.monotonic()))

    def _stop(self, timeout_s: float | None = _EXIT_S) -> None:
        if os.getpid() != self._pid:
            return  # A fork does not have this thread, and the calls do not belong to it.
        self._is_closing = True
        self._post(lambda: None)
        if not self.is_own_thread:
            self._thread.join(timeout_s)

    def _post(self, action: _Action) -> None:
        if os.getpid() != self._pid:
            raise UsageError("a client cannot make calls in a process forked from the one that made it; make a new one")
        self._inbox.append(action)
        if self._has_ended:
            if self._last_thread != threading.get_ident():
                self._settle_all()
        elif self._is_asleep:
            self._wakeup.set()

    # --- the thread ---

    def _run(self) -> None:
        self._poll.register(self._wakeup.fileno())
        ready: Container[int] = ()
        try:
            while not self._is_closing:
                self._run_once(ready)
                if self._is_lingering and (not self._results.is_holding or self._unanswered_count > _GONE_AFTER):
                    atexit.unregister(self._stop)
                    break
                if self._is_for_transfers and not self.is_transferring:
                    self.close()
                ready = self._sleep()
            self._drain_output()
        finally:
            self._has_ended = True
            self._perform(self._settle_all())
            self._slot.set_released(False)
            if self._transfers is not None:
                self._transfers.close()
                self._perform(self._transfer_messages)
            self._connections.close_all(self._settings.linger_s)
            self._wakeups.close()
            self._lease_socket.close()
            self._context.term()
            self._wakeup.close()

    def _sleep(self, max_s: float = math.inf) -> Container[int]:
        """Wait until something is due or arrives. Returns the descriptors that are readable."""
        self._is_asleep = True
        is_awaited = self._is_closing or bool(self._inbox) or self._results.is_due
        ready = self._poll_descriptors(0 if is_awaited else self._timeout_ms(max_s))
        self._is_asleep = False
        if self._wakeup.fileno() in ready:
            self._wakeup.clear()
        return ready

    def _drain_output(self) -> None:
        """The output of leased processes comes from their nodes, later than their results. If the output should be
        kept, wait for it."""
        self._perform(self._caller.lease_supply.end_idle())
        began_at = time.monotonic()
        while (waited_s := time.monotonic() - began_at) < _LAST_SAVE_S and (
            self._cache.is_saving or (self._caller.lease_supply.leases.are_ending and waited_s < _LAST_OUTPUT_S)
        ):
            self._run_once(self._poll_descriptors(_LAST_POLL_MS))

    def _poll_descriptors(self, timeout_ms: int) -> set[int]:
        """Wait for at most this time. Returns the descriptors that are readable."""
        has_more = self._wakeups.has_more()
        ready = self._poll.wait(0 if has_more else timeout_ms)
        if has_more:
            ready.add(self._sockets_number)
        return ready

    def _settle_all(self) -> Sequence[Effect]:
        """End all calls, including those that callbacks submit in the meantime. Returns the last messages to nodes."""
        with self._end_lock:
            self._last_thread = threading.get_ident()
            is_silent = self._unanswered_count > _GONE_AFTER
            reason = "its result was on a node, and no node answers any more" if is_silent else _CLOSED
            self._results.close(reason)
            while self._inbox:
                self._inbox.popleft()()
            self._deliver()
            self._cache.close()  # Calls that still wait for the cache end now.
            self._requests.close(0.0)
            last_messages = self._caller.close()
            self._deliver()
            self._results.close(reason)
            if threading.main_thread().is_alive():  # Otherwise, waiting threads end with the program.
                self._fail_waiters(RuntimeError("the client was closed"))
            self._last_thread = 0
            return last_messages

    def _fail_waiters(self, problem: Exception) -> None:
        """Report an error to all threads that wait for runs or listen."""
        self._waiters.close(problem)
        self._subscriptions.close(problem)

    def _run_once(self, ready: Container[int]) -> None:
        self._read_inbox()
        if self._sockets_number in ready:
            self._wakeups.run(_RECEIVE_LIMIT)
            self._connections.settle()
        now = time.monotonic()
        # This comes before messages from nodes, which may report the end of a process. So no answer of this process is
        # lost.
        self._serve_leases(ready, now)
        received, self._received = self._received, []
        self._heard_at |= {sender: now for sender, _ in received}
        answers = [effect for sender, message in received for effect in self._handle(sender, message, now)]
        self._deliver()  # The program waits for the results, so they come before all messages.
        if self._transfers is not None:
            self._step_transfers(self._transfers, ready)
        self._read_inbox()  # The calls that take these results go before those that would make more.
        if self._results.is_due:
            answers += self._results.flush()
        if self._connections.disconnected():
            self._status_requested_at = self._keys_checked_at = -math.inf
        if now - self._keys_checked_at >= _STATUS_S:
            self._check_keys(now)  # This comes first, because it may close sockets with unsent messages.
        for node in self._connections.broken():
            self._perform(self._caller.disconnected(node))
            self._requests.broke(node, now)
        asked = self._flush_requests(now) if self._needs_store or self._cache.is_due else ()
        self._perform([*answers, *asked, *self._caller.flush(now)])
        self._deliver()
        if self._flush_events and not self._caller.lease_supply.leases.are_ending:
            for flushed in self._flush_events:
                flushed.set()
            self._flush_events.clear()
        self._check_members(now)
        is_awaited = self._needs_store and not (self._waiters.is_idle and self._subscriptions.is_idle)
        self._slot.set_released(is_awaited or not self._caller.is_idle)

    def _step_transfers(self, transfers: "Transfers", ready: Container[int]) -> None:
        if self._is_step_due or self._transfers_number in ready or not transfers.is_idle:
            self._is_step_due = False
            transfers.step()
        messages, self._transfer_messages = self._transfer_messages, []
        self._perform([*messages, *self._uploads.sweep()])

    def _read_inbox(self) -> None:
        while self._inbox:
            self._perform(self._inbox.popleft()() or ())

    def _flush_requests(self, now: float) -> Sequence[Effect]:
        self._cache.flush(now)
        # Request the pushes first, so that no event is lost between the read data and the first push.
        asked = [*self._waiters.flush(now), *self._subscriptions.flush(now)]
        messages = self._requests.flush(now)
        if (home := self._requests.home) is not None:
            asked += [Send(home, message) for message in messages]
        self._needs_store = not (self._waiters.is_idle and self._subscriptions.is_idle and self._requests.is_idle)
        return asked

    @property
    def _is_idle(self) -> bool:
        """Whether the client needs nothing from the mesh."""
        has_values = self._results.is_holding or self._has_uploads or self.is_transferring
        return self._caller.is_idle and not (self._needs_store or has_values)

    @property
    def is_transferring(self) -> bool:
        """Whether values or files are on their way."""
        return self._transfers is not None and not self._transfers.is_idle

    @property
    def _has_uploads(self) -> bool:
        return self._transfers is not None and self._uploads.is_used

    def _timeout_ms(self, max_s: float = math.inf) -> int:
        due = min(self._caller.deadline(), self._status_requested_at + _STATUS_S if not self._is_idle else math.inf)
        due = min(due, self._swept_at + self._settings.idle_s / SWEEPS)
        if self._needs_store:
            due = min(due, self._waiters.deadline(), self._subscriptions.deadline(), self._requests.deadline())
        if self._cache.is_due or self._is_step_due:
            return 0
        if self.is_transferring:
            max_s = _STEP_S
        return max(0, math.ceil(min(max_s, due - time.monotonic()) * 1000))

    def _serve_leases(self, ready: Container[int], now: float) -> None:
        """Read the messages from the processes of leases."""
        for lease in self._lease_socket.accept(ready):
            if self._caller.lease_opened(lease, now):
                self._lease_socket.admit(lease)
            else:
                self._lease_socket.disconnect(lease)
        answers, closed = self._lease_socket.answers(ready)
        for answer in answers:
            self._caller.lease_answered(answer.lease, answer.packet, answer.seconds, answer.results, now)
            if self._caller.lease_supply.leases.is_busy(answer.lease):
                self._answered_at = now
        for lease in closed:
            self._caller.lease_supply.disconnected(lease)
            self._lease_socket.disconnect(lease)

    def _feed(self, feed: SendCalls) -> None:
        arguments, code, data = [call.data for call in feed.calls], feed.code, feed.calls[0].code_data
        try:
            digest = feed.calls[0].function.digest
            self._lease_socket.feed(feed.lease, feed.packet, digest, code, arguments, data and data.value)
        except OSError as problem:
            self._caller.not_sent(feed, str(problem))
            self._lease_socket.hang_up(feed.lease)

    def _perform(self, effects: Sequence[Effect | SendCalls | EndLease]) -> None:
        for effect in effects:
            if isinstance(effect, SendCalls):
                self._feed(effect)
            elif isinstance(effect, EndLease):
                self._lease_socket.hang_up(effect.lease)
            elif isinstance(effect, Send) and effect.to in self._addresses:
                data = encode_message(effect.message)
                self._connections.send(Target(self._addresses[effect.to], effect.to), data, is_urgent=False)

    def _on_frames(self, frames: list[bytes]) -> None:
        if len(frames) != _ANSWER_FRAMES:
            return
        try:
            sender, message = NodeId(frames[0].decode()), decode_message(frames[1], self._settings.max_message_bytes)
        except (PeerError, UnicodeDecodeError):
            return
        self._unanswered_count = 0
        self._received.append((sender, message))

    def _handle(self, sender: NodeId, message: Message, now: float) -> Sequence[Effect]:
        if self._needs_store:
            self._requests.receive(sender, message, now)
        if isinstance(message, NodeStatus):
            self._status_node = sender
            self._names |= message.names | {member.id: member.name for member in message.members}
            self._update_members((*message.members, message.member))
            if leaving := {member.id for member in self._members if member.is_draining}:
                self._results.rescue(leaving)
        elif isinstance(message, AskBlob | BlobAt):
            self.transfers().exchange.handle(sender, message)
        elif isinstance(message, StreamMessage) and message.port != NO_PORT:
            self.transfers().streams.handle(sender, message)
        elif isinstance(message, AskFolder):
            self.transfers().offers.handle(sender, message)
        elif isinstance(message, Watched):
            self._waiters.receive(message, now)
            self._subscriptions.receive(message, now)
        elif not isinstance(message, StoreAnswers | StreamMessage):
            return self._caller.handle(sender, message, now)
        return ()

    def _deliver(self) -> None:
        """Print the output of calls, and complete the futures of ended calls."""
        caller = self._caller
        for chunk in caller.printed:
            stream = sys.stderr if chunk.stream == "stderr" else sys.stdout
            with suppress(Exception):  # The program may have replaced them by anything.
                notebook.write(stream, notes.without_repetitions(self._decoder.text_of(chunk), self._told))
        caller.printed.clear()
        while caller.fits.notes:
            _LOG.warning("%s", caller.fits.notes.pop(0))
        while caller.lacking:
            calls, code, keys = caller.lacking.pop()
            self._results.returned(calls, code, set(keys), any(key.startswith(PREFIX) for key in keys))
        ended, caller.ended = caller.ended, []
        for each in ended:
            if self._is_nested and not (each.calls and each.calls[0].function.is_remake):
                caller.ended.append(each)
            elif each.reason:
                for call in each.calls:
                    if not (each.outcome and caller.retry(each.node, call, each.outcome, time.monotonic())):
                        settle(call, False, failure_of(call, each))
            else:
                self._settle_batch(each)
        for found in (caller.faults.notes, caller.projects.notes):
            while found:
                _LOG.warning("%s", found.pop(0))
        if not self._is_nested:
            self._results.deliver()

    def _settle_batch(self, ended: CallResults) -> None:
        caller, now = self._caller, time.monotonic()
        succeeded = partial(caller.succeeded, ended.node, now=now)
        count = settle_batch(ended, partial(caller.retry, ended.node, now=now), succeeded)
        if (held := ended.held) is not None and count < len(ended.calls):
            succeeded(ended.calls[count])
            holder = self._by_id.get(held.value.holder)
            is_near = holder is not None and self._caller.lease_supply.is_local(holder)
            self._results.adopt(ended.calls[count], held, holder, is_near=is_near)
            count += 1
        if count < len(ended.calls):
            self._caller.cut_short(ended.calls, count)

    # --- members ---

    def _check_members(self, now: float) -> None:
        if now - self._swept_at >= self._settings.idle_s / SWEEPS:
            self._swept_at = now
            self._connections.close_idle()
            files.clear()
        if self._is_idle:
            self._unanswered_count = 0
            self._unserved.clear()
            return
        if now - self._status_requested_at < _STATUS_S:
            return
        self._status_requested_at = now
        if not self._caller.is_idle or self._needs_store:
            self._warn()
        if now - self._alive_at >= _ALIVE_S and (self._results.is_holding or self._has_uploads):
            self._alive_at = now
            self._perform(self._caller.keep_alive())
        if self._transfers is not None and self._transfers.offers.is_active:
            self.transfers().offers.renew(self._members)
        if not self._addresses or self._unanswered_count > 1:
            seeds: Sequence[str] = ()
            with suppress(UsageError, OSError):  # The folder with the addresses may be unreadable for now.
                seeds = self._route.addresses()
            for address in seeds:
                self._connections.send(Target(address, None), encode_message(AskStatus(0)), is_urgent=True)
        self._unanswered_count += 1
        if self._status_node not in self._addresses:
            self._status_node = next(iter(self._addresses), None)
        if self._status_node is not None:
            self._ask_status(self._status_node)
            # A node that does not answer is asked last from now on.
            self._addresses[self._status_node] = self._addresses.pop(self._status_node)
            self._status_node = None

    def _store_nodes(self) -> list[NodeId]:
        return store_nodes(self._me, self._members)

    def _ask_status(self, node: NodeId) -> None:
        """The message replaces a connection that has stalled."""
        if node in self._addresses:
            self._connections.send(Target(self._addresses[node], node), encode_message(AskStatus(0)), is_urgent=True)

    def _update_members(self, members: Sequence[Member]) -> None:
        living = [each for each in members if each.status <= Status.SUSPECT and not each.is_outdated]
        if self._route.entry:  # Older nodes cannot read what is passed on to them.
            living = [each for each in living if each.build >= FIRST_BUILD_WITH_GATEWAYS]
        alive = {each.id: each for each in self._caller.silent.without(living, time.monotonic())}
        self._members, self._by_id = list(alive.values()), alive
        for node in [node for node in self._addresses if node not in alive]:
            self._connections.forget(Target(self._addresses.pop(node), node))
            self._heard_at.pop(node, None)
        for member in self._members:
            destination = member.destination_from(self._route.entry)
            self._addresses[member.id] = str(destination)
            if isinstance(destination, Endpoints):
                target = Target(str(destination), member.id)
                self._connections.set_further(target, destination.addresses[1:])
                self._connections.set_gateways(target, destination.gateways)
        host = None if self._route.is_remote else socket.gethostname()
        self._caller.lease_supply.set_local([member.id for member in self._members if member.host == host])
        self._caller.set_members(self._members)
        self._requests.check_home(time.monotonic())

    def _check_keys(self, now: float) -> None:
        self._keys_checked_at = now
        keys = tuple(self._route.keys())
        if keys != self._keys:
            self._keys = keys
            self._connections.use_keys(keys)

    def _warn(self) -> None:
        """Warn the program once that its calls cannot run, with the reason."""
        if self._unanswered_count == _WARN_AFTER:
            problems = [self._explain(problem) for problem in self._problems.drain()[-1:]]
            _LOG.warning("%s", "; ".join(map(str, ["waiting for the mesh, because no node answers", *problems])))
            for problem in problems:
                if isinstance(problem, WrongKey):
                    self._fail_waiters(problem)
        self._warn_of_needs()
        coming = {queue for member in self._members for queue in member.pool_queues}
        unserved = {
            each: count
            for each, count in self._caller.unserved.items()
            if each.needs_permanent_node or each.queue_option not in coming
        }
        self._unserved = {each: self._unserved.get(each, 0) + 1 for each in unserved}
        for constraints in [each for each, count in self._unserved.items() if count == _WARN_AFTER]:
            served = "; ".join(f"{member.name} serves {', '.join(member.queues)}" for member in self._members)
            _LOG.warning(
                "no node serves the queue %r (calls that wait for one: %d); of those that are there, %s%s",
                constraints.queue_option,
                unserved[constraints],
                served or "there is none",
                self._about_guests(constraints),
            )

    def _explain(self, problem: Problem) -> Exception:
        error = problem.error
        return self._route.explain(error, problem.where) if isinstance(error, Unreachable) else error

    def _warn_of_needs(self) -> None:
        """Say it once if calls wait that fit no node, or none beside the task that has made them."""
        unmet = self._caller.unmet
        if unmet and self._unmet.isdisjoint(unmet):
            from meshflow.core.shortfall import shortfall_among  # Few programs need it.

            first = unmet[0]
            permanent = [replace(member, pools=()) for member in self._members if not member.is_guest]
            able = permanent if first.needs_permanent_node else self._members
            if lack := shortfall_among(first.needs, first.queue_option, able):
                text = lack.text + self._about_guests(first)
                _LOG.warning("a call waits: it %s; start such a node: %s", text, lack.fix)
        self._unmet.update(unmet)
        for each in {*self._caller.wanted} - self._unmet if job_needs.granted else ():
            from meshflow.core.shortfall import kept_by_parent

            if kept := kept_by_parent(each.needs, each.queue_option, job_needs.granted, self._members):
                self._unmet.add(each)
                _LOG.warning("a call needs %s, which this task keeps; call a @task instead, or lower the needs", kept)

    def _about_guests(self, constraints: Constraints) -> str:
        matters = constraints.needs_permanent_node and any(each.is_guest or each.pools for each in self._members)
        return "; ephemeral nodes get a call with at_most_once only if it has a duration" if matters else ""


def _caller_settings(max_message_bytes: int, max_out: int | None) -> CallerSettings:
    account = account_of(current_user())
    return CallerSettings(max_message_bytes=max_message_bytes, max_out=max_out, report_s=1.0, account=account)
