"""The requests of this node to its store that are not answered yet. Each contains its purpose as a plain value, so that
the answer reaches the right machine."""

from meshflow.ids import NodeId, RunId
from meshflow.protocol.effects import Ask
from meshflow.protocol.requests import Request
from meshflow.protocol.structs import Struct


class Purpose(Struct):
    """What the answer to a request is needed for."""


class RunScan(Purpose):
    """Reads all open runs."""


class RecentRunScan(Purpose):
    """Reads the newest open runs."""


class RunLookup(Purpose):
    """Reads one run, because another node or a client has mentioned it."""

    run: RunId


class PauseCheck(Purpose):
    """Reads a run that a client has paused. The client then gets the status under its number."""

    to: NodeId
    number: int


class InboxRead(Purpose):
    """Reads the sent values, for the owner of this dag run in this epoch."""

    run: RunId
    epoch: int


class RunLoad(Purpose):
    """Reads the data with which a node can manage a run."""

    run: RunId


class RunClaim(Purpose):
    """The append that makes this node the owner."""

    run: RunId


class LogAppend(Purpose):
    """Writes a batch of a run's log, and further requests with it."""

    run: RunId


class DagCreation(Purpose):
    """Creates the record of a dag run that the log of `run` requires."""

    run: RunId
    name: str


class DagLookup(Purpose):
    """Reads the definition of a dag of the workflow run `run`, before a task may start this dag."""

    run: RunId
    dag: str


class RunClosure(Purpose):
    """Writes the final requests for a run whose log has ended."""

    run: RunId


class RecordRepair(Purpose):
    """Completes the record of a run whose log has ended, while its record has not."""

    run: RunId


class OwnerLookup(Purpose):
    """Reads the owner of a run for which this node has a message."""

    run: RunId


class RelayedRequest(Purpose):
    """Performs requests of a peer or client. The answer contains their number."""

    to: NodeId
    number: int


class RunAdmission(Purpose):
    """Creates a submitted run that this node should manage. The client gets the answer under its number."""

    to: NodeId
    number: int
    run: RunId


class NodeRegistration(Purpose):
    """Writes this node's own entry in the list of nodes in the store."""


class StoreCleanup(Purpose):
    """Performs one step of cleaning the store."""


class ScheduleScan(Purpose):
    """Reads all schedules."""


class OverlapCheck(Purpose):
    """Checks whether the last run of a schedule has ended."""

    schedule: RunId


class ScheduledCreation(Purpose):
    """Creates the next run of a schedule."""

    schedule: RunId
    run: RunId


class LimitScan(Purpose):
    """Reads the limits of the mesh. A client that has asked for this then gets the status under its number."""

    to: NodeId | None = None
    number: int = 0


class LedgerLookup(Purpose):
    """Reads the ledger of the permits, perhaps after claiming it."""


class LedgerWrite(Purpose):
    """Writes that ledger, for the counter of this epoch."""

    epoch: int


class ReportWrite(Purpose):
    """Stores the permits of `meshflow run`."""


class ReportScan(Purpose):
    """Reads the permits of all such commands, for the counter of this epoch."""

    epoch: int


class BlockedScan(Purpose):
    """Stores the blocked tasks of this owner, and reads those of all owners."""


class PendingAsks:
    """Creates tokens, and remembers the purpose of each."""

    def __init__(self) -> None:
        self._purposes: dict[int, Purpose] = {}
        self._counts: dict[Purpose, int] = {}
        self._last = 0

    def ask(self, purpose: Purpose, *requests: Request) -> Ask:
        """An Ask effect whose answer belongs to `purpose`."""
        self._last += 1
        self._purposes[self._last] = purpose
        self._counts[purpose] = self._counts.get(purpose, 0) + 1
        return Ask(self._last, requests)

    def take(self, token: int) -> Purpose | None:
        """The purpose of a token. It is returned only once. None: the answer has already come, or the request is
        unknown."""
        purpose = self._purposes.pop(token, None)
        if purpose is not None:
            left = self._counts.pop(purpose) - 1
            if left:
                self._counts[purpose] = left
        return purpose

    def is_pending(self, purpose: Purpose) -> bool:
        """Whether an answer for `purpose` is still awaited. Regular requests must check this first. Otherwise, they
        would be repeated again and again while the store does not answer."""
        return purpose in self._counts

    def purpose(self, token: int) -> Purpose | None:
        """The purpose of a token that is still in use."""
        return self._purposes.get(token)
