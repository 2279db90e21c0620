"""The messages between nodes, one immutable class for each. Frequent messages contain batches. PROTOCOL.md explains
each of them.

A message may be lost, duplicated, late, or from an earlier process at the same address. None of this may change
results. Messages contain durations, but no points in time, except wall-clock times for people to read.
"""

from meshflow.ids import NodeId, RunId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.blob_messages import AskBlob, BlobAt, BlobsDone, BlobsKept, BlobsNeeded, BlobsWanted
from meshflow.protocol.client_messages import (
    AskStatus,
    AskVitals,
    AskWait,
    Drain,
    Draining,
    Health,
    NodeStatus,
    NoticeAck,
    OpenCalls,
    RelayedNotice,
    StoreAnswers,
    StoreAsk,
    Vitals,
    WaitAnswer,
    Watch,
    Watched,
)
from meshflow.protocol.folders import AskFolder, FolderAnswer, OfferFolders
from meshflow.protocol.inspection_messages import AskInspection, Inspected
from meshflow.protocol.job_encoding import read_jobs
from meshflow.protocol.jobs import Job
from meshflow.protocol.key_messages import AskKeys, KeysHeld, UseKeys
from meshflow.protocol.keyspace_messages import AskToSave, KeyspaceMessage, Piece
from meshflow.protocol.member import Member, Status
from meshflow.protocol.needs import WaitingRun
from meshflow.protocol.outcomes import OutcomeFacts
from meshflow.protocol.permits import PermitsGranted, PermitsWanted
from meshflow.protocol.records import Links, RowInputs, State, TaskEnded, Temporary, Usage, Value
from meshflow.protocol.requests import WriteOutput
from meshflow.protocol.software import AskFit, FitAnswer
from meshflow.protocol.stream_messages import Segment, SegmentAck
from meshflow.protocol.structs import Struct, field, untag

# --- membership: who is here (membership.py, gossip.py) ---


class Verdict(Struct, tag=48):
    """The claim of other members about a member at one of its incarnations: it is suspect, dead, or has left."""

    id: NodeId
    incarnation: int
    status: Status
    accusers: tuple[NodeId, ...] = ()
    """For a suspect: the members that could not reach it, each with its own probe."""
    cut_off: tuple[NodeId, ...] = ()
    """The accusers whose connection to it has also broken."""


class News(Struct, tag=47):
    """News that is sent with other messages: `members` with their own records, and `verdicts` about others."""

    members: tuple[Member, ...] = ()
    verdicts: tuple[Verdict, ...] = ()


class Probe(Struct, tag=1):
    """Asks whether the receiver is alive. Answered by ProbeAck with the same seq."""

    seq: int
    news: News = News()


class ProbeAck(Struct, tag=2):
    """The answer to Probe."""

    seq: int
    news: News = News()


class ProbeRequest(Struct, tag=3):
    """Probe `target` for the sender. If the target answers, answer with ProbeAck and the seq of this request, otherwise
    with ProbeNack before `timeout_s`."""

    seq: int
    target: NodeId
    timeout_s: float
    news: News = News()


class ProbeNack(Struct, tag=4):
    """The sender is alive, but the target has not answered it (Lifeguard, LHA-Probe)."""

    seq: int
    is_cut_off: bool = False
    """Whether the sender's connection to the target has also broken."""


class Gossip(Struct, tag=5):
    """News about members, spread in the background."""

    news: News


class Sync(Struct, tag=6):
    """Compares views; joining is a Sync to a seed. Step 1 contains the sender's own record and digests. Step 2 answers
    with the members in the parts with different digests. Step 3 ends with the members that still differ."""

    step: int
    members: tuple[Member, ...]
    digests: tuple[int, ...] = ()
    """One number for each part of the sender's view; empty in step 3, and in all messages of step 2 except the last
    one."""


class Relayed(Struct, tag=38):
    """An encoded message from `origin` to `target`, which a third node passes on because their link is cut."""

    origin: NodeId
    target: NodeId
    data: bytes


class ConnectBack(Struct, tag=247):
    """Asks a gateway to connect to the sender's own addresses, which may have become reachable."""


MembershipMessage = Probe | ProbeAck | ProbeRequest | ProbeNack | Gossip | Sync


# --- work: owners hand out attempts, nodes pull them (dispatch.py, worker.py) ---


class Offer(Struct, tag=7):
    """Owner to nodes: jobs wait here. For each queue, their number is divided by the number of nodes that serve the
    queue, and rounded up. 0: no jobs wait any more."""

    queues: dict[str, int]
    is_caller: bool = False
    """Whether the sender is a client that offers its calls. Offers of other strangers are ignored."""
    priority: int = 0
    """The highest priority of these jobs."""
    users: dict[str, int] = field(default_factory=dict)
    """The same for the account of each user with such jobs; empty: no user is known."""


