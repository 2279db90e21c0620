"""A chaos experiment in rounds: it submits runs, applies a fault while they run, and waits until all have ended.

The hosts: one has the store and one submits runs and serves their folder; two manage runs, and two run tasks. So the
effect of a fault is always known.
"""

import shutil
import time
import traceback
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from meshflow.config.config import Config
from meshflow.errors import MeshflowError, StoreUnavailable
from meshflow.ids import NodeId, RunId
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import ListNodes, ListRuns, RemoveRun, Sweep, Swept
from meshflow.session.connection.connect import open_mesh
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.store.base import Store
from meshflow.store.sqlite import SqliteStore
from meshflow.testing.chaos import evidence
from meshflow.testing.chaos.faults import ActiveFault, apply
from meshflow.testing.chaos.history import (
    Applied,
    BrokenOff,
    Completed,
    Event,
    FilesRead,
    Found,
    Healed,
    Proved,
    Started,
    Submitted,
    write,
)
from meshflow.testing.chaos.hosts import DISK_BYTES, Host, Hosts
from meshflow.testing.chaos.plans import CALLS, PROJECT, SERVED, plan_of, raw_content
from meshflow.testing.chaos.schedule import Fault, Round, Victim
from meshflow.testing.chaos.steps import with_retries
from meshflow.testing.chaos.submitter import Submitter

HISTORY = "history.jsonl"

RECOVERY_S = 90.0
"""The time from the end of a fault until all runs must have ended."""

POLL_S = 0.2

_OWNERS, _WORKERS = ("owner1", "owner2"), ("worker1", "worker2")
SUBMITTER = "submitter"

_SEEDS = 1_000_000
"""The number of possible arguments of a run."""

_TIMEOUT_S = 3.0
"""The time for which the experiment's own client waits for a node before it asks the next."""

_LOG_DELAY_ROUNDS = 2

_TRANSIENT_ERRORS = (StoreUnavailable, NoMesh)
"""The possible errors of the mesh for some time after a fault."""


def run_experiment(
    folder: Path,
    rounds: Iterable[Round],
    *,
    in_sandbox: bool,
    report: Callable[[str], None],
    kind: "type[Experiment] | None" = None,
) -> list[Event]:
    """Run an experiment with these rounds, and return its history, which is also written to `folder`. If an experiment
    cannot continue, its history has a `BrokenOff`. `report` gets a line for each round. `kind` is a subclass of
    `Experiment`; None: that class itself."""
    history: list[Event] = []
    experiment: Experiment | None = None
    number, what = 0, "begin"
    try:
        with (experiment := (kind or Experiment)(folder, history, in_sandbox=in_sandbox)):
            for round_ in rounds:
                number, what = round_.number, f"run round {round_.number} to its end"
                report(experiment.run_experiment(round_))
            number, what = number + 1, "read the logs of its last rounds"
            experiment.finish()
    except Exception as problem:
        # After any error, the history until now is checked. An unexpected error is reported completely.
        detail = str(problem) if isinstance(problem, MeshflowError) else traceback.format_exc()
        unread = experiment.unread if experiment else ()
        history.append(BrokenOff(time.monotonic(), number, f"the experiment could not {what}: {detail}", unread))
    finally:
        history += evidence.notes(folder)
        write(folder / HISTORY, history)
    return history


