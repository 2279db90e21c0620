"""The state of a workflow run, computed from its log: its dag runs, the requests of its tasks, and how the run has
ended.

Invariants:
1. The state follows from the blueprint and the log entries alone.
2. The key of a request identifies it permanently. If the log already contains the key of a `start_dag`, the answer is
   the dag run that was started then. So a task that runs again starts nothing twice (`dag_requests.py`).
3. Dag runs are named `<dag>:<n>`, where n counts the runs of this dag from 1, in the order of the log.
4. The run ends when no dag run is open. After a stop no dag run is started. With `keep_going`, a failed dag run stops
   nothing: its `StopAsked` only sets the final state, and tasks that wait for it fail.

Source: the behaviour of Lightflow 1.11, with one correction: in `join_dags()`, dags that only wait for each other do
not wait for ever.
"""

from collections.abc import Container, Iterable
from typing import assert_never

from meshflow.core.run.dag_requests import DagRequests
from meshflow.core.run.notes import merged
from meshflow.core.run.outcome import is_more_severe, run_ended
from meshflow.ids import dag_run_name
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.keys import run_of
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import PLAIN, Note, Outcome, Topic
from meshflow.protocol.records import (
    Claimed,
    DagEnded,
    DagRefused,
    DagStarted,
    Entry,
    Noted,
    PackEnded,
    PackStarted,
    RunEnded,
    State,
    Stop,
    StopAsked,
    TaskCalled,
    TaskEnded,
    TasksQueued,
    TaskStarted,
    Value,
    ValuesLost,
)
from meshflow.protocol.structs import replace


