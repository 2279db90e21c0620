"""In the process of a caller: the calls that it has made before a retry (`core/retry/call_offers.py`)."""

from collections.abc import Callable, Collection

from meshflow.attempts.earlier_calls import REPEAT_ADVICE, UNDONE
from meshflow.errors import UsageError
from meshflow.protocol.call_facts import CallFacts, differing_variables
from meshflow.protocol.earlier_calls import EarlierCall, EarlierCalls
from meshflow.protocol.structs import replace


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
        self._keys: dict[str, str] = {}
        """The present keys, by the sites."""
        self._by_name: dict[str, list[EarlierCall]] = {}
        self._new_names: set[str] = set()
        """Those of the new calls that neither wait nor clean up."""
        for call in self.calls:
            self._by_name.setdefault(call.name, []).append(call)
            if call.is_unrepeatable:
                self._unrepeatable.setdefault(call.name, set()).add(call.site)

    def results(self) -> list[int]:
        """The ranks of the calls with results, without waits, in the order of their turns."""
        ranks = [rank for rank, call in enumerate(self.calls) if call.turn and call.wait is None]
        return sorted(ranks, key=lambda rank: self.calls[rank].turn)

    def complete(self, facts: CallFacts, name: str, site: str) -> CallFacts:
        """Add what is known from before the retry. If a new call comes before kept calls that a clean-up has followed,
        its task refuses to run, and not its caller: the next retry only learns of callers that have made a call."""
        if not self.calls:
            return facts
        earlier = self.call_at(site)
        if earlier is None:
            is_at_setup = self._has_enclosed_calls and not self._has_found_any
            return replace(
                facts,
                lacks_setup=is_at_setup and not facts.may_undo,
                earlier_turn=self.replaced_turn(name),
                is_added=not facts.may_undo,
            )
        has_no_subject = earlier.wait is not None and not earlier.wait.about
        has_other_variables = has_no_subject and bool(differing_variables(earlier.variables, facts.variables))
        return replace(
            facts,
            lacks_setup=earlier.lacks_setup,
            had_result=bool(earlier.turn),
            earlier_turn=earlier.turn,
            answer_turn=earlier.answer_turn,
            is_added=earlier.is_added,
            has_other_reads=has_other_variables or earlier.read_digest not in ("", facts.read_digest),
        )

    def replaced_turn(self, name: str) -> int:
        """A new call stands for the only earlier call of its task, unless that was made again."""
        calls = self._by_name.get(name, ())
        return calls[0].turn if len(calls) == 1 and calls[0].site not in self._keys else 0

    def call_at(self, site: str) -> EarlierCall | None:
        """None: a call with this site is new."""
        return self.calls[self.ranks[site]] if site in self.ranks else None

    def left_behind(self) -> list[str]:
        """The names of the ended calls that were not made again, without waits and clean-ups."""
        ended = [call for call in self.calls if call.has_ended and call.wait is None and not call.may_undo]
        return [call.name for call in ended if call.site not in self._keys]

    def names_left_out(self) -> set[str]:
        """Of all calls that were not made again, however they have ended."""
        return {call.name for call in self.calls if call.site not in self._keys}

    def bypassed(self, code_names: Collection[str], is_kept: Callable[[str], bool], *, has_returned: bool) -> list[str]:
        """The names of the completed calls that the caller has left out on its way to new ones, or after a new answer
        to its end. They are not merely deleted or edited: they are still among the `code_names`, or only an answer or a
        failure can have changed the way."""
        results = [call for call in self.calls if call.has_ended and call.turn and call.wait is None]
        made = [call for call in results if call.site in self._keys]
        found = [self._keys[call.site] for call in made if not call.answer_turn]
        reviews = [self._keys[call.site] for call in made if call.answer_turn]
        has_lost_answer = any(call.turn and not call.has_ended for call in self.calls) or not all(map(is_kept, reviews))
        has_gone_on = bool(self._new_names) or (has_lost_answer and has_returned)
        if not has_gone_on or not (has_lost_answer or any(map(is_kept, found))):
            return []
        has_left_failure = any(call.has_ended and not call.turn and call.site not in self._keys for call in self.calls)
        names = [call.name for call in results if call.site not in self._keys]
        if (has_lost_answer or has_left_failure) and found and all(map(is_kept, found)):
            return names
        return [name for name in names if name in code_names and name not in self._new_names]

    def renewed_before_answer(self, is_kept: Callable[[str], bool]) -> list[str]:
        """The names of the calls that had ended before an answer which the caller has got again, and are not kept."""
        answers = [call.turn for call in self.calls if call.wait and is_kept(self._keys.get(call.site, ""))]
        last = max(answers, default=0)
        results = [call for call in self.calls if 0 < call.turn < last and call.wait is None and not call.answer_turn]
        return [call.name for call in results if call.has_ended and not is_kept(self._keys.get(call.site, ""))]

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
        self._keys[site] = key
        self._has_found_any = True
        self._undoing.discard(site)
        if self.calls[rank].is_overtaken:
            self.overtaken.append(key)
        self._unrepeatable.get(name, set()).discard(site)
        return rank if self.calls[rank].keeps_place(key) else None
