"""Sends the rows of a mapped task to the owner: small rows with the report, large ones through the store. The rows of
a large list stay on this node (`packing/rows.py`).

Invariant: the rows in the report have at most `_INLINE_BYTES` together, and none of them has more than `max_row_bytes`.
"""

from collections.abc import Callable
from functools import partial

from meshflow.protocol.messages import Finished
from meshflow.protocol.outcome_adapter import with_outcome
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State, Value
from meshflow.protocol.requests import Refused
from meshflow.protocol.structs import replace
from meshflow.system.error_analysis import relayed_failure
from meshflow.values.large_values import LargeValues

_INLINE_BYTES = 4 * 1024 * 1024
"""The maximum size of rows in one entry of the log. A MongoDB document holds 16 MB."""


def largest_of(finished: Finished) -> int:
    """The size of the largest value that an attempt returns: its result, or a row."""
    if not finished.rows:
        return len(finished.value.inline)
    return max(row.size_bytes for row in finished.rows)


def with_file(finished: Finished, file: Value) -> Finished:
    """The report of a split, after the file that it has written was kept as this value."""
    rows = [replace(row, holder=file.holder) if row.blob.startswith(file.blob) else row for row in finished.rows or ()]
    return replace(finished, rows=tuple(rows))


def save_rows(large: LargeValues, finished: Finished, max_row_bytes: int, then: Callable[[Finished], None]) -> None:
    """Save the rows that are too large for the report in the store. `then` gets the report in the form in which it can
    be sent, at once if nothing had to be saved; or the report of a failure, if a row cannot be saved."""
    rows, attempt = list(finished.rows or ()), finished.attempt
    inline_bytes = sum(len(row.inline) for row in rows)
    to_put: list[int] = []
    for place in sorted(range(len(rows)), key=lambda each: -len(rows[each].inline)):
        size_bytes = len(rows[place].inline)
        if inline_bytes <= _INLINE_BYTES and size_bytes <= max_row_bytes:
            break
        inline_bytes -= size_bytes
        to_put.append(place)
    if not to_put:
        then(finished)
        return
    report, left, refusal = replace(finished, rows=None), len(to_put), ""

    def put(place: int, value: Value | Refused) -> None:
        nonlocal left, refusal
        left -= 1
        if isinstance(value, Refused):
            refusal = f"a row of its list cannot be kept: {value.reason}"
        else:
            rows[place] = value
        if not left and refusal:
            failed = replace(report, state=State.FAILED, value=Value())
            then(with_outcome(failed, relayed_failure(Cause.VALUE_UNAVAILABLE, refusal)))
        elif not left:
            then(replace(report, rows=tuple(rows)))

    prefix = f"value/{attempt.run}/{attempt.task}/{attempt.attempt}.{attempt.epoch}"
    for place in to_put:
        data, rows[place] = rows[place].inline, Value()
        large.put(attempt.run, f"{prefix}/{place}", data, partial(put, place))
