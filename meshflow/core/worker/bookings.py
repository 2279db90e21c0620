"""What a node has set aside for jobs with needs. `core/dispatch/needs_queue.py` is the owner's side.

Owners say what their jobs want. The node *books* the amounts for one job, and tells the owner, which sends it.

Invariants:
1. The bookings and the jobs together never need more than the node has. A job without a booking is accepted only if
   it could be booked now. A task that waits for others lends its cpus, and keeps everything else.
2. The user with the fewest cpus here goes first. A user's wants are served by priority, then by their places in their
   runs, and then in turns. Jobs with needs and plain jobs share the slots.
3. The first want that asks for it *holds*: what one such job needs is kept for it as it becomes free. Memory is only
   kept once the devices and named resources are there, and cpus once the memory is, so other jobs run meanwhile.
   A want does not hold if it needs what a waiting task keeps, whose children could then never start.
   A want with a higher priority than other waiting jobs of its user holds without asking.
4. Bookings and wants lapse if their owner is silent.
5. A job under a limit of the mesh is booked only with a permit, and is not accepted without a booking.
6. A job lends its named resources to the tasks that it calls. The resources are free when these have ended too.
7. A job gets only units that no `meshflow run` or other node of the host is using.
8. GPUs that are kept for a process (`device_turns.py`) are booked only for its run, even if another want holds.
"""

import math
from collections import Counter
from collections.abc import Container, Iterable, Sequence

from meshflow.core.limits.instruments import Instruments
from meshflow.core.limits.permits import Permits
from meshflow.core.worker.device_turns import DeviceTurns, DeviceWant, KeptDevices, Tenant
from meshflow.ids import NodeId, RunId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.messages import Booked, Want
from meshflow.protocol.needs import Loan, Needs, Unit, WaitingRun
from meshflow.protocol.permits import Places
from meshflow.protocol.resources import CPUS, DURATION, GPUS, MAX_AMOUNT, MEMORY, lacking, to_text
from meshflow.protocol.structs import Struct, field, replace

_BOOKING_S = 1.0
_WANT_S = 3.0

_MAX_UNITS = 64
"""A resource of which a node offers more is a quantity, and no set of instruments."""


class Capacity(Struct):
    """What a node has besides its slots."""

    memory_bytes: int = 0
    devices: tuple[str, ...] = ()
    offers: tuple[tuple[str, int], ...] = ()
    ends_at: float = math.inf
    """The time until which its tasks may run, on the monotonic clock."""
    max_cpus: int = 0
    """It accepts jobs with this many cpus, and gives them as many as it has slots. 0: the number of its slots."""

    def amounts(self, slots: int, now: float) -> dict[str, int]:
        """All that it has."""
        amounts = {CPUS: slots, MEMORY: self.memory_bytes, GPUS: len(self.devices), **dict(self.offers)}
        return amounts if self.ends_at == math.inf else amounts | {DURATION: max(1, int(self.ends_at - now))}

    def units(self, name: str) -> list[Unit]:
        """Its instruments with this name."""
        count = dict(self.offers).get(name, 0)
        return [Unit(name, number) for number in range(count if count <= _MAX_UNITS else 0)]

    def text(self, slots: int, now: float) -> str:
        """The same for `Member.resources`."""
        return to_text(self.amounts(self.max_cpus or slots, now))


_Source = str | tuple[str, str]
"""The name of a resource of this node, or the name and the lender of a loan."""

_Amounts = dict[_Source, int]


class _Want(Struct, frozen=False):
    owner: NodeId
    want: Want
    needs: Needs
    count: int
    """The number of jobs that have not arrived."""
    since: float
    lapses_at: float


