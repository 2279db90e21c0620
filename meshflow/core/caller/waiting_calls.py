"""The waiting calls of a client, by function, and their places in the line for credit.

A place stands for a batch whose size is decided only when it is its turn.

Invariants:
1. A function has as many places as its calls form batches, minus those that leases will take, within the limits of the
   settings. A paused function has none. This is true after each `update_places`.
2. Calls that must wait again go to the front, in their original order.
"""

import heapq
import math
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence

from meshflow.core.caller.backlogs import Backlogs
from meshflow.core.caller.call_batches import Call, CallQueue, Function
from meshflow.core.caller.caller_settings import CallerSettings
from meshflow.core.caller.project_calls import ProjectCalls
from meshflow.core.dispatch.constraints import Constraints
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.dispatch.fits import Fits
from meshflow.core.dispatch.host_faults import PATIENCE_S, HostFaults
from meshflow.core.dispatch.job_sizes import JobSizes
from meshflow.core.dispatch.queue import Waiting
from meshflow.core.dispatch.run_queue import PLANNED
from meshflow.ids import NodeId, RunId
from meshflow.protocol.member import Member
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.structs import replace

_MAX_IDLE_LINES = 1024
"""The maximum number of functions without any calls whose speed is remembered. A program that creates a closure for
each call has as many functions as calls."""

_MAX_IDLE_BYTES = 1024 * 1024
"""The same limit for the code of these functions, which includes the data in their closures."""


