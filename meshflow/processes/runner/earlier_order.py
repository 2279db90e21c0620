"""In the process of a caller: the calls that it has made before a retry (`core/retry/call_offers.py`)."""

import heapq
from collections.abc import Callable

from meshflow.attempts.earlier_calls import REPEAT_ADVICE, UNDONE
from meshflow.errors import UsageError
from meshflow.protocol.earlier_calls import EarlierCall, EarlierCalls


class EarlierOrder:
    """Recognizes these calls when they are made again."""

    def __init__(self, earlier: EarlierCalls) -> None:
        self.calls = earlier.calls
        self.ranks = {call.site: rank for rank, call in enumerate(self.calls)}
        self._unrepeatable: dict[str, set[str]] = {}
        """The sites of the unrepeatable calls that were not made again yet, by their names."""
        self._undoing = {call.site for call in self.calls if call.may_undo}
        """The same for the calls that have cleaned up."""
        self.overtaken: list[str] = []
        """The present keys of the calls with this property."""
        self._has_found_any = False
        self._has_enclosed_calls = any(call.lacks_setup for call in self.calls)
        self._has_new_calls = False
        self._new_names: set[str] = set()
        """Those of the new calls that neither wait nor clean up."""
        self._results: dict[str, list[tuple[int, str]]] = {}
        """By their names, heaps of the turns and present keys of the calls that had results."""
        self._keys: dict[str, str] = {}
        """The present keys, by the sites."""
        for call in self.calls:
            if call.is_unrepeatable:
                self._unrepeatable.setdefault(call.name, set()).add(call.site)

    def results(self) -> list[int]:
        """The ranks of the calls with results, without waits, in the order of their turns."""
        ranks = [rank for rank, call in enumerate(self.calls) if call.turn and call.wait is None]
        return sorted(ranks, key=lambda rank: self.calls[rank].turn)

    @property
    def is_at_setup(self) -> bool:
        """Whether a new call would come before kept calls that a clean-up has followed. Its task refuses to run, and
        not its caller, because the next retry only learns of callers that have made a call."""
        return self._has_enclosed_calls and not self._has_found_any

    def call_at(self, site: str) -> EarlierCall | None:
        """None: a call with this site is new."""
        return self.calls[self.ranks[site]] if site in self.ranks else None

    def follows_new_call(self, call: EarlierCall) -> bool:
        """As in `CallFacts`."""
        return bool(call.answer_turn) and any(name != call.name for name in self._new_names)

    def take_judged(self, site: str) -> list[str]:
        """The keys of the calls so far whose results existed when a wait below this call was answered, each only once.
        Calls of the same task do not count: like the rows of a map, they have their own subjects."""
        call = self.call_at(site)
        if call is None or not call.answer_turn:
            return []
        keys: list[str] = []
        for name, results in self._results.items():
            while name != call.name and results and results[0][0] < call.answer_turn:
                keys.append(heapq.heappop(results)[1])
        return keys

    def left_behind(self) -> list[str]:
        """The names of the ended calls that were not made again, without waits and clean-ups."""
        ended = [call for call in self.calls if call.has_ended and call.wait is None and not call.may_undo]
        return [call.name for call in ended if call.site not in self._keys]

    def is_behind(self, has_ended: Callable[[str], bool]) -> bool:
        """Whether the caller has made only earlier calls, and not all that had ended have ended again."""
        sites = (call.site for call in self.calls if call.has_ended)
        return not self._has_new_calls and any(
            site not in self._keys or not has_ended(self._keys[site]) for site in sites
        )

    def rank(self, name: str, key: str, site: str, *, is_harmless: bool) -> int | None:
        """The place of a new call in the earlier order of ends; None: it has none. `is_harmless`: the call only waits
        or cleans up.

        Raises:
            UsageError: the call may repeat a task with `at_most_once`, or needs what a clean-up has undone.
        """
        if (rank := self.ranks.get(site)) is None:
            if self._unrepeatable.get(name):
                raise UsageError(
                    f"task {name!r} was called with other arguments before the retry, and has at_most_once or has "
                    f"called such a task; {REPEAT_ADVICE}"
                )
            if self._undoing and self._has_found_any and not is_harmless:
                raise UsageError(f"task {name!r} has a new call: {UNDONE}")
            self._has_new_calls = True
            if not is_harmless:
                self._new_names.add(name)
            return None
        earlier = self.calls[rank]
        if earlier.has_ended and earlier.turn and earlier.wait is None:
            heapq.heappush(self._results.setdefault(name, []), (earlier.turn, key))
        self._keys[site] = key
        self._has_found_any = True
        self._undoing.discard(site)
        if earlier.is_overtaken:
            self.overtaken.append(key)
        self._unrepeatable.get(name, set()).discard(site)
        return rank if earlier.keeps_place(key) else None
