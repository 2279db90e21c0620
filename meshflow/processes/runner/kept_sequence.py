"""Finds calls that a retry has kept although the calls before them have changed.

A call may depend on state that no argument names, as `expose()` does after `move(x)`. A *command* is a call that is
made for its side effects: its result is discarded, or None.
"""

from collections.abc import Collection
from dataclasses import dataclass

from meshflow.processes.runner.call_roles import Checkpoint, is_call_discarded
from meshflow.processes.runner.ended_calls import EndedCalls
from meshflow.processes.runner.local_variables import digests_of_variables, is_concurrent
from meshflow.protocol.call_facts import Variables, differing_variables
from meshflow.protocol.outcomes import Note, Topic


@dataclass
class _Call:
    name: str
    site: str
    place: object
    """Equal in each round of a loop."""
    is_command: bool
    seen_count: int
    """The number of calls whose ends the task had seen when it made this one."""
    variables: Variables
    """Empty unless the call was concurrent."""


class KeptSequence:
    """For one attempt in a retry. It is told of all calls but waits."""

    def __init__(self, ends: EndedCalls) -> None:
        self._ends = ends
        self._calls: dict[str, _Call] = {}
        self._seen: dict[str, None] = {}

    def note_made(self, key: str, name: str, site: str) -> None:
        """The current thread makes this call."""
        if self._ends.earlier.calls:
            place = tuple(Checkpoint.here().stack)
            variables = digests_of_variables() if is_concurrent() else ()
            self._calls[key] = _Call(name, site, place, is_call_discarded(), len(self._seen), variables)

    def note_seen(self, key: str, *, is_none: bool = False) -> None:
        """The task has seen that this call has ended. `is_none`: with the result None."""
        if call := self._calls.get(key):
            call.is_command |= is_none
            self._seen[key] = None

    def notes(self) -> list[Note]:
        """For the end of the task."""
        pair = self._kept_after_new() or self._kept_in_other_order() or self._swapped()
        names = self._replaced_commands()
        notes = [Note(Topic.REPEATED_CALLS, f"{name!r} (with other arguments)", name) for name in names]
        if pair is not None:
            kept, changed = pair
            notes.append(Note(Topic.KEPT_AFTER_CHANGE, f"{kept!r} after {changed!r}", kept))
        return notes

    def _kept(self) -> list[_Call]:
        ends = self._ends.by_key
        return [call for key, call in [*self._calls.items()] if key in ends and ends[key].is_kept]

    def _is_new_result(self, key: str) -> bool:
        end = self._ends.by_key[key]
        return end.failure is None and not end.is_kept

    def _earlier_turn(self, call: _Call) -> int:
        earlier = self._ends.earlier.call_at(call.site)
        return 0 if earlier is None else earlier.turn

    def _kept_after_new(self) -> tuple[str, str] | None:
        """After a new command, or as the second of two kept commands around a new call. The rounds of a loop with only
        one call do not depend on each other."""
        seen = [*self._seen]
        position = 0
        has_kept_command = False
        has_new_command = False
        is_enclosed = False
        names_by_place: dict[object, str] = {}
        for kept in self._kept():
            for key in seen[position : kept.seen_count]:
                call = self._calls[key]
                if self._is_new_result(key):
                    names_by_place.setdefault(call.place, call.name)
                    has_new_command |= call.is_command
                    is_enclosed |= has_kept_command
                elif self._ends.by_key[key].is_kept:
                    has_kept_command |= call.is_command
            position = kept.seen_count
            if has_new_command or (is_enclosed and kept.is_command):
                for place, name in names_by_place.items():
                    if place != kept.place:
                        return kept.name, name
        return None

    def _kept_in_other_order(self) -> tuple[str, str] | None:
        """Right after a command that had once followed it."""
        seen = [*map(self._calls.__getitem__, [*self._seen])]
        for kept in self._kept():
            before = seen[kept.seen_count - 1] if kept.seen_count else None
            if before is None or not before.is_command or before.place == kept.place:
                continue
            if 0 < self._earlier_turn(kept) < self._earlier_turn(before):
                return kept.name, before.name
        return None

    def _swapped(self) -> tuple[str, str] | None:
        """For a coroutine or thread that had once made another one of several equal calls."""
        earlier = self._ends.earlier
        known = {(call.name, call.variables) for call in earlier.calls if call.variables}
        for kept in self._kept():
            before = earlier.call_at(kept.site)
            is_other = before is not None and bool(differing_variables(before.variables, kept.variables))
            if is_other and (kept.name, kept.variables) in known:
                return kept.name, kept.name
        return None

    def omitted_tasks(self, code_names: Collection[str]) -> list[str]:
        """Those with completed calls that the caller has not called at all, although its code has these names."""
        made = {call.name for call in [*self._calls.values()]}
        completed = [call.name for call in self._ends.earlier.calls if call.turn and call.has_ended and not call.wait]
        return [name for name in completed if name in code_names and name not in made]

    def _replaced_commands(self) -> list[str]:
        """The names of the new commands in place of completed ones, whose effects remain."""
        earlier = self._ends.earlier
        calls = [*self._calls.items()]
        sites = {call.site for _, call in calls}
        left = {call.name for call in earlier.calls if call.has_ended and call.turn and call.site not in sites}
        added = [call for key, call in calls if key in self._ends.by_key and earlier.call_at(call.site) is None]
        return [*{call.name: None for call in added if call.is_command and call.name in left}]
