"""Messages between clients and nodes. Nodes send some of them to each other too. Part of `messages.py`."""

from enum import Enum
from typing import NamedTuple

from meshflow.ids import NodeId, RunId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.inbox import FoundWait
from meshflow.protocol.member import Member
from meshflow.protocol.records import Batch
from meshflow.protocol.replicas import Replica
from meshflow.protocol.requests import Answer, Request, WriteOutput
from meshflow.protocol.structs import Struct, field, untag
from meshflow.protocol.waits import Waits


class StoreAsk(Struct, tag=19):
    """Perform these requests in your store. Sent by clients, and by nodes without direct access to the store."""

    number: int
    requests: tuple[Request, ...]
    is_borrowed: bool = False
    """Whether the sender is a node without a store of its own. Another such node refuses the request, so that they do
    not send it in circles."""
    mesh: str = ""
    """The name of the sender's mesh. Nodes of other meshes refuse the request. Empty: any mesh."""
    takes_streams: bool = False
    """Whether large answers may come as streams (`network/large_messages.py`)."""

    def __post_init__(self) -> None:
        untag(self, "requests")

    def refusal_reason(self, me: Member) -> str:
        """The reason why this node refuses the request; empty if it accepts it."""
        if me.is_foreign_to(self.mesh):
            return f"it is of mesh {me.mesh!r}, and this one of mesh {self.mesh!r}; two names are two meshes (--mesh)"
        return "it has no store of its own" if self.is_borrowed and not me.has_store else ""


class StoreFailure(Enum):
    """Why a node has no answers from its store."""

    OTHER = "other"
    NO_PRIMARY = "no_primary"
    TOO_LARGE = "too_large"
    """The answers do not fit into a message."""

    @classmethod
    def _missing_(cls, value: object) -> "StoreFailure":
        return cls.OTHER


class StoreAnswers(Struct, tag=20):
    """The answers, in order; `error` is not empty if the store did not answer."""

    number: int
    answers: tuple[Answer, ...]
    error: str = ""
    failure: StoreFailure | None = None
    """The kind of the `error`. Use `outcome_adapter.read_store_failure`, because version 0.4.0 does not send it."""


class Watch(Struct, tag=21):
    """Send me the log entries and output of this workflow run (empty: of all runs) for the next `seconds`. If a client
    sends this to a node, the node sends it to the whole mesh."""

    run: RunId
    seconds: float
    with_tasks: bool = True
    """Whether to send also the logs of dag runs and the output of tasks. Without them, watching a large run takes no
    more effort than watching a small one."""


class PendingResult(Struct):
    """A large result that is being saved in the store. Its attempt may still be lost or superseded."""

    run: RunId
    """The dag run."""
    key: str
    size_bytes: int
    node: NodeId
    """The node that saves the result, and from which clients can download the result meanwhile."""
    host: str
    """The host name of that node."""
    producer: NodeId


class Watched(Struct, tag=22):
    """News for a watching client: a batch of the log, or output of a task. Missing parts can be read from the store."""

    batch: Batch | None
    output: tuple[WriteOutput, ...] = ()
    pending: PendingResult | None = None


class AskStatus(Struct, tag=23):
    """Send me your current state. Answered by NodeStatus."""

    number: int
    with_demand: bool = False
    paused_run: RunId | None = None
    """Before you answer, read the record of this workflow run, and obey its pause."""
    reloads_limits: bool = False
    """Before you answer, read the limits of the mesh."""


class AskWait(Struct, tag=213):
    """Which wait of this dag run would get a value with this name, ID and key? Answered by WaitAnswer."""

    number: int
    run: RunId
    name: str
    id: str = ""
    key: str = ""


class WaitAnswer(Struct, tag=214):
    """What the owner knows after the first `inbox_count` values of the inbox."""

    number: int
    is_owner: bool = True
    found: FoundWait | None = None
    """The wait with the ID. Without an ID: the wait that has got the value with the key if the key was used, or else
    the oldest open wait with the name."""
    inbox_count: int = 0
    key_seq: int | None = None
    """The position of the value with the key."""


class AskVitals(Struct, tag=54):
    """Tell me what the process of this attempt does now. Answered by Vitals."""

    number: int
    attempt: Attempt


class Vitals(Struct, tag=55):
    """A task process, together with the processes below it."""

    number: int
    pid: int = 0
    """0: the attempt runs in none."""
    memory_bytes: int = 0
    cpus: float = 0.0
    programs: tuple[str, ...] = ()
    stack: str = ""


class OpenCalls(Struct, tag=78):
    """The calls of one function that a client has not got the results of."""

    run: RunId
    """What stands for the calls of this client in attempts."""
    function: str
    queue: str
    sent_count: int
    """The number of calls at nodes. Not all of them have begun."""
    waiting_count: int
    needs: str = ""
    needs_permanent_node: bool = False
    """Whether no node with a lifetime may run them, so that pools ignore them."""


class Hindrance(NamedTuple):
    """Something that a node has found wrong with another one, or with itself."""

    code: str
    """`deaf`, `mute`, `cut_off`, `cut_link` or `failing` (`views/hindrances.py`)."""
    node: str
    """The name of that node."""
    detail: str


