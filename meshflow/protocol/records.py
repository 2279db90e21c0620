"""The data that must survive a crash: run records and the entries of a run's log.

Entries before the first Claimed come from the run that this one retries (`client/retry.py`).

The state of a run follows from its log (`dagrun.py`, `workflowrun.py`). The record is an index for lists of runs, and
may be slightly older. Log entries are appended in batches, one batch per `(run, seq)`.
"""

from enum import Enum

from meshflow.ids import NO_NODE, NodeId, RunId
from meshflow.protocol.call_facts import CallFacts, ResourceHold
from meshflow.protocol.inbox import SentValue, ValueWait
from meshflow.protocol.outcomes import Note, OutcomeFacts, RecordedFacts
from meshflow.protocol.structs import Struct, field, untag
from meshflow.protocol.suspension import Suspension


class State(Enum):
    """The state of a run, or of a job within it.

    WAITING: parents have not ended. QUEUED: waits for a slot. RUNNING: an attempt was sent to a node (a task), or an
    owner manages it (a run). All others are final.
    """

    WAITING = "waiting"
    QUEUED = "queued"
    RUNNING = "running"
    COMPLETED = "completed"
    SKIPPED = "skipped"
    STOPPED = "stopped"
    ABORTED = "aborted"
    FAILED = "failed"
    CANCELLED = "cancelled"
    LOST = "lost"
    """Only for attempts: the node has died or does not know it. The job itself is queued again, or has failed."""

    def __init__(self, value: str) -> None:
        self.is_final = value not in ("waiting", "queued", "running")
        """Whether the state can no longer change."""


class Stop(Enum):
    """How a run must end early. STOP: start no new tasks, and let running ones finish. CANCEL: end these too."""

    NONE = "none"
    STOP = "stop"
    CANCEL = "cancel"


class Value(Struct, tag=70):
    """Opaque pickled bytes: in `inline`, or if they are large, in a blob with the key `blob`. Keys are never reused,
    and their content never changes. A large row may have both: its pickle, and the blob with its large objects."""

    inline: bytes = b""
    blob: str = ""
    size_bytes: int = 0
    holder: NodeId = NO_NODE
    """The node that has the blob. Empty: it is in the store, among the blobs of the run."""


class Usage(Struct, tag=77):
    """What an attempt has used: processor time, and the most memory that one of its processes had."""

    cpu_s: float
    peak_bytes: int


class Missed(Enum):
    """How to handle times of a schedule at which no node was running.

    LATEST: one run for all of them. SKIP: no run. ALL: one for each of the last hundred.
    """

    LATEST = "latest"
    SKIP = "skip"
    ALL = "all"


class FolderWatch(Struct, tag=79):
    """The files for which a schedule starts runs (`watches.py`)."""

    folder: str
    pattern: str
    """The names of the files below the folder, with placeholders."""
    ready: str
    """The name of the marker which says that a file is complete, relative to its folder; empty: there is none."""
    quiet_s: float
    """A file is complete when it has not changed for this time."""
    max_parallel: int
    """The maximum number of its runs that are open."""
    host: str
    """The host on which it was added."""
    is_batched: bool = False
    """Whether the runs get no arguments from the names. Then one run serves all files that are complete."""


class WatchStatus(Struct, tag=85):
    """What the watcher on `node` has seen at the time `at` (wall clock)."""

    node: str
    at: float
    problem: str = ""
    growing_count: int = 0
    """The number of files that are not complete yet."""
    queued_count: int = 0
    """The number of complete files that wait for the end of other runs."""
    last_run: RunId | None = None
    follows_updates: bool = False
    """Whether the watcher notices a new `Schedule.revision`; those of earlier versions do not."""


