"""Managing one workflow run: starting its dag runs, answering the requests of their tasks, and ending it when no dag
run is open.

Invariants:
1. A dag run is in this log before its record exists, and its record exists before any node is told about it.
2. A signal is answered after the log contains the change that it has caused.
3. A stop reaches every open dag run through its record, so it is not lost if a node dies. A message only makes it
   faster.
4. A dag run that may repeat the work of another one does not start if it has a task with `at_most_once`.
"""

import math
from collections.abc import Collection, Sequence

from meshflow.core.owner.admission import dag_record, note_start, owned
from meshflow.core.owner.ownership import RunLog
from meshflow.core.owner.stop_notices import DAG_STOPPED, WORKFLOW_STOPPED
from meshflow.core.run.outcome import is_outcome
from meshflow.core.run.provenance import instant
from meshflow.core.run.workflowrun import WorkflowRun
from meshflow.ids import NodeId, RunId, dag_run_id, dag_run_name
from meshflow.protocol.asks import DagCreation, DagLookup, PendingAsks, RunClosure
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.keys import run_of
from meshflow.protocol.messages import Owned, RunOpen, Signal, SignalAnswer
from meshflow.protocol.outcome_adapter import (
    read_signal_outcome,
    read_stop,
    stop_request,
    with_end,
    with_outcome,
)
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import (
    DagEnded,
    DagRefused,
    DagStarted,
    Noted,
    RunRecord,
    State,
    Stop,
    StopAsked,
)
from meshflow.protocol.requests import CreateRun, GetBlob, RemoveDocument, SetFields, UpdateRun
from meshflow.protocol.structs import Struct, replace
from meshflow.protocol.triggers import IS_CUT_SHORT, IS_REUSED, REPORTS_REUSE

_ENTRY_BYTES = 128
"""The approximate size of an entry without its texts and data. It only limits the size of a batch."""


class _Join(Struct, frozen=False):
    sender: NodeId
    key: str
    caller: str
    names: tuple[str, ...] | None


