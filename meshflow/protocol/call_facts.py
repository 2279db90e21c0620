"""What the log knows about a call beyond its tasks, so that a restarted caller behaves like the first one."""

from meshflow.protocol.structs import Struct

Variables = tuple[tuple[str, str], ...]
"""Names and digests."""


def differing_variables(before: Variables, now: Variables) -> list[str]:
    """The names that both have, with other digests."""
    digests = dict(now)
    return [name for name, digest in before if digests.get(name, digest) != digest]


class CallFacts(Struct, tag=240):
    """How a call was made."""

    at: float
    """By the caller's clock, which runs `lag_s` behind the wall clock (`processes/runner/loop_clock.py`)."""
    lag_s: float = 0.0
    arguments: tuple[tuple[str, str, str], ...] = ()
    """The name, a short text and a digest of each argument. The digest may be empty."""
    has_handlers: bool = False
    """Whether the caller has `try` or `with` statements, and so may want to clean up."""
    is_cleanup: bool = False
    """Whether the call runs although its caller must end."""
    may_undo: bool = False
    """Whether the call may undo earlier calls."""
    is_in_handler: bool = False
    """Whether the caller was handling an exception."""
    reads: tuple[str, ...] = ()
    """Files that the caller itself has read for the first time since its previous call."""
    seen_failures: tuple[str, ...] = ()
    """The keys of the failed calls that the caller has seen since then."""
    own_cleanup: str = ""
    """The place at which the caller may clean up in its own code after a block around the call."""
    lacks_setup: bool = False
    """As in `EarlierCall`."""
    had_result: bool = False
    """Whether the call has completed before a retry."""
    earlier_turn: int = 0
    answer_turn: int = 0
    is_added: bool = False
    """Its `turn`, `answer_turn` and `is_added` in `EarlierCall`. A call that is new in this retry is added too, and has
    the turn of the call that it replaces, if any."""
    read_digest: str = ""
    """Of all files and folders that the caller itself has read so far."""
    has_other_reads: bool = False
    """Whether that differs from the one in `EarlierCall`; or for a wait without `about`, one of the `variables`."""
    variables: Variables = ()
    """For a wait, the first call, or a concurrent one: the plain local variables that the caller uses later."""


class PastCall(Struct, tag=241):
    """A call of an earlier attempt. *Turns* number the starts, ends and cancellations of all calls of one caller."""

    key: str
    name: str
    """The local name of its result."""
    facts: CallFacts | None
    """None: version 0.4.0 has made the call."""
    is_before_failure: bool = False
    """Whether an attempt has failed since, and was repeated by `retries`."""
    is_optional: bool = False
    """Whether the caller need not make it again, because it only sleeps or is superseded."""
    is_repeatable: bool = True
    """Whether no task in or below it has `at_most_once`."""
    is_overtaken: bool = False
    """Whether it is superseded, although it is overtaken (`core/run/caught_failures.py`)."""
    takes_value: bool = False
    """Whether it is a `wait_for`."""
    has_wait_below: bool = False
    made_turn: int = 0
    ended_turn: int = 0
    """0: it is open."""
    ended_at: float = 0.0
    """Wall clock of the executing host. For a wait, also an open one, the time at which its value was sent."""
    cancelled_turn: int = 0
    """0: no `await` of it was cancelled."""
    cancelled_at: float = 0.0
    """By the caller's clock."""
    attempt: int = 0
    """The attempt that has made it."""


class ResourceHold(Struct, tag=188):
    """An attempt at a caller has named resources."""

    attempt: tuple[int, int]
    """Its number and epoch."""
    lender: str = ""
    """As in `Loan`."""
    instruments: str = ""
    """See `Instruments.token`; empty: it has only limits."""
    salted_by: tuple[int, int] | None = None
    """The attempt that version 0.4.0 has made a part of the keys of the calls."""
    is_refused: bool = False
    """Whether the caller would have to repeat a call with `at_most_once`, and so may make no calls."""
