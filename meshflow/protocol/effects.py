"""All actions that the core can request. The shell, or the simulator, performs them in the order of the list."""

from meshflow.ids import NodeId, RunId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.events import Event
from meshflow.protocol.jobs import Job
from meshflow.protocol.messages import Message
from meshflow.protocol.records import Value
from meshflow.protocol.requests import Request
from meshflow.protocol.software import AskFit
from meshflow.protocol.structs import Struct


class Send(Struct):
    """Send `message` to the peer or client `to`, at most once, without waiting."""

    to: NodeId
    message: Message


class SendTo(Struct):
    """Send `message` to an address whose node is not known yet (a seed)."""

    address: str
    message: Message


class Ask(Struct):
    """Let the store perform `requests`. The shell passes the answers to `Node.answered(token, answers, now)`. Asks are
    performed in order, several in one group commit, and repeated until the store answers."""

    token: int
    requests: tuple[Request, ...]
    then: tuple[Request, ...] = ()
    """The requests that would come next. A store may perform them in the same commit, in order, as long as each Append
    and CreateRun so far was answered with True. Their answers follow the others."""


class Start(Struct):
    """Run the job in a task process as soon as a slot is free. The shell passes its reports to `Node.reported` and
    `task_signal`."""

    job: Job
    codes: dict[str, bytes]
    """`{digest: bytes}` of the job's payload."""


class Resize(Struct):
    """From now on, run this number of jobs at the same time. Running jobs continue."""

    slots: int


class Recall(Struct):
    """Take back those attempts that have not started. The shell passes them to `Node.reported`."""

    attempts: tuple[Attempt, ...]
    halts: bool = False
    """Whether running packs and chains also return their remaining tasks."""


class Kill(Struct):
    """End the attempt's process tree (SIGTERM, then SIGKILL after `grace_s`); it then ends as FAILED with `reason`."""

    attempt: Attempt
    reason: str
    grace_s: float
    is_abrupt: bool = False
    """Whether it gets SIGKILL at once, so that no `finally` runs."""


class NotifyStopping(Struct):
    """Tell the task process of this attempt that its dag run was asked to stop."""

    attempt: Attempt


class AnswerTask(Struct):
    """Answer the task's signal number `call` with a native value, or with an error text."""

    attempt: Attempt
    call: int
    result: object
    error: str = ""


class DropBlobs(Struct):
    """Delete these blobs on this node; empty: all blobs of the run. Missing ones are ignored."""

    run: RunId
    keys: tuple[str, ...]


class FetchBlobs(Struct):
    """Copy these values to this node when no job waits for others, if there is room. Nobody learns of a failure."""

    run: RunId
    values: tuple[Value, ...]


class SaveBlobs(Struct):
    """Save these blobs in the store under the same keys, and also keep them here. When all existing ones are saved, the
    shell calls `Node.inventory.kept(number)`."""

    run: RunId
    keys: tuple[str, ...]
    number: int


class Emit(Struct):
    """Log and count this event."""

    event: Event


class Forget(Struct):
    """Close all connections to this peer, because it is gone."""

    peer: NodeId


class Compare(Struct):
    """Find out how well this node fits, and send the answer."""

    to: NodeId
    question: AskFit


Effect = (
    Send
    | SendTo
    | Ask
    | Start
    | Resize
    | Recall
    | Kill
    | NotifyStopping
    | AnswerTask
    | DropBlobs
    | FetchBlobs
    | SaveBlobs
    | Emit
    | Forget
    | Compare
)
