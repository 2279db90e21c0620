"""Rules for all stores, in addition to the layout of documents (`document.py`)."""

from collections.abc import Iterable
from typing import Any, TypeVar

from meshflow.ids import RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.parts import CALL_DATA, PASSED_LISTS
from meshflow.protocol.records import Batch, Entry, PackEnded, RunRecord, State, Stop, TaskEnded, Value
from meshflow.protocol.requests import PauseRun, ReadLog, WriteOutput
from meshflow.protocol.structs import replace

T = TypeVar("T")

OPEN_STATES = tuple(state.value for state in State if not state.is_final)
"""The stored states of runs that have not ended."""

LARGE_BYTES = 64 * 1024
"""A larger pickled or bytes value is stored separately from its document. So the document stays small enough for
frequent reads and writes."""

MAX_BYTES = 512 * 1024 * 1024
"""The maximum size of a single value or blob. It is half of the limit of SQLite for one row, and several times the
memory that a task can use."""

MAX_TOKENS = 1024
"""The number of tokens of recent extensions that a document remembers. A batch is repeated within seconds, and a
document gets at most some hundred extensions per second."""


VALUE_BLOBS = ("value/", "value0")
"""The range of the keys of blobs that belong to a document ("0" is the character after "/")."""
CALL_BLOBS = (CALL_DATA, CALL_DATA[:-1] + "0")
"""A second such range."""
LIST_BLOBS = (PASSED_LISTS, PASSED_LISTS[:-1] + "0")
"""The part of `VALUE_BLOBS` with lists of further such keys."""

SWEEP_ROWS, SWEEP_BYTES = 2000, 16 * 1024 * 1024
"""The approximate amount of data that one Sweep removes. This takes about 50 ms, while other writers wait. At least one
row is removed, whatever its size."""

PROGRESS = ("state", "reason", "stop", "stop_reason", "owner", "epoch", "started_at", "ended_at", "total", "done")
"""The fields of a run record that change after it was created."""


def dag_runs_of(run: RunId) -> tuple[str, str]:
    """The range `low <= id < high` of the ids of all dag runs of a workflow run, in the order of code points. For a dag
    run, the range is empty."""
    return (f"{run}/", f"{run}0") if run == workflow_of(run) else (run, run)


def outranked_by(stop: Stop) -> tuple[str, ...]:
    """The previous stop requests (including none) that the request `stop` replaces."""
    ranks = list(Stop)
    return tuple(lower.value for lower in ranks[: ranks.index(stop)])


def is_waiting(start_at: float | None, stop: str, owner: str | None, until: float | None) -> bool:
    """Whether a run only waits for its start, which is not before `until`. With `until` None, any start time counts."""
    return (
        until is not None and start_at is not None and start_at >= until and owner is None and stop == Stop.NONE.value
    )


def first_bytes(sized: Iterable[tuple[T, int]], max_bytes: int) -> tuple[list[T], list[int]]:
    """The first of these items, and their sizes. The one that reaches `max_bytes` is the last that is read."""
    items, sizes = [], []
    for item, size_bytes in sized:
        items.append(item)
        sizes.append(size_bytes)
        max_bytes -= size_bytes
        if max_bytes <= 0:
            break
    return items, sizes


def log_answer(sized: Iterable[tuple[Batch, int]], request: ReadLog) -> tuple[Batch, ...]:
    """The answer to a request for which a store finds these batches, each with its size."""
    batches, _ = first_bytes(sized, request.max_bytes)
    if request.with_values:
        return tuple(batches)
    return tuple([replace(batch, entries=tuple(map(_without_values, batch.entries))) for batch in batches])


def _without_values(entry: Entry) -> Entry:
    match entry:
        case PackEnded(values=values):
            return replace(entry, values=(b"",) * len(values))
        case TaskEnded(rows=rows):
            return replace(entry, value=Value(), rows=rows and (Value(),) * len(rows), dependencies=b"")
    return entry


def order_of_output(chunk: WriteOutput) -> tuple[object, ...]:
    """The sort key of ReadOutput: time, then offset. The remaining parts make the order the same in every store."""
    return (chunk.at, chunk.offset, chunk.run, chunk.task, chunk.attempt, chunk.stream)


def with_pause(record: RunRecord, request: PauseRun) -> RunRecord:
    """The record after a `PauseRun`."""
    if request.at is None:
        return replace(record, paused_at=None, paused_by="")
    return record if record.paused_at is not None else replace(record, paused_at=request.at, paused_by=request.user)


def code_fields(code: RunRecord) -> dict[str, Any]:
    """The fields that `UpdateRun.code` sets."""
    return {name: getattr(code, name) for name in ("schedule", "snapshot", "source", "folders", "arguments")}


def as_stored(record: RunRecord) -> RunRecord:
    """The record of a foreground run is stored with a queue that no node serves, so that no node claims the run.
    This is part of the stored format."""
    return replace(record, queue=f"{record.foreground}:{record.queue}") if record.foreground else record


def as_read(record: RunRecord) -> RunRecord:
    """The inverse of `as_stored`."""
    return replace(record, queue=record.queue.removeprefix(f"{record.foreground}:")) if record.foreground else record


def escape_surrogates(text: str) -> str:
    """The text in a form that every store accepts. UTF-8 cannot encode lone surrogates, which come from file names and
    output in other encodings. They are replaced by escape sequences, as in `wire.py`."""
    return text if text.isascii() else text.encode("utf-8", "backslashreplace").decode("utf-8")


def listed_keys(blob: bytes) -> list[str]:
    """The keys in one of the `LIST_BLOBS`."""
    keys = wire.decode_value(blob)
    return [*map(str, keys)] if isinstance(keys, list) else []
