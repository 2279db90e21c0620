"""Events of a node, for its log, its metrics and the tests. The core does not log; it emits these events.

Events of runs are not here: they are the entries of a run's log (`records.py`).
"""

from meshflow.ids import NodeId, RunId
from meshflow.protocol.member import Member
from meshflow.protocol.outcomes import OutcomeFacts
from meshflow.protocol.structs import Struct


class MemberJoined(Struct):
    """A new member has joined, or a dead one is back."""

    member: Member


class StrangerRefused(Struct):
    """A node has the key of this mesh, but names another mesh. It does not become a member."""

    member: Member
    mesh: str
    """The name of its mesh."""


class OutdatedRefused(Struct):
    """A node is too old (`Member.is_outdated`). It does not become a member, and is told to leave."""

    member: Member


class MemberUpdated(Struct):
    """A living member has changed its record."""

    member: Member


class MemberSuspected(Struct):
    """A member did not answer. It can refute this until the suspicion times out."""

    member: Member


class MemberDied(Struct):
    """A member was declared dead. Its attempts are queued again, and other nodes claim its runs."""

    member: Member
    has_crashed: bool = False
    """Whether its host has closed its connections, or another node has its address. Otherwise it is only silent."""


class MemberLeft(Struct):
    """A member has left in an orderly way."""

    member: Member


class Refuted(Struct):
    """Other nodes suspected this node or declared it dead, and it has refuted this."""

    incarnation: int


class RunClaimed(Struct):
    """This node now manages the run."""

    run: RunId
    epoch: int
    is_takeover: bool


class RunLost(Struct):
    """Another node has taken over the run: an append of this node was refused, and it no longer manages the run."""

    run: RunId
    epoch: int


class RunFinished(Struct):
    """A run that this node managed has ended."""

    run: RunId
    state: str
    reason: str
    name: str = ""
    """The name of the workflow; empty for a dag run."""
    arguments: dict[str, object] | None = None
    """Those of a workflow run, for notices. They are not logged."""
    facts: OutcomeFacts | None = None
    """With `reason`, the outcome of a workflow run. They are not logged either."""


class JobRequeued(Struct):
    """An attempt was lost with its node or on the way. Its job is queued again, or has failed."""

    run: RunId
    task: str
    attempt: int
    node: NodeId
    reason: str


class ResultDiscarded(Struct):
    """A result arrived for an attempt that is not the current one (outdated or duplicate), and was not recorded."""

    run: RunId
    task: int
    attempt: int
    epoch: int
    sender: NodeId


class StoreProblem(Struct):
    """The store refused a valid request; `reason` is for a person."""

    reason: str


class StoreCleaned(Struct):
    """This node has removed old runs, or data without a run, from the store."""

    run_count: int
    row_count: int
    size_bytes: int


MembershipEvent = MemberJoined | MemberUpdated | MemberSuspected | MemberDied | MemberLeft | Refuted
Refusal = StrangerRefused | OutdatedRefused
RunEvent = RunClaimed | RunLost | RunFinished | JobRequeued | ResultDiscarded
Event = MembershipEvent | Refusal | RunEvent | StoreProblem | StoreCleaned
