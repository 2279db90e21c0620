"""The messages and the stored state of the limits of the mesh (`docs/internals/limits.md`)."""

from typing import NamedTuple

from meshflow.ids import NodeId, RunId
from meshflow.protocol.member import Member
from meshflow.protocol.structs import Struct

USE_PERMIT = "use_permit"
"""The signal of a job under a rate of the mesh, right before its code runs. Its `settle_s` is as for `BEGIN`. The node
itself answers, with the seconds for which the job must still wait."""

LEDGER = RunId("1ed9e4000000000000000000")
"""The id of the catalog entry with the `Ledger`."""

POLL_S = 0.05
"""The pause between two reads of the store while `meshflow run` gets its permits from another node."""

Delays = tuple[tuple[int, float], ...]
"""The numbers of permits, each with the seconds before which its job must not begin."""

Places = tuple[tuple[str, int], ...]
"""The names of limits, each with a number of places. With 0 places, a job only counts for the rate."""


class Permit(Struct, tag=180):
    """The right of one job to run under its limits."""

    number: int
    places: Places
    reached_in_s: float | None = None
    """The time until the job has surely reached its service; None: this is not known yet."""


class PermitsWanted(Struct, tag=181):
    """Node to counter: these are all my permits. Those with lower numbers than `sequence` that are missing have
    ended."""

    sequence: int
    wanted: tuple[Permit, ...]
    held: tuple[Permit, ...]
    unused: tuple[int, ...] = ()
    """The ended permits that need not count for a rate."""


class PermitsGranted(Struct, tag=182):
    """Counter to node: these are all your permits, each with the seconds before which its job must not begin."""

    epoch: int
    permits: Delays


class Holder(Struct, tag=185):
    """A node with permits."""

    node: NodeId
    name: str
    host: str
    permits: tuple[Permit, ...]


class Ledger(Struct, tag=186):
    """What the next counter must know."""

    holders: tuple[Holder, ...] = ()
    tokens: tuple[tuple[str, float, int], ...] = ()
    """The used tokens: the name of a limit, the seconds until they are free at the latest, and their number."""
    commands: tuple[tuple[NodeId, Delays], ...] = ()
    """The holders that are nodes of `meshflow run`, each with what `PermitsGranted` would say."""
    host: str = ""
    written_at: float = 0.0
    """The wall clock of that host, which is the counter's; 0: unknown."""


class CommandReport(Struct, tag=187):
    """What the node of `meshflow run` stores for the counter."""

    host: str
    pid: int
    lock: str
    """The path of a file that is locked while the node lives."""
    permits: PermitsWanted

    def member(self, node: NodeId) -> Member:
        """The node as the counter knows it."""
        return Member(node, "", name=f"meshflow run (process {self.pid})", host=self.host)


# --- what owners store to find deadlocks ---


class Resource(NamedTuple):
    """Something that is counted."""

    title: str
    scope: str = ""
    """The host, dag run or lender that has the resource; empty: the mesh."""


class Use(NamedTuple):
    """The task with this name holds or needs an amount of a resource."""

    task: str
    resource: Resource
    amount: int
    capacity: int


class BlockedTask(Struct, tag=189):
    """A task of a dag that, with all tasks below it, does nothing until one of them gets resources."""

    run: RunId
    task: int
    progress: int
    """Changes with each attempt and each call of these tasks."""
    held: tuple[Use, ...]
    options: tuple[tuple[Use, ...], ...]
    """It goes on when all of any option is free."""
    is_caller: bool = True
    is_ending: bool = False
    created_at: float = 0.0
    """That of its dag run."""