class _Booking(Struct):
    needs: _Amounts
    lapses_at: float = math.inf
    devices: tuple[str, ...] = ()
    permit: int = 0
    lent: _Amounts = field(default_factory=dict)
    """Its named resources, as its calls borrow them."""
    units: dict[_Source, list[Unit]] = field(default_factory=dict)
    """By the sources in `needs`."""
    user: str = ""
    has_ended: bool = False
    depths: dict[Unit, int] = field(default_factory=dict)
    """For each of its units, the number of its callers that have the unit too."""
    token: str | None = None
    """The result of `Bookings.token`, once the job has made a call."""
    asked: WaitingRun | None = None
    """The run for which its `devices` were kept; None: any job may come, and gets its devices then."""


class Bookings:
    """The bookings of a node with this number of slots."""

    def __init__(self, slots: int, capacity: Capacity) -> None:
        self.is_active = False
        """False: there is no want, booking or job."""
        self.kept_slots = 0
        """The slots that other jobs must not have, besides one for each job with needs that is here."""
        self.lacks_slots = False
        """Whether a job waits only for slots, or is about to arrive, so that plain jobs must not queue up for them."""
        self._slots = slots
        self._wants: dict[tuple[NodeId, Needs], _Want] = {}
        self._booked: dict[tuple[NodeId, Needs], list[_Booking]] = {}
        self._jobs: dict[Attempt, _Booking] = {}
        self.was_last = False
        """Whether no plain job has arrived since the last booking."""
        self._held: _Amounts = {}
        """What is kept for the want that holds."""
        self.capacity = capacity
        self.permits = Permits()
        self.instruments = Instruments()
        self._served_at: dict[str, float] = {}
        """When each user has last got a booking."""
        self._turns = DeviceTurns()
        self._kept: list[KeptDevices] = []

    @property
    def jobs(self) -> dict[Attempt, Needs]:
        """What each job here has, without what it has borrowed."""
        return {
            attempt: Needs.of({name: count for name, count in job.needs.items() if isinstance(name, str)})
            for attempt, job in self._jobs.items()
        }

    @property
    def busy_units(self) -> list[Unit]:
        """The units that jobs have, or that booked jobs may get."""
        names = [name for (_, needs), booked in self._booked.items() if booked for name, _ in needs.named]
        taken = [unit for job in self._jobs.values() for unit in job.depths]
        return taken + [unit for name in names for unit in self.capacity.units(name)]

    def token(self, attempt: Attempt) -> str:
        """`Instruments.token` for all units of a job; empty: it has none."""
        job = self._jobs.get(attempt)
        if job is None:
            return ""
        if job.token is not None:
            return job.token
        token = " ".join([self.instruments.token(attempt, unit, depth) for unit, depth in sorted(job.depths.items())])
        self._jobs[attempt] = replace(job, token=token)
        return token

    def use_permit(self, attempt: Attempt, settle_s: float, now: float) -> float:
        """See `Permits.use`."""
        job = self._jobs.get(attempt)
        return self.permits.use(job.permit, settle_s, now) if job and job.permit else 0.0

    def note_duration(self, attempt: Attempt, took_s: float, now: float) -> None:
        """An attempt has ended, after this time in its process."""
        job = self._jobs.get(attempt)
        if job is not None and job.devices:
            self._turns.note_duration(job.devices, took_s, now)

    @property
    def memory_bytes(self) -> int:
        """The memory of the jobs here."""
        return sum(job.needs.get(MEMORY, 0) for job in self._jobs.values())

    def wanted(self, owner: NodeId, wants: Sequence[Want], now: float) -> None:
        """These jobs wait at the owner, and no others."""
        self._wants = {key: want for key, want in self._wants.items() if key[0] != owner}
        for want in wants:
            needs = read_needs(want.needs)
            self._wants[owner, needs] = _Want(owner, want, needs, want.count, now - want.waited_s, now + _WANT_S)
            for waiting in want.runs if needs.gpus else ():
                self._turns.note_waiting(Tenant.of(waiting.run, needs), now)
        counts = {read_needs(want.needs): want.count for want in wants if want.precedence >= 0}
        for (of, needs), booked in self._booked.items():
            if of == owner:
                del booked[counts.get(needs, 0) :]
        self.is_active = True

    def clear(self) -> None:
        """The node accepts no more jobs, except those that borrow from its running jobs."""
        self._wants = {key: want for key, want in self._wants.items() if key[1].borrowed}
        self._booked = {key: booked for key, booked in self._booked.items() if key[1].borrowed}

    def accept(self, owner: NodeId, attempt: Attempt, needs: Needs, free_slots: int, now: float) -> Needs | None:
        """A job has arrived. Returns what it gets, with its devices; None: there is no room for it. `free_slots` does
        not contain `kept_slots`."""
        amounts, permit, user = self._amounts(needs), 0, ""
        places = self.permits.places_for(needs) if self.permits.limits else ()
        lent = _of_loans(needs.lent_by(attempt.run, attempt.task, attempt.attempt))
        units = self._choose_units(attempt, amounts) if lent else {}
        if units is None:
            return None
        asked = None
        if booked := self._booked.get((owner, needs)):
            booking = booked.pop(_place_for(attempt.run, booked))
            permit = booking.permit
            user = booking.user
            asked = booking.asked
            self.kept_slots -= 1
        elif places or lacking(amounts, _minus(self._free(now), self._held) | {CPUS: free_slots}):
            return None
        else:
            self.kept_slots += amounts[CPUS] - 1
        if (want := self._wants.get((owner, needs))) is not None:
            want.count -= 1
        devices = self._give_devices(attempt.run, needs, want, asked, now) if needs.gpus else ()
        depths = {unit: self._depth(unit) for own in units.values() for unit in own}
        for unit, depth in depths.items():
            self.instruments.assign(attempt, unit, depth)
        self._jobs[attempt] = _Booking(amounts, math.inf, devices, permit, lent, units, user, depths=depths)
        self.is_active = True
        return replace(
            needs,
            cpus=amounts[CPUS] if needs.cpus else 0,
            devices=devices,
            units=tuple(depths),
            period_s=self.permits.period_s(places),
        )

    def _give_devices(
        self, run: RunId, needs: Needs, want: _Want | None, asked: WaitingRun | None, now: float
    ) -> tuple[str, ...]:
        tenant = Tenant.of(run, needs)
        used = [device for job in self._jobs.values() for device in job.devices]
        free = [device for device in self.capacity.devices if device not in used]
        kept = [device for each in self._kept for device in each.devices] + self._booked_devices
        devices = self._turns.choose(tenant, free, kept, now)
        if asked is None and want is not None and want.want.run_count:
            asked = WaitingRun(run, want.want.user, want.want.priority)
        self._turns.job_began(tenant, devices, asked, now)
        return devices

    @property
    def _booked_devices(self) -> list[str]:
        return [device for booked in self._booked.values() for each in booked for device in each.devices]

    def _keep_devices(self, free_count: int, now: float) -> int:
        """Decide which devices are kept (invariant 8), among as many as are not booked. Returns their number."""
        self._kept = []
        if free_count <= 0:
            return 0
        wants = [
            DeviceWant(each.owner, each.needs, each.want)
            for key, each in sorted(self._wants.items(), key=lambda item: _order(item[1]))
            if each.needs.gpus and each.count > len(self._booked.get(key, ()))
        ]
        taken = [device for job in self._jobs.values() for device in job.devices] + self._booked_devices
        free = [device for device in self.capacity.devices if device not in taken]
        count = 0
        for kept in self._turns.kept(wants, free, now):
            if count + len(kept.devices) <= free_count:
                self._kept.append(kept)
                count += len(kept.devices)
        return count

    def _kept_devices_for(self, each: _Want) -> KeptDevices | None:
        """None: no devices are kept for one of its runs."""
        for kept in self._kept:
            if kept.wanted_by and (kept.wanted_by.owner, kept.wanted_by.needs) == (each.owner, each.needs):
                return kept
        return None

    def _acquire_units(self, needs: Needs) -> bool:
        """Whether this node can have the units for a further booking (invariant 7)."""
        for name, count in needs.named:
            free = self._free_units(name)
            total = count + sum(each.needs.get(name, 0) for booked in self._booked.values() for each in booked)
            if free and len(_first(total, filter(self.instruments.acquire, free))) < total:
                return False
        return True

    def _choose_units(self, attempt: Attempt, amounts: _Amounts) -> dict[_Source, list[Unit]] | None:
        """None: too few are free."""
        chosen = {}
        for source, count in amounts.items():
            if free := self._free_units(source):
                ordered = self.instruments.in_order_for(attempt, free, self._depth(free[0]))
                usable = (unit for unit in ordered if self.instruments.acquire(unit, is_booked=True))
                chosen[source] = _first(count, usable)
                if len(chosen[source]) < count:
                    return None
        return chosen

    def _depth(self, unit: Unit) -> int:
        return sum(unit in job.depths for job in self._jobs.values())

    def _free_units(self, source: _Source) -> list[Unit]:
        """Those of this node, or those of the lender."""
        jobs = self._jobs.values()
        if isinstance(source, str):
            units = self.capacity.units(source)
        else:
            name, _ = source
            of_lender = [own for job in jobs if source in job.lent for own in job.units.values()]
            units = [unit for own in of_lender for unit in own if unit.name == name]
        taken = [each for job in jobs for each in job.units.get(source, ())]
        return [each for each in units if each not in taken]

    def book(
        self,
        present: Container[Attempt],
        lending: Container[Attempt],
        idle_slots: int,
        plain_waits: bool,
        now: float,
        plain_priority: int | None = None,
        clients: Container[NodeId] = (),
        plain_users: Sequence[str] = (),
    ) -> dict[NodeId, list[str]]:
        """Book what is free. Returns the needs of the new bookings, by owner. `present` are the attempts on this node,
        and `lending` those that wait for others. `idle_slots` would be free if each of them took one.
        `plain_priority` is the highest of the plain tasks that wait at any owner. Calls of `clients` ignore it, and
        so does a job that meets another user among the `plain_users`."""
        self._expire(present, now)
        wide = sum(job.needs[CPUS] - 1 for attempt, job in self._jobs.items() if attempt not in lending)
        self.kept_slots = wide + sum(each.needs[CPUS] for booked in self._booked.values() for each in booked)
        used = self.kept_slots + sum(attempt not in lending for attempt in self._jobs)
        free = self._free(now) | {CPUS: idle_slots - self.kept_slots}
        lent = [job.needs | {CPUS: 0} for attempt, job in self._jobs.items() if attempt in lending]
        reachable = _minus(self._total(now), *lent)
        self._held, self.lacks_slots = {}, False
        free[GPUS] -= self._keep_devices(free[GPUS], now)
        new: dict[NodeId, list[str]] = {}
        held_slots = 0
        wants = self._in_order(self._wants.values(), lending)
        lowest = {each.want.user: each.want.priority for each in wants}
        for at, each in enumerate(wants):  # It grows: a want that was served comes again after the others.
            key = each.owner, each.needs
            needs = self._amounts(each.needs)
            if each.count <= len(self._booked.get(key, ())):
                continue
            want = each.want
            if kept := self._kept_devices_for(each):
                want = replace(want, user=kept.waiting.user, priority=kept.waiting.priority)
                del needs[GPUS]  # They are not among the free ones.
            missing = lacking(needs, free)
            rival_priority = want.priority if plain_priority is None else plain_priority
            if any(user != want.user for user in plain_users):
                want, rival_priority = replace(want, precedence=min(0, want.precedence)), want.priority
            holds = (want.holds or want.priority > min(lowest[each.want.user], rival_priority)) and not self._held
            has_turn = self._has_turn(want, used, needs[CPUS]) if plain_waits else want.precedence >= 0
            # An owner refuses bookings for a job that it defers. `plain_priority` may be older than that decision.
            if want.priority != rival_priority and each.owner not in clients and want.precedence >= 0:
                has_turn = want.priority > rival_priority or (has_turn and not plain_waits)
            if self.capacity.offers and has_turn and not missing and not self._acquire_units(each.needs):
                continue
            places = self.permits.places_for(each.needs) if self.permits.limits and has_turn and not missing else ()
            permit = self.permits.take(places) if places else 0
            if places and not permit:
                count = min(each.count - len(self._booked.get(key, ())), free[CPUS] // needs[CPUS])
                if self.permits.request(places, count, now):
                    free, self.kept_slots, self.lacks_slots = _minus(free, needs), self.kept_slots + needs[CPUS], True
            elif has_turn and not missing:
                self._add_booking(each, want.user, permit, kept, now)
                new.setdefault(each.owner, []).append(each.want.needs)
                free, used, self.kept_slots = _minus(free, needs), used + needs[CPUS], self.kept_slots + needs[CPUS]
                each.since, each.want, self.was_last = now, replace(each.want, holds=False), True
                wants[at + 1 :] = self._in_order([*wants[at + 1 :], each], lending)
            elif holds and not lacking(needs, reachable):
                self._held = _kept_for(needs, missing)
                free, held_slots = _minus(free, self._held), self._held.get(CPUS, 0) if has_turn else 0
            else:
                self.lacks_slots |= has_turn and missing == [CPUS] and needs[CPUS] == 1
        self._keep_slots(held_slots, idle_slots, lending)
        self.is_active = bool(self._wants or self._booked or self._jobs)
        if self.permits:
            self._return_permits(now)
        return new

    def _add_booking(self, each: _Want, user: str, permit: int, kept: KeptDevices | None, now: float) -> None:
        booking = _Booking(self._amounts(each.needs), now + _BOOKING_S, permit=permit, user=user)
        if kept:
            booking = replace(booking, devices=kept.devices, asked=kept.waiting)
            self._kept.remove(kept)
        self._booked.setdefault((each.owner, each.needs), []).append(booking)
        self._served_at[user] = now

    def message(self, owner: NodeId, needs: Sequence[str]) -> Booked:
        """What an owner is told of the bookings that the last `book` has returned for it."""
        left = {text: self._booked[owner, read_needs(text)][-count:] for text, count in Counter(needs).items()}
        bookings = [left[text].pop(0) for text in needs]
        runs = [each.asked.run if each.asked else RunId("") for each in bookings]
        return Booked(tuple(needs), tuple(runs) if any(runs) else ())

    def _keep_slots(self, held_slots: int, idle_slots: int, lending: Container[Attempt]) -> None:
        """For the want that holds."""
        self.lacks_slots |= bool(held_slots or self._booked)
        if idle_slots >= self.kept_slots:
            # Each job here has a slot, and keeps it. One that has not begun would be returned and sent again forever.
            held_slots = min(held_slots, idle_slots - self.kept_slots)
        own_count = sum(attempt not in lending for attempt in self._jobs)  # Their slots are theirs already.
        self.kept_slots += min(held_slots, max(0, self._slots - self.kept_slots - own_count))

    def _in_order(self, wants: Iterable[_Want], lending: Container[Attempt]) -> list[_Want]:
        """Invariant 2."""
        loads = Counter[str]()
        running = [job for attempt, job in self._jobs.items() if attempt not in lending]
        for job in (*running, *(each for booked in self._booked.values() for each in booked)):
            loads[job.user] += job.needs[CPUS]
        return sorted(
            wants, key=lambda each: (loads[each.want.user], self._served_at.get(each.want.user, 0), _order(each))
        )

    def _return_permits(self, now: float) -> None:
        waiting = Counter[Places]()
        for key, each in self._wants.items():
            places = self.permits.places_for(each.needs)
            waiting[places] += max(0, each.count - len(self._booked.get(key, ())))
        taken = [*self._jobs.values(), *(each for booked in self._booked.values() for each in booked)]
        self.permits.retain({each.permit: None for each in taken}, waiting, now)

    def _has_turn(self, want: Want, used: int, cpus: int) -> bool:
        """Whether a job may have slots for which plain jobs wait too. Each side gets half, or every second turn."""
        if want.precedence:
            return want.precedence > 0
        if self.was_last:
            return 2 * (used + cpus) <= self._slots
        return want.holds or 2 * used < self._slots

    def _amounts(self, needs: Needs) -> _Amounts:
        amounts = _of_loans(needs.borrowed)
        amounts.update(needs.amounts.items())
        cpus = needs.slots
        amounts[CPUS] = min(cpus, self._slots) if cpus <= self.capacity.max_cpus else cpus
        return amounts

    def _free(self, now: float) -> _Amounts:
        taken = [*self._jobs.values(), *(each for booked in self._booked.values() for each in booked)]
        return _minus(self._total(now), *[each.needs for each in taken])

    def _total(self, now: float) -> _Amounts:
        """What the node has, what the limits of the mesh allow, and what its jobs lend."""
        lent = {name: count for job in self._jobs.values() if not job.has_ended for name, count in job.lent.items()}
        return dict.fromkeys(self.permits.limits, MAX_AMOUNT) | lent | self.capacity.amounts(self._slots, now)

    def _expire(self, present: Container[Attempt], now: float) -> None:
        self._wants = {key: want for key, want in self._wants.items() if want.lapses_at > now}
        left = {key: [each for each in booked if each.lapses_at > now] for key, booked in self._booked.items()}
        self._booked = {key: booked for key, booked in left.items() if booked}
        for attempt in [each for each in reversed(self._jobs) if each not in present]:  # Borrowers go first.
            job = self._jobs[attempt]
            others = [*self._jobs.values(), *(each for booked in left.values() for each in booked)] if job.lent else []
            if any(name in job.lent for other in others for name in other.needs):
                self._jobs[attempt] = replace(job, has_ended=True)
            else:
                del self._jobs[attempt]
                if job.devices:
                    self._turns.job_left(job.devices, now)

    def deadline(self) -> float:
        """The next time at which something lapses."""
        booked = [each.lapses_at for booked in self._booked.values() for each in booked]
        kept = [each.until for each in self._kept]
        return min([self.permits.deadline(), *booked, *kept, *(want.lapses_at for want in self._wants.values())])


def _order(each: _Want) -> tuple[int, bool, int, int, float]:
    return -each.want.priority, not each.want.holds, -each.want.precedence, each.want.place, each.since


def _place_for(run: RunId, booked: Sequence[_Booking]) -> int:
    """The index of the booking that a job of this run uses: one for this run, or else one for any."""
    runs = [each.asked.run if each.asked else None for each in booked]
    return next((runs.index(each) for each in (run, None) if each in runs), 0)


def _first(count: int, units: Iterable[Unit]) -> list[Unit]:
    return [unit for _, unit in zip(range(count), units, strict=False)]


def _of_loans(loans: Iterable[Loan]) -> _Amounts:
    return {(loan.name, loan.lender): loan.amount for loan in loans}


def _minus(amounts: _Amounts, *taken: _Amounts) -> _Amounts:
    left = dict(amounts)
    for needs in taken:
        for name, count in needs.items():
            if name != DURATION:
                left[name] = left.get(name, 0) - count
    return left


def _kept_for(needs: _Amounts, missing: Sequence[_Source]) -> _Amounts:
    """What is kept for a want that holds, and lacks the `missing` names (invariant 3)."""
    if any(name not in (CPUS, MEMORY) for name in missing):
        return needs | {CPUS: 0, MEMORY: 0}
    return needs | {CPUS: 0} if MEMORY in missing else needs
