"""All possible requests to a store.

A store performs a batch of requests in order, each of them atomically, and answers each. If the outcome of a request is
unknown (`StoreUnavailable`), it may be repeated, and then changes nothing more: appends, pushes and extends contain a
token, and all others are idempotent.

A *native value* is None, bool, int (64 bit), float, str, bytes, datetime (UTC, milliseconds), a list of native values,
a dict of str to native value, or `Pickled`. Users can read all of these with a MongoDB client, except `Pickled`.
"""

from enum import IntEnum

from meshflow.ids import NodeId, RunId
from meshflow.protocol.outcomes import RecordedFacts
from meshflow.protocol.records import Batch, RunRecord, State, Stop
from meshflow.protocol.structs import Struct


class Pickled(Struct, tag=110):
    """A value that is not native, pickled by the process that set it."""

    data: bytes


class Refused(Struct, tag=109):
    """The store has understood the request, but refuses it; `reason` is a sentence for the user."""

    reason: str


class CreateRun(Struct, tag=90):
    """Record a run with its blobs and, for a workflow run, its document. Answer: bool, False if the run exists (then
    nothing is changed); or Refused if a value cannot be stored. The record becomes visible last, so that a visible run
    is complete. A document that is there already is kept."""

    record: RunRecord
    blobs: dict[str, bytes]
    document: dict[str, object] | None = None
    """`{"meta": {...}, "data": {...}}` of native values; None: no document."""


class CreateScheduled(Struct, tag=117):
    """Create the run of a schedule for the time `at`, and note that the schedule was processed up to this time, as
    `epoch` and `ended_at` of its record. Answer: bool, False if this was already done, the run exists, or there is no
    such schedule (then no run is created). The other data of the run must already be there."""

    record: RunRecord
    schedule: RunId
    at: int
    """Wall clock, in whole seconds."""


class LoadRun(Struct, tag=91):
    """Answer: RunRecord, or None if there is no such run."""

    run: RunId


class ListRuns(Struct, tag=92):
    """Answer: tuple of RunRecord, newest first. Filters that are None do not filter."""

    is_open: bool | None = None
    """True: only runs that are not in a final state."""
    parent: RunId | None = None
    workflows_only: bool = False
    workflow: str | None = None
    limit: int | None = None
    before: float | None = None
    """Only runs that were created before this time (wall clock)."""
    starts_before: float | None = None
    """Leave out runs that wait for a start at or after this time (wall clock), unless they were asked to stop. Cannot
    be combined with a `limit`."""
    begins: str | None = None
    """Only runs whose id begins with this text."""
    folders: tuple[str, ...] | None = None
    """Runs that have none of these among their `folders` are left out, but a store may return some of them."""


class UpdateRun(Struct, tag=93):
    """Update the record, if `epoch` is at least the epoch of the record. Answer: bool, False if the epoch is outdated
    or the run is unknown. Fields that are None do not change; `started_at` does not change once it is set."""

    run: RunId
    epoch: int
    state: State | None = None
    reason: str | None = None
    owner: NodeId | None = None
    started_at: float | None = None
    ended_at: float | None = None
    total: int | None = None
    done: int | None = None
    facts: RecordedFacts | None = None
    code: RunRecord | None = None
    """For a schedule: a record whose `schedule`, `snapshot`, `source`, `folders` and `arguments` replace its own.
    Stores of earlier versions ignore it."""


class AskStop(Struct, tag=94):
    """Note in the record that the run should end early. CANCEL replaces STOP; otherwise, the first reason stays.
    Answer: bool, False if the run is unknown or final."""

    run: RunId
    stop: Stop
    reason: str
    user: str = ""
    """Becomes `stopped_by`, whenever the reason is stored."""
    facts: RecordedFacts | None = None
    """Becomes `_stop_facts`, whenever the reason is stored."""


class PauseRun(Struct, tag=118):
    """Set `paused_at` in the record; None: the run continues. If it is already paused, the first time stays. Answer:
    bool, False if the run is unknown or final."""

    run: RunId
    at: float | None
    user: str = ""


PAUSED_BLOB = "paused"
"""The blob of a workflow run with the `repr` of the last `paused_at` that the node of its owner has obeyed."""