class WaitingCalls:
    """The waiting calls of a client. `run` names the client in the dispatcher's queue."""

    def __init__(
        self, run: RunId, dispatcher: Dispatcher, faults: HostFaults, projects: ProjectCalls, settings: CallerSettings
    ) -> None:
        self.slots: Mapping[str, int] = {}
        """For each queue, the slots of the nodes that serve it and accept work."""
        self.fits = Fits(run, dispatcher)
        self.sizes = JobSizes()
        dispatcher.slow_links.job_bytes = self._batch_bytes
        self._faults = faults
        self._projects = projects
        self._placement_revision: tuple[object, ...] = (0, 0, 0)
        self._run = run
        self._dispatcher = dispatcher
        self._settings = settings
        self._lines: dict[Function, CallQueue] = {}
        self._max_lines = _MAX_IDLE_LINES
        self._room_bytes = _MAX_IDLE_BYTES
        self._touched: dict[Function, None] = {}
        """Functions with changes since the last `update_places`."""
        self._turns = RoundRobin()
        """Functions that may have waiting calls for a lease."""
        self._in_line = RoundRobin(has_one_queue=True)
        """Functions that may have waiting calls. Only used if the number of running batches is limited."""
        self._places: dict[int, CallQueue] = {}
        self._idle_counts: Mapping[str, int] = {}
        """The number of idle leases at the last `update_places`, by queue."""
        self._last_number = 0
        self._delayed: list[tuple[float, int, Call, bytes]] = []
        """A heap of the calls that wait for their next attempt, with its time, and their code."""
        self._avoids_until: OrderedDict[Function, float] = OrderedDict()
        self._backlogs = Backlogs(dispatcher)

    @property
    def is_empty(self) -> bool:
        """Whether no calls are waiting."""
        return not (self._places or self._touched or self._delayed or self._backlogs.consumers)

    @property
    def count(self) -> int:
        """The number of waiting calls. Any thread may call this."""
        return sum(len(line.waiting) for line in list(self._lines.values())) + len(self._delayed)

    def counts(self) -> dict[Function, int]:
        """The number of waiting calls of each function that has some."""
        return {function: len(line.waiting) for function, line in self._lines.items() if line.waiting}

    @property
    def may_want_places(self) -> bool:
        """Whether `update_places` may have something to do."""
        return not self.is_empty or bool(self._turns.queues or self._in_line.queues)

    @property
    def unserved(self) -> dict[Constraints, int]:
        """The number of calls for whose queue there is no node, by their constraints without needs."""
        counts: dict[Constraints, int] = {}
        for function in dict.fromkeys(line.function for line in self._places.values()):
            constraints = function.requirements._replace(needs=NO_NEEDS)
            if not self._dispatcher.match(constraints).nodes:
                counts[constraints] = counts.get(constraints, 0) + len(self._lines[function].waiting)
        return counts

    def constraints(self, function: Function) -> Constraints:
        """Where the calls of a function may run now."""
        if not (self.fits.revision or self._faults.revision or self._projects.revision or function.avoided):
            return function.requirements
        packages = self.fits.packages(function.profile, function.digest)
        exclusions = self._faults.exclusions(function.name)
        return function.requirements._replace(
            packages=packages, avoided=function.avoided, exclusions=exclusions, project=self._projects.need_of(function)
        )

    def may_lease(self, function: Function) -> bool:
        """Whether leases may take the calls of a function. Leases bypass the dispatcher, and so all constraints."""
        return not function.is_alone and not (self._faults.excluded and self._faults.excluded_from(function.name))

    def line(self, function: Function) -> CallQueue:
        """The line of a function with waiting or running calls."""
        return self._lines[function]

    # --- what waits ---

    def add(self, calls: Sequence[Call], code: bytes) -> None:
        """Add calls of one function."""
        function = calls[0].function
        line = self._open(function, code)
        line.waiting.extend(calls)
        if calls[0].sources:
            self._backlogs.add(line, calls)
        self._touch(function)

    def update_pauses(self) -> None:
        """Pause the functions whose results pile up, and let the others go on."""
        if self._backlogs.consumers:
            for function in self._backlogs.update(self._lines, self.slots):
                self._touch(function)
            self._touched |= dict.fromkeys(self._backlogs.consumers)  # Their batches may have returned.

    def add_at(self, at: float, call: Call, code: bytes) -> None:
        """Add a call when `add_due` is called at this time."""
        self._last_number += 1
        heapq.heappush(self._delayed, (at, self._last_number, call, code))

    def limit_avoidance(self, function: Function, now: float) -> None:
        """Let the calls that avoid some hosts go back there soon, unless another host takes part in the work. Otherwise
        a mistyped path would only be reported when a busy host has a free slot."""
        self._avoids_until.setdefault(function, now + PATIENCE_S)

    @property
    def due_at(self) -> float:
        """When `add_due` is next due."""
        return min(
            self._delayed[0][0] if self._delayed else math.inf, next(iter(self._avoids_until.values()), math.inf)
        )

    def add_due(self, now: float) -> None:
        """Add the calls whose time has come."""
        while self._delayed and self._delayed[0][0] <= now:
            _, _, call, code = heapq.heappop(self._delayed)
            self.add([call], code)
        while self._avoids_until and next(iter(self._avoids_until.values())) <= now:
            function, _ = self._avoids_until.popitem(last=False)
            line = self._lines.get(function)
            if line and line.waiting and not self._faults.can_compare(function.name, dict(function.avoided)):
                calls, anywhere = [*line.waiting], replace(function, avoided=())
                line.waiting.clear()
                for call in calls:
                    call.function = anywhere
                self._touch(function)
                self.add(calls, line.code)

    def forget_idle(self) -> None:
        """Forget the functions without calls, if there are too many."""
        if len(self._lines) >= self._max_lines or self._room_bytes < 0:
            for each in [each for each, line in self._lines.items() if line.is_idle and each not in self._touched]:
                del self._lines[each]
                self._turns.leave(each)
                self._in_line.leave(each)
            self._max_lines = len(self._lines) + _MAX_IDLE_LINES
            self._room_bytes = _MAX_IDLE_BYTES + sum(len(line.code) for line in self._lines.values())

    def requeue(self, calls: Sequence[Call]) -> None:
        """Put these calls at the front again, except cancelled ones."""
        functions: dict[Function, None] = {}
        for call in reversed(calls):
            call.batch = 0
            if not call.is_cancelled:
                self._lines[call.function].waiting.appendleft(call)
                functions[call.function] = None
        for function in functions:
            self._touch(function)

    def withdraw(self, call: Call) -> bool:
        """Remove a call, because a node has it after all. Returns whether it has waited."""
        line = self._lines.get(call.function)
        if line is None or call not in line.waiting:
            return False
        line.waiting.remove(call)
        self._touch(call.function)
        return True

    def drop_cancelled(self, functions: Mapping[Function, None]) -> None:
        """Remove the cancelled calls of these functions."""
        self._delayed = sorted(each for each in self._delayed if not each[2].is_cancelled)
        for line in [self._lines[function] for function in functions if function in self._lines]:
            left = [call for call in line.waiting if not call.is_cancelled]
            line.waiting.clear()
            line.waiting.extend(left)
            self._touch(line.function)

    def calls(self) -> list[Call]:
        """All waiting calls."""
        return [call for line in self._lines.values() for call in line.waiting] + [each[2] for each in self._delayed]

    def take_all(self) -> list[Call]:
        """Remove and return all waiting calls."""
        calls, self._delayed = self.calls(), []
        for line in self._lines.values():
            line.waiting.clear()
            self._touch(line.function)
        return calls

    def queues(self) -> dict[str, None]:
        """The lanes with waiting calls that a lease may run."""
        return {queue: None for queue in self._turns.queues if self.next_line(queue) is not None}

    def next_line(self, queue: str) -> CallQueue | None:
        """The line from which a lease must take the next calls of a queue; None if there are none."""
        while queue in self._turns.queues:
            line = self._lines[self._turns.first(queue)]
            if self._may_send(line) and (not self._faults.excluded or self.may_lease(line.function)):
                return line
            self._turns.leave(line.function)
        return None

    def _may_send(self, line: CallQueue) -> bool:
        paused = self._backlogs.paused
        return bool(line.waiting) and not (paused and line.function in paused)

    def note_sent(self, function: Function) -> None:
        """A lease has taken calls of a function. The other functions come first now."""
        self._turns.leave(function)
        line = self._lines[function]
        if line.waiting:
            self._turns.join(function)
        if line.waiting or line.places:
            self._touched[function] = None
        else:
            self._touched.pop(function, None)

    # --- places ---

    def set_members(self, members: Sequence[Member]) -> None:
        """Update the living members."""
        slots: dict[str, int] = {}
        for member in members:
            for queue in () if member.is_draining else member.queues:
                count = slots.get(queue, 0) + member.slots
                slots[queue] = min(count, self._settings.max_out or count)
        self.slots = slots
        self._dispatcher.set_members(members)

    def _requeue_all(self) -> None:
        """The constraints of waiting calls have changed."""
        for line in [line for line in self._lines.values() if line.places or line.waiting]:
            self._set_places(line, 0)
            self._touch(line.function)

    def hand_back(self, node: NodeId, function: Function, reason: str) -> bool:
        """As `Fits.hand_back`."""
        line = function.requirements
        return function in self._lines and self.fits.hand_back(node, line, function.digest, reason, function.profile)

    def update_places(self, out_count: int, idle_counts: Mapping[str, int]) -> None:
        """Adapt the number of places to the number of batches. `out_count`: the number of jobs that were sent;
        `idle_counts`: the number of idle leases, by queue."""
        excluded = self._faults.excluded  # For `may_lease`.
        revision = (self.fits.revision, self._faults.revision, self._projects.revision, *excluded)
        if self._placement_revision != revision:
            self._placement_revision = revision
            self._requeue_all()
        before, self._idle_counts = self._idle_counts, idle_counts
        if idle_counts != before:  # Calls that waited for a lease need places if it has other work now, or is gone.
            for queue in self._turns.queues:
                if idle_counts.get(queue) != before.get(queue):
                    self._touched |= self._turns.all_of(queue)
        if self._settings.max_out is not None:
            self._allot(self._settings.max_out - out_count)
        for function in self._touched:
            self._set_places(self._lines[function], self._wanted(self._lines[function]))
        self._touched.clear()

    def _allot(self, room: int) -> None:
        """Assign at most this number of places: first to calls with the highest priority, and among them to the
        functions that have waited longest for a place. Functions that cannot get one are not checked."""
        wanted: dict[Function, int] = {line.function: 0 for line in self._places.values()}
        gone: list[Function] = []
        for function in self._in_line.in_order():
            if room <= 0:
                break
            line = self._lines[function]
            if not line.waiting:
                gone.append(function)
                continue
            wanted[function] = min(self._wanted(line), room)
            room -= wanted[function]
        for function in gone:
            self._in_line.leave(function)
        for function, count in wanted.items():
            self._set_places(self._lines[function], count)
        self._touched.clear()

    def _wanted(self, line: CallQueue) -> int:
        if not self._may_send(line):
            return 0
        slots = self.slots.get(line.function.queue, 0)
        wanted = min(line.batch_count(slots), self._settings.max_batches)
        if self._backlogs.consumers and line.function in self._backlogs.consumers:
            wanted = min(wanted, self._backlogs.room(line, slots))
        return (
            max(0, wanted - self._idle_counts.get(line.function.lane, 0)) if self.may_lease(line.function) else wanted
        )

    def _batch_bytes(self, place: Waiting, input_bytes: int) -> int:
        line = self._places[place.task]
        argument_bytes = len(line.waiting[0].data) if line.waiting else 0
        return self.sizes.expected(line.function.name, input_bytes + argument_bytes)

    def take_place(self, number: int) -> CallQueue:
        """Remove a place that has its turn, and return the line to which it belonged."""
        line = self._places.pop(number)
        line.places.remove(number)
        if self._settings.max_out is not None:
            self._in_line.rotate(line.function)
        self._touched[line.function] = None
        return line

    def upcoming(self) -> list[tuple[NodeId, Call]]:
        """The calls with large inputs that nodes will probably get next."""
        lines = [(node, self._places[place.task]) for node, place in self._dispatcher.upcoming()]
        return [(node, line.waiting[0]) for node, line in lines if line.waiting]

    def _set_places(self, line: CallQueue, count: int) -> None:
        function = line.function
        while len(line.places) < count:
            self._last_number += 1
            line.places.append(self._last_number)
            self._places[self._last_number] = line
            place = (
                self.constraints(function),
                function.priority if function.needs != NO_NEEDS else function.rank,
                function.home,
            )
            home_bytes = function.home_bytes or (PLANNED if function.home else 0)
            self._dispatcher.push_tasks(
                self._run, (self._last_number,), *place, home_bytes=home_bytes, is_first=function.has_references
            )
        while len(line.places) > count:
            number = line.places.pop()
            del self._places[number]
            self._dispatcher.remove(Waiting(self._run, number))

    def _open(self, function: Function, code: bytes) -> CallQueue:
        line = self._lines.get(function)
        if line is None:
            self._room_bytes -= len(code)
            line = self._lines[function] = CallQueue(function, code)
        return line

    def _touch(self, function: Function) -> None:
        self._touched[function] = None
        if not function.is_alone:
            self._turns.join(function)
        if self._settings.max_out is not None:
            self._in_line.join(function)


