"""The event loop of a node: it receives input, calls the core, and performs the resulting effects. All I/O of a node
starts here.

In each turn it takes all available input, passes it to the core, flushes the core once, and performs the effects. The
effects of input that arrives together are sent together. So batches form under load, and without load nothing waits for
a batch.
"""

import asyncio
import math
import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Unpack

from meshflow.core.caller.caller_settings import MARGIN_BYTES
from meshflow.core.membership.membership import MemberFields
from meshflow.core.membership.relaying import route, unwrap
from meshflow.core.node import Node
from meshflow.core.upkeep.schedules import is_request_of_loader
from meshflow.core.worker.waiting_callers import suspended_report
from meshflow.errors import StoreUnavailable
from meshflow.event_log import log_event, log_problem
from meshflow.ids import NodeId, is_calls, workflow_of
from meshflow.network.key_ring import KeyRing
from meshflow.network.transport import Transport
from meshflow.node.client_folders import ClientFolders
from meshflow.node.file_service import FileService
from meshflow.node.folder_claims import OWN_CHECK, ClaimTracker
from meshflow.node.folder_tickets import FolderTickets
from meshflow.node.inspectors import Inspectors
from meshflow.node.key_manager import KeyManager
from meshflow.node.share import Share
from meshflow.node.stalls import Stalls
from meshflow.node.timer import LATE_S, Timer
from meshflow.processes.supervisor.cache_service import ResultCache
from meshflow.processes.supervisor.pool import SupervisorSettings
from meshflow.processes.supervisor.supervisor import Supervisor
from meshflow.protocol import folders, node_actions, wire
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.catalog import POOLS, SCHEDULES, Entry, Recurring, pools_in
from meshflow.protocol.client_messages import AskVitals, StoreFailure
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
from meshflow.protocol.events import MemberJoined, MemberUpdated, RunFinished
from meshflow.protocol.inspection_messages import AskInspection
from meshflow.protocol.jobs import ChainJob, Job
from meshflow.protocol.key_messages import AskKeys, UseKeys
from meshflow.protocol.keys import RESULT_PREFIXES, value_key
from meshflow.protocol.member import NO_STORE, STARVED, HostPath, Status
from meshflow.protocol.messages import Finished, MembershipMessage, Message, Report, Returned, Signal
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.parts import DATA
from meshflow.protocol.profile import profile_key
from meshflow.protocol.records import RunRecord, State, Value
from meshflow.protocol.requests import (
    NOTEBOOKS,
    Answer,
    ExpectLookups,
    ExtendField,
    GetBlob,
    GetField,
    ListRuns,
    PutBlob,
    Refused,
    Request,
    SetFields,
)
from meshflow.protocol.software import AskFit, Fit, FitAnswer
from meshflow.protocol.stream_messages import FIRST_BUILD_WITH_STREAMS, StreamMessage
from meshflow.protocol.structs import replace, to_line
from meshflow.store.base import NoPrimary
from meshflow.store.store_thread import Refuse, Reply, StoreThread
from meshflow.store.value_files import ValueFiles
from meshflow.system.error_analysis import relayed_failure
from meshflow.system.memory_file import MemoryFile
from meshflow.system.process_tree import SIGNAL_SPREAD_S
from meshflow.values.blobs import Blobs, MissingInputs
from meshflow.values.large_rows import largest_of, save_rows, with_file
from meshflow.values.large_values import INLINE_BYTES, LargeValues, size_error
from meshflow.values.port_streams import PortStreams
from meshflow.values.shelf import Shelf

if TYPE_CHECKING:
    from meshflow.node.host_instruments import HostInstruments
    from meshflow.protocol.pools import Pool

_RECEIVE_LIMIT = 256
"""The maximum number of messages in one turn, so that timers and task processes are not delayed."""

_CHAIN_BYTES = 250_000_000
"""The most that the tasks of a chain may pass on in large values. A task process does not wait for its node, so all
these values may be in memory together."""

_PASSED_S = 0.01
"""The end of a task whose chain continues frees no slot. So it waits this long for a turn that is due anyway."""

_POLL_S = 1.0
"""The pause between two rounds of `pollers`, which share a timer. A key that was removed by hand is out of use within 2
s."""


_SCHEDULE_SCAN = SCHEDULES.all(), POOLS.all()