class Append(Struct, tag=95):
    """Write a batch at `(run, seq)` if there is none yet. Answer: bool, True if the batch there is this one (according
    to its token), False if it is another one."""

    batch: Batch


class ReadLog(Struct, tag=96):
    """Answer: tuple of Batch in order of seq from `since` on: all, or about `max_bytes` of them but at least one."""

    run: RunId
    since: int = 0
    max_bytes: int = 4 * 1024 * 1024
    with_values: bool = True
    """False: the results of tasks are left out, because only their states are wanted. A store may ignore this."""


class PutBlob(Struct, tag=97):
    """Save bytes under a key of the workflow run `run`, or of the workflow run to which the dag run `run` belongs.
    Overwrites existing bytes. Answer: True, or Refused if the store cannot save that many bytes."""

    run: RunId
    key: str
    data: bytes


NOTEBOOKS = "notebook/"
"""The beginning of the only keys of its run under which a task may save a blob."""


def notebook_key(dag: str, task: str) -> str:
    """The key of the blob with the notebook that a task of the dag run `dag` has executed last."""
    return f"{NOTEBOOKS}{dag}/{task}"


class GetBlob(Struct, tag=98):
    """Read a blob of the workflow run `run`, or of the workflow run to which the dag run `run` belongs. Answer: bytes,
    or None if there is no such blob."""

    run: RunId
    key: str
    max_bytes: int | None = None
    """A store may answer Refused for a larger blob. Only MongoDB does."""


class ExpectLookups(Struct, tag=119):
    """From a task process to its node, and never to a store: other tasks of its dag run will probably look for these
    keys in the cache. Answer: bool, whether the node has a use for such keys."""

    keys: tuple[str, ...]


class CopyBlob(Struct, tag=115):
    """Copy a blob of the workflow run `source` to the same key of the workflow run `run`, within the store. Overwrites
    existing bytes. Answer: bool, False if there is no such blob (then nothing changes). If both runs are the same, it
    only tells whether the blob exists."""

    run: RunId
    source: RunId
    key: str


class PutFile(Struct, tag=170):
    """As `PutBlob`, for a value that a node has written to a file of its own embedded store (`store/value_files.py`).
    Answer: bool, False if the store has no such file."""

    run: RunId
    key: str
    name: str


class FindFile(Struct, tag=171):
    """Answer: the name of the file that has this blob, or False if it is in none."""

    run: RunId
    key: str


class CopyDocument(Struct, tag=116):
    """Give the workflow run `run` a document whose data section is a copy of that of the workflow run `source`; its
    meta section is empty. A document that is there already is kept. Answer: bool, False if `source` has no document."""

    run: RunId
    source: RunId


class CreateDocument(Struct, tag=141):
    """Create the document of a workflow run, which need not have a record. A document that is there already is kept.
    Answer: True, or Refused if a value cannot be stored."""

    run: RunId
    document: dict[str, object]
    """As in `CreateRun`."""
    tokens: tuple[str, ...] = ()
    """Those of its latest extensions, from the oldest."""


class GetField(Struct, tag=99):
    """Read a dotted key of a section (`meta` or `data`) of the document of the workflow run that `run` is or belongs
    to; an empty key is the whole section. Answer: `(True, value)`, `(False, None)` if the key is missing, or Refused if
    there is no document or the path leads through a list or a scalar."""

    run: RunId
    section: str
    key: str


class SetFields(Struct, tag=100):
    """Set dotted keys to native values, and create missing levels. Answer: bool, False if there is no document; or
    Refused (and nothing is set) if a path leads through a list or a scalar, keys overlap (`a` and `a.b`), or a value is
    not native."""

    run: RunId
    section: str
    items: dict[str, object]


class ExtendField(Struct, tag=101):
    """Append values to the list at a dotted key, atomically, and create the list if necessary. Answer: bool, False if
    there is no document; or Refused if the value there is not a list. A request with a recently used token changes
    nothing, and is answered with True. Without values, nothing changes."""

    run: RunId
    section: str
    key: str
    values: tuple[object, ...]
    token: str


class RemoveDocument(Struct, tag=102):
    """Remove a workflow run's document and the values its tasks passed on (blobs under `value/` and `data/call/`, and
    those in the lists under `value/passed/`). Record, log, output and definitions stay. Answer: bool, False if there
    was no document, or `run` is a dag run."""

    run: RunId