class Schedule(Struct, tag=76):
    """The times of regular runs (`schedules.py`), or their files."""

    cron: str
    """Minute, hour, day of month, month, day of week. With six fields, the first one is seconds."""
    timezone: str
    """The time zone, with its IANA name: `Europe/Berlin`."""
    dags: tuple[str, ...]
    """The dags whose definitions are copied to each run."""
    missed: Missed = Missed.LATEST
    overlaps: bool = True
    """Whether a run starts before the previous one has ended. If not, its time counts as missed."""
    watch: FolderWatch | None = None
    """If it is set, there are no times, and `cron` is empty."""
    revision: int = 0
    """It grows with each update of the code."""


class RunRecord(Struct, tag=69):
    """The index entry of a run. Times are wall-clock seconds since 1970, and None if they are still unknown."""

    run: RunId
    name: str
    """Workflow name, or dag run name such as `main_dag:1`."""
    workflow: str
    queue: str
    parent: RunId | None = None
    """The workflow run of a dag run; None for a workflow run."""
    state: State = State.QUEUED
    reason: str = ""
    stop: Stop = Stop.NONE
    stop_reason: str = ""
    owner: NodeId | None = None
    """The node with the last claim; None before the first one."""
    epoch: int = 0
    created_at: float = 0.0
    started_at: float | None = None
    ended_at: float | None = None
    arguments: dict[str, object] = field(default_factory=dict)
    total: int = 0
    """The number of tasks of a dag run, or of all dag runs of a workflow run so far."""
    done: int = 0
    """The number of tasks that are done (`core/run/counts.py`)."""
    data: Value | None = None
    """The MultiTaskData for the first tasks of a dag run; None: each starts with an empty one."""
    retry_of: RunId | None = None
    """The workflow run that this one retries; None: it is not a retry."""
    reused: int = 0
    """The number of tasks that keep their results from that run."""
    start_at: float | None = None
    """No node claims it before this time; None: it may start at once."""
    schedule: Schedule | None = None
    """Set only if this is a schedule, not a run."""
    scheduled_by: RunId | None = None
    """The schedule that has started it, for the time `start_at`; None: it was submitted."""
    part_of: RunId | None = None
    """The run of flows that it belongs to; None: it is independent."""
    has_parts: bool = False
    """Whether it is a run of flows, which starts other runs."""
    snapshot: str = ""
    """The snapshot that its code imports from (`core/upkeep/code.py`); empty: none."""
    source: str = ""
    """The path of the script that it was submitted from; empty: it was not from a script."""
    paused_at: float | None = None
    """Since when no task of this workflow run may start (`PauseRun`); None: it is not paused."""
    trace: str = ""
    """The span in which the workflow run was submitted, as W3C's `traceparent` (`core/spans.py`); empty: none."""
    keep_going: bool = False
    """Whether a failure blocks only the tasks behind it."""
    foreground: str = ""
    """The id of the command whose private node runs it (`session/history/`); empty: the mesh runs it."""
    user: str = ""
    """Who has submitted or retried the run, or added its schedule, as `account@host`; empty: unknown."""
    stopped_by: str = ""
    """The user who has asked for `stop`; empty: unknown, or no user."""
    paused_by: str = ""
    """The user who has set `paused_at`."""
    _facts: RecordedFacts | None = None
    """With `reason`, the outcome (`outcome_adapter.read_outcome`)."""
    _stop_facts: RecordedFacts | None = None
    """With `stop_reason`, why a dag run must end early (`outcome_adapter.read_stop`)."""
    folders: tuple[str, ...] = ()
    """The folder in which the workflow run was submitted, and that of its script if it is another one
    (`session/runs/project_runs.py`); empty: an earlier version has stored the run."""


class Claimed(Struct, tag=60):
    """`node` manages this run from now on. It writes all entries until the next claim."""

    node: NodeId
    epoch: int


class TasksQueued(Struct, tag=71):
    """These tasks may run now and wait for a slot."""

    tasks: tuple[int, ...]


class TaskStarted(Struct, tag=61):
    """An attempt was sent to `node`. This is logged before the sending for `at_most_once` tasks, otherwise after it."""

    task: int
    attempt: int
    epoch: int
    node: NodeId


