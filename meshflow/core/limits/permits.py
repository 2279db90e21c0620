"""The permits that one node wants and holds. `core/worker/bookings.py` books no job under a limit without one.

Invariants:
1. A request stays while its jobs wait, so that it keeps its place in the queue of the counter.
2. A granted permit that finds no job or no slot within `_GRACE_S` is returned.
3. No number is used twice.
"""

import math
from collections import Counter
from collections.abc import Container, Iterable, Mapping

from meshflow.core.timers import CachedDeadline
from meshflow.protocol.limits import Limit
from meshflow.protocol.needs import Needs
from meshflow.protocol.permits import Permit, PermitsWanted, Places
from meshflow.protocol.structs import Struct

_GRACE_S = 0.5
"""For this time a slot waits for its permit, and a permit for its slot."""


class _Permit(Struct, frozen=False):
    places: Places
    grace_until: float
    not_before: float | None = None
    """None: the permit is not granted yet."""
    is_taken: bool = False
    reached_at: float | None = None
    """None: its job has not begun."""


class Permits:
    """The permits of one node."""

    def __init__(self) -> None:
        self.limits: Mapping[str, Limit] = {}
        self.has_news = False
        """Whether the counter must get a `report`."""
        self.cached_deadline = CachedDeadline()
        self._permits: dict[int, _Permit] = {}
        self._unused: list[int] = []
        self._last_number = 0

    def __len__(self) -> int:
        return len(self._permits)

    # --- for the bookings ---

    def places_for(self, needs: Needs) -> Places:
        """What a job needs a permit for; empty: nothing. Borrowed places are covered by the permit of their lender."""
        own = dict(needs.named)
        places = [(self.limits[name], own.get(name, 0)) for name, _ in needs.declared.named if name in self.limits]
        return tuple([(limit.name, count) for limit, count in places if count or limit.starts])

    def period_s(self, places: Places) -> float:
        """The longest period among the rates of these limits; 0: they have none."""
        return max((self.limits[name].period_s for name, _ in places), default=0.0)

    def take(self, places: Places) -> int:
        """The number of a granted permit, which now belongs to a booking; 0: there is none."""
        for number, permit in self._permits.items():
            if permit.places == places and permit.not_before is not None and not permit.is_taken:
                permit.is_taken, permit.grace_until = True, math.inf
                return number
        return 0

    def request(self, places: Places, count: int, now: float) -> bool:
        """Have at least this number of open requests. Returns whether a slot should be kept for the answer."""
        requests = [each for each in self._permits.values() if each.places == places and not each.is_taken]
        for _ in range(count - len(requests)):
            self._last_number += 1
            requests.append(self._permits.setdefault(self._last_number, _Permit(places, now + _GRACE_S)))
            self._note_news()
        return now < requests[0].grace_until < math.inf

    def retain(self, taken: Container[int], waiting: Counter[Places], now: float) -> None:
        """Give up all but the `taken` permits, and those for the `waiting` jobs."""
        for number, permit in [*self._permits.items()]:
            if permit.is_taken:
                is_needed = number in taken
            else:
                is_needed = waiting[permit.places] > 0 and (permit.not_before is None or now < permit.grace_until)
                waiting[permit.places] -= is_needed
            if not is_needed:
                del self._permits[number]
                self._unused += [number] if permit.reached_at is None else []
                self._note_news()
            elif now >= permit.grace_until:
                permit.grace_until = math.inf

    def use(self, number: int, settle_s: float, now: float) -> float:
        """The job of a permit is about to begin. Returns the seconds for which the job must wait."""
        permit = self._permits[number]
        begins_at = max(now, permit.not_before or 0.0)
        permit.reached_at = begins_at + settle_s
        self._note_news()
        return begins_at - now

    def deadline(self) -> float:
        """When `retain` is next due."""
        return min((permit.grace_until for permit in self._permits.values()), default=math.inf)

    # --- for the counter ---

    @property
    def is_waiting(self) -> bool:
        """Whether a request is open."""
        return any(permit.not_before is None for permit in self._permits.values())

    def granted(self, delays: Iterable[tuple[int, float]], now: float) -> None:
        """The counter lists these permits for this node."""
        for number, delay_s in delays:
            if (permit := self._permits.get(number)) is None:
                self._note_news()
            elif permit.not_before is None:
                permit.not_before, permit.grace_until = now + delay_s, now + _GRACE_S

    def report(self, now: float) -> PermitsWanted:
        """The message for the counter."""
        wanted, held = list[Permit](), list[Permit]()
        for number, permit in self._permits.items():
            is_unknown = permit.reached_at is None or permit.reached_at == math.inf
            reached_in_s = None if is_unknown else (permit.reached_at or 0.0) - now
            (wanted if permit.not_before is None else held).append(Permit(number, permit.places, reached_in_s))
        unused, self._unused, self.has_news = self._unused, [], False
        self._last_number += 1
        return PermitsWanted(self._last_number, (*wanted,), (*held,), (*unused,))

    def _note_news(self) -> None:
        self.has_news = True
        self.cached_deadline.clear()
