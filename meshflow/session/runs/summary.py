"""What all views say about a run in a few words: its state, the reason, how far it has come, and its likely end."""

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING

from meshflow.core.reasons import WAITING_FOR_CALLS, Reason, of_run
from meshflow.core.run.counts import Counts
from meshflow.core.run.task_table import sanitize
from meshflow.errors import MeshflowError
from meshflow.protocol.outcome_adapter import (
    read_outcome,
    read_stop,
)
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.structs import Struct, replace
from meshflow.session.runs.explanation import nodes_of, store_error_of
from meshflow.views.forecast import History, durations, estimate_end
from meshflow.views.nodes import NodeReport
from meshflow.views.run import RunView

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session


_MAX_READ = 30
"""The number of runs in a list whose logs are read. The others are described by their records."""
_MAX_HISTORY = 20
_MAX_TASKS = 20_000
"""Larger runs take too long to read for a forecast."""
_MAX_RECOUNTED = 10_000

_WORDS = {"paused_run": "paused", "stopping": "stopping", "running": "running", "starting": "running"}

_durations: dict[str, dict[str, float]] = {}
"""Those of a few ended runs, by their ids."""

ViewOf = Callable[[str], AbstractContextManager[RunView]]


class RunSummary(Struct):
    """A run at one moment."""

    state: str
    """Its `State`, or for an open run in which nothing goes on: `waiting`, `paused` or `stopping`."""
    code: str
    """That of its `Reason`."""
    text: str
    """Why it has ended, or what it does or waits for; empty: there is nothing to say."""
    counts: Counts
    likely_end_at: float | None = None


def state_word(view: RunView, reason: Reason | None) -> str:
    """The state of a run as views name it. `reason` None: it is not known."""
    if view.state.is_final or reason is None or (view.state is State.QUEUED and reason.code != "paused_run"):
        return str(view.state.value)
    return _WORDS.get(reason.code, "waiting")


def summary_of(view: RunView, reason: Reason | None, history: Callable[[], History] = History) -> RunSummary:
    """The summary of a run with this reason. `history` returns the history of its workflow."""
    state, code = state_word(view, reason), "" if reason is None else reason.code
    if view.state.is_final or reason is None:
        return RunSummary(state, code, view.outcome.summary, view.counts)
    codes = (code, WAITING_FOR_CALLS) if code == "running" else (code,)
    cause = next((each for each in reason.because if each.code in codes), reason)
    end_at = estimate_end(view, history(), time.time()) if state == "running" else None
    return RunSummary(state, code, str(cause), view.counts, end_at)


def summary_of_record(record: RunRecord, counts: Counts | None = None) -> RunSummary:
    """The summary of a run whose logs were not read."""
    text = sanitize(read_outcome(record) if record.reason else read_stop(record)).summary
    state = "paused" if record.paused_at is not None and not record.state.is_final else record.state.value
    return RunSummary(state, "", text, counts or Counts(record.total, record.done))


class Summaries:
    """Summarizes the runs of a mesh. `view_of` gives the view of a run for a `with` block; None: it is read."""

    def __init__(self, session: "Session", view_of: ViewOf | None = None) -> None:
        self._session = session
        self._view_of = view_of or (lambda run: nullcontext(session.run(run).view()))
        self._recounted: dict[str, Counts] = {}

    def of_view(self, view: RunView, reports: Sequence[NodeReport]) -> RunSummary:
        """The summary of a run whose logs were read."""
        reason = of_run(view, nodes_of(reports), time.time(), store_error_of(reports))
        return summary_of(view, reason, lambda: history_of(self._session, view))

    def of_records(self, records: Sequence[RunRecord], reports: Sequence[NodeReport]) -> dict[str, RunSummary]:
        """The summaries of listed runs, by their ids. A run that cannot be read has what its record says."""
        found: dict[str, RunSummary] = {}
        budget = _MAX_READ
        for record in records:
            found[record.run] = summary_of_record(record, self._recounted.get(record.run))
            with suppress(Exception):
                if record.state is State.QUEUED:
                    view = RunView(record.run)
                    view.describe(record)
                    found[record.run] = replace(self.of_view(view, reports), counts=found[record.run].counts)
                elif budget and (record.state is State.RUNNING or self._is_miscounted(record)):
                    budget -= 1
                    with self._view_of(record.run) as view:
                        found[record.run] = self.of_view(view, reports)
                    if record.state.is_final and len(self._recounted) < _MAX_RECOUNTED:
                        self._recounted[record.run] = found[record.run].counts
        return found

    def _is_miscounted(self, record: RunRecord) -> bool:
        """Version 0.1.0 has counted all tasks of an ended run as done."""
        is_full = record.state is not State.COMPLETED and record.done == record.total > 0
        return is_full and record.run not in self._recounted


def history_of(session: "Session", view: RunView) -> History:
    """The history of the workflow of a run; none if the store does not answer."""
    with suppress(MeshflowError):
        records = session.runs(is_open=False, workflow=view.workflow, limit=_MAX_HISTORY)
        complete = [
            each for each in records if each.state is State.COMPLETED and not each.reused and each.total <= _MAX_TASKS
        ]
        model = min(complete, key=lambda each: each.arguments != view.arguments, default=None)
        if model is None:
            return History(records)
        if (took_s := _durations.get(model.run)) is None:
            if len(_durations) >= _MAX_READ:
                _durations.clear()
            took_s = _durations[model.run] = durations(session.run(model.run).view())
        return History(records, took_s)
    return History()
