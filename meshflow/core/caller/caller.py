"""The calls of a client on the mesh: which node has them, and their results.

For its calls, a client is like the owner of a dag run: nodes grant it credit, it sends calls, and they report the
results. There is no log, because the calls end with the client.

Invariants:
1. Every added call appears exactly once in `ended` or `lacking`, unless it was cancelled.
2. A call is with one node at a time, as far as the client knows. If this node is gone, the call is made again, unless
   it must be made only once.
3. If a task process died during a batch, the calls of this batch are sent one by one. So only the call that ends
   processes fails.
4. No message exceeds `max_message_bytes`. Large arguments and results are blobs, which nodes fetch as those of tasks.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence

from meshflow.core.caller.absent_calls import AbsentCalls, LostCall
from meshflow.core.caller.call_batches import MAX_DEPTH, Call, Function, SerializedBatch, Serializer
from meshflow.core.caller.caller_settings import MARGIN_BYTES, CallerSettings
from meshflow.core.caller.lease_supply import EndLease, LeaseSupply, SendCalls
from meshflow.core.caller.leases import LeaseControl
from meshflow.core.caller.outcomes import CallResults, HeldValue, too_large_error
from meshflow.core.caller.project_calls import ProjectCalls, ProjectSource
from meshflow.core.caller.silent_nodes import SilentNodes
from meshflow.core.caller.waiting_calls import WaitingCalls
from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.dispatch import Dispatcher, DispatchSettings
from meshflow.core.dispatch.host_faults import Blames, Failure, HostFaults
from meshflow.core.dispatch.queue import Waiting
from meshflow.core.owner.active_attempts import ActiveAttempts
from meshflow.core.run.needs import MAX_RAISES, memory_advice, with_more_memory
from meshflow.ids import NO_NODE, NodeId, RunId, calls_of
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import BlobsDone, BlobsNeeded
from meshflow.protocol.client_messages import OpenCalls
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.job_adapter import write_needs
from meshflow.protocol.jobs import BatchJob, Input, Job, LeaseJob
from meshflow.protocol.member import NO_DISK, Member, may_share_disks
from meshflow.protocol.messages import (
    Booked,
    Cancel,
    Demand,
    Finished,
    Holding,
    Message,
    Offer,
    Output,
    Owned,
    Reports,
    ReportsAck,
    Returned,
    Want,
    Wanted,
    Work,
)
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.records import State
from meshflow.protocol.requests import WriteOutput
from meshflow.protocol.software import FitAnswer
from meshflow.protocol.structs import replace

_EPOCH = 1
"""The epoch of a client never changes, because no other client takes over its calls."""

_MAX_WORK_BYTES = 8 * 1024 * 1024
"""A message that is larger than this carries one batch."""

_FIRST_REPORT_S = 0.03
"""The time until the first report of the open calls. The pauses then grow to `report_s`."""

_MOST_REPORTED = 50

_BLOB_BYTES = 128
"""The most that the name of a blob takes in a message."""

_INLINE_BYTES, _WANTED_BYTES = 64 * 1024, 512 * 1024
"""A larger result stays on its node; the second limit is for those that the program has asked for."""


class Caller:
    """The calls of the client `me`. `address` is the address to which processes on its host connect. `control` contains
    the functions for calls that were sent to them. `serialize` is for calls that go through a node."""

    def __init__(
        self,
        me: NodeId,
        settings: CallerSettings,
        address: str,
        control: LeaseControl,
        serialize: Serializer,
        projects: ProjectSource | None = None,
    ) -> None:
        self.ended: list[CallResults] = []
        """Results for the shell, which removes them."""
        self.lacking: list[tuple[tuple[Call, ...], bytes, tuple[str, ...]]] = []
        """Calls that a node has returned, their code, and the keys of the blobs that it could not get. The shell
        removes them, and may add them again."""
        self.printed: list[WriteOutput] = []
        """Output of calls for the shell, which removes it."""
        self._run: RunId = calls_of(me)
        self._settings = settings
        self._dispatcher = Dispatcher(DispatchSettings(), me, MAX_DEPTH + 1)
        self._active = ActiveAttempts(settings.lost_s)
        self.faults = HostFaults(self._dispatcher, "call", self._nodes_running, Blames())
        self.projects = ProjectCalls(self._dispatcher, projects)
        self._waiting = WaitingCalls(self._run, self._dispatcher, self.faults, self.projects, settings)
        self.fits = self._waiting.fits
        self.lease_supply = LeaseSupply(self._waiting, address, control)
        """The leases. The shell reports here which nodes are near, and when a process disconnects."""
        self._leases = self.lease_supply.leases
        self._batches: dict[int, tuple[Call, ...]] = {}
        self._absent = AbsentCalls()
        self._returned: list[NodeId] = []
        """The absent nodes that are members again. They can only be heard once this client has sent them something."""
        self._serialize = serialize
        self._seen: dict[NodeId, int] = {}
        """The number of the last report of each node that this client works with; 0 before the first one."""
        self.silent = SilentNodes()
        """The shell leaves these out of the members."""
        self._asked_at = -math.inf
        self._report_at = math.inf
        self._report_s = _FIRST_REPORT_S
        self._reports_to: NodeId | None = None
        """The node that shows the open calls; None: none does."""
        self._members: Sequence[Member] = ()
        self._room_bytes = settings.max_message_bytes - MARGIN_BYTES

    @property
    def is_idle(self) -> bool:
        """Whether no call is waiting, and no node has any."""
        return self._waiting.is_empty and not self._batches and not len(self._leases)

    @property
    def counts(self) -> tuple[int, int]:
        """The number of calls that nodes have, and of calls that wait here. Any thread may call this."""
        return sum(map(len, list(self._batches.values()))) + self._leases.call_count, self._waiting.count

    @property
    def unserved(self) -> dict[Constraints, int]:
        """As `WaitingCalls.unserved`."""
        return self._waiting.unserved

    @property
    def unmet(self) -> list[Constraints]:
        """The constraints of the calls with needs that fit no node."""
        return self._dispatcher.with_needs.unmet

    @property
    def wanted(self) -> list[Constraints]:
        """The constraints of all calls with needs that wait."""
        return [constraints for constraints, _ in self._dispatcher.with_needs.lines()]

    # --- what the client wants ---

    def add(self, calls: Sequence[Call], code: bytes, *, may_forget: bool = True) -> None:
        """Send these calls, which all belong to one function. `code` is the pickled function. `may_forget`: the shell
        has handled all results that it has removed."""
        if may_forget and not any(each.may_go_on or self._dispatcher.has_hosts for each in self.ended):
            self._waiting.forget_idle()
        self._waiting.add(calls, code)

    def open_calls(self) -> list[Call]:
        """All calls that wait, or that nodes have."""
        return [*self._out_calls(), *self._waiting.calls()]

    def keep_alive(self) -> list[Effect]:
        """Show the nodes that the client is still there, so that they keep its blobs."""
        return [Send(node, ReportsAck(self._run, seen + 1)) for node, seen in self._seen.items()]

    def cut_short(self, calls: Sequence[Call], done_count: int) -> None:
        """Only the first calls of a batch were performed, at least one. The others are sent again as if they had
        waited."""
        self._waiting.line(calls[0].function).note_truncation(done_count)
        self._waiting.requeue(calls[done_count:])

    def hand_back(self, node: NodeId, calls: Sequence[Call], reason: str) -> bool:
        """A node could not load these calls of one function. Returns whether they wait for another one."""
        if not node or not self._waiting.hand_back(node, calls[0].function, reason):
            return False
        self.projects.note_unfit(calls[0].function, node)
        self.lease_supply.mark_unreachable(node)  # A lease would take them again.
        self._leases.shorten(node)
        self._waiting.requeue(calls)
        return True

    def retry(self, node: NodeId, call: Call, outcome: Outcome, now: float) -> bool:
        """A call has failed on a node; empty: in a lease. Returns whether it waits for another attempt, because the
        node is the likely cause, or because the call has retries left."""
        function, repeats = call.function, call.function.repeats
        is_missing_package = outcome.cause is Cause.MISSING_PACKAGE and not function.at_most_once
        if (is_missing_package or outcome.cause is Cause.UNLOADABLE) and self.hand_back(node, (call,), outcome.summary):
            return True
        if call.is_cancelled or (repeats is None and not self._dispatcher.has_hosts):
            return False
        node = node or self._local_node()
        constraints = self._waiting.constraints(function)._replace(avoided=(), exclusions=None)
        candidates = [] if function.at_most_once else self._dispatcher.healthy_nodes(constraints)
        failure = Failure.of(node, self._dispatcher.host(node), outcome)
        more_wait = not function.avoided and bool(self._waiting.line(function).waiting)
        call.history = self.faults.failed(function.name, call.history, failure, candidates, now, more_wait=more_wait)
        if call.history[-1].is_excused:
            retry_at = now
        elif repeats is not None and call.failure_count < repeats.count and not outcome.is_permanent:
            call.failure_count += 1
            retry_at = now + repeats.delay_s(call.failure_count)
        else:
            return False
        call.function, call.batch = replace(function, avoided=self.faults.avoided(function.name, call.history)), 0
        self._waiting.add_at(retry_at, call, self._waiting.line(function).code)
        if call.history[-1].is_excused:
            self._waiting.limit_avoidance(call.function, now)
        return True

    def succeeded(self, node: NodeId, call: Call, now: float) -> None:
        """A call has returned on a node; empty: in a lease. Of successive calls of a batch, the first is enough."""
        if self._dispatcher.has_hosts:
            self.faults.completed(call.function.name, node or self._local_node(), call.history, now)

    def _local_node(self) -> NodeId:
        return next((each.id for each in self._members if self.lease_supply.is_local(each)), NO_NODE)

    def _nodes_running(self, name: str) -> list[NodeId]:
        numbers = [number for number, calls in self._batches.items() if calls[0].function.name == name]
        return [self._active.get(number)[1] for number in (*numbers, *self._leases)]

    def cancel(self, calls: Sequence[Call]) -> list[Effect]:
        """Remove waiting calls, and end running ones that were sent separately; they do not appear in `ended`. A
        running call in a batch continues, and its result is dropped. Calls that have ended do not change."""
        attempts: dict[NodeId, list[Attempt]] = {}
        waited: dict[Function, None] = {}
        for call in calls:
            call.is_cancelled = True
            number = call.batch
            if not number:
                waited[call.function] = None
                continue
            if number in self._leases:
                self.lease_supply.recall(number)
                is_all = self._leases.has_only(number, call)
            else:
                is_all = len(self._batches.get(number, ())) == 1
            if is_all:
                attempt, node = self._active.get(number)
                attempts.setdefault(node, []).append(attempt)
                self._take(number)
        self._waiting.drop_cancelled(waited)
        return [Send(node, Cancel(tuple(ending))) for node, ending in attempts.items()]

    # --- leases ---

    def lease_opened(self, lease: int, now: float) -> bool:
        """The process of a lease has connected to the client's socket. Returns False if it is not wanted, or no longer
        wanted."""
        return self._leases.opened(lease, now)

    def lease_answered(self, lease: int, packet: int, seconds: float, results: Sequence[object], now: float) -> None:
        """A process has performed the calls of a packet."""
        calls, reported_count = self.lease_supply.answered(lease, packet, seconds, now)
        if reported_count and reported_count == len(results):
            self._waiting.requeue(calls[reported_count:])  # The call that seemed to have started has not.
        elif calls:
            node = self._leases.node_of(lease)
            self.ended.append(CallResults(calls[reported_count:], results=tuple(results[reported_count:]), node=node))

    def not_sent(self, feed: SendCalls, problem: str) -> None:
        """A packet could not be sent, so its lease ends. Its calls are sent again, unless this happens too often."""
        is_first = self._leases.is_open(feed.lease)
        self.lease_supply.disconnected(feed.lease)
        calls = self.lease_supply.withdraw(feed)
        if is_first and len(calls) == 1:
            self._lose(calls, f"it could not be sent ({problem})")
            return
        for call in calls if is_first else ():
            call.is_alone = True
        self._waiting.requeue(calls)

    def _lease_ended(self, node: NodeId, report: Finished) -> None:
        started = self._take(report.attempt.task)
        if report.state is State.COMPLETED:
            self._waiting.requeue(started)
        elif not started and read_outcome(report).cause in (Cause.CLIENT_UNREACHABLE, Cause.UNLOADABLE):
            self.lease_supply.mark_unreachable(node)
        else:
            self._fail(node, started, report)

    def _fail(self, node: NodeId, calls: tuple[Call, ...], report: Finished) -> None:
        """One of these calls has ended its process. To find out which one, each is sent separately."""
        outcome = read_outcome(report)
        if len(calls) == 1 and outcome.cause is Cause.OUT_OF_MEMORY:
            self._raise_memory(calls[0], report)
            return
        if len(calls) == 1:
            reason = outcome.text or f"it ended {report.state.value}"
            self.ended.append(CallResults(calls, reason=reason, node=node, outcome=outcome))
            return
        for call in calls:
            call.is_alone = True
        self._waiting.requeue(calls)

    def _raise_memory(self, call: Call, report: Finished) -> None:
        """Make a call again with more memory, if that is possible."""
        function, peak_bytes = call.function, report.usage.peak_bytes if report.usage else 0
        more = with_more_memory(function.needs, peak_bytes, self._dispatcher.with_needs.totals(function.queue))
        if not more or function.at_most_once or call.raise_count == MAX_RAISES:
            self.ended.append(CallResults((call,), reason=f"{report.reason}; {memory_advice(more)}"))
        elif not call.is_cancelled:
            call.function, call.batch, call.raise_count = replace(function, needs=more), 0, call.raise_count + 1
            self._waiting.add([call], self._waiting.line(function).code)

    # --- what the mesh says ---

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members. Calls on former members are sent again."""
        alive = {member.id: None for member in members}
        self._members, guests = members, self._dispatcher.guests
        self._waiting.set_members(members)
        for node in self._active.nodes:
            if node not in alive:
                for number, attempt in self._active.at(node):
                    batch = self._batches.get(number, ())
                    sent_at = self._active.sent_at(number)
                    self._lose(self._take(number), "its node is gone", is_guest=node in guests)
                    self._absent.add(node, attempt, batch, sent_at)
        for node in alive if self._absent else ():
            for lost in self._absent.take_waiting(node):
                if self._waiting.withdraw(lost.call):
                    self._resume(lost, node)
        self._returned = [node for node in alive if node in self._absent]
        for node in [node for node in self._seen if node not in alive]:
            del self._seen[node]

    def handle(self, sender: NodeId, message: Message, now: float) -> list[Effect]:
        """Process a message from a node."""
        self.silent.heard(sender)
        match message:
            case Demand(granted=granted, received=received):
                self._demand(sender, granted, received, now)
                if message.others_wait:
                    self._leases.shorten(sender)
            case FitAnswer():
                self.fits.answered(sender, message, now)
            case Booked(needs=needs, runs=runs):
                self._dispatcher.with_needs.booked(sender, needs, runs)
            case Reports(granted=granted, received=received):
                self._demand(sender, granted, received, now)
                return [] if sender in self._absent else self._reports(sender, message, now)
            case Holding(attempts=attempts, granted=granted, received=received, answers=answers):
                self._demand(sender, granted, received, now)
                self._give_up(sender, [attempt for attempt, cause in message.stuck if cause == NO_DISK])
                if answers is not None and not attempts:
                    self._absent.take(sender)
                if sender in self._absent and (answers is not None or not self._dispatcher.is_member(sender)):
                    return [Send(sender, ReportsAck(self._run, self._seen[sender] + 1))]  # The client is alive.
                replaced = self._keep_ahead(sender, dict(message.running_times), now)
                return replaced + self._on_holding(sender, attempts, now, is_answer=answers == self._run)
            case _:
                pass
        return []

    def _demand(self, sender: NodeId, granted: int, received: int, now: float) -> None:
        self._seen.setdefault(sender, 0)
        self._dispatcher.demand(sender, granted, received, now)

    def _reports(self, sender: NodeId, message: Reports, now: float) -> list[Effect]:
        if message.run != self._run:
            return []
        seen = max(self._seen[sender], message.acknowledged - 1)
        if message.first > seen + 1:
            return []
        effects: list[Effect] = []
        for report in message.reports[max(0, seen + 1 - message.first) :]:
            match report:
                case Finished(attempt=attempt, value=value):
                    if self._active.is_current(attempt, sender):
                        self._finished(sender, report)
                    elif value.blob:
                        effects.append(Send(sender, BlobsDone(self._run, (value.blob,))))
                case Output(chunk=chunk):
                    self.printed.append(chunk)
                case Returned(attempt=attempt, lacks_code=lacks_code, started_count=started_count):
                    if lacks_code:
                        self._dispatcher.forget_codes(sender)
                    if not self._active.is_current(attempt, sender):
                        continue
                    if started_count > 0 and attempt.task in self._batches:
                        calls = self._batches[attempt.task]
                        self._batches[attempt.task] = calls[:started_count]
                        self._waiting.requeue(calls[started_count:])
                    elif report.lacks and (calls := self._take(attempt.task)):
                        self.lacking.append((calls, self._waiting.line(calls[0].function).code, report.lacks))
                    else:
                        self._waiting.requeue(self._take(attempt.task))
        self._seen[sender] = seen = max(seen, message.first + len(message.reports) - 1)
        self._active.note_contact(sender, now)
        return [Send(sender, ReportsAck(self._run, seen + 1)), *effects]

    def _finished(self, sender: NodeId, report: Finished) -> None:
        if report.attempt.task in self._leases:
            self._lease_ended(sender, report)
            return
        calls = self._take(report.attempt.task)
        if report.state is State.COMPLETED:
            line, work_s = self._waiting.line(calls[0].function), max(0.0, report.ended_at - report.started_at)
            line.note_duration(work_s, len(calls))
            if self._dispatcher.slow_links.links:
                self._waiting.sizes.note(line.function.name, report.value.size_bytes)
            held = HeldValue(replace(report.value, inline=b""), line.code, work_s) if report.value.blob else None
            self.ended.append(CallResults(calls, report.value.inline, held=held, node=sender))
            if report.facts is not None:
                self.projects.tell(report.facts.notes)
            return
        outcome = read_outcome(report)
        if outcome.cause is Cause.NEEDS_PROJECT and (failure := self.projects.failure_for(calls[0].function, outcome)):
            self.ended.append(CallResults(calls, reason=failure, node=sender, needs_project=True))
        elif outcome.cause is Cause.NEEDS_PROJECT:
            self.projects.note_returned(calls[0].function, sender, outcome)
            self._waiting.requeue(calls)
        elif not (outcome.cause is Cause.UNLOADABLE and self.hand_back(sender, calls, outcome.summary)):
            self._fail(sender, calls, report)

    def _on_holding(self, sender: NodeId, listed: Sequence[Attempt], now: float, *, is_answer: bool) -> list[Effect]:
        mine = [attempt for attempt in listed if attempt.run == self._run]
        self._active.note_contact(sender, now)
        for number in self._active.missing(sender, mine, _EPOCH, now, is_answer=is_answer):
            self._lose(self._take(number), "its node does not know of it")
        stale = tuple(attempt for attempt in mine if not self._active.is_current(attempt, sender))
        # This also shows that the client is alive. It may have nothing else to send for hours.
        effects: list[Effect] = [Send(sender, ReportsAck(self._run, self._seen[sender] + 1))]
        return [*effects, Send(sender, Cancel(stale))] if stale else effects

    def _keep_ahead(self, node: NodeId, running_times: Mapping[Attempt, float], now: float) -> list[Effect]:
        """A member has said how long its calls have run. If it was absent, they may go on."""
        effects: list[Effect] = []
        for lost in self._absent.take(node):
            call = lost.call
            if lost.attempt in running_times and self._may_replace(call, node, now - running_times[lost.attempt]):
                later, other = self._active.get(call.batch)
                self._take(call.batch)
                self._resume(lost, node)
                effects.append(Send(other, Cancel((later,))))
                self.projects.tell([Note(Topic.SECOND_START, repr(call.function.name))])
        return effects

    def _resume(self, lost: LostCall, node: NodeId) -> None:
        call = lost.call
        call.batch = lost.attempt.task
        call.loss_count -= 1
        self._batches[call.batch] = (call,)
        self._waiting.line(call.function).out_count += 1
        self._active.put(lost.attempt, node, lost.sent_at)

    def _may_replace(self, call: Call, node: NodeId, started_at: float) -> bool:
        """Whether the call runs alone on other disks than those of this node, and has started later."""
        if len(self._batches.get(call.batch, ())) != 1 or self._active.sent_at(call.batch) <= started_at:
            return False
        members = self._dispatcher.members
        return not may_share_disks(members[node], members[self._active.get(call.batch)[1]])

    def _give_up(self, node: NodeId, stuck: Sequence[Attempt]) -> None:
        """Send stuck calls again, once, if their node gets no more of them. It is then told to end them."""
        for attempt in stuck:
            calls = self._batches.get(attempt.task, ()) if self._active.is_current(attempt, node) else ()
            if not calls or calls[0].function.at_most_once or any(call.loss_count for call in calls):
                continue
            able = self._dispatcher.match(calls[0].function.requirements).nodes
            if able and node not in able:
                self._lose(self._take(attempt.task), f"its node {NO_DISK}")

    def disconnected(self, node: NodeId) -> list[Effect]:
        """The connection to a node broke. The next message is the first that the node receives after the connection is
        back, so that it does not consider this client gone."""
        return [Send(node, Owned(self._run, _EPOCH))] if node in self._seen else []

    def close(self) -> list[Effect]:
        """The client leaves: nodes end its calls and forget it. All open calls end now."""
        out = [call for number in (*self._batches, *self._leases) for call in self._take(number)]
        out += [call for calls, _, _ in self.lacking for call in calls]
        self.lacking.clear()
        left = tuple(call for call in (*out, *self._waiting.take_all()) if not call.is_cancelled)
        if left:
            self.ended.append(CallResults(left, reason="its client was closed"))
        farewells: list[Effect] = [Send(node, Offer({}, is_caller=True)) for node in self._seen]
        farewells += self._end_reports()
        self._seen.clear()
        return farewells

    # --- moving on ---

    def flush(self, now: float) -> list[Effect | SendCalls | EndLease]:
        """Send all calls for which there is room. Must be called after each batch of input, and at `deadline`."""
        self._waiting.add_due(now)
        if self._absent and self.is_idle:
            self._absent.clear()
        self._waiting.update_pauses()
        if self.faults.excluded:
            self.faults.readmit(now)
        effects: list[Effect | SendCalls | EndLease] = [*self.lease_supply.flush(now)]
        if self._leases.early_results:
            self.ended += [CallResults(calls, results=results) for calls, results in self._leases.early_results]
            self._leases.early_results.clear()
        if self._waiting.may_want_places or now >= self._dispatcher.deadline():
            effects += self._dispatch(now)
        if self.fits.revision and not self.is_idle:
            effects += self.fits.flush(now)
        if now >= self._ask_at():
            self._asked_at = now
            silent = self._active.ask(now - self._settings.silent_s, now)
            self.silent.asked(silent, now)
            effects += [Send(node, Owned(self._run, _EPOCH)) for node in silent]
        if self._returned:
            effects += [Send(node, Owned(self._run, _EPOCH)) for node in self._returned]
            self._returned = []
        return effects + self._report(now)

    def _report(self, now: float) -> list[Effect]:
        """Tell one node of the open calls, once they have been open for a while, and when they have ended."""
        if self._settings.report_s is None or self.is_idle:
            self._report_at = math.inf
            return self._end_reports()
        if self._report_at == math.inf:
            self._report_at, self._report_s = now + _FIRST_REPORT_S, _FIRST_REPORT_S
        if now < self._report_at:
            return []
        self._report_s = min(4 * self._report_s, self._settings.report_s)
        self._report_at = now + self._report_s
        # A node with pools needs the reports, and has a version that knows them.
        nodes = [(not member.pools, member.id) for member in self._members if not member.is_keeper]
        to = min(nodes)[1] if nodes else None
        effects = self._end_reports() if to != self._reports_to else []
        self._reports_to = to
        return effects if to is None else [*effects, Send(to, ReportsAck(self._run, 0, self._open_calls()))]

    def _end_reports(self) -> list[Effect]:
        to, self._reports_to = self._reports_to, None
        return [] if to is None else [Send(to, ReportsAck(self._run, 0, ()))]

    def _out_calls(self) -> list[Call]:
        return [*self._leases.open_calls(), *(call for calls in self._batches.values() for call in calls)]

    def _open_calls(self) -> tuple[OpenCalls, ...]:
        sent = Counter((call.function.name, call.function.requirements) for call in self._out_calls())
        waiting = Counter[tuple[str, Constraints]]()
        for function, count in self._waiting.counts().items():
            waiting[function.name, function.requirements] += count
        found = []
        for key, _ in (sent + waiting).most_common(_MOST_REPORTED):
            (name, where), counts = key, (sent[key], waiting[key])
            found.append(
                OpenCalls(
                    self._run, name, where.queue_option, *counts, write_needs(where.needs), where.needs_permanent_node
                )
            )
        return tuple(found)

    def _dispatch(self, now: float) -> list[Effect]:
        """Send calls to nodes, and tell them how many calls wait."""
        effects: list[Effect] = []
        while True:
            self._waiting.update_places(len(self._batches) + len(self._leases), self._leases.idle_counts())
            grants = self._dispatcher.assign(now)
            if not grants:
                break
            for grant in grants:
                effects += self._send_jobs(grant.to, grant.jobs, grant.backlog, now)
        for to, call in self._waiting.upcoming():
            if values := [each.reference.sent_to(to) for each in call.inputs if to not in each.reference.nodes]:
                effects.append(Send(to, BlobsNeeded(self._run, tuple(values))))
        for to, offer in self._dispatcher.offers(now):
            if to in self._seen or any(offer.queues.values()):  # after a goodbye, a node need not hear that none wait
                self._seen.setdefault(to, 0)
                users = {self._settings.account: 0} if self._settings.account else {}
                effects.append(Send(to, Offer(offer.queues, is_caller=True, users=users)))
        if self._dispatcher.with_needs.is_active:
            for to, wants in self._dispatcher.with_needs.wants(now):
                self._seen.setdefault(to, 0)
                own = tuple([self._with_account(want) for want in wants])
                effects.append(Send(to, Wanted(own, is_caller=True)))
        return effects

    def _with_account(self, want: Want) -> Want:
        user = self._settings.account
        return replace(want, user=user, runs=tuple([each._replace(user=user) for each in want.runs]))

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        own_at = min(self._ask_at(), self._report_at, self._waiting.due_at)
        if self.fits.revision and not self.is_idle:
            own_at = min(own_at, self.fits.deadline())
        if self.faults.excluded:
            own_at = min(own_at, self.faults.deadline())
        return min(self._dispatcher.deadline(), self._leases.deadline(), own_at)

    def _ask_at(self) -> float:
        return max(self._active.earliest_contact_at, self._asked_at) + self._settings.silent_s

    def _send_jobs(self, to: NodeId, places: Sequence[Waiting], backlog: int, now: float) -> list[Effect]:
        jobs: list[Job] = []
        messages: list[Effect] = []
        codes: dict[str, bytes] = {}
        size_bytes = 0
        for place in places:
            number = place.task
            calls_queue = self._waiting.take_place(number)
            function = calls_queue.function
            attempt = Attempt(self._run, number, 1, _EPOCH)
            name, queue, profile = function.name, function.queue, function.profile
            refused = self.fits.refused_grade(function.requirements, profile, to)
            if self.lease_supply.may_serve(to, function):
                self._leases.request(number, to, function.lane)
                self._active.put(attempt, to, now)
                lease = LeaseJob(attempt=attempt, name=name, queue=queue, socket=self.lease_supply.address)
                jobs.append(replace(lease, profile=profile, refused_grade=refused))
                continue
            calls = tuple(calls_queue.take(self._waiting.slots.get(queue, 0)))
            packed = self._pack(calls, calls_queue.code, to) if calls else None
            if packed is None:
                if function.needs == NO_NEEDS:
                    self._dispatcher.refund(to)
                continue
            for call in calls:
                call.batch = number
            self._batches[number] = calls
            calls_queue.out_count += 1
            self._active.put(attempt, to, now)
            sent, new_codes, more_bytes = packed
            if jobs and size_bytes + more_bytes > _MAX_WORK_BYTES:
                messages.append(Send(to, Work(tuple(jobs), codes, backlog)))
                jobs, codes, size_bytes = [], {}, 0
            size_bytes += more_bytes
            codes |= new_codes
            jobs.append(self._batch_job(attempt, calls[0], sent, to, refused))
        if jobs:
            messages.append(Send(to, Work(tuple(jobs), codes, backlog)))
        return messages

    def _batch_job(self, attempt: Attempt, first: Call, sent: SerializedBatch, to: NodeId, refused: int) -> BatchJob:
        function = first.function
        project, directives = self.projects.start_of(function, to)
        return BatchJob(
            attempt=attempt,
            name=function.name,
            queue=function.queue,
            profile=function.profile,
            refused_grade=refused,
            needs=function.needs,
            payload=function.digest,
            calls=sent.arguments,
            timeout_s=function.timeout_s,
            is_fetched=True,
            inputs=tuple([Input("", None, blob) for blob in sent.blobs]),
            max_inline_bytes=1 if function.is_remake else _WANTED_BYTES if first.is_wanted else _INLINE_BYTES,
            code_data=sent.code_data,
            project=project,
            directives=directives,
        )

    def _pack(
        self, calls: tuple[Call, ...], code: bytes, to: NodeId
    ) -> tuple[SerializedBatch, dict[str, bytes], int] | None:
        """The calls for a node, the code that it lacks, and the size of both. None: they have failed, or wait again."""
        try:
            sent = self._serialize(calls, to)
        except OSError as problem:
            self._lose(calls, f"it could not be sent ({problem})")
            return None
        codes = dict.fromkeys(self._dispatcher.codes_to_send(to, (calls[0].function.digest,)), code)
        size_bytes = sum(map(len, (*sent.arguments, sent.code_data, *codes.values()))) + _BLOB_BYTES * len(sent.blobs)
        if size_bytes > self._room_bytes + MARGIN_BYTES // 2:
            self._dispatcher.forget_codes(to)
            self.ended += [too_large_error(call, size_bytes, self._room_bytes) for call in calls]
            return None
        return sent, codes, size_bytes

    # --- inside ---

    def _take(self, number: int) -> tuple[Call, ...]:
        """Remove a batch that is no longer running, or the started calls of a lease that has ended."""
        self._active.take(number)
        if number in self._leases:
            return self.lease_supply.ended(number)
        calls = self._batches.pop(number)
        self._waiting.line(calls[0].function).out_count -= 1
        return calls

    def _lose(self, calls: Sequence[Call], why: str, *, is_guest: bool = False) -> None:
        max_losses = self._settings.max_guest_losses if is_guest else self._settings.max_losses
        retried: list[Call] = []
        for call in calls:
            call.loss_count += 1
            if call.is_cancelled:
                continue
            if call.function.at_most_once:
                self.ended.append(CallResults((call,), reason=f"{why}, and it may be made at most once"))
            elif call.loss_count >= max_losses:
                self.ended.append(
                    CallResults((call,), reason=f"{why}, which has happened to it {call.loss_count} times")
                )
            else:
                retried.append(call)
        self._waiting.requeue(retried)