class Experiment:
    """A mesh, and the faults in it. Use it in a `with` block; `folder` gets the logs of all nodes."""

    _PLAN: tuple[tuple[str, tuple[str, ...], int], ...] = (
        ("store", ("store",), 1),
        (SUBMITTER, (SUBMITTER,), 1),
        *((name, ("workflow", "dag"), 1) for name in _OWNERS),
        *((name, ("task",), 2) for name in _WORKERS),
    )
    """Names, queues and slots of the hosts. No run or task uses the queues of the first two."""

    _DISK_BYTES = DISK_BYTES
    _HAS_REAL_DISKS = False

    def __init__(self, folder: Path, history: list[Event], *, in_sandbox: bool) -> None:
        """All events are added to `history`.

        Raises:
            ChaosFailed: such hosts are impossible here.
        """
        self._folder = folder
        self._hosts = Hosts(
            folder, self._PLAN, in_sandbox=in_sandbox, disk_bytes=self._DISK_BYTES, has_real_disks=self._HAS_REAL_DISKS
        )
        self._history = history
        self._mark = 0
        self._unread_rounds: deque[tuple[RunId, ...]] = deque()
        """The runs of the last rounds, whose logs have not been read yet."""
        self._abandoned: dict[RunId, None] = {}
        """Runs that have not ended in time. The experiment does not wait for them again."""
        self._submitter = Submitter(self._hosts.all[SUBMITTER], self._hosts.nodes, folder / "client.log", self._history)
        self._cleanup = ExitStack()

    def __enter__(self) -> "Experiment":
        with ExitStack() as cleanup:
            cleanup.enter_context(self._hosts)
            cleanup.callback(self._submitter.kill)
            self._submitter.start()
            self._store = self._open_store(cleanup)
            cleanup.callback(self._store.close)
            self._mesh = self._open_mesh()
            cleanup.callback(lambda: self._mesh.close())
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self._cleanup.close()

    def run_experiment(self, round_: Round) -> str:
        """Run one round. Returns a line about it.

        Raises:
            ChaosFailed: the experiment cannot continue.
        """
        first = self._mark + 1
        line = self._play(round_)
        self._observe(range(first, self._mark + 1))
        return f"round {round_.number}: {line}"

    def _play(self, round_: Round) -> str:
        self._submit(round_, (CALLS, SERVED, *round_.before))
        time.sleep(round_.lead_s)
        victims = self._victims(round_)
        fault = self._apply(round_, victims)
        try:
            time.sleep(round_.hold_s / 3)
            self._submit(round_, round_.during)
            time.sleep(round_.hold_s * 2 / 3)
            self._history.append(Proved(time.monotonic(), round_.number, *fault.prove()))
        finally:
            fault.heal()
        self._history.append(Healed(time.monotonic(), round_.number))
        waited_s = self._await_end()
        what = f"{round_.fault.value} of {', '.join(fault.nodes) or 'nobody'} for {round_.hold_s:.1f} s"
        return f"{what}; all had ended {waited_s:.1f} s later"

    @property
    def unread(self) -> tuple[str, ...]:
        """The runs whose logs have not been read yet."""
        return tuple(run for runs in self._unread_rounds for run in runs)

    def finish(self) -> None:
        """Read the remaining logs after the last round."""
        while self._unread_rounds:
            self._read_logs()

    def _open_store(self, cleanup: ExitStack) -> Store:
        return SqliteStore(self._hosts.store.store_path)

    def _reconnect(self) -> None:
        """Give the clients the present addresses of the hosts."""
        self._submitter.kill()
        self._submitter.start()
        self._mesh.close()
        self._mesh = self._open_mesh()

    def _open_mesh(self) -> Mesh:
        config = Config()
        key_file, addresses = str(self._hosts.key_file), [host.address for host in self._hosts.nodes]
        config.load_from_dict({"mesh": {"join": addresses, "key_file": key_file, "timeout_s": _TIMEOUT_S}})
        return open_mesh(config.settings, environ=self._hosts.all[SUBMITTER].environment)

    # --- the parts of a round ---

    def _submit(self, round_: Round, kinds: Iterable[str]) -> None:
        for kind in kinds:
            self._mark += 1
            seed = (round_.choice + self._mark) % _SEEDS
            if kind == SERVED:
                self._folder_of(self._mark).mkdir(parents=True)
                (self._folder_of(self._mark) / "raw").write_bytes(raw_content(seed))
            at = time.monotonic()
            self._history.append(Submitted(at, self._mark, round_.number, kind, plan_of(kind, seed)))
            self._submitter.submit(self._mark, kind, seed)

    def _folder_of(self, mark: int) -> Path:
        return self._hosts.all[SUBMITTER].host.home / PROJECT / str(mark)

    def _victims(self, round_: Round) -> list[Host]:
        hosts = self._hosts.all
        match round_.victim:
            case Victim.ALL:
                return list(hosts.values())
            case Victim.STORE:
                return [self._hosts.store]
            case Victim.SUBMITTER:
                return [hosts[SUBMITTER]]
            case Victim.OWNER:
                return [hosts[_most_frequent(self._owners(), _OWNERS, round_.choice)]]
            case Victim.WORKER:
                return [hosts[_most_frequent(self._busy(), _WORKERS, round_.choice)]]
            case Victim.PRIMARY | Victim.SECONDARY | Victim.MEMBER:
                raise AssertionError("this is a victim among three equal hosts")

    def _owners(self) -> list[str]:
        """For each open run, the name of the node that manages it."""
        names = with_retries(partial(evidence.names_of_nodes, self._store))
        return [names.get(record.owner or NodeId(""), "") for record in with_retries(self._open)]

    def _busy(self) -> list[str]:
        """For each running task, the name of its node."""
        running: dict[str, str] = {}
        for note in evidence.notes(self._folder):
            if isinstance(note, Started):
                running[note.execution] = note.node
            elif isinstance(note, Completed):
                running.pop(note.execution, None)
        return list(running.values())

    def _apply(self, round_: Round, victims: list[Host]) -> ActiveFault:
        if round_.fault is Fault.KILL and round_.victim is Victim.SUBMITTER:
            self._submitter.kill()
            self._submitter.start()  # It waits for a node, and then accepts the next submissions.
        at = time.monotonic()
        fault = apply(round_.fault, victims, round_.choice, lambda: self._store.perform([ListNodes()]))
        self._history.append(Applied(at, round_.number, round_.fault.value, round_.victim.value, fault.nodes))
        return fault

    def _await_end(self) -> float:
        """Wait until the result of every submission is known and no run is open. Returns the time for this, in
        seconds."""
        began = time.monotonic()
        if not self._has_ended_within(RECOVERY_S):
            self._abandoned.update(dict.fromkeys(with_retries(self._open_runs)))
        return time.monotonic() - began

    def _has_ended_within(self, limit_s: float) -> bool:
        until = time.monotonic() + limit_s
        while time.monotonic() < until:
            with suppress(StoreUnavailable):
                if self._submitter.is_idle() and not self._open_runs():
                    return True
            time.sleep(POLL_S)
        return False

    def _open_runs(self) -> list[RunId]:
        return [record.run for record in self._open() if record.run not in self._abandoned]

    def _open(self) -> tuple[RunRecord, ...]:
        (found,) = self._store.perform([ListRuns(is_open=True)])
        assert isinstance(found, tuple)
        return found

    def _observe(self, marks: range) -> None:
        """Check the runs of a round in the store and through the mesh. Their logs are read some rounds later, so that
        they include late entries; then the runs are removed, with ten megabytes each."""
        every = with_retries(partial(evidence.marks, self._store))
        found = {mark: run for mark, run in every.items() if mark in marks}
        for mark, run in found.items():
            self._history.append(Found(mark, run))
            self._history.append(with_retries(partial(evidence.observe, self._store, run, "file")))
            self._history.append(with_retries(partial(evidence.observe, self._mesh, run, "mesh"), _TRANSIENT_ERRORS))
            folder = self._folder_of(mark)
            if folder.exists():
                self._history.append(FilesRead(run, evidence.digests(folder), self._hosts.in_sandbox))
                shutil.rmtree(folder)
        self._unread_rounds.append(tuple(found.values()))
        if len(self._unread_rounds) > _LOG_DELAY_ROUNDS:
            self._read_logs()

    def _read_logs(self) -> None:
        """Read the logs of the oldest remaining round."""
        for run in self._unread_rounds[0]:
            self._history += with_retries(partial(evidence.logs_of, self._store, run))
            self._history.append(with_retries(partial(evidence.observe, self._store, run, "file")))
            self._history.append(with_retries(partial(evidence.stored, self._store, run)))
            with_retries(partial(self._store.perform, [RemoveRun(run)]))
        self._unread_rounds.popleft()
        is_swept = False
        while not is_swept:
            (swept,) = with_retries(partial(self._store.perform, [Sweep()]))
            assert isinstance(swept, Swept)
            is_swept = swept.is_done


def _most_frequent(found: Iterable[str], among: tuple[str, ...], choice: int) -> str:
    """The most frequent of these names; if there are several, `choice` selects one."""
    counts = Counter(name for name in found if name in among)
    best = max(counts.values(), default=0)
    several = [name for name in among if counts[name] == best]
    return several[choice % len(several)]