class DiskSpace(Struct, tag=206):
    """A file system that a node writes to."""

    mount: str
    free_bytes: int
    total_bytes: int
    is_low: bool


class NodeStatus(Struct, tag=24):
    """The current state of a node, for users and tools."""

    number: int
    member: Member
    version: str
    running: tuple[tuple[Attempt, str, float], ...]
    """The attempts in task processes: the attempt, the name of its task, and its duration so far in seconds."""
    waiting: dict[str, int]
    """The number of jobs that wait at this owner, by queue."""
    owned: tuple[RunId, ...]
    members: tuple[Member, ...]
    done_count: int
    uptime_s: float
    refused_append_count: int = 0
    store_error: str = ""
    children: tuple[int, ...] = ()
    """Process ids of its task processes."""
    names: dict[str, str] = field(default_factory=dict)
    """The names of former nodes, by id."""
    wall_at: float = 0.0
    """The wall clock of the node when it sent this; 0: unknown."""
    is_behind: bool = False
    """Whether it sends no jobs of its runs, because it waits for the store to write a log."""
    calls: tuple[OpenCalls, ...] = ()
    """The calls of the clients that report to this node."""
    booked: tuple[tuple[Attempt, str, bool], ...] = ()
    """The attempts that have needs or wait for others: what each has (`resources.py`), and whether it waits and so
    lends its cpus."""
    replicas: tuple[Replica, ...] = ()
    """The replicas of the store, as the server that this node runs sees them."""
    replica_problem: str = ""
    """Why its host can keep no replica, or why the one that it has is of no use."""
    demand: tuple[tuple[str, str, int], ...] = ()
    """The jobs of `waiting` that a pool could run, as queue, needs and number; empty unless this was asked for."""
    refused: tuple[Member, ...] = ()
    """The outdated nodes that have lately tried to join."""
    builds: tuple[tuple[Attempt, str], ...] = ()
    """Those of `running` that wait for their environment, each with the name of this."""
    hindrances: tuple[Hindrance, ...] = ()
    waiting_for_permanent: dict[str, int] = field(default_factory=dict)
    """The part of `waiting` that no node with a lifetime may run."""
    waits: tuple[Waits, ...] = ()
    """Why the tasks of its dag runs wait."""
    folder_waits: tuple[tuple[Attempt, str], ...] = ()
    """Those of `running` that wait for the host that serves their folder, each with the folder and that host."""
    progress: tuple[tuple[Attempt, float, float], ...] = ()
    """Those of `running` that have called `context.progress`, each with done and total (0: unknown)."""
    disks: tuple[DiskSpace, ...] = ()
    lost: tuple[Member, ...] | None = None
    """The nodes that have died, and are neither back nor dismissed. None: this node keeps no such list."""
    held_elsewhere: tuple[tuple[str, str], ...] = ()
    """The names of limits and instruments that are in use outside of this mesh, each with its holder for people."""


class Loss(Struct, tag=207):
    """The unexpected death of a node."""

    member: Member
    siblings: tuple[NodeId, ...]
    """Similar nodes that were already running, and so do not replace the lost node."""
    version: int
    is_open: bool
    began_at: float
    successor: NodeId | None = None
    is_dismissed: bool = False

    @property
    def key(self) -> tuple[str, ...]:
        """Identifies the entry."""
        return (self.member.id,)


class Incident(Struct, tag=208):
    """A problem that people are notified of. The first five fields are those of `views.nodes.Problem`."""

    code: str
    subject: str
    place: str
    text: str
    fix: str
    version: int = 0
    is_open: bool = True
    began_at: float = 0.0

    @property
    def key(self) -> tuple[str, ...]:
        """Identifies the problem, whose text may change."""
        return self.code, self.subject, self.place


class HealthRecord(Struct, tag=209):
    """What the nodes remember of the mesh's problems (`core/mesh_health.py`)."""

    losses: tuple[Loss, ...] = ()
    incidents: tuple[Incident, ...] = ()
    members: tuple[Member, ...] = ()
    """Only in a node's own file: the nodes that were up."""


class Health(Struct, tag=205):
    """A node's record or symptoms, or a client's dismissal of lost nodes. All but symptoms are answered by Health."""

    number: int = 0
    record: HealthRecord | None = None
    symptoms: NodeStatus | None = None
    dismissed: tuple[NodeId, ...] = ()
    is_answer: bool = False


class RelayedNotice(Struct, tag=183):
    """Owner to node: report the end of this workflow run to your recipients. Repeated until NoticeAck."""

    run: RunId
    notice: bytes
    """As JSON."""


class NoticeAck(Struct, tag=184):
    """The answer to RelayedNotice."""

    run: RunId


class Drain(Struct, tag=25):
    """Finish or return your jobs, then leave (`meshflow stop NODE`). Answered by Draining."""

    number: int


class Draining(Struct, tag=26):
    """The answer to Drain: the node has accepted the request."""

    number: int
