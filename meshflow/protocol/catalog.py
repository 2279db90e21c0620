"""What a store keeps besides runs, as typed entries: schedules, pools, registered flows, saved results, code and cache.

An entry is stored in the record of an ended run, and may have blobs and a document like one. Its parent is no run, but
names its kind. So no list of runs shows it, no node manages it, and the rules for old runs do not remove it. Only this
module knows which field of the record holds what. It makes requests and reads their answers, and sends nothing.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from meshflow.ids import NodeId, RunId, short_digest
from meshflow.protocol.fields import read_placeholder
from meshflow.protocol.limits import Limit, limit_of
from meshflow.protocol.permits import LEDGER, BlockedTask, CommandReport, Ledger
from meshflow.protocol.records import RunRecord, Schedule, State
from meshflow.protocol.requests import CreateRun, ListRuns, LoadRun, RemoveRun, UpdateRun
from meshflow.protocol.structs import msgspec, replace

if TYPE_CHECKING:
    from meshflow.protocol.pools import Pool

T = TypeVar("T")


class Entry(NamedTuple, Generic[T]):
    """One stored thing. Times are wall clock."""

    id: RunId
    name: str
    value: T
    created_at: float
    used_at: float
    epoch: int
    """The store refuses changes with a lower one."""
    is_active: bool


class Kind(NamedTuple, Generic[T]):
    """A kind of entries, with the places of their values in the record."""

    parent: RunId
    value_of: Callable[[RunRecord], T]
    fields_of: Callable[[T], Mapping[str, Any]] = lambda _: {}
    is_named: bool = True
    """Whether entries can be listed by their name."""

    def put(
        self,
        id: RunId,
        name: str,
        value: T,
        at: float,
        *,
        epoch: int = 0,
        blobs: Mapping[str, bytes] | None = None,
    ) -> CreateRun:
        """Creates an entry. The answer is not True if there is one with this id, which stays as it is."""
        workflow, fields = name if self.is_named else "", self.fields_of(value)
        record = RunRecord(id, name, workflow, "", self.parent, State.COMPLETED, epoch=epoch, **fields)
        return CreateRun(replace(record, created_at=at, ended_at=at), dict(blobs or {}))

    def all(self, name: str | None = None, limit: int | None = None) -> ListRuns:
        """Asks for the entries, from the newest."""
        return ListRuns(parent=self.parent, workflow=name, limit=limit)

    def read(self, answer: object) -> list[Entry[T]]:
        """The entries of this kind in the answer to `all` or `load`. Those that this version cannot read are left
        out."""
        found = []
        for each in answer if isinstance(answer, tuple) else (answer,):
            if not isinstance(each, RunRecord) or each.parent != self.parent:
                continue
            try:
                value = self.value_of(each)
            except (KeyError, ValueError, msgspec.DecodeError):
                continue
            used_at, is_active = each.ended_at or 0.0, each.state is State.COMPLETED
            found.append(Entry(each.run, each.name, value, each.created_at, used_at, each.epoch, is_active))
        return found


def load(id: RunId) -> LoadRun:
    """Asks for one entry."""
    return LoadRun(id)


def mark_used(id: RunId, at: float) -> UpdateRun:
    """Sets `used_at`. The answer tells whether the entry exists."""
    return UpdateRun(id, 0, ended_at=at)


def remove(id: RunId, if_used_at: float | None = None) -> RemoveRun:
    """Removes an entry; with `if_used_at`, only if this still is its `used_at`. The answer tells whether it was."""
    return RemoveRun(id, ended_at=if_used_at)


# --- kinds without a value: all is in their blobs, or in their document ---

SNAPSHOTS = Kind(RunId("code"), lambda _: None, is_named=False)
GENERATIONS = Kind(RunId("cac4e0000000000000000000"), lambda _: None, is_named=False)
CONTENTS = Kind(RunId("contents"), lambda _: None)
DEFINITIONS = Kind(RunId("definitions"), lambda _: None, is_named=False)
"""Each says that the first task of a scheduled run has stored the dags (`client/load_task.py`)."""


# --- saved results and registered flows ---

RESULTS = Kind[RunId](
    RunId("results"), lambda record: RunId(str(record.arguments["content"])), lambda id: {"arguments": {"content": id}}
)
"""The value is the id of one of `CONTENTS`."""


class FlowVersion(NamedTuple):
    """See `Registration` in `flows/registry.py`."""

    version: int
    content: str
    python: str
    is_composed: bool


def _flow_version(record: RunRecord) -> FlowVersion:
    fields: dict[str, Any] = record.arguments
    return FlowVersion(*(fields[name] for name in FlowVersion._fields))


FLOWS = Kind[FlowVersion](RunId("flows"), _flow_version, lambda version: {"arguments": version._asdict()})


def retire_flow(id: RunId) -> UpdateRun:
    """Makes a version inactive for good. Its id stays taken."""
    return UpdateRun(id, 0, state=State.SKIPPED)


# --- the history of foreground commands ---


class HistoryItem(NamedTuple):
    """What counts toward the bound of the history (`session/history/bound.py`)."""

    command: str
    run: RunId | None
    """None: the results that the command has cached."""
    size_bytes: int = 0
    """0: it was not measured."""


HISTORY = Kind[HistoryItem](
    RunId("history"),
    lambda record: HistoryItem(record.source, record.retry_of, record.total),
    lambda item: {"source": item.command, "retry_of": item.run, "total": item.size_bytes},
    is_named=False,
)


def note_size(id: RunId, size_bytes: int) -> UpdateRun:
    """Sets the size of an item of the history."""
    return UpdateRun(id, 0, total=size_bytes)


# --- pools: JSON in `reason`, because every store refuses to change this for an old epoch ---


def _pool(record: RunRecord) -> "Pool":
    from meshflow.protocol.pools import Pool  # Few meshes have pools.

    return msgspec.json.decode(record.reason, type=Pool)


POOLS = Kind["Pool"](RunId("pools"), _pool, lambda pool: {"reason": msgspec.json.encode(pool).decode()})


def change_pool(id: RunId, epoch: int, pool: "Pool | None" = None) -> UpdateRun:
    """Raises the epoch of a pool, and replaces its value, if one is given. The answer tells whether it did."""
    return UpdateRun(id, epoch) if pool is None else UpdateRun(id, epoch, **POOLS.fields_of(pool))


def pools_in(answer: object) -> list[Entry["Pool"]]:
    """As `POOLS.read`, but from the oldest, which is the order in which pools share the demand."""
    return sorted(POOLS.read(answer), key=lambda each: (each.created_at, each.id))


# --- limits of the mesh, and the ledger of their permits ---

LIMITS = Kind[Limit](RunId("limits"), lambda record: limit_of(record.reason), lambda limit: {"reason": limit.text})


def limit_id(name: str) -> RunId:
    """The id of the limit with this name."""
    return RunId(short_digest(f"limit/{name}".encode())[:24])


def set_limit(limit: Limit, at: float) -> tuple[CreateRun, UpdateRun]:
    """Creates or replaces a limit."""
    id = limit_id(limit.name)
    return LIMITS.put(id, limit.name, limit, at), UpdateRun(id, 0, **LIMITS.fields_of(limit))


class StoredLedger(NamedTuple):
    """The ledger, with the node that has claimed it last."""

    counter: str = ""
    ledger: Ledger = Ledger()


def _ledger(record: RunRecord) -> StoredLedger:
    ledger = msgspec.json.decode(record.reason, type=Ledger) if record.reason else Ledger()
    return StoredLedger(record.owner or "", ledger)


LEDGERS = Kind[StoredLedger](RunId("ledgers"), _ledger, is_named=False)


def claim_ledger(epoch: int, node: NodeId) -> tuple[CreateRun, UpdateRun, LoadRun]:
    """Raises the epoch of the ledger, unless it is higher, and then asks for the ledger."""
    return LEDGERS.put(LEDGER, "", StoredLedger(), 0.0), UpdateRun(LEDGER, epoch, owner=node), load(LEDGER)


def write_ledger(epoch: int, ledger: Ledger) -> UpdateRun:
    """Replaces the ledger. The answer tells whether the epoch was still valid."""
    return UpdateRun(LEDGER, epoch, reason=msgspec.json.encode(ledger).decode())


def _of_nodes(parent: str, kind: type[T]) -> Kind[T]:
    """A kind for `core/limits/node_entries.py`."""
    return Kind(
        RunId(parent),
        lambda record: msgspec.json.decode(record.reason, type=kind, dec_hook=read_placeholder),
        lambda value: {"reason": msgspec.json.encode(value).decode()},
        is_named=False,
    )


COMMAND_REPORTS = _of_nodes("permits", CommandReport)
BLOCKED_TASKS = _of_nodes("blocked", tuple[BlockedTask, ...])


# --- schedules and watches ---


class Recurring(NamedTuple):
    """When a schedule starts runs, and what the records of these have in common."""

    schedule: Schedule
    workflow: str
    queue: str
    arguments: dict[str, object]
    has_parts: bool
    snapshot: str
    source: str
    keep_going: bool
    user: str = ""
    folders: tuple[str, ...] = ()


def _recurring(record: RunRecord) -> Recurring:
    if record.schedule is None:
        raise ValueError("this is no schedule")
    return Recurring(*(getattr(record, name) for name in Recurring._fields))


SCHEDULES = Kind[Recurring](RunId("5c4ed01e0000000000000000"), _recurring)
"""`epoch` is the second up to which all times are done, and `used_at` the time of the last run."""


def as_schedule(record: RunRecord, schedule: Schedule) -> RunRecord:
    """What must be created in place of a run, for a schedule that starts such runs. Its times begin after
    `created_at`."""
    at = record.created_at
    return replace(
        record, parent=SCHEDULES.parent, state=State.COMPLETED, epoch=int(at), ended_at=at, schedule=schedule
    )


def switch_schedule(id: RunId, epoch: int, *, is_active: bool) -> UpdateRun:
    """Pauses or continues a schedule. The answer tells whether it did."""
    return UpdateRun(id, epoch, State.COMPLETED if is_active else State.STOPPED)


def run_record(schedule: Entry[Recurring], run: RunId, wall_at: float) -> RunRecord:
    """The record of a run that a schedule starts."""
    common = {name: value for name, value in schedule.value._asdict().items() if name != "schedule"}
    return RunRecord(run, schedule.name, created_at=wall_at, scheduled_by=schedule.id, **common)