_ALONE_S = 8.0
"""After this time, the reason why no node answers is known, because `connect_timeout_s` is over. A node behind a
firewall has taken a gateway by then."""


class NodeLoop:
    """One running node."""

    def __init__(
        self,
        node: Node,
        transport: Transport,
        storage: Callable[[Callable[[str], None]], StoreThread],
        supervisor_settings: SupervisorSettings,
        loop: asyncio.AbstractEventLoop,
        keys: KeyRing,
        shelf: Shelf,
        value_files: Callable[[], ValueFiles | None] = lambda: None,
        claims: ClaimTracker | None = None,
    ) -> None:
        self.node = node
        self.transport = transport
        self.keys = KeyManager(keys, transport, loop, self._wake)
        """Changes the keys of `transport`."""
        self.stopped = asyncio.Event()
        """Set when the node has drained, or when its time is over."""
        self.pollers = [self.keys.poll]
        self.on_drain: Callable[[], None] | None = None
        """Called once, when the node begins to drain."""
        self.on_run_end: Callable[[RunFinished], None] = lambda _: None
        """Called with the end of each workflow run that this node has managed."""
        self.on_open_runs: Callable[[Sequence[RunRecord]], None] | None = None
        """Called with the open runs whenever this node has read them for itself."""
        self.on_schedules: Callable[[Sequence[Entry[Recurring]]], None] = lambda _: None
        """Called with all schedules whenever this node has read them."""
        self.on_pools: Callable[[Sequence[Pool]], None] = lambda _: None
        """The same for pools."""
        self.uses_mongo: Callable[[], bool] = lambda: False
        """Whether the store is a MongoDB at present."""
        self._loop, self._shelf = loop, shelf
        self._max_value_bytes = supervisor_settings.max_value_bytes
        self._max_sent_bytes = transport.max_message_bytes - MARGIN_BYTES
        self._storage = storage(self._store_state)
        self._value_files = value_files
        self._large = LargeValues(self._storage, node.backlog, loop, value_files)
        self._blobs = Blobs(node, transport, shelf, self._storage, self._large, loop)
        self._supervisor = Supervisor(supervisor_settings, node.membership.me.name, loop, self)
        self._supervisor.on_download = self._note_download
        self._cache = ResultCache(self._storage, self._supervisor, reads_ahead=lambda: self.uses_mongo())
        self._inspectors = Inspectors(self._send_now)
        self._files = FileService(transport.host, supervisor_settings.umask, self._send_about_folder)
        self._claims = claims
        self._senders: set[NodeId] = set()
        """Those who have sent a message since the last poll."""
        self._streams = PortStreams(transport.host, loop, self._send_routed, self._is_dead)
        self._client_folders = ClientFolders(self._send_about_folder, self._streams.forward, self._files.handle)
        self._tickets = FolderTickets(
            node.membership.alive, self._reach_server, self._send_about_folder, self._supervisor.answer
        )
        self._timer = Timer(loop, self._on_timer)
        self._cpu_s = 0.0
        """The CPU time of this process when the loop was last late."""
        self._is_turn_due, self._is_closing, self._poll_at = False, False, 0.0
        self._is_closed = False
        """Whether the loop is closed. Turns that were scheduled before have no effect."""
        self._reads_after_flush: dict[tuple[Attempt, int], GetField] = {}
        self._asks: list[tuple[Sequence[Request], Reply, Refuse | None, Sequence[Request]]] = []
        """The requests of the core to the store in this turn. They are sent together, for one commit."""
        self._stalls = Stalls()
        self._fetching: dict[Attempt, Job] = {}
        """The attempts whose large inputs are still being fetched."""

    def start(self, seeds: Sequence[str], slots: int) -> None:
        """Join the mesh through `seeds`, keep `slots` task processes ready, and begin to work."""
        self._loop.add_reader(self.transport.fileno(), self._receive)
        self._perform(self.node.start(seeds, self._now()))
        notify_ready()
        if not self.node.membership.me.has_store:
            self._loop.call_later(_ALONE_S, self._warn_if_alone, seeds)
        self._supervisor.resize(slots)
        self._supervisor.warm(slots)
        self._turn()

    def _warn_if_alone(self, seeds: Sequence[str]) -> None:
        if len(self.node.membership.nodes()) == 1:
            log_problem(
                f"this node is alone and gets no work: no mesh has let it in at {', '.join(seeds)}; the lines above "
                "say why, or the log of the node there; it keeps trying"
            )

    def update_self(self, **fields: Unpack[MemberFields]) -> None:
        """Tell other nodes of changes of this node's host or store."""
        self._perform(self.node.update_self(self._now(), **fields))

    def contact(self, addresses: Sequence[str]) -> None:
        """Join the nodes at these addresses, unless they are members."""
        self._perform(self.node.membership.contact(addresses))

    def rejoin(self, address: str) -> None:
        """Contact the node at this address, even if it is known and counts as dead."""
        self._perform(self.node.membership.join([address], self._now()))

    def send(self, messages: Sequence[Send]) -> None:
        """Send the messages of a poller."""
        self._perform(messages)

    def watch_resources(self, share: Share) -> None:
        """Follow the changes of the node's share, and the memory of its tasks. To be called once a second."""
        if share.update(self._now()):
            self._perform(self.node.set_capacity(share.capacity, self._now()))
        self._limit_shelf()
        if share.capacity.memory_bytes and (self._supervisor.is_busy or share.dies_with_tasks):
            # Without a limit of the user, a task that is alone may take all that the kernel gives it.
            spares_last = not (share.has_own_limit or share.dies_with_tasks)
            check = partial(self._supervisor.check_memory, share.capacity.memory_bytes, spares_last=spares_last)
            count = 20 if share.dies_with_tasks else 2
            first = 1 if self._suspend_for_memory(share.capacity.memory_bytes) else 0
            for part in range(first, count):
                self._loop.call_later(_POLL_S * part / count, check)

    def watch_instruments(self, instruments: "HostInstruments") -> None:
        """Let other processes of the host have the instruments that this node does not use. To be called once a
        second."""
        bookings = self.node.bookings
        pool = self._supervisor.pool
        instruments.offer(unit for name, _ in bookings.capacity.offers for unit in bookings.capacity.units(name))
        instruments.poll(bookings.busy_units, pool.hardware, pool.disconnect)

    def _suspend_for_memory(self, limit_bytes: int) -> bool:
        """If memory is short, waiting callers make room before any task is killed. Returns whether they are asked."""
        if not self.node.waiting_callers:
            return False
        from meshflow.processes.supervisor.memory_watch import callers_take_scarce_memory  # A node starts without it.

        pids = {attempt: pid for attempt, pid in self._supervisor.pids.items() if pid}
        callers = [pids[each] for each in self.node.waiting_callers if each in pids]
        if not callers_take_scarce_memory([*{*pids.values()}], callers, limit_bytes):
            return False
        self.node.note_memory_shortage(self._now())
        self._wake()
        return True

    def _limit_shelf(self) -> None:
        booked_bytes = self.node.bookings.memory_bytes
        self._shelf.limit(self.node.bookings.capacity.memory_bytes - booked_bytes if booked_bytes else math.inf)

    def drain(self) -> None:
        """Finish or return all tasks, then leave the mesh. `stopped` is set when this is done."""
        self._perform(self.node.drain(self._now()))
        self._wake()

    async def close(self, grace_s: float) -> None:
        """Stop at once: kill the running tasks, say goodbye, and release all resources."""
        self._is_closing = True
        self._perform(self.node.leave(self._now()))
        await self._supervisor.close(grace_s)
        self._streams.close()
        self._is_closed = True  # Turns were still possible until here.
        self._timer.cancel()
        self._loop.remove_reader(self.transport.fileno())
        self._blobs.exchange.close()
        self._inspectors.close()
        self._files.close()
        self._submit_asks()
        self._storage.close(grace_s)
        self.keys.close()
        self.transport.close()

    # --- turns ---

    def _note_download(self, host: str, size_bytes: int, took_s: float) -> None:
        self.node.membership.note_download(host, size_bytes, took_s, self._now())

    def _now(self) -> float:
        return self._loop.time()

    def _wake(self) -> None:
        """Schedule a turn soon. Input that arrives before it is part of it."""
        if not self._is_turn_due:
            self._is_turn_due = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_turn_due = False
        if self._is_closed:
            return
        if self._timer.late_s > LATE_S:
            # If the loop was blocked, this turn runs before the timer that would notice the delay.
            self._timer.fire()
            return
        now = self._now()
        if now >= self._poll_at:
            self._poll_at = now + _POLL_S
            self.node.wall.offset_s = time.time() - now
            self.node.children, self.node.builds = self._supervisor.process_ids, self._supervisor.preparation.builds
            stuck = self._waiting_for_store() if self.node.membership.me.ailment in (NO_STORE, STARVED) else {}
            stuck |= self._stalls.of_link(
                self._fetching, self._blobs.exchange.crawling, self._blobs.slow_host_count(), now
            )
            stuck |= self._stalls.of_disk(pids := self._supervisor.pids, now)
            self.node.folder_waits = self._tickets.poll(pids)
            self.node.progress = self._supervisor.progress
            self.node.set_stuck(stuck, self._stalls.ailment)
            for poll in self.pollers:
                poll()
            self._poll_claims()
            self._poll_client_folders()
        self._perform(self.node.flush(now))
        self._sleep(now)
        if self.on_drain is not None and self.node.is_draining:
            self.on_drain()
            self.on_drain = None
        is_drained = self.node.is_drained and not self._files.connection_count
        if (is_drained and not self.stopped.is_set() and self._storage.is_safe) or self.node.is_cut:
            self.stopped.set()

    def _waiting_for_store(self) -> dict[Attempt, str]:
        asking = [attempt for attempt, _ in self._supervisor.store_calls]
        return dict.fromkeys((*asking, *self._fetching, *self._stalls.saving), self.node.membership.me.ailment)

    def _sleep(self, now: float) -> None:
        """Send the collected requests to the store, and sleep until something is due or arrives."""
        self._submit_asks()
        self._timer.set(min(max(self.node.deadline(), now), self._poll_at, self.transport.deadline()))
        if self.transport.has_more():
            self._loop.call_soon(self._receive)

    def _on_timer(self, late_s: float) -> None:
        # Process the received messages first. They may contain the answer that a late tick would miss.
        self._read_messages()
        now = self._now()
        if late_s > LATE_S:
            cpu_before_s, self._cpu_s = self._cpu_s, time.process_time()
            self.node.loop_was_late(late_s, now, self._cpu_s - cpu_before_s)
        self.transport.tick(now)
        self._turn()

    # --- messages ---

    def _receive(self) -> None:
        if self._is_closed:
            return
        if self._read_messages() or self._timer.late_s:
            self._wake()
        else:
            self._sleep(self._now())

    def _read_messages(self) -> bool:
        """Pass the received messages to the core. Returns whether it needs a turn. An idle node mostly receives signs
        of life, which are answered and change nothing."""
        now = self._now()
        needs_turn = False
        for received in self.transport.receive(_RECEIVE_LIMIT):
            sender, message = unwrap(self.node.membership, *received)
            self._senders.add(sender)
            if isinstance(message, AskKeys | UseKeys):
                self.keys.handle(sender, message)
                continue
            if isinstance(message, AskBlob | BlobAt):
                self._blobs.exchange.handle(sender, message)
                continue
            if isinstance(message, StreamMessage):
                self._client_folders.note_life(sender, now)
                self._streams.handle(sender, message)
                continue
            if type(message) is folders.OfferFolders:
                self._client_folders.offer(sender, message.places, now)
                self._poll_client_folders()
                needs_turn = True
                continue
            if isinstance(message, AskInspection):
                self._inspectors.handle(sender, message)
                continue
            if type(message) is folders.AskFolder or type(message) is folders.FolderAnswer:
                self._receive_about_folder(sender, message)
                continue
            if isinstance(message, AskVitals):
                self._supervisor.vitals(message, partial(self._send_now, sender))
                continue
            effects = self.node.handle(sender, message, now)
            needs_turn |= not (isinstance(message, MembershipMessage) and all(type(each) is Send for each in effects))
            self._perform(effects)
        for peer in self.transport.disconnected():
            self._perform(self.node.disconnected(peer, now))
        if has_lost_any := self.transport.lost_any():
            self.node.connection_lost(now)
        for problem in self.transport.problems():
            log_problem(f"{problem.where}: {problem.error}")
        return needs_turn or has_lost_any

    def _send_now(self, to: NodeId, message: Message) -> None:
        if not self._is_closed:
            self.transport.send(to, message)
            self._wake()

    def _send_about_folder(self, to: NodeId, message: folders.AskFolder | folders.FolderAnswer) -> None:
        if to == OWN_CHECK and self._claims and isinstance(message, folders.FolderAnswer):
            self._claims.note_answer(message)
        elif to == self.transport.me:
            self._loop.call_soon(self._receive_about_folder, to, message)
        else:
            if isinstance(message, folders.FolderAnswer) and message.ticket is not None:
                self._streams.allow(message.ticket.port)
            self._send_routed(to, message)

    def _send_routed(self, to: NodeId, message: Message) -> None:
        self._perform([Send(to, message)])
        self._wake()

    def _is_dead(self, peer: NodeId) -> bool:
        member = self.node.membership.members.get(peer)
        return self._client_folders.has_left(peer) if member is None else member.status > Status.SUSPECT

    def _reach_server(self, node: NodeId, ticket: folders.Ticket, then: Callable[[folders.Ticket], object]) -> None:
        """`then` gets the ticket with an address that the tasks of this node can connect to."""
        member = self.node.membership.members.get(node)
        direct = ticket._replace(host=self._blobs.host_of(node))
        if node != self.transport.me and member is not None and member.build >= FIRST_BUILD_WITH_STREAMS:
            self._streams.reach(node, direct, then, is_closed=self.transport.is_forwarded(node))
        else:
            then(direct)

    def _receive_about_folder(self, sender: NodeId, message: folders.AskFolder | folders.FolderAnswer) -> None:
        if isinstance(message, folders.FolderAnswer):
            if not self._client_folders.handle_answer(sender, message):
                self._tickets.handle(sender, message)
        elif message.wants_ticket and message.identity.is_of_client and not message.claim:
            self._client_folders.ask(sender, message, self._now())
        elif self._claims and message.new_server:
            self._send_about_folder(sender, self._claims.rebind(message))
            self._poll_claims()
        else:
            if self._claims:
                self._claims.note_request(message)
            self._files.handle(sender, message)

    def _poll_client_folders(self) -> None:
        self._client_folders.expire(self._now())
        places = self._client_folders.places
        if places != self.node.membership.me.client_folders and not self._is_closing:
            self.update_self(client_folders=places)

    def _poll_claims(self) -> None:
        membership = self.node.membership
        if self._claims and not self._is_closing:
            self._claims.observe(membership.me.host, filter(None, map(membership.members.get, self._senders)))
            for ask in self._claims.checks.values():
                self._files.handle(OWN_CHECK, ask)
            if self._claims.claims != membership.me.folder_claims:
                self.update_self(folder_claims=self._claims.claims)
        self._senders.clear()

    # --- effects ---

    def _perform(self, effects: Sequence[Effect]) -> None:
        for effect in self.node.perform(effects):
            match effect:
                case Send() | SendTo() if self._is_closed:  # The last answers of the store come after the sockets' end.
                    pass
                case Send():
                    send = route(self.node.membership, effect)
                    if not self.transport.send(send.to, send.message) and not self.transport.has_route_to(send.to):
                        self.node.send_failed(send.to)
                case SendTo(address=address, message=message):
                    self.transport.send_to(address, message)
                case Ask(token=token, requests=requests, then=then):
                    self._ask(token, requests, then)
                case Start(job=job, codes=codes):
                    self._start(job, codes)
                case Resize(slots=slots):
                    self._supervisor.resize(slots)
                case Recall(attempts=attempts):
                    self._recall(attempts, halts=effect.halts)
                case Kill():
                    self._kill(effect)
                case NotifyStopping(attempt=attempt):
                    self._supervisor.notify_stopping(attempt)
                case AnswerTask():
                    self._answer_task(effect)
                case Emit(event=event):
                    if isinstance(event, MemberJoined | MemberUpdated):
                        self.transport.introduce(event.member.id, *event.member.addresses, via=event.member.via)
                    elif isinstance(event, RunFinished) and event.name:
                        self.on_run_end(event)
                    log_event(event, self.node.membership.me.build)
                case Forget(peer=peer):
                    self.transport.forget(peer)
                case SaveBlobs(run=run, keys=keys, number=number):
                    self._blobs.put_all_into_store(run, keys, partial(self._blobs_saved, number))
                case FetchBlobs(run=run, values=values):
                    self._blobs.fetch_ahead(run, values)
                case Compare(to=to, question=question):
                    self._compare(to, question)
                case DropBlobs(run=run, keys=keys):
                    self._blobs.drop(run, keys)

    # --- the store ---

    def _blobs_saved(self, number: int) -> None:
        self._perform(self.node.inventory.note_saved(number))
        self._wake()

    def _ask(self, token: int, requests: Sequence[Request], then: Sequence[Request]) -> None:
        def reply(answers: list[Answer]) -> None:
            self._perform(self.node.answered(token, answers, self._now()))
            if self.on_open_runs is not None and requests and _is_scan(requests[0]) and isinstance(answers[0], tuple):
                self.on_open_runs([each for each in answers[0] if not each.foreground])
            elif requests == _SCHEDULE_SCAN and isinstance(answers[0], tuple) and isinstance(answers[1], tuple):
                self.on_schedules(SCHEDULES.read(answers[0]))
                self.on_pools([each.value for each in pools_in(answers[1])])
            self._wake()

        def refuse(problem: StoreUnavailable) -> None:
            failure = StoreFailure.NO_PRIMARY if isinstance(problem, NoPrimary) else StoreFailure.OTHER
            self._perform(self.node.refused(token, str(problem), self._now(), failure))
            self._wake()

        self._asks.append((requests, reply, refuse if self.node.is_for_client(token) else None, then))

    def _submit_asks(self) -> None:
        if self._asks:
            asks, self._asks = self._asks, []
            self._storage.ask_all(asks)

    def _store_state(self, problem: str) -> None:
        if problem and not self.node.store_error:
            log_problem(f"the store does not answer; tasks continue, and their results wait for it: {problem}")
        self.node.store_error = problem

    # --- tasks: what the supervisor reports (SupervisorEvents) ---

    def _start(self, job: Job, codes: dict[str, bytes]) -> None:
        """Fetch the large inputs of a job, then run it."""
        if job.needs != NO_NEEDS:
            self._limit_shelf()
        room_bytes = 0
        if isinstance(job, ChainJob):
            share_bytes = self._shelf.room_bytes // max(1, self.node.membership.me.slots)
            room_bytes = min(_CHAIN_BYTES, share_bytes, self._max_value_bytes or _CHAIN_BYTES)
        if not job.blobs:
            self._supervisor.start(job, codes, room_bytes=room_bytes)
            return

        def fetched(found: Mapping[str, MemoryFile] | MissingInputs) -> None:
            if self._fetching.get(job.attempt) is not job:
                return
            del self._fetching[job.attempt]
            if not isinstance(found, MissingInputs):
                self._supervisor.start(job, codes, found, room_bytes)
            elif isinstance(job, ChainJob):  # The missing input may be that of a later task.
                self._return_followers(job)
                self._start(job.single(0), codes)
            elif found.problem:
                self._fail(job.attempt, found.problem)
            else:
                self.reported(Returned(job.attempt, lacks=found.keys))

        self._fetching[job.attempt] = job
        self._blobs.get(job, fetched)

    def _return_followers(self, job: Job) -> None:
        """Return the later tasks of a chain that has not got its inputs."""
        for attempt in job.attempts[1:]:
            self.reported(Returned(attempt))

    def _compare(self, to: NodeId, question: AskFit) -> None:
        def answer(fit: Fit) -> None:
            self._perform([Send(to, FitAnswer(question.number, question.run, profile_key(question.profile), fit))])
            self._wake()

        self._supervisor.preparation.compare(question.run, question.profile, answer)

    def differs(self, job: Job, fit: Fit) -> None:
        """The packages for a job differ from those of its submitter."""
        self._perform(self.node.differs(job, fit))
        self._wake()

    def _recall(self, attempts: Sequence[Attempt], *, halts: bool) -> None:
        if halts:
            self._supervisor.halt(attempts)
        returned = [attempt for attempt in attempts if attempt in self._fetching]
        for attempt in returned:
            self._return_followers(self._fetching.pop(attempt))
        for attempt in (*returned, *self._supervisor.recall(attempts)):
            self.node.reported(Returned(attempt), self._now())
        self._wake()

    def _kill(self, effect: Kill) -> None:
        if effect.attempt in self._fetching:
            self._return_followers(self._fetching.pop(effect.attempt))
            self._fail(effect.attempt, effect.reason, Cause.KILLED)
        else:
            outcome = Outcome(Cause.KILLED, effect.reason)
            self._supervisor.kill(effect.attempt, outcome, effect.grace_s, is_abrupt=effect.is_abrupt)

    def _fail(self, attempt: Attempt, reason: str, cause: Cause = Cause.VALUE_UNAVAILABLE) -> None:
        now = time.time()
        failed = Finished(attempt, State.FAILED, Value(), None, "", now, now)
        self.finished(with_outcome(failed, relayed_failure(cause, reason)))

    def reported(self, report: Report) -> None:
        """Pass a report about attempts to the core."""
        self.node.reported(report, self._now())
        self._wake()

    def finished(self, finished: Finished, result: MemoryFile | None = None, *, persist: bool = False) -> None:
        """An attempt has ended. Its large result and rows are saved before the end is reported."""
        if self._is_closing and finished.state is State.FAILED:
            return  # The task was killed because this node stops. As after `kill -9`, it runs again on another node.
        if (finished.limit or finished.facts) and (too_large := self._message_error(_without_values(finished))):
            self._fail(finished.attempt, f"the report of its end {too_large}")
            return
        is_sent = is_calls(finished.attempt.run) and result is None
        size_bytes = largest_of(finished) if result is None or finished.rows else len(result)
        if too_large := size_error(size_bytes, self._max_value_bytes, self._max_sent_bytes if is_sent else 0):
            self._fail(finished.attempt, f"its result {too_large}")
            return
        if is_sent or (result is None and len(finished.value.inline) <= INLINE_BYTES):
            if finished.rows:
                save_rows(self._large, finished, INLINE_BYTES, self.reported)
            else:
                self.reported(finished)
            return
        report, split = replace(finished, value=Value()), finished if finished.rows else None
        earlier = b"" if result is None else finished.value.inline  # of a batch of calls

        def saved(value: Value | Refused) -> None:
            self._stalls.saving.pop(report.attempt, None)
            if isinstance(value, Refused):
                self._fail(report.attempt, f"its result cannot be kept: {value.reason}")
            elif split is not None:
                self.reported(with_file(split, value))
            else:
                self.reported(replace(report, value=replace(value, inline=earlier)))

        data, must_store = result or finished.value.inline, self.node.must_store(finished)
        self._stalls.saving[report.attempt] = value_key(report.attempt, persist=persist)
        self._blobs.save_result(finished.attempt, data, saved, persist=persist, must_store=must_store)

    def _message_error(self, content: Finished | Signal) -> str:
        """Why an owner cannot receive this from a task; empty: it can. The message would be repeated for ever."""
        size_bytes = len(wire.encode(content, is_sound=True))
        if size_bytes <= self._max_sent_bytes:
            return ""
        return f"has {size_bytes} bytes, and a message has room for {self._max_sent_bytes} (limits.max_message_bytes)"

    def passed_on(self, finished: Finished, result: MemoryFile) -> None:
        """An attempt has completed with a large result, for which its chain was given room."""
        key = value_key(finished.attempt, persist=False)
        value = self._blobs.keep(finished.attempt.run, key, result)
        self.node.reported(replace(finished, value=value), self._now())
        self._timer.advance(self._now() + _PASSED_S)

    def terminated(self, finished: Finished) -> None:
        """Another program has ended a task process with SIGTERM. Service managers and batch systems send this signal to
        all processes of a node at once, and then the node cannot drain. In this case the task runs again on another
        node, as if this node had been killed. A caller counts as suspended, because it may see many such restarts."""

        def decide() -> None:
            if self.node.is_draining and self.node.has_waited_for_calls(finished.attempt):
                self.finished(suspended_report(finished))
            elif self.node.is_draining:
                self.stopped.set()
            else:
                self.finished(finished)

        self._loop.call_later(SIGNAL_SPREAD_S, decide)

    def signal(
        self, attempt: Attempt, call: int, action: str, arguments: dict[str, object], data: bytes | None
    ) -> None:
        """A task has sent a request to its run."""
        match action, arguments:
            case node_actions.FETCH_DATA, {"key": str(key), "size_bytes": int(size_bytes), "inbox": str(inbox)}:
                answer = partial(self._supervisor.answer, attempt, call, None)
                self._supervisor.store_calls[attempt, call] = None
                self._blobs.hand_over(attempt.run, Value(b"", key, size_bytes), NodeId(inbox), answer)
                return
            case folders.OPEN_FOLDER, {"folder": str(folder), "is_starting": bool(is_starting)}:
                self._tickets.request(attempt, call, folder, is_starting=is_starting)
                return
            case folders.FIND_SERVER, {"host": str(host), "path": str(path)}:
                server = folders.server_of(HostPath(host, path), self.node.membership.alive())
                self._supervisor.answer(attempt, call, to_line(server).encode())
                return
            case node_actions.FIND_FILES, _:
                files = self._value_files()
                self._supervisor.answer(attempt, call, None if files is None else bytes(files.folder))
                return
        if too_large := self._message_error(Signal(attempt.run, "", action, arguments, None)):
            self._supervisor.answer(attempt, call, None, f"the request {too_large}")
            return
        if too_large := size_error(len(data or b""), self._max_value_bytes):
            self._supervisor.answer(attempt, call, None, f"the data for the dag {too_large}")
            return

        def send(value: Value | Refused | None) -> None:
            if isinstance(value, Refused):
                self._supervisor.answer(attempt, call, None, f"the data cannot be kept: {value.reason}")
                return
            self.node.task_signal(attempt, call, action, arguments, value, self._now())
            self._wake()

        if data is None or len(data) <= INLINE_BYTES:
            send(None if data is None else Value(data, "", len(data)))
        else:
            key = f"value/{attempt.run}/{attempt.task}/signal/{attempt.attempt}.{attempt.epoch}.{call}"
            self._large.put(attempt.run, key, data, send)

    def store_request(self, attempt: Attempt, call: int, request: Request | ExpectLookups) -> None:
        """A task has sent a request to the store. It may only use the definition, the document and the results of its
        own run, and the cache."""
        if isinstance(request, ExpectLookups):
            return self._cache.expect(attempt, call, request)
        if is_request_of_loader(attempt.run, request):
            return self._read(attempt, call, request)
        is_for_run = isinstance(request, PutBlob) and request.key.startswith((NOTEBOOKS, DATA))
        is_own = isinstance(request, GetBlob) and request.key.startswith(("workflow", *RESULT_PREFIXES))
        if isinstance(request, GetBlob | PutBlob) and (is_for_run or is_own):
            return self._read(attempt, call, replace(request, run=workflow_of(attempt.run)))
        if isinstance(request, GetBlob | PutBlob):
            self._cache.perform(attempt, call, request)
            return
        if not isinstance(request, GetField | SetFields | ExtendField):
            self._supervisor.answer(attempt, call, None, "a task may only use the data store of its run")
            return
        request = replace(request, run=workflow_of(attempt.run))
        if isinstance(request, GetField) and request.section == "meta":
            # Timings are logged later, so reading them waits until they are written.
            self._reads_after_flush[(attempt, call)] = request
            self.signal(attempt, call, "flush", {}, None)
            return
        self._read(attempt, call, request)

    def _read(self, attempt: Attempt, call: int, request: Request) -> None:
        def reply(answers: list[Answer]) -> None:
            self._supervisor.answer(attempt, call, answers[0])

        self._storage.ask([request], reply)

    def _answer_task(self, effect: AnswerTask) -> None:
        request = self._reads_after_flush.pop((effect.attempt, effect.call), None)
        if request is not None:
            self._read(effect.attempt, effect.call, request)
        else:
            self._supervisor.answer(effect.attempt, effect.call, effect.result, effect.error)


def _without_values(finished: Finished) -> Finished:
    """The parts of a report that cannot travel as blobs, and that the code of a task chooses freely."""
    return Finished(
        finished.attempt, finished.state, Value(), finished.limit, finished.reason, 0.0, 0.0, facts=finished.facts
    )


def notify_ready() -> None:
    """Tell the service manager that the node is ready, if it has requested this (`Type=notify`). Programs of tasks must
    not do so, but podman does for its containers. Source: sd_notify(3)."""
    address = os.environ.pop("NOTIFY_SOCKET", "")
    if address:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.sendto(b"READY=1", f"\0{address[1:]}" if address[0] == "@" else address)


def _is_scan(request: Request) -> bool:
    """Whether this is the regular request of `claims.py` for all open runs."""
    return isinstance(request, ListRuns) and request.starts_before is not None
