"""What a sender must know of a run. The owners of its dag runs can tell at once; reading large logs takes seconds."""

import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from meshflow.ids import dag_run_name
from meshflow.protocol.client_messages import AskWait, WaitAnswer
from meshflow.protocol.inbox import FoundWait, SentValue, inbox_of
from meshflow.protocol.noted_adapter import with_values
from meshflow.protocol.records import Batch, RunRecord
from meshflow.protocol.requests import ListRuns, ReadLog
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.views.open_waits import find_waits
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle

FIRST_BUILD_WITH_IDS = 11
_OWNER_S = 2.0
_MANY_TASKS = 100


class Findings(NamedTuple):
    """The state of a run, with regard to one value."""

    waits: dict[str, FoundWait]
    """By the name of the dag run, as in `WaitAnswer`."""
    inbox_count: int
    key_seq: int | None
    """The position of the earlier value with the same key."""


class WaitLookup:
    """For sending one value."""

    def __init__(self, run: "RunHandle", sent: SentValue) -> None:
        self._run = run
        self._sent = sent
        self._logs: RunSubscription | None = None
        self._inbox: list[Batch] = []

    def look(self) -> Findings:
        """The current state."""
        findings = self._ask_owners() if self._logs is None else None
        return findings or self._read_logs()

    def view(self) -> RunView:
        """The whole run, as of the last `look` that has found no wait."""
        assert self._logs is not None
        return self._logs.view

    def keep_logs(self) -> None:
        """Let the next value of this handle continue to read where this one has ended."""
        if self._logs is not None and self._logs.view.task_count >= _MANY_TASKS:
            self._run._logs_for_send[:] = [self._logs]

    def _ask_owners(self) -> Findings | None:
        """None: an owner cannot answer, or none knows a wait. Each question makes the owner read the inbox."""
        until = time.monotonic() + _OWNER_S
        while time.monotonic() < until:
            answers: dict[str, WaitAnswer] = {}
            for dag in open_dags(self._run):
                answer = self._ask(dag)
                if answer is None:
                    return None
                answers[dag_run_name(dag.run)] = answer
            waits = {name: each.found for name, each in answers.items() if each.found}
            if not waits:
                return None
            slowest = min((answers[name] for name in waits), key=lambda each: each.inbox_count)
            if read_value(self._run, slowest.inbox_count) is None:
                return Findings(waits, slowest.inbox_count, slowest.key_seq)
        return None

    def _ask(self, dag: RunRecord) -> WaitAnswer | None:
        mesh = self._run.session.mesh
        sent = self._sent
        members = () if mesh.is_offline else mesh.living()
        owner = next((each for each in members if each.id == dag.owner), None)
        if owner is None or owner.build < FIRST_BUILD_WITH_IDS:
            return None
        answers = mesh.ask_each(
            [owner], lambda _, number: AskWait(number, dag.run, sent.name, sent.context, sent.key), _OWNER_S
        )
        answer = answers.get(owner.id)
        return answer if isinstance(answer, WaitAnswer) and answer.is_owner else None

    def _read_logs(self) -> Findings:
        self._logs = self._logs or self._take_logs()
        self._logs.refresh()
        self._inbox += read_inbox(self._run, len(self._inbox))
        key_seqs = {each.key: batch.seq for batch, each in with_values(self._inbox) if each.key}
        key_seq = key_seqs.get(self._sent.key)
        waits = find_waits(self._logs.view, self._inbox, self._sent, key_seq, time.time())
        return Findings(waits, len(self._inbox), key_seq)

    def _take_logs(self) -> RunSubscription:
        mesh = self._run.session.mesh
        with suppress(IndexError):
            logs = self._run._logs_for_send.pop()
            if logs.mesh is mesh:
                return logs
        return self._run.follow(with_output=False, with_events=False, mesh=mesh)


def open_dags(run: "RunHandle") -> list[RunRecord]:
    """The dag runs that have not ended, oldest first."""
    dags = run.session.ask(ListRuns(is_open=True, parent=run.id))
    return sorted(dags, key=lambda each: (each.created_at, each.run)) if isinstance(dags, tuple) else []


def read_value(run: "RunHandle", seq: int) -> SentValue | None:
    """The value at this position of the inbox."""
    batches = run.session.ask(ReadLog(inbox_of(run.id), seq, max_bytes=1))
    return next((value for _, value in with_values(batches)), None) if isinstance(batches, tuple) else None


def read_inbox(run: "RunHandle", start: int = 0) -> list[Batch]:
    """The values that were sent to a run, from this position on."""
    inbox: list[Batch] = []
    while True:
        batches = run.session.ask(ReadLog(inbox_of(run.id), start + len(inbox)))
        if not (isinstance(batches, tuple) and batches):
            return inbox
        inbox += batches