class Demand(Struct, tag=8):
    """Node to owner: you may have sent me `granted` jobs in total since we first met. This is a running total, so a
    lost or repeated Demand does no harm; a lower total takes credit back. `received` jobs have arrived."""

    granted: int
    received: int
    others_wait: bool = False
    """To a client: its leases on this node have slots for which others wait, so it should end them soon."""


class Want(Struct, tag=50):
    """Waiting jobs with the same needs."""

    needs: str
    count: int
    priority: int = 0
    precedence: int = 0
    """Above 0: they go before the plain jobs that wait at their owner; below 0: after them."""
    waited_s: float = 0.0
    """The time since a node has last booked one of them."""
    holds: bool = False
    """Whether the node should keep for one of them what becomes free."""
    place: int = 0
    """The number of other wants of the same run that go first, because their tasks have a longer way to its end."""
    user: str = ""
    """The account whose job is next; empty: unknown."""
    run_count: int = 0
    """For jobs that need GPUs, the number of their runs; 0: unknown."""
    runs: tuple[WaitingRun, ...] = ()
    """Those of these runs that have lately had GPUs of the node, and for which it may ask in `Booked`."""


class Wanted(Struct, tag=35):
    """Owner to node: of the jobs with needs that wait here, these fit you. It replaces the last such message, and is
    repeated while any wait."""

    wants: tuple[Want, ...]
    is_caller: bool = False
    """As in Offer."""


class Booked(Struct, tag=36):
    """Node to owner: I have set aside these needs, each for one job. Answered by Work, and by Wanted."""

    needs: tuple[str, ...]
    runs: tuple[RunId, ...] = ()
    """For each of the needs, the run whose process has the GPUs, so that its job should come; empty: any."""


class Work(Struct, tag=9):
    """Owner to node: run these jobs."""

    jobs: tuple[Job, ...]
    codes: dict[str, bytes]
    """`{digest: pickled code}` that the jobs need and that this owner has not sent to this node before."""
    backlog: int
    """The number of further jobs that wait here, for each node that could serve them, rounded up."""
    priority: int = 0
    """The highest priority of these further jobs."""
    users: dict[str, int] = field(default_factory=dict)
    """As in Offer. A client names its user only there."""

    def __post_init__(self) -> None:
        read_jobs(self)


class Forfeited(Struct, tag=51):
    """Owner to node: a long job takes your last slot, or would have to wait for one, so I give up my other credit."""

    count: int
    backlog: int
    """As in `Work`."""


class Finished(Struct, tag=40):
    """Report: an attempt has ended."""

    attempt: Attempt
    state: State
    """COMPLETED, STOPPED (the task raised StopTask), ABORTED (AbortWorkflow), FAILED, CANCELLED (by a Cancel), QUEUED
    (a probe has found no result, or a split needs all rows), or SKIPPED (its row was not asked for)."""
    value: Value
    limit: tuple[str, ...] | None
    reason: str
    started_at: float
    ended_at: float
    rows: tuple[Value, ...] | None = None
    """The input of each instance, after the lists of a mapped task were split. None: this is not a mapped task."""
    files: dict[str, int] = field(default_factory=dict)
    """The sizes of the files that the node had for the task, by the names in its declaration."""
    usage: Usage | None = None
    """None: it was not measured."""
    follows: bool = False
    """Whether the rows were made from inputs with a `count`."""
    dependencies: bytes = b""
    """What the attempt has used and changed (`dependencies.py`)."""
    labels: str = ""
    """A line for each of the rows, which names it for people; empty: they have no labels."""
    needs: str = ""
    """A line for each of the rows, with what its functions say that it needs; empty: there are no such functions."""
    is_out_of_memory: bool = False
    """Unused; it keeps its position."""
    kept: tuple[TaskEnded, ...] = ()
    """The ends of the instances whose receipts hold, each with the number of its row as its `task`."""
    is_unloadable: bool = False
    """Unused; it keeps its position."""
    length: int = 0
    """That of the list that it has returned, for pools; 0: unknown."""
    error: bytes = b""
    """What it has raised, pickled for the program that waits for the run; empty: this is not known."""
    links: Links | None = None
    temporary: Temporary | None = None
    inputs: RowInputs | None = None
    facts: OutcomeFacts | None = None
    """With `reason`, the outcome. Use `read_outcome` and `with_outcome` of `outcome_adapter.py`."""


class Completed(Struct, tag=49):
    """Report: these attempts of a pack completed, each with a small value, no limit, and no other information. The
    columns have the same length."""

    attempt: Attempt
    """The first attempt."""
    tasks: tuple[int, ...]
    """The tasks of all attempts, including the first one."""
    values: tuple[bytes, ...]
    started_at: tuple[float, ...]
    ended_at: tuple[float, ...]

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """All attempts."""
        return self.attempt.at(self.tasks)


class Output(Struct, tag=41):
    """Report: an attempt has printed something."""

    attempt: Attempt
    chunk: WriteOutput


