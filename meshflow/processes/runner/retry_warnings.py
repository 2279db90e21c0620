"""Compares the calls of the running task with those that it has made before a retry, and warns of their effects."""

from collections.abc import Iterator
from typing import NamedTuple

from meshflow.interpreter import byte_code
from meshflow.processes.runner.call_describer import CallDescriber
from meshflow.processes.runner.call_roles import Checkpoint
from meshflow.processes.runner.ended_calls import EndedCalls
from meshflow.processes.runner.kept_sequence import KeptSequence
from meshflow.protocol.outcomes import Note, Topic


class _MadeCall(NamedTuple):
    """A call of this attempt, with the turns that it had before the retry (`EarlierCall`)."""

    name: str
    key: str
    turn: int
    answer_turn: int


class RetryWarnings:
    """For one attempt. Outside of a retry, it has no notes."""

    def __init__(self, ends: EndedCalls, describer: CallDescriber) -> None:
        self._ends = ends
        self._describer = describer
        self.sequence = KeptSequence(ends)
        self._has_new = False
        self._last_answer = ""
        """The key of the latest call that is a wait, or had one below it."""
        self._new_after_answer: dict[tuple[str, str], None] = {}
        """The names of the new calls, each with that key."""
        self._since_review: list[_MadeCall] = []
        """The first call that had a wait below it, and all later ones."""
        self._known: dict[str, Checkpoint] = {}
        """The keys of the calls that had cleaned up before the retry, with their places."""

    def add(self, key: str, name: str, site: str, *, may_undo: bool) -> None:
        """The current thread makes a call that is no wait."""
        self.sequence.note_made(key, name, site)
        earlier = self._ends.earlier.call_at(site)
        if earlier is not None and earlier.answer_turn:
            self._last_answer = key
            self._since_review.append(_MadeCall(name, key, earlier.turn, earlier.answer_turn))
        elif self._since_review:
            turn = self._ends.earlier.replaced_turn(name) if earlier is None else earlier.turn
            self._since_review.append(_MadeCall(name, key, turn, 0))
        if earlier is None:
            self._has_new |= may_undo
            if self._ends.earlier.calls:
                self._new_after_answer[name, self._last_answer] = None
        elif earlier.has_cleanups or (may_undo and earlier.may_undo):
            self._known[key] = Checkpoint.here()

    def add_wait(self, key: str) -> None:
        """The current thread calls `wait_for`."""
        self._last_answer = key

    def skipped_calls(self, *, has_returned: bool) -> list[Note]:
        """A new clean-up may undo calls that the task has not made again, as a refund does with a shipped order. And a
        call that is left out may have undone a kept one, without looking like a clean-up."""
        earlier = self._ends.earlier
        names = earlier.left_behind() if self._has_new else []
        if earlier.calls and not names:
            names = earlier.bypassed(self._code_names(), self._is_kept, has_returned=has_returned)
        if earlier.calls and has_returned and not names:
            names = self.sequence.omitted_tasks(self._code_names())
        return [Note(Topic.SKIPPED_CALL, repr(name), name) for name in names[:1]]

    def _code_names(self) -> set[str]:
        return {name for own in self._describer.own_code for code in byte_code.nested(own) for name in code.co_names}

    def kept_approvals(self) -> list[Note]:
        """A repeated call with an equal result may have replaced a file that the person had edited. A wait may have got
        its answer before the task has made the judged call, or have released a call with other arguments."""
        earlier = self._ends.earlier
        names = earlier.renewed_before_answer(self._is_kept)
        left_out = earlier.names_left_out()
        names += [name for name, answer in [*self._new_after_answer] if name in left_out and self._is_kept(answer)]
        names += self._renewed_after_review()
        return [Note(Topic.KEPT_APPROVAL, repr(name), name) for name in names[:1]]

    def _renewed_after_review(self) -> Iterator[str]:
        """The names of the calls that had ended before the kept answer below an earlier call, and are not kept. The
        owner holds such an answer only for the calls that it knows by then (`core/run/judged_calls.py`)."""
        answer_turn = 0
        for call in [*self._since_review]:
            if self._is_kept(call.key):
                answer_turn = max(answer_turn, call.answer_turn)
            elif not call.answer_turn and 0 < call.turn < answer_turn:
                yield call.name

    def _is_kept(self, key: str) -> bool:
        end = self._ends.by_key.get(key)
        return end is not None and end.is_kept

    def repeated_setups(self) -> list[Note]:
        """The task's own code has run again, and a kept clean-up has not undone that."""
        kept = [place for key, place in [*self._known.items()] if self._is_kept(key)]
        if not kept:
            return []
        from meshflow.processes.runner.own_cleanup import setups_before  # Most callers do not need it.

        places = setups_before(kept, self._describer.own_functions)
        return [Note(Topic.OWN_SETUP, place, place) for place in places]
