"""The signals by which a running task calls other tasks (`docs/internals/task-calls.md`).

Each signal has one encoded request in its argument `request`, and its answer is encoded too.
"""

from meshflow.protocol.call_facts import CallFacts, PastCall
from meshflow.protocol.dependencies import Kind
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.outcomes import Cause, Note, OutcomeFacts
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct
from meshflow.protocol.suspension import SuspendRequest

CALL, AWAIT_CALLS = "call", "await_calls"
"""The actions of the signals. A task that waits for the answer to `AWAIT_CALLS` lends its slot."""

INSTRUMENTS = "instruments"
"""A further argument of `CALL`, which the node adds if the task has instruments: see `Instruments.token`."""
END_CALLS = "end_calls"
"""The action of a caller that has got SIGTERM. Its node fills in the request `EndCalls`."""

CHECKED_KINDS = (Kind.READ, Kind.LINK, Kind.LISTED, Kind.TREE, Kind.INPUT, Kind.INPUTS, Kind.SAVED)
WRITTEN_KINDS = (Kind.WROTE, Kind.APPENDED)
"""The dependencies in `CallEnd.files`."""


class StartCall(Struct, tag=191):
    """Add the tasks of a call to the dag run, unless the caller has a call with this key. The answer is `CallStarted`.
    Most fields are those of the log entry `TaskCalled`."""

    key: str
    site: str
    spec: bytes
    payloads: dict[str, bytes]
    arguments: dict[str, str]
    """For each placeholder in the dag, the key of the earlier call that it stands for."""
    label: str = ""
    is_cleanup: bool = False
    position: int = 0
    """For a call with `at_most_once`: how many such calls of this name the attempt has made, including this one."""
    kept_wait: ValueWait | None = None
    """The owner accepts it only if no task below the caller's root has made a new result."""
    facts: CallFacts | None = None


class CallStarted(Struct, tag=192):
    """The answer to `StartCall`."""

    name: str
    """The name of the task with the result; empty: the run is stopping, and has not started the call."""
    has_ended: bool = False
    """Whether an earlier attempt has made the call, and the call has ended. Only version 0.4.0 reads this."""
    is_ending: bool = False
    """Whether the caller must clean up and end."""


class ReadEnds(Struct, tag=193):
    """Asks for the caller's ended calls from this position on, in the order of the log. The answer is `CallEnds`."""

    start: int
    awaited: tuple[str, ...] = ()
    """The caller can only go on when one of these calls has ended. Empty: this is unknown."""
    is_blocked: bool = False
    """Whether the caller has been asked, and will do nothing until a call ends."""
    has_caught_up: bool = False
    """Whether a restarted caller has just made the last of its past calls. It may now work for long without a call."""


class ReadValues(Struct, tag=194):
    """Asks for the values of an ended call from this position on. The answer is `CallEnds` with that call."""

    key: str
    start: int


class CancelCall(Struct, tag=195):
    """Ends the open tasks of a call. The answer is empty."""

    key: str
    is_dropped: bool = False
    """Whether its `await` was cancelled, as by a timeout. The caller does not read its end."""
    at: float = 0.0
    """With `is_dropped`: the time by the caller's clock. 0, from version 0.4.0: a later attempt repeats the call."""


class ReadPastCalls(Struct, tag=242):
    """Asks for the calls of earlier attempts from this position on. The answer is `CallEnds` with `past`."""

    start: int


class EndCalls(Struct, tag=243):
    """Why the node has terminated the caller. The owner refuses unless the caller may clean up. With `DECLINED`,
    a caller in a retry asks to end without a clean-up."""

    cause: Cause
    summary: str


class AwaitCleanups(Struct, tag=246):
    """The answer is empty, and comes when the processes of the caller's cancelled calls are gone."""


class WarnOfReplay(Struct, tag=244):
    """Adds a warning to the run at once, because the attempt may wait for days, or be lost. The answer is empty."""

    note: Note


CallRequest = StartCall | ReadEnds | ReadValues | CancelCall | ReadPastCalls | EndCalls | WarnOfReplay | AwaitCleanups


class CallFailure(Struct, tag=196):
    """The end of the task because of which a call has no result."""

    task: str
    summary: str
    details: str
    facts: OutcomeFacts
    error: bytes
    """The pickled exception; empty: there is none."""


class CallEnd(Struct, tag=197):
    """A call whose tasks have all ended."""

    key: str
    name: str
    failure: CallFailure | None = None
    is_map: bool = False
    count: int = 0
    """The number of values in the result: one, one for each instance of a map, or none after a skip."""
    values: tuple[Value, ...] = ()
    """As many of these as fit."""
    is_superseded: bool = False
    """Whether the call runs again if it is made again. Then only its place in the order counts."""
    files: tuple[bytes, ...] = ()
    """For the call of an earlier attempt: records of the files that the call and the calls below it have used."""
    is_repeatable: bool = True
    """With `files`: whether none of these calls has `at_most_once`."""
    has_too_many_files: bool = False
    """Whether `files` is left out for its size."""
    is_kept: bool = False
    """Whether it, or a clean-up or wait below it, has a result from before a retry."""


class CallEnds(Struct, tag=198):
    """The answer to `ReadEnds` and `ReadValues`."""

    ends: tuple[CallEnd, ...]
    has_more: bool = False
    earlier: str = ""
    """In a retry, with the first ends: the `order_key` of the caller."""
    suspend: SuspendRequest | None = None
    """Set if the task's own node has answered in place of the owner."""
    is_ending: bool = False
    """As in `CallStarted`."""
    has_void_calls: bool = False
    """Whether the caller starts afresh, and must first wait for calls of the attempt before it."""
    keeps_facts: bool = False
    """Whether the owner knows `CallFacts` and the requests after `CancelCall`, unlike one of version 0.4.0."""
    past: tuple[PastCall, ...] = ()
    salt: str | None = None
    """With the first ends: a part of the keys of the calls. None: the owner is of version 0.4.0."""
    asks_if_blocked: bool = False
    """Whether the caller should repeat its request with `is_blocked`, because the owner suspects a deadlock."""