Links = dict[str, tuple[tuple[int, ...], ...]]
"""For some mapped parents of a mapped task: for each of its rows, the numbers of their instances that it waits for."""


RowInputs = dict[str, bytes]
"""The inputs of the rows of a mapped task, as columns by their names (`row_inputs.py`)."""


class Temporary(Struct, tag=87):
    """The temporary outputs of a step, by their declared names."""

    names: tuple[str, ...] = ()
    absent: tuple[str, ...] = ()
    """Those that its kept result lacks. For a probe: the inputs that are not there, and the folders above them."""
    digest: str = ""
    """Of the contents of all its outputs."""


class TaskEnded(Struct, tag=62):
    """The outcome of an attempt, or the end of a task that never ran (`attempt` 0: skipped or stopped earlier)."""

    task: int
    attempt: int
    state: State
    value: Value = Value()
    limit: tuple[str, ...] | None = None
    """Names of the successors that the task has selected; None: no restriction."""
    reason: str = ""
    started_at: float = 0.0
    ended_at: float = 0.0
    """Wall clock of the executing host."""
    node: str = ""
    """Name of the node that ran it."""
    retry: bool = False
    """Whether another attempt follows. In this case the task itself has not ended."""
    rows: tuple[Value, ...] | None = None
    """For a mapped task: the input of each instance. With this entry, the instances become tasks of the run, in this
    order after all others. None: no tasks are added."""
    usage: Usage | None = None
    """None: it was not measured."""
    follows: bool = False
    """Whether the rows lack the elements of the parents in `TaskSpec.follows`. Then each instance gets the results of
    the instances with its number, and waits only for these."""
    new_rows: tuple[Value, ...] | None = None
    """For a mapped task whose rows were lost: those that replace them."""
    dependencies: bytes = b""
    """What the attempt has used and changed (`dependencies.py`)."""
    labels: str = ""
    """A line for each of the rows, which names it for people; empty: they have no labels."""
    needs: str = ""
    """With `rows`: a line for each, with what its functions say that it needs. With `retry`: the attempt has run out of
    memory, or a guest has cut it (LOST), and the next one needs this. Empty: nothing changes."""
    is_interrupted: bool = False
    """`Cause.INTERRUPTED` with `retry`, in logs without `facts`."""
    is_excused: bool = False
    """With `retry`: the task is not to blame, so this counts neither among its retries nor among its losses."""
    error: bytes = b""
    """As in `Finished`, without `retry`."""
    links: Links | None = None
    """With `rows`, in place of `follows`. With `retry`: the split must wait for all instances of its parents."""
    temporary: Temporary | None = None
    inputs: RowInputs | None = None
    """With `rows`. None: only their labels are known."""
    facts: OutcomeFacts | None = None
    """With `reason`, the outcome. Use `read_outcome` and `with_outcome` of `outcome_adapter.py`."""


class PackStarted(Struct, tag=74):
    """Attempts at these tasks were sent to `node` as one pack. Each is a TaskStarted."""

    tasks: tuple[int, ...]
    attempt: int
    epoch: int
    node: NodeId


class PackEnded(Struct, tag=75):
    """These tasks of a pack completed; each is a TaskEnded. The last three fields are columns of the same length."""

    tasks: tuple[int, ...]
    attempt: int
    node: str
    values: tuple[bytes, ...]
    started_at: tuple[float, ...]
    ended_at: tuple[float, ...]


class ValuesLost(Struct, tag=73):
    """The results of these tasks were lost with their nodes and are needed, so the tasks run again."""

    tasks: tuple[int, ...]
    is_remade: bool = False
    """Only their temporary outputs are gone, so their receipts do not count."""
    reader: int | None = None
    """The task that waits for these files."""
    changed: int | None = None
    """The results are not lost, but outdated: this task before them has made its temporary outputs differently."""