class Returned(Struct, tag=42):
    """Report: an attempt was not started here and may run elsewhere (the node is draining, the grant was outdated, or
    code is missing). Also for the remaining calls of a batch in which one call takes long."""

    attempt: Attempt
    lacks_code: bool = False
    lacks: tuple[str, ...] = ()
    """The blobs among its inputs that no longer exist anywhere."""
    started_count: int = 0
    """If more than 0, the attempt continues with this number of calls. The others may run elsewhere."""


Report = Finished | Completed | Output | Returned


class Reports(Struct, tag=10):
    """Node to the owner of `run`: reports about its attempts. Their numbers begin at `first`, and rise for each run and
    node. Reports are sent again until they are acknowledged. All reports below `acknowledged` were acknowledged, or
    never existed. `granted` and `received` are as in Demand."""

    run: RunId
    first: int
    acknowledged: int
    reports: tuple[Report, ...]
    granted: int
    received: int

    def __post_init__(self) -> None:
        untag(self, "reports")


class ReportsAck(Struct, tag=11):
    """Owner to node: the log contains all reports of `run` with numbers below `upto`."""

    run: RunId
    upto: int
    calls: tuple[OpenCalls, ...] | None = None
    """From a client: its calls that have not ended, for the status of the node. None: this is not said here."""


COMPLETED_S = 1e9
"""The running time of an attempt that is ahead of every running one."""


class Holding(Struct, tag=12):
    """Node to owner: all attempts of your runs on this node (waiting, running, or ended and not acknowledged). Sent
    every second while there are any, and as the answer to Owned."""

    attempts: tuple[Attempt, ...]
    granted: int
    received: int
    answers: RunId | None = None
    """The run of the Owned message that this answers; None: this is not an answer."""
    stuck: tuple[tuple[Attempt, str], ...] = ()
    """Those that would end sooner on another host, each with the cause."""
    running_times: tuple[tuple[Attempt, float], ...] = ()
    """The seconds for which the long ones have run, without stops of the node; or `COMPLETED_S`."""


class Cancel(Struct, tag=13):
    """Owner to node: end these attempts. Their results are not needed if they are outdated."""

    attempts: tuple[Attempt, ...]
    are_lost: bool = False
    """Whether their jobs were lost on the way, and must not start if they still arrive. Nothing is ended."""


class Stopping(Struct, tag=14):
    """Owner to node: this dag run was asked to stop. Tell its tasks that listen for this."""

    run: RunId


# --- runs: who drives what (ownership.py, node.py) ---


class RunOpen(Struct, tag=15):
    """Read the record of this run now: it waits for an owner, was asked to stop, or is not managed by the sender, which
    you considered its owner."""

    run: RunId


class Owned(Struct, tag=16):
    """The sender manages `run` in `epoch`. Sent to all nodes after a take-over, and to a node that does not mention
    attempts that it has received. The node then sends its reports and signals to the sender, and answers Holding."""

    run: RunId
    epoch: int


class Signal(Struct, tag=17):
    """A request to the owner of `run`, from a task or from the owner of another run. `key` identifies the request
    forever: if it is repeated, it is answered again, but performed only once."""

    run: RunId
    key: str
    action: str
    """From tasks: `start_dag`, `join_dags`, `stop_dag`, `stop_workflow`, `is_dag_stopped`, `is_dag_completed`,
    `is_aborted`, `flush`, `begin`.
    From owners of dag runs to the owner of their workflow run: the same, and `dag_ended`."""
    arguments: dict[str, object]
    data: Value | None = None


class SignalAnswer(Struct, tag=18):
    """The answer to the signal with that key. `error` is empty, or the reason of the refusal."""

    key: str
    result: object
    error: str = ""


Message = (
    Probe
    | ProbeAck
    | ProbeRequest
    | ProbeNack
    | Gossip
    | Sync
    | Relayed
    | ConnectBack
    | Offer
    | Demand
    | Wanted
    | Booked
    | Work
    | Forfeited
    | Reports
    | ReportsAck
    | Holding
    | Cancel
    | Stopping
    | RunOpen
    | Owned
    | Signal
    | SignalAnswer
    | StoreAsk
    | StoreAnswers
    | Watch
    | Watched
    | AskStatus
    | NodeStatus
    | AskVitals
    | Vitals
    | Drain
    | Draining
    | Health
    | AskKeys
    | UseKeys
    | KeysHeld
    | AskInspection
    | Inspected
    | AskFolder
    | FolderAnswer
    | OfferFolders
    | BlobsDone
    | BlobsNeeded
    | BlobsWanted
    | BlobsKept
    | AskBlob
    | BlobAt
    | KeyspaceMessage
    | AskToSave
    | Piece
    | Segment
    | SegmentAck
    | AskFit
    | FitAnswer
    | PermitsWanted
    | PermitsGranted
    | RelayedNotice
    | NoticeAck
    | AskWait
    | WaitAnswer
)
