"""Signals from the tasks and the owner of a dag run to the owner of the workflow run.

Invariants:
1. A signal is repeated until it is answered, and goes to the current owner of the workflow run. Its key makes
   repetitions harmless.
2. If the dag run itself knows the answer (is it stopped?), the answer comes from here. All other signals go to the
   workflow run.
3. A dag run reports that it is idle when each of its running tasks waits in `join_dags()` for all other dags. The
   workflow run does not wait for idle dag runs, so such joins cannot wait for each other for ever.
4. A task is told that its run stops only after the log of the dag run contains the stop. After that, none of its
   successors starts.
"""

import math

from meshflow.core.owner.dagowner import DagOwner
from meshflow.core.owner.stop_notices import DAG_STOPPED, WORKFLOW_STOPPED
from meshflow.ids import NodeId, dag_run_name
from meshflow.protocol.asks import OwnerLookup, PendingAsks
from meshflow.protocol.attempts import CONFIRM
from meshflow.protocol.effects import Effect, Send
from meshflow.protocol.keys import attempt_key, caller_of, own_key, task_of
from meshflow.protocol.limits import BEGIN
from meshflow.protocol.messages import Signal, SignalAnswer
from meshflow.protocol.outcome_adapter import (
    signal_arguments,
)
from meshflow.protocol.outcomes import Outcome
from meshflow.protocol.records import Batch, RunRecord, State, Stop, TaskEnded
from meshflow.protocol.requests import LoadRun
from meshflow.protocol.structs import Struct, replace
from meshflow.protocol.suspension import START_TIMEOUT, SUSPEND
from meshflow.protocol.task_calls import AWAIT_CALLS, CALL, END_CALLS

_FAILURES = (State.FAILED, State.ABORTED)
_FORWARDED = ("start_dag", "join_dags", "stop_dag", "stop_workflow", "is_dag_completed", "is_aborted")


class _Pending(Struct, frozen=False):
    signal: Signal
    sender: NodeId | None
    """The node of the task that has sent the request; None: the owner of the dag run itself has sent it."""
    sent_at: float = -math.inf
    asked_at: float = 0.0