class TaskCalled(Struct, tag=190):
    """A running task has made a call. With this entry, the tasks of the call become tasks of the run, in their order
    after all others."""

    caller: int
    key: str
    """A digest of the code and the arguments, and the count among equal calls. All attempts share it."""
    site: str
    """The same without the code."""
    spec: bytes
    """The encoded `DagSpec` of the call."""
    payloads: dict[str, bytes]
    arguments: dict[str, int]
    """For each placeholder among the tasks of `spec`, the task of the run that it stands for."""
    names: tuple[str, ...]
    """The names of the other tasks in the run."""
    label: str = ""
    """The arguments, for people."""
    is_cleanup: bool = False
    """Whether its tasks run after a stop, and after the end of their caller."""
    kept_wait: ValueWait | None = None
    """For `wait_for` in a retry: the answered wait of the earlier run, so that the task does not wait."""
    lent: str = ""
    """The named resources of its callers, which its tasks borrow (`resources.py`)."""
    facts: CallFacts | None = None


class StopAsked(Struct, tag=63):
    """The run was asked to end early; with `Stop.NONE`, it goes on, and only its final state is set."""

    stop: Stop
    state: State
    """The final state of the run: stopped, aborted, failed or cancelled."""
    reason: str
    by: str = ""
    facts: OutcomeFacts | None = None


class DagStarted(Struct, tag=64):
    """A new dag run exists. This is logged before any node is told. `key` identifies the request. If it is repeated (by
    a task that runs again, or after a lost answer), this dag run is found, and no other one starts."""

    name: str
    """Dag run name, for example `sub_dag:3`."""
    dag: str
    key: str
    data: Value | None = None
    """The MultiTaskData for its first tasks; None: each starts with an empty one."""
    dependencies: bytes = b""
    """What the task had used and changed since its previous request (`dependencies.py`)."""
    may_repeat: bool = False
    """Whether it may repeat the work of another dag run: an earlier attempt of the task has started this dag with other
    data, or the task belongs to a dag run that may repeat work."""


class DagRefused(Struct, tag=72):
    """A task requested a dag run while the run was stopping, so none was started. The task may have completed, but not
    with all of its work, so a retry runs it again."""

    dag: str
    key: str


class DagEnded(Struct, tag=65):
    """A dag run of this workflow run has ended."""

    name: str
    state: State
    reason: str = ""
    total: int = 0
    done: int = 0
    facts: OutcomeFacts | None = None


class RunEnded(Struct, tag=66):
    """The last entry of a log."""

    state: State
    reason: str = ""
    facts: OutcomeFacts | None = None


class Noted(Struct, tag=67):
    """A message for the user, for example about an unknown name in `limit`. It is also the stored form of the typed
    entries of `noted_adapter.py`, which alone uses the fields after `task`."""

    text: str
    task: int | None = None
    note: Note | None = None
    wait: ValueWait | None = None
    sent: SentValue | None = None
    call_event: str = ""
    suspension: Suspension | None = None
    cancelled_at: float = 0.0
    ending: OutcomeFacts | None = None
    is_afresh: bool = False
    timeout_at: float | None = None
    hold: ResourceHold | None = None


SingleEntry = (
    Claimed
    | TasksQueued
    | TaskStarted
    | TaskEnded
    | TaskCalled
    | ValuesLost
    | StopAsked
    | DagStarted
    | DagRefused
    | DagEnded
    | RunEnded
    | Noted
)

Entry = SingleEntry | PackStarted | PackEnded
"""An entry of a log. `packs.expand_packs` replaces the last two by entries for single tasks."""


class Batch(Struct, tag=68):
    """The entries that one append writes at `(run, seq)`. `token` is unique for each append, so that a writer can
    recognize its own entry after a lost answer. `at` is the wall-clock time of the writer, set by the shell."""

    run: RunId
    seq: int
    token: str
    entries: tuple[Entry, ...]
    at: float = 0.0

    def __post_init__(self) -> None:
        untag(self, "entries")