class WriteOutput(Struct, tag=103):
    """Save output of an attempt. `(run, task, attempt, stream, offset)` is the key, so writing it again changes
    nothing. Answer: True."""

    run: RunId
    task: str
    attempt: int
    stream: str
    """`stdout` or `stderr`."""
    offset: int
    """The number of bytes of this stream before this chunk."""
    data: bytes
    at: float = 0.0
    """Wall clock of the host that captured it."""


class ReadOutput(Struct, tag=104):
    """Answer: tuple of WriteOutput in the order in which they were captured (by `at`, then offset). `run` may be a
    workflow run (all its dag runs) or a dag run. Filters that are None do not filter."""

    run: RunId
    task: str | None = None
    attempt: int | None = None


class Reach(IntEnum):
    """From where a node gets messages."""

    NONE = 0
    """From nowhere, although it has never had any from the nodes that it was to join, or needs their store."""
    ALONE = 1
    HOST = 2
    """Only from nodes of its own host."""
    MESH = 3


class RegisterNode(Struct, tag=105):
    """Add a node to the list in which others look for peers. Answer: True."""

    node: NodeId
    address: str
    """Empty if the node has left."""
    seen_at: float
    name: str = ""
    reach: Reach = Reach.MESH


class ForgetNode(Struct, tag=106):
    """Note that a node has left. Others no longer look for it, but its name stays known. Answer: True."""

    node: NodeId


class ListNodes(Struct, tag=107):
    """Answer: tuple of RegisterNode seen at or after `since` (wall clock)."""

    since: float = 0.0


class RemoveRun(Struct, tag=108):
    """Remove a workflow run that has ended from the store, with its dag runs and its document. From now on it is not
    listed, read or claimed. The following Sweeps remove its other data (logs, blobs, output, large values). Answer:
    bool, False if the run does not exist, has not ended, or is a dag run. If a run is created again under the same id,
    it is a new run, and is not removed."""

    run: RunId
    output_only: bool = False
    """Remove only the output of its tasks. In this case, the answer is also False if there is no output."""
    ended_at: float | None = None
    """Remove the run only if it ended at this time; None: the time does not matter."""


class RemoveOrphans(Struct, tag=111):
    """Look for data that belongs to no run (a submission has died half way, or data was written too late), and note it.
    Data that was noted before, and still belongs to no run, is removed, as by RemoveRun. Each request checks a limited
    number of runs. Answer: str, the next `after`; empty at the end."""

    at: float
    """Wall clock: the time that is noted for objects found now."""
    noted_before: float
    """Objects that were noted before this time are removed."""
    after: str = ""
    """The position at which to continue; empty: the beginning."""


class RemoveNodes(Struct, tag=112):
    """Remove nodes that were not seen since `before` (wall clock), with their names. Answer: int, the number of removed
    nodes."""

    before: float


class Sweep(Struct, tag=113):
    """Delete a part of the removed data, and release its space. The part is small, so that others do not wait long.
    Must be repeated until everything is deleted, by any node and after any pause. Answer: Swept."""


class Swept(Struct, tag=114):
    """The amount of data that a Sweep has deleted."""

    row_count: int
    size_bytes: int
    """The size of logs, blobs, output and values, without the overhead of the store."""
    is_done: bool
    """Whether no removed data is left, and no space can be released."""


Request = (
    CreateRun
    | CreateScheduled
    | LoadRun
    | ListRuns
    | UpdateRun
    | AskStop
    | PauseRun
    | Append
    | ReadLog
    | PutBlob
    | GetBlob
    | CopyBlob
    | PutFile
    | FindFile
    | CopyDocument
    | CreateDocument
    | GetField
    | SetFields
    | ExtendField
    | RemoveDocument
    | WriteOutput
    | ReadOutput
    | RegisterNode
    | ForgetNode
    | ListNodes
    | RemoveRun
    | RemoveOrphans
    | RemoveNodes
    | Sweep
)

READS = (LoadRun, ListRuns, ReadLog, GetBlob, FindFile, GetField, ReadOutput, ListNodes)
"""The requests that never write."""

CLEANUP = (*READS, RemoveRun, RemoveOrphans, RemoveNodes, Sweep)
"""The requests of `gc`, which work on a full disk."""

Answer = object
"""The type that the description of each request names, or Refused if the description mentions it."""