class Relay:
    """The signals of one dag run. `resend_s`: seconds until an unanswered signal is sent again. The time grows to ten
    times this value."""

    def __init__(self, dag: DagOwner, asks: PendingAsks, resend_s: float) -> None:
        self.dag = dag
        self.parent_owner: NodeId | None = None
        self._asks = asks
        self._resend_s = resend_s
        self._pending: dict[str, _Pending] = {}
        self._joining: dict[str, str] = {}
        """`{key: attempt}` of the requests that wait in `join_dags()`. An attempt is represented by the beginning of
        its keys."""
        self._is_reported_idle = False
        self._is_failure_logged = dag.fold.end_state in _FAILURES and dag.fold.stop is not Stop.NONE
        self._has_reported_failure = False
        self._has_reported_end = False
        self._locate_at = -math.inf

    @property
    def is_done(self) -> bool:
        """Whether the workflow run has acknowledged the end of the dag run."""
        return self._has_reported_end and not self._pending

    @property
    def waiting_tasks(self) -> list[int]:
        """The tasks that wait for other dag runs."""
        tasks = [task_of(key) for key, pending in self._pending.items() if pending.signal.action == "join_dags"]
        return [task for task in tasks if task is not None]

    def skip_end(self) -> bool:
        """Do not report the end, because the workflow run knows it. False: other signals must be answered first."""
        self._has_reported_end |= not self._pending
        return not self._pending

    def from_task(self, sender: NodeId, signal: Signal, now: float) -> list[Effect]:
        """Process a request of a task to its run."""
        fold = self.dag.fold
        if signal.action == "is_dag_stopped" and signal.arguments.get("dag_name") == dag_run_name(self.dag.run):
            is_stopped = fold.stop is not Stop.NONE and not fold.is_cleaning_up
            return [Send(sender, SignalAnswer(signal.key, {"is_stopped": is_stopped}))]
        if signal.action == "is_aborted" and fold.end_state is State.ABORTED:
            return [Send(sender, SignalAnswer(signal.key, {"is_aborted": True}))]
        if signal.action == BEGIN:
            task, settle_s = task_of(signal.key), signal.arguments.get("settle_s")
            if self.dag.scheduler.limits and task is not None and isinstance(settle_s, float):
                self.dag.scheduler.limits.begin(task, now + max(0.0, settle_s))
            return [Send(sender, SignalAnswer(signal.key, {}))]
        if signal.action == CONFIRM:
            if self._is_current(signal.key):  # This owner may be outdated too, which the log shows.
                self.dag.liveness.absent.forget(task_of(signal.key))
                self.dag.log.add(then=[Send(sender, SignalAnswer(signal.key, {}))], checks_ownership=True)
            return []
        if signal.action == END_CALLS and not self._is_current(signal.key):
            return [Send(sender, SignalAnswer(signal.key, None, "the attempt no longer counts"))]
        if signal.action in (CALL, AWAIT_CALLS, END_CALLS):
            if (task := task_of(signal.key)) is not None and self._is_current(signal.key):
                self.dag.calls.signal(sender, signal, task)
            elif task is not None and signal.action == CALL and self.dag.fold.calls.callers:
                self.dag.calls.late_signal(sender, signal, task)
            return []
        if signal.action in (SUSPEND, START_TIMEOUT):
            return self._from_caller(sender, signal, now)
        if signal.action == "flush":
            self.dag.writer.write_provenance(None)
            self.dag.log.add(then=[Send(sender, SignalAnswer(signal.key, {}))])
            return []
        if signal.action not in (*_FORWARDED, "is_dag_stopped"):
            return [Send(sender, SignalAnswer(signal.key, None, f"unknown signal {signal.action!r}"))]
        pending = self._pending.setdefault(
            signal.key, _Pending(replace(signal, run=self.dag.parent), sender, asked_at=now)
        )
        # A task that runs again asks under the same key as the attempt that was lost.
        pending.sender = sender
        if signal.action == "join_dags" and signal.arguments.get("names") is None:
            self._joining[signal.key] = caller_of(signal.key)
        return []

    def _from_caller(self, sender: NodeId, signal: Signal, now: float) -> list[Effect]:
        from meshflow.core.owner.suspension_requests import answer_suspension  # Few runs need it.

        task = task_of(signal.key)
        if task is None or not self._is_current(signal.key):
            return []
        if signal.action == START_TIMEOUT:
            self.dag.start_timeout(task, now)
            return [Send(sender, SignalAnswer(signal.key, {}))]
        return [Send(sender, answer_suspension(self.dag, signal, task, now))]

    def _is_current(self, key: str) -> bool:
        """Whether the current attempt of a task has sent the signal with this key."""
        task, active = task_of(key), self.dag.active
        return task is not None and task in active and attempt_key(active.get(task)[0]) == caller_of(key)

    def answered(self, answer: SignalAnswer) -> list[Effect]:
        """The workflow run has answered."""
        pending = self._pending.pop(answer.key, None)
        self._joining.pop(answer.key, None)
        if pending is None or pending.sender is None:
            return []
        outcome = None if answer.error else self._stop_outcome(pending.signal)
        if outcome is None:
            return [Send(pending.sender, answer)]
        effects = self.dag.ask_stop(Stop.STOP, outcome)
        self.dag.log.add(then=[Send(pending.sender, answer)])
        return effects

    def _stop_outcome(self, signal: Signal) -> Outcome | None:
        """The reason why this dag run stops after the answer to the signal; None if it does not stop."""
        if signal.action == "stop_workflow":
            return WORKFLOW_STOPPED
        is_own = signal.action == "stop_dag" and signal.arguments.get("name") == dag_run_name(self.dag.run)
        return DAG_STOPPED if is_own else None

    def redirect(self, owner: NodeId) -> None:
        """`owner` manages the workflow run: all unanswered signals are sent to it."""
        self.parent_owner = owner
        for pending in self._pending.values():
            pending.sent_at = -math.inf

    def located(self, record: RunRecord | None) -> list[Effect]:
        """The store has returned the owner of the workflow run. If the workflow run has ended, all requests are
        answered with an error."""
        if record is None or record.state.is_final:
            answers = [self.answered(SignalAnswer(key, None, "the workflow run has ended")) for key in [*self._pending]]
            return [effect for effects in answers for effect in effects]
        if record.owner is not None and record.owner != self.parent_owner:
            self.redirect(record.owner)
        return []

    def owner_gone(self, node: NodeId) -> None:
        """A node is dead. If it managed the workflow run, the next owner will send a message, or the store is asked."""
        if self.parent_owner == node:
            self.parent_owner = None

    def logged(self, batch: Batch) -> None:
        """The log contains `batch`. Only now are problems reported, because an outdated owner must not end the workflow
        run."""
        ends = [entry for entry in batch.entries if isinstance(entry, TaskEnded) and not entry.retry]
        called = self.dag.fold.calls.of_task  # Their callers decide whether the run fails.
        failed = [end.task for end in ends if end.state in ((State.ABORTED,) if end.task in called else _FAILURES)]
        self._is_failure_logged |= any(task not in self.dag.fold.missing.tolerated for task in failed)

    def flush(self, is_closed: bool, now: float) -> list[Effect]:
        """Report problems and the end (after `is_closed`: the log contains it), and send everything that is due."""
        fold = self.dag.fold
        name = dag_run_name(self.dag.run)
        if self._is_failure_logged and not self._has_reported_failure:
            self._has_reported_failure = True
            self._add_signal("trouble", "stop_workflow", signal_arguments(fold.final_entry()), now)
        if is_closed and not self._has_reported_end:
            self._has_reported_end = True
            end = {"name": name, **signal_arguments(fold.final_entry())}
            end |= {"total": fold.counts.total, "done": fold.counts.done}
            # No task is left that could hear an answer.
            self._pending = {key: pending for key, pending in self._pending.items() if pending.sender is None}
            self._joining.clear()
            self._add_signal("ended", "dag_ended", end, now)
        self._report_idle()
        return self._send_due(now)

    def _report_idle(self) -> None:
        """Send waiting joins again, if the workflow run must know that this dag run has become idle, or is no longer
        idle."""
        is_idle = bool(self._joining) and self._is_idle()
        if is_idle != self._is_reported_idle:
            self._is_reported_idle = is_idle
            for key in self._joining:
                self._pending[key].sent_at = -math.inf

    def _add_signal(self, what: str, action: str, arguments: dict[str, object], now: float) -> None:
        key = own_key(self.dag.run, what)
        self._pending[key] = _Pending(Signal(self.dag.parent, key, action, arguments), None, asked_at=now)

    def _send_due(self, now: float) -> list[Effect]:
        due = [pending for pending in self._pending.values() if now >= self._due_at(pending)]
        if not due:
            return []
        effects: list[Effect] = []
        is_late = any(now - pending.asked_at > 3 * self._resend_s for pending in due)
        if (self.parent_owner is None or is_late) and now >= self._locate_at:
            self._locate_at = now + self._resend_s
            if not self._asks.is_pending(OwnerLookup(self.dag.parent)):
                effects.append(self._asks.ask(OwnerLookup(self.dag.parent), LoadRun(self.dag.parent)))
        if self.parent_owner is None:
            return effects
        for pending in due:
            pending.sent_at = now
            effects.append(Send(self.parent_owner, self._with_idle(pending.signal)))
        return effects

    def _due_at(self, pending: _Pending) -> float:
        waited_s = max(0.0, pending.sent_at - pending.asked_at)
        return pending.sent_at + min(max(self._resend_s, waited_s), 10 * self._resend_s)

    def _with_idle(self, signal: Signal) -> Signal:
        if signal.action != "join_dags":
            return signal
        name = dag_run_name(self.dag.run)
        return replace(signal, arguments={**signal.arguments, "caller": name, "idle": self._is_reported_idle})

    def _is_idle(self) -> bool:
        if len(self.dag.active) > len(self._joining):
            return False
        joining = dict.fromkeys(self._joining.values())
        return all(attempt_key(each) in joining for each in self.dag.active.attempts) and (
            State.QUEUED not in self.dag.fold.states
        )

    def deadline(self) -> float:
        """When `flush` is next due without any input."""
        due = min((self._due_at(pending) for pending in self._pending.values()), default=math.inf)
        return max(due, self._locate_at) if self.parent_owner is None else due