class RoundRobin:
    """Functions in the order of their turns, by queue: higher ranks first, and those of one rank in turns. The work for
    a function does not grow with their number. `has_one_queue`: those of all queues are under the queue ""."""

    def __init__(self, *, has_one_queue: bool = False) -> None:
        self._has_one_queue = has_one_queue
        # Not plain dicts: after many removals, the search for the first key has to pass all the gaps.
        self._queues: dict[str, dict[int, OrderedDict[Function, None]]] = {}

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues that have functions."""
        return tuple(self._queues)

    def join(self, function: Function) -> None:
        """Add a function at the end of its line, unless it is already there."""
        self._queues.setdefault(self._queue_of(function), {}).setdefault(function.rank, OrderedDict())[function] = None

    def leave(self, function: Function) -> None:
        """Remove a function from its line."""
        queue = self._queue_of(function)
        ranks, rank = self._queues.get(queue, {}), function.rank
        line = ranks.get(rank, OrderedDict())
        line.pop(function, None)
        if not line and ranks.pop(rank, None) is not None and not ranks:
            del self._queues[queue]

    def rotate(self, function: Function) -> None:
        """Move a function behind the others, because it had its turn."""
        self.leave(function)
        self.join(function)

    def in_order(self, queue: str = "") -> Iterator[Function]:
        """The functions of a queue, beginning with the next one. Nothing may be changed during the iteration."""
        for _, line in sorted(self._queues.get(queue, {}).items(), reverse=True):
            yield from line

    def all_of(self, queue: str) -> dict[Function, None]:
        """All functions of a queue."""
        return {function: None for line in self._queues.get(queue, {}).values() for function in line}

    def first(self, queue: str) -> Function:
        """The next function of a queue. The queue must have one."""
        ranks = self._queues[queue]
        return next(iter(ranks[max(ranks)]))

    def _queue_of(self, function: Function) -> str:
        return "" if self._has_one_queue else function.lane