class WorkflowRun:
    """The state of one workflow run."""

    def __init__(self, spec: WorkflowSpec) -> None:
        self.spec = spec
        self.dags: dict[str, DagStarted] = {}
        """`{dag run name: how it was started}`, in the order of their start. When a dag run has ended, its data is
        removed."""
        self.ends: dict[str, DagEnded] = {}
        self.stop = Stop.NONE
        self.end_state = State.COMPLETED
        self.outcome = PLAIN
        """Why the run ends in `end_state`."""
        self._notes: tuple[Note, ...] = ()
        self.ended: State | None = None
        self._open: dict[str, None] = {}
        self._requests = DagRequests()
        self._counts: dict[str, int] = {}

    @property
    def open_dags(self) -> tuple[str, ...]:
        """Names of the dag runs that have not ended, in order of their start."""
        return tuple(self._open)

    def is_open(self, name: str) -> bool:
        """Whether there is a dag run of that name that has not ended."""
        return name in self._open

    @property
    def is_done(self) -> bool:
        """Whether no dag run is open, so that the run can be ended."""
        return not self._open

    def is_last(self, name: str) -> bool:
        """Whether this is the only open dag run, and no other one starts by itself after it."""
        return len(self._open) == 1 and name in self._open and self.dags[name].dag != self.spec.loader

    def clears_after(self, name: str) -> bool:
        """Whether the run completes, and its document is removed, when this dag run completes."""
        completes = self.is_last(name) and self.stop is Stop.NONE and self.end_state is State.COMPLETED
        return completes and self.spec.clear_data_store

    def final_entry(self) -> RunEnded:
        """The state and the outcome that the run has, or would have if it ended now."""
        return run_ended(self.end_state, self.outcome, self._notes)

    def queue_of(self, name: str) -> str:
        """The queue of the dag run `name`."""
        return self.spec.dag_queues[self.spec.dags.index(self.dags[name].dag)]

    def missing_autostart(self) -> tuple[DagStarted, ...]:
        """The dag runs that start automatically and are not in the log yet."""
        if self.stop is not Stop.NONE:
            return ()
        due = self.spec.autostart
        if loader := self.spec.loader:
            end = self.ends.get(f"{loader}:1")
            due = due if end is not None and end.state is State.COMPLETED else (loader,)
        wanted = [dag for dag in due if f"autostart/{dag}" not in self._requests.by_key]
        return tuple(DagStarted(f"{dag}:{self._counts.get(dag, 0) + 1}", dag, f"autostart/{dag}") for dag in wanted)

    def start_dag(self, dag: str, key: str, data: Value | None, position: int | None = None) -> DagStarted | str:
        """The dag run for a request with this key, or an error text. If an earlier request with the key has started
        one, it is returned again; a new one must be logged and applied. An empty text means that no more dag runs may
        start, because the run is stopping. For `position`, see `DagRequests.has_diverged`."""
        if name := self._requests.find(key, dag, data):
            return self.dags[name]
        if dag not in self.spec.dags:
            known = ", ".join(repr(name) for name in self.spec.dags)
            return f"no dag {dag!r} in workflow {self.spec.name!r}; it has {known}"
        if self.stop is not Stop.NONE:
            return ""
        parent = self.dags.get(dag_run_name(run_of(key)))
        may_repeat = self._requests.has_diverged(key, dag, position) or (parent is not None and parent.may_repeat)
        return DagStarted(f"{dag}:{self._counts.get(dag, 0) + 1}", dag, key, data, may_repeat=may_repeat)

    def is_joined(self, caller: str, names: tuple[str, ...] | None, idle: Container[str]) -> bool:
        """Whether a `join_dags(names)` of the dag run `caller` may return, because none of `names` is open. None means
        all dag runs except the caller and those in `idle`, whose tasks all wait in such a join themselves."""
        if names is not None:
            return not any(name in self._open for name in names)
        return all(name == caller or name in idle for name in self._open)

    def failed_of(self, names: Iterable[str] | None) -> str:
        """One of these dag runs (None: of all) that has failed without stopping the run; empty: there is none."""
        if self.stop is not Stop.NONE or self.end_state is not State.FAILED:
            return ""
        return next((end.name for end in self._ends_of(names) if end.state is State.FAILED), "")

    def is_cut_short(self, names: Iterable[str] | None) -> bool:
        """Whether the run is stopping, and one of these dag runs (None: of all) has ended without completing."""
        return self.stop is not Stop.NONE and any(end.state is not State.COMPLETED for end in self._ends_of(names))

    def _ends_of(self, names: Iterable[str] | None) -> Iterable[DagEnded]:
        return self.ends.values() if names is None else [self.ends[name] for name in names if name in self.ends]

    def apply(self, entry: Entry) -> None:
        """Apply one entry of the log. Entries of dag runs change nothing."""
        match entry:
            case DagStarted(name=name, dag=dag, key=key):
                if key not in self._requests.by_key:
                    self._counts[dag] = self._counts.get(dag, 0) + 1
                    self._requests.add(entry)
                    self.dags[name] = entry
                    self._open[name] = None
                    if entry.may_repeat:
                        self._notes = merged(self._notes, [Note(Topic.REPEATED_DAGS, repr(dag))])
            case DagEnded(name=name):
                if name in self._open:
                    del self._open[name]
                    self.ends[name], self._notes = entry, merged(self._notes, read_outcome(entry).notes)
                    # A run that starts a dag for each event may take days, so the data of each dag must not stay.
                    self.dags[name] = replace(self.dags[name], data=None)
            case StopAsked(stop=stop, state=state):
                self._ask_stop(stop, state, read_outcome(entry))
            case RunEnded(state=state):
                self.ended, self.end_state, self.outcome = state, state, read_outcome(entry)
            case Claimed() | Noted() | DagRefused() | TasksQueued() | TaskCalled() | ValuesLost():
                pass
            case TaskStarted() | TaskEnded() | PackStarted() | PackEnded():  # Only logs of dag runs have these.
                pass
            case _:
                assert_never(entry)

    def _ask_stop(self, stop: Stop, state: State, outcome: Outcome) -> None:
        if self.stop is not Stop.CANCEL and stop is not Stop.NONE:
            self.stop = stop
        if is_more_severe(state, self.end_state):
            self.end_state, self.outcome = state, outcome
