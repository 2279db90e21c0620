"""The typed log entries that are stored and sent as `Noted`.

A node cannot read a log with an unknown tag, and nodes of version 0.4.0 must be able to take over a run. So these
entries have no tags of their own.

Invariants:
1. No other module uses a field of `Noted` besides `text` and `task`.
2. `read_noted(as_noted(entry)) == entry`, and the stored form is that of version 0.4.0.
"""

from collections.abc import Iterable, Iterator
from typing import assert_never

from meshflow.ids import NodeId
from meshflow.protocol.call_facts import ResourceHold
from meshflow.protocol.inbox import SentValue, ValueWait
from meshflow.protocol.keyspace_messages import Keeper
from meshflow.protocol.outcomes import Note, Outcome, OutcomeFacts, Topic
from meshflow.protocol.records import Batch, Noted
from meshflow.protocol.structs import Struct, replace
from meshflow.protocol.suspension import Suspension


class WaitChanged(Struct):
    """The task has begun or ended its wait for a value."""

    task: int
    wait: ValueWait


class CallFound(Struct):
    """A later attempt of the caller has made the open call of this task again."""

    task: int


class CallDropped(Struct):
    """The call of this task is cancelled, but a later attempt of the caller must not get that failure."""

    task: int


class AwaitCancelled(Struct):
    """The caller has stopped awaiting the call of this task, at this time by its own clock."""

    task: int
    at: float


class CallerEnding(Struct):
    """This caller may only clean up, and then ends with this outcome."""

    task: int
    outcome: Outcome


class CallsVoided(Struct):
    """This caller starts afresh, and finds none of its calls so far."""

    task: int


class CallerSuspended(Struct):
    """The running attempt at this task is about to end with `Cause.SUSPENDED`."""

    task: int
    suspension: Suspension


class TimeoutStarted(Struct):
    """The `timeout` of this caller passes at this time of the wall clock, however often it starts again."""

    task: int
    timeout_at: float


class ResourcesHeld(Struct):
    """The running attempt at this task lends its named resources from now on."""

    task: int
    hold: ResourceHold


class NodeUnobserved(Struct):
    """A node that records no dependencies has run tasks. Only owners of version 0.2.0 have logged this."""


CallChange = CallFound | CallDropped | AwaitCancelled | CallerEnding | CallsVoided

TypedEntry = WaitChanged | ResourcesHeld | CallerSuspended | TimeoutStarted | CallChange | SentValue | Note
"""A `SentValue` is only in the inbox of a run. A `Note` is a warning that belongs to no attempt's end."""

_FOUND = "found"
_DROPPED = "dropped"
_NOTE_STARTS = {Topic.PACKAGES: "packages: ", Topic.HOSTS: "hosts: "}
_UNOBSERVED = "a node of version 0.1.0 does not record what its tasks use, so a retry runs all tasks again"


def as_noted(entry: TypedEntry) -> Noted:
    """The stored form of an entry."""
    match entry:
        case WaitChanged():
            return Noted(_describe_wait(entry.wait), entry.task, wait=entry.wait)
        case CallFound():
            return Noted("its caller has found the call", entry.task, call_event=_FOUND)
        case CallDropped():
            return Noted("its caller has dropped the call", entry.task, call_event=_DROPPED)
        case AwaitCancelled():
            return Noted("its caller no longer awaits it", entry.task, cancelled_at=entry.at)
        case CallerEnding():
            return Noted(entry.outcome.text, entry.task, ending=OutcomeFacts(entry.outcome.cause, entry.outcome.error))
        case CallsVoided():
            return Noted("starts afresh, and makes all its calls again", entry.task, is_afresh=True)
        case CallerSuspended():
            return Noted("is suspended while it waits for its calls", entry.task, suspension=entry.suspension)
        case TimeoutStarted():
            return Noted("its timeout has started", entry.task, timeout_at=entry.timeout_at)
        case ResourcesHeld():
            return Noted("holds its named resources", entry.task, hold=entry.hold)
        case SentValue():
            return Noted(entry.key, sent=entry)  # A store of version 0.4.0 drops the field, but keeps the text.
        case Note():
            return Noted(_NOTE_STARTS.get(entry.topic, "") + entry.detail, note=entry)
        case _:
            assert_never(entry)


def _describe_wait(wait: ValueWait) -> str:
    if wait.is_sleep:
        return "its sleep is over" if wait.is_over else f"sleeps for {round((wait.until or 0.0) - wait.since, 3):g} s"
    if not wait.is_over:
        about = f" about {wait.about!r}" if wait.about else ""
        return f"waits for a value{about}; to send it: {wait.command}"
    if wait.value is None:
        return "its timeout has passed"
    return f"its value has arrived from {wait.value.user}" if wait.value.user else "its value has arrived"


def read_noted(stored: Noted) -> TypedEntry | NodeUnobserved | None:
    """The entry that any version has stored in this form; None: it is only a message for the user."""
    if stored.task is not None and stored.wait is not None:
        return WaitChanged(stored.task, stored.wait)
    if stored.task is not None and stored.timeout_at is not None:
        return TimeoutStarted(stored.task, stored.timeout_at)
    if stored.task is not None and stored.suspension is not None:
        return CallerSuspended(stored.task, stored.suspension)
    if stored.task is not None and stored.cancelled_at:
        return AwaitCancelled(stored.task, stored.cancelled_at)
    if stored.task is not None and stored.ending is not None:
        return CallerEnding(stored.task, Outcome(stored.ending.cause, stored.text, error=stored.ending.error))
    if stored.task is not None and stored.is_afresh:
        return CallsVoided(stored.task)
    if stored.task is not None and stored.hold is not None:
        return ResourcesHeld(stored.task, stored.hold)
    if stored.task is not None and stored.call_event:
        return CallDropped(stored.task) if stored.call_event == _DROPPED else CallFound(stored.task)
    return stored.sent or stored.note or _infer(stored.text)


def _infer(text: str) -> Note | NodeUnobserved | None:
    """Up to stored format 13, these entries were only text."""
    for topic, start in _NOTE_STARTS.items():
        if text.startswith(start):
            return Note(topic, text.removeprefix(start))
    return NodeUnobserved() if text == _UNOBSERVED else None


def sent_value(batch: Batch) -> SentValue | None:
    """The value in a batch of an inbox."""
    for entry in batch.entries:
        if isinstance(entry, Noted) and entry.sent is not None:
            return replace(entry.sent, key=entry.text)
    return None


def with_values(inbox: Iterable[Batch]) -> Iterator[tuple[Batch, SentValue]]:
    """The batches of an inbox, each with its value."""
    for batch in inbox:
        value = sent_value(batch)
        if value is not None:
            yield batch, value


def founder_entry(keeper: Keeper) -> Noted:
    """The only entry in the log of the keyspace: this keeper has founded the keyspace."""
    return Noted(" ".join(keeper))


def read_founder(stored: Noted) -> Keeper:
    """The keeper in a `founder_entry`."""
    node, voter, address = stored.text.split(" ")
    return Keeper(NodeId(node), voter, address)