class WorkflowOwner:
    """One workflow run that this node manages."""

    def __init__(self, record: RunRecord, fold: WorkflowRun, log: RunLog, asks: PendingAsks) -> None:
        self.run = record.run
        self.fold = fold
        self.log = log
        self.name, self.arguments = record.name, record.arguments
        self.submitter: NodeId | None = None
        """The client that has handed the run to this node, until it has announced the run; None: there is none."""
        self._record = record
        self._asks = asks
        self._joins: dict[str, _Join] = {}
        self._idle: dict[str, None] = {}
        self._created: dict[str, None] = {}
        self._dag_owners: dict[str, NodeId] = {}
        self._claimed: dict[str, None] = {}
        self._at_most_once: dict[str, Sequence[str]] = {}
        """The names of such tasks, for each dag whose definition was read."""
        self._postponed: dict[str, dict[str, tuple[NodeId, Signal]]] = {}
        """The requests that wait for a definition, with their senders, by dag and key."""
        self._is_ending = False
        self._started_at = record.started_at if record.started_at is not None else record.created_at
        self._ended_at = math.nan

    # --- taking charge ---

    def begin(
        self,
        members: Sequence[NodeId],
        is_takeover: bool,
        wall_at: float,
        claimed: Collection[str] = (),
        is_written: bool = False,
    ) -> list[Effect]:
        """Continue the run from the state of the fold. `claimed`: dag runs whose logs this node has already claimed.
        `is_written`: the store has their records too, and the start of this run."""
        effects: list[Effect] = []
        self._claimed = dict.fromkeys(claimed)
        if is_takeover:
            effects += [Send(member, Owned(self.run, self.log.epoch)) for member in members]
        if is_written:
            self._created = dict.fromkeys(claimed)
        else:
            self.log.add(requests=[note_start(self.run, self._started_at)])
        if self._record.stop is not Stop.NONE:
            effects += self.ask_stop(self._record.stop, read_stop(self._record))
        effects += [self._create(name, wall_at) for name in self.fold.open_dags if name not in self._created]
        for started in self.fold.missing_autostart():
            self._start(started, wall_at)
        if not self.fold.spec.autostart:
            self.log.add(Noted(f"workflow {self.fold.spec.name!r} has no dag that starts automatically"))
        return effects

    def _start(self, started: DagStarted, wall_at: float) -> None:
        self.fold.apply(started)
        size_bytes = _ENTRY_BYTES + (len(started.data.inline) if started.data is not None else 0)
        self.log.add(started, then=[self._create(started.name, wall_at)], size_bytes=size_bytes)

    def _create(self, name: str, wall_at: float) -> Effect:
        """The request that creates the record of the dag run. Repeating it does no harm."""
        record = self.dag_record(name, wall_at)
        if self.fold.stop is not Stop.NONE:
            ask = stop_request(record.run, self.fold.stop, self.stop_outcome())
            return self._asks.ask(DagCreation(self.run, name), CreateRun(record, {}), ask)
        return self._asks.ask(DagCreation(self.run, name), CreateRun(record, {}))

    def dag_record(self, name: str, wall_at: float) -> RunRecord:
        """The initial record of a dag run."""
        record = dag_record(self._record, self.fold, name, wall_at)
        return owned(record, self.log.me, wall_at) if name in self._claimed else record

    def created(self, name: str) -> list[Effect]:
        """The record of dag run `name` exists and contains its instructions. Its owner, or the node that will claim it,
        is told to read it."""
        if not self.fold.is_open(name):
            return []
        is_first = name not in self._created
        self._created[name] = None
        if is_first and self.fold.stop is not Stop.NONE:
            # The stop may have come while the record was being created.
            self.log.add(then=[self._ask_stop_of(name)])
            return []
        return [] if is_first and name in self._claimed else self._hint(name)

    # --- signals ---

    def signal(self, sender: NodeId, signal: Signal, wall_at: float) -> list[Effect]:
        """Process a signal of a dag run. It is answered now, after it is in the log, or when the requested dag runs
        have ended."""
        arguments = signal.arguments
        match signal.action:
            case "start_dag":
                return self._start_dag(sender, signal, wall_at)
            case "join_dags":
                return self._join(sender, signal)
            case "dag_ended":
                return self._dag_ended(sender, signal)
            case "stop_workflow":
                return self._stop_workflow(sender, signal)
            case "stop_dag":
                return self._stop_dag(str(arguments.get("name", "")), sender, signal.key)
            case "is_dag_completed":
                name = str(arguments.get("name", ""))
                answer = self._unless_failed((name,), signal.key, {"is_completed": not self.fold.is_open(name)})
                return [Send(sender, answer)] if name in self.fold.dags else self._answer(sender, answer)
            case "is_aborted":
                return [Send(sender, SignalAnswer(signal.key, {"is_aborted": self.fold.end_state is State.ABORTED}))]
            case "is_dag_stopped":
                end = self.fold.ends.get(str(arguments.get("dag_name", "")))
                is_stopped = end is not None and end.state is not State.COMPLETED
                return [Send(sender, SignalAnswer(signal.key, {"is_stopped": is_stopped}))]
            case _:
                return [Send(sender, SignalAnswer(signal.key, None, f"unknown signal {signal.action!r}"))]

    def _start_dag(self, sender: NodeId, signal: Signal, wall_at: float) -> list[Effect]:
        dag, position = str(signal.arguments.get("name", "")), _int(signal.arguments.get("position"))
        outcome = self.fold.start_dag(dag, signal.key, signal.data, position or None)
        if isinstance(outcome, str):
            if not outcome:
                self.log.add(DagRefused(dag, signal.key), size_bytes=_ENTRY_BYTES)
            return self._answer(sender, SignalAnswer(signal.key, {"dag_name": None}, outcome))
        if outcome.name in self.fold.dags:
            details = {IS_REUSED: True} if signal.arguments.get(REPORTS_REUSE) else {}
            return self._answer(sender, SignalAnswer(signal.key, {"dag_name": outcome.name, **details}))
        if outcome.may_repeat and dag not in self._at_most_once:
            return self._look_up_dag(dag, sender, signal)
        if outcome.may_repeat and self._at_most_once[dag]:
            return self._answer(sender, _refuse_repetition(signal.key, dag, self._at_most_once[dag][0]))
        record = signal.arguments.get("dependencies")
        self._start(replace(outcome, dependencies=record) if isinstance(record, bytes) else outcome, wall_at)
        return self._answer(sender, SignalAnswer(signal.key, {"dag_name": outcome.name}))

    def _look_up_dag(self, dag: str, sender: NodeId, signal: Signal) -> list[Effect]:
        """Postpone a `start_dag` until the store has returned the definition of the dag."""
        self._postponed.setdefault(dag, {})[signal.key] = sender, signal
        purpose = DagLookup(self.run, dag)
        return [] if self._asks.is_pending(purpose) else [self._asks.ask(purpose, GetBlob(self.run, f"dag/{dag}"))]

    def dag_looked_up(self, dag: str, at_most_once: Sequence[str], wall_at: float) -> list[Effect]:
        """Process the postponed requests for a dag, which has these tasks with `at_most_once`."""
        self._at_most_once[dag] = at_most_once
        effects: list[Effect] = []
        for sender, signal in self._postponed.pop(dag, {}).values():
            if not self._is_ending:
                effects += self._start_dag(sender, signal, wall_at)
        return effects

    def _answer(self, sender: NodeId, answer: SignalAnswer) -> list[Effect]:
        """Send the answer if this node is still the owner. An outdated owner does not know the latest dag runs."""
        self.log.add(then=[Send(sender, answer)], checks_ownership=True)
        return []

    def _join(self, sender: NodeId, signal: Signal) -> list[Effect]:
        caller = str(signal.arguments.get("caller", ""))
        if not self.fold.is_open(caller):
            # The waiting ends with the run that waits.
            return self._answer(sender, SignalAnswer(signal.key, {}))
        names = signal.arguments.get("names")
        wanted = tuple(str(name) for name in names) if isinstance(names, list | tuple) else None
        self._joins[signal.key] = _Join(sender, signal.key, caller, wanted)
        self._idle.pop(caller, None)
        if signal.arguments.get("idle") is True:
            self._idle[caller] = None
        self._answer_joins()
        return []

    def _answer_joins(self) -> None:
        met = [join for join in self._joins.values() if self.fold.is_joined(join.caller, join.names, self._idle)]
        for join in met:
            del self._joins[join.key]
            self._idle.pop(join.caller, None)
            self._answer(join.sender, self._unless_failed(join.names, join.key, {}))

    def _unless_failed(self, names: tuple[str, ...] | None, key: str, result: dict[str, object]) -> SignalAnswer:
        """The answer to a task that waits for these dag runs. If one has failed, the task must not go on."""
        if failed := self.fold.failed_of(names):
            return SignalAnswer(key, None, f"the dag run {failed} has failed")
        return SignalAnswer(key, {**result, IS_CUT_SHORT: True} if self.fold.is_cut_short(names) else result)

    def _stop_workflow(self, sender: NodeId, signal: Signal) -> list[Effect]:
        state = _final_state(signal.arguments.get("state", State.ABORTED.value))
        if state is None:
            return [Send(sender, SignalAnswer(signal.key, None, _no_outcome(signal)))]
        outcome = WORKFLOW_STOPPED
        if "reason" in signal.arguments:
            outcome = read_signal_outcome(state, signal.arguments)
        self.stop_in(Stop.STOP, state, self._with_dag_name(outcome, dag_run_name(run_of(signal.key))))
        return self._answer(sender, SignalAnswer(signal.key, {}))

    def _with_dag_name(self, outcome: Outcome, name: str) -> Outcome:
        """The outcome of a dag run with its name, if the run has several."""
        has_several = len(self.fold.dags) > 1 + bool(self.fold.spec.loader)
        return outcome.with_remark(f"in {name}" if name and has_several else "")

    def _dag_ended(self, sender: NodeId, signal: Signal) -> list[Effect]:
        arguments = signal.arguments
        state = _final_state(arguments.get("state"))
        if state is None:
            return [Send(sender, SignalAnswer(signal.key, None, _no_outcome(signal)))]
        name, outcome = str(arguments.get("name", "")), read_signal_outcome(state, arguments)
        self.dag_ended(name, state, outcome, _int(arguments.get("total")), _int(arguments.get("done")))
        return self._answer(sender, SignalAnswer(signal.key, {}))

    def dag_ended(self, name: str, state: State, outcome: Outcome, total: int, done: int) -> None:
        """A dag run has ended, according to its owner or its record. Only the first report has an effect."""
        if not self.fold.is_open(name):
            return
        self._idle.pop(name, None)
        self._created.pop(name, None)
        self._dag_owners.pop(name, None)
        entry = with_outcome(DagEnded(name, state, total=total, done=done), outcome)
        self.fold.apply(entry)
        self.log.add(entry, size_bytes=_ENTRY_BYTES + len(entry.reason))
        if state in (State.FAILED, State.ABORTED):
            goes_on = state is State.FAILED and self._record.keep_going
            self.stop_in(Stop.NONE if goes_on else Stop.STOP, state, self._with_dag_name(outcome, name))
        self._answer_joins()

    def ends_with(self, name: str) -> bool:
        """Whether nothing is left to do or to write but the end of this dag run."""
        is_last = self.fold.is_last(name) and name in self._created
        return is_last and self.fold.stop is Stop.NONE and not self._joins and self.log.is_idle

    def dag_owned(self, name: str, owner: NodeId) -> None:
        """`owner` manages dag run `name`."""
        if self.fold.is_open(name):
            self._dag_owners[name] = owner

    def missing_dags(self, open_runs: dict[RunId, None]) -> tuple[str, ...]:
        """Dag runs that are open in this log, but not among the open runs of the store. They have ended, and their
        reports were lost."""
        return tuple(
            name
            for name in self.fold.open_dags
            if name in self._created and dag_run_id(self.run, name) not in open_runs
        )

    # --- stopping and ending ---

    def ask_stop(self, stop: Stop, outcome: Outcome) -> list[Effect]:
        """End this run early, because a user has requested it."""
        state = State.CANCELLED if stop is Stop.CANCEL else State.STOPPED
        self.stop_in(stop, state, outcome)
        return []

    def stop_in(self, stop: Stop, state: State, outcome: Outcome) -> None:
        """End the run early in `state`, unless it is already ending in a more serious state. Open dag runs are stopped
        after the log contains this. Otherwise, the next owner would not know the reason."""
        if self.fold.ended is not None:
            return
        before = (self.fold.stop, self.fold.end_state)
        entry = with_outcome(StopAsked(stop, state, ""), outcome)
        self.fold.apply(entry)
        if (self.fold.stop, self.fold.end_state) == before:
            return
        stopped = () if stop is Stop.NONE else self.fold.open_dags
        asks = [self._ask_stop_of(name) for name in stopped if name in self._created]
        self.log.add(entry, then=asks, size_bytes=len(entry.reason) + _ENTRY_BYTES)

    def stop_outcome(self) -> Outcome:
        """The reason why its dag runs must end early."""
        outcome = self.fold.outcome
        return outcome if outcome.text else outcome.with_summary("the workflow was stopped")

    def _ask_stop_of(self, name: str) -> Effect:
        request = stop_request(dag_run_id(self.run, name), self.fold.stop, self.stop_outcome())
        return self._asks.ask(DagCreation(self.run, name), request)

    def _stop_dag(self, name: str, sender: NodeId, key: str) -> list[Effect]:
        answer = Send(sender, SignalAnswer(key, {}))
        if not self.fold.is_open(name):
            return [answer]
        request = stop_request(dag_run_id(self.run, name), Stop.STOP, DAG_STOPPED)
        return [self._asks.ask(DagCreation(self.run, name), request), answer]

    def _hint(self, name: str) -> list[Effect]:
        """Tell the owner of dag run `name` to read its record. If the owner is unknown, this node reads the record
        itself."""
        return [Send(self._dag_owners.get(name, self.log.me), RunOpen(dag_run_id(self.run, name)))]

    def final_ask(self) -> Effect:
        """The last requests after the end is in the log: remove the document, unless it should be kept or a retry needs
        it, and finish the record."""
        last = self.fold.final_entry()
        total = sum(end.total for end in self.fold.ends.values())
        done = sum(end.done for end in self.fold.ends.values())
        final = with_end(UpdateRun(self.run, self.log.epoch, ended_at=self._ended_at, total=total, done=done), last)
        if self.fold.spec.clear_data_store and last.state is State.COMPLETED:
            return self._asks.ask(RunClosure(self.run), RemoveDocument(self.run), final)
        duration_s = self._ended_at - self._started_at
        times: dict[str, object] = {"end_time": instant(self._ended_at), "duration": duration_s}
        return self._asks.ask(RunClosure(self.run), SetFields(self.run, "meta", times), final)

    def flush(self, wall_at: float) -> list[Effect]:
        """Start the dags that have waited for the loader, end the run if it is complete, and send the next batch of the
        log."""
        if self.fold.spec.loader and self.fold.is_done and not self._is_ending:
            for started in self.fold.missing_autostart():
                self._start(started, wall_at)
        if self.fold.is_done and not self._is_ending:
            self._is_ending = True
            self._ended_at = wall_at
            entry = self.fold.final_entry()
            self.fold.apply(entry)
            self.log.add(entry, then=[self.final_ask()])
        return self.log.flush(wall_at)


def _refuse_repetition(key: str, dag: str, task: str) -> SignalAnswer:
    error = (
        f"start_dag({dag!r}) is refused, because its task {task!r} has at_most_once and might run twice: a repeated "
        "task gave start_dag other data than its earlier attempt; give the same data in each attempt, without times "
        "or random values"
    )
    return SignalAnswer(key, {"dag_name": None, "kind": "RequestFailed"}, error)


def _final_state(value: object) -> State | None:
    """The state of that name, or None if no run can end in such a state."""
    return next((state for state in State if state.value == value and is_outcome(state)), None)


def _no_outcome(signal: Signal) -> str:
    return f"{signal.action} names the state {signal.arguments.get('state')!r}, in which no run can end"


def _int(value: object) -> int:
    return value if isinstance(value, int) else 0
