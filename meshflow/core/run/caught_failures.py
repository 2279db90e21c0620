"""Which failed calls a retry of their caller repeats.

A failure is *overtaken* if the caller has seen it, and has then made a call that has completed. Repeating it would
change the order of effects: the card that was declined would be charged after the other one. A failed call that has
cleaned up is overtaken too, because it may have undone the calls before it.
"""

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple

from meshflow.protocol.call_facts import CallFacts
from meshflow.protocol.outcomes import Cause, Outcome


class Undoing(IntEnum):
    """Whether a failed task, or one below it, has undone anything."""

    NONE = 0
    POSSIBLE = 1
    """Only a fallback may have."""
    CLEANED_UP = 2


class CallSummary(NamedTuple):
    """One call of a caller."""

    key: str
    name: str
    """The local name of its result."""
    facts: CallFacts | None
    has_failed: bool
    has_completed: bool
    """False for waits, which have no effects."""
    is_wait: bool
    undoing: Undoing
    """`NONE`, unless it has failed."""
    is_self_contained: bool
    """Whether it has completed after a clean-up, which so belongs to its own calls."""


class CaughtFailures(NamedTuple):
    """The keys of failed calls."""

    overtaken: dict[str, None]
    kept: dict[str, None]
    """Those of them that the caller gets again. The others run again, and the run warns if they complete."""


def caught_failures(calls: Sequence[CallSummary], outcome: Outcome) -> CaughtFailures:
    """For a caller that has made these calls in this order, and has ended with this outcome."""
    failed = {call.key: None for call in calls if call.has_failed}
    last = max((index for index, call in enumerate(calls) if call.has_completed), default=-1)
    seen = [key for call in calls[: last + 1] if call.facts for key in call.facts.seen_failures]
    overtaken = {key: None for key in seen if key in failed}
    has_other_cause = outcome.cause is not Cause.RAISED or (bool(outcome.task) and len(failed) > len(overtaken))
    undoing = _undoing(calls, Undoing.POSSIBLE)
    if has_other_cause:
        return CaughtFailures(overtaken | undoing, overtaken)
    # The caller may have raised because of any of them, unless it has repeated the call with success.
    completed = {_content(call.key): None for call in calls if call.has_completed}
    return CaughtFailures(overtaken | undoing, {key: None for key in overtaken if _content(key) in completed})


def has_undone(calls: Sequence[CallSummary], outcome: Outcome) -> bool:
    """Whether such a caller must start afresh."""
    return has_cleaned_up(calls, outcome) or is_undone_by_callee(calls, outcome)


def is_undone_by_callee(calls: Sequence[CallSummary], outcome: Outcome) -> bool:
    """Whether a retry of such a caller repeats a call that may have undone the calls before it."""
    undoing = _undoing(calls, Undoing.CLEANED_UP)
    return bool(undoing) and not undoing.keys() <= caught_failures(calls, outcome).kept.keys()


def has_cleaned_up(calls: Sequence[CallSummary], outcome: Outcome) -> bool:
    """Whether such a caller has cleaned up. A call that only may have undone others was a fallback, if the caller has
    gone on with ordinary calls, and a retry takes the same path."""
    facts = [call.facts for call in calls if call.facts is not None and not call.is_wait]
    if not any(each.may_undo for each in facts):
        return False
    caught = caught_failures(calls, outcome)
    return facts[-1].may_undo or any(each.is_cleanup for each in facts) or caught.kept != caught.overtaken


def undoing_of(calls: Sequence[CallSummary], outcome: Outcome) -> Undoing:
    """What such a caller means for the calls of the callers above it."""
    if has_cleaned_up(calls, outcome):
        return Undoing.CLEANED_UP
    has_fallback = any(call.facts is not None and call.facts.may_undo for call in calls)
    return max([Undoing.POSSIBLE if has_fallback else Undoing.NONE, *(call.undoing for call in calls)])


def last_rounds(calls: Sequence[CallSummary]) -> list[str]:
    """The keys of the calls of a loop over one task, which the other calls have only prepared. Empty: the calls that
    have cleaned up are no part of such a loop, or no round has completed."""
    working = [call for call in calls if not call.is_wait]
    names = {call.name: None for call in working if call.undoing is Undoing.CLEANED_UP}
    first = next((index for index, call in enumerate(working) if call.name in names), len(working))
    rounds = working[first:]
    if len(names) != 1 or any(call.has_completed and call.name not in names for call in rounds):
        return []
    return [call.key for call in rounds] if any(call.has_completed for call in rounds) else []


def _content(key: str) -> str:
    return key.partition(".")[0]


def _undoing(calls: Iterable[CallSummary], least: Undoing) -> dict[str, None]:
    """The failed calls that may have cleaned up for earlier ones. The rounds of a loop over one task probably stand
    alone, and surely if each has cleaned up."""
    found: dict[str, None] = {}
    completed: dict[str, None] = {}
    has_open_round = False
    for call in calls:
        undoing = call.undoing
        if all(name == call.name for name in completed):
            undoing = min(undoing, Undoing.POSSIBLE if has_open_round else Undoing.NONE)
        if undoing >= least:
            found[call.key] = None
        if call.has_completed:
            completed[call.name] = None
            has_open_round |= not call.is_self_contained
    return found
