"""Shows a run in a terminal: the output of its tasks, the running tasks with their nodes, and the progress.

The output of tasks goes to `out`, everything else to `err`. On a terminal, some lines at the bottom are redrawn, with
the state of the run or the progress bars of tasks. Elsewhere each event is a separate line, and waiting times and
progress bars are reported after some seconds, then less and less often.

Only work is shown (`views/work.py`). Whether a task is kept is known at its end, so the start of one that may be kept
is held back until it ends, prints, or takes long. Tasks that were not started share a line.
"""

import os
import time
from collections.abc import Callable, Sequence
from functools import cache
from itertools import groupby
from typing import IO, TYPE_CHECKING

from meshflow.cli.base import echo
from meshflow.cli.output import colored, one_line, seconds
from meshflow.cli.results import list_names
from meshflow.core.reasons import Reason, sentences
from meshflow.core.run import notes
from meshflow.core.run.counts import is_done_call
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.records import State
from meshflow.protocol.suspension import RECURSION_DEPTH
from meshflow.queue.const import JobType
from meshflow.queue.models import JobEvent
from meshflow.session.runs import fit_check
from meshflow.session.runs.summary import summary_of
from meshflow.views.follower import RunUpdate
from meshflow.views.forecast import History, time_left
from meshflow.views.output import Line
from meshflow.views.run import RunView, event_outcome
from meshflow.views.work import (
    NOT_STARTED,
    Shapes,
    reused_work,
    without_repeated_error,
    work_counts,
    work_of,
    work_total,
)

if TYPE_CHECKING:
    from meshflow.cli.terminal import Footer

_SILENCE_S = 2.0
"""Longer waits are explained, because users begin to wonder."""

_CHECK_S = 10.0
"""A task that may be kept is taken to work after this time; after `_SILENCE_S` if another one has worked."""

_MAX_NAMED = 3

_MAX_LINES_AFTER_ERROR = 12
"""If more have followed the traceback for which a run has failed, it is printed again at the end."""

_BAR_S = 0.5
"""The minimum time between the first two printed states of a progress bar, if the output cannot be redrawn."""

_REDRAW_S = 0.1
"""The minimum time between two updates of the lines at the bottom. Faster updates are not visible, and runs with many
tasks take time to sum up."""

_REDRAW_TASK_S = 5e-6
"""The same time for each task of a large run."""

_FIRST_DRAW_S = 0.5
"""Shorter runs draw nothing, so they do not wait for the import of rich."""

_PRINTED_EVENTS = ("started", "succeeded", "stopped", "aborted", "failed", "skipped", "lost", "cancelled", "noted")
_WORDS = {"succeeded": "completed", "noted": "note:"}


class Progress:
    """Prints the updates of one run. `now` is monotonic seconds. `explain` returns the reason for the state of the run,
    as `Explainer.reason` does, and `history` the history of its workflow."""

    def __init__(
        self,
        view: RunView,
        out: IO[str],
        err: IO[str],
        *,
        started_at: float,
        explain: Callable[[str], Reason | None] = lambda _: None,
        history: Callable[[], History] = History,
    ) -> None:
        self._history = cache(history)
        self._view = view
        self._explain = explain
        self._problem = ""
        """The sentence for the problem of the follower; empty: it has none."""
        self._out = out
        self._err = err
        self._is_terminal = err.isatty()
        self._is_live = self._is_terminal and os.environ.get("TERM", "").lower() not in ("dumb", "unknown")
        self._started_at = started_at
        self._silence_s = _SILENCE_S
        self._printed_at = started_at
        self._bar_s = _BAR_S
        self._bar_at = started_at
        """The time from which the next state of a progress bar may be printed."""
        self._unwritten: list[str] = []
        self._footer: Footer | None = None
        self._draw_at = started_at + _FIRST_DRAW_S
        self._done: set[tuple[str, str]] = set()
        """The tasks that are done up to the latest event, by the names of their dag runs and their own."""
        self._total = 0
        self._reused: dict[str, int] = {}
        """`reused_work` at the first end in each dag run. The log of a dag run begins with its reused tasks."""
        self._shapes = Shapes(view)
        self._held: dict[tuple[str, str], tuple[JobEvent, float]] = {}
        """The starts that are held back, with their times."""
        self._hold_s = _CHECK_S
        self._line_count = 0
        self._traced: dict[str, int] = {}
        """`{traceback: the number of lines before its end}`."""

    def show_all(self, updates: Sequence[RunUpdate], now: float) -> None:
        """Print events and lines. Events that follow each other are written at once, because each write wakes the
        program that reads them."""
        self._total = work_total(self._view)
        for cause, group in groupby(updates, _why_not_started):
            if cause:
                self._show_unstarted([each for each in group if isinstance(each, JobEvent)], cause, now)
            else:
                for update in group:
                    self._show(update, now)
        self._flush()

    def _show(self, update: RunUpdate, now: float) -> None:
        if isinstance(update, Line):
            self._release((update.dag, update.task))
            self.clear()
            self._flush()
            self._line_count += 1
            echo(f"{self._label(update)} | {update.exact or update.text}", file=self._out)
        elif update.type == JobType.Task and update.word in _PRINTED_EVENTS:
            self._show_task(update, now)
        elif update.word in ("lost", "noted") and not any(each in update.reason for each in fit_check.told):
            self._print(f"{update.type} {update.name} {self._outcome(update)}", now)

    def _show_task(self, event: JobEvent, now: float) -> None:
        key = (event.dag, event.name)
        shape, is_work = self._shapes.find(*key)
        depths = self._view.dags[event.dag].call_depths
        if depths and not shape.wait_name and depths.get(event.name.partition("[")[0], 0) >= RECURSION_DEPTH:
            if event.word != "started" and not shape.is_builtin:
                self._count(event)
            return  # An endless recursion would print hundreds of lines before its error.
        if event.word == "started":
            self._done.discard(key)  # It runs once more, because its result was lost.
            if self._is_live:
                return
            self._held[key] = (event, now)
            if is_work and not (shape.has_files or shape.has_cache or self._shapes.is_partial(event.dag)):
                self._release(key)
            return
        count = "" if shape.is_builtin else self._count(event)
        if event.word == "noted" and shape.is_builtin:
            return
        if event.word in ("succeeded", "skipped") and (not is_work or event_outcome(event).cause is Cause.CACHED):
            self._held.pop(key, None)
            self._printed_at = now
            return
        if event.word != "noted":
            self._release(key)
        if event.word == "failed" and self._is_called(event):  # If the caller fails too, it shows the traceback.
            remark = "" if event.retry else "; its caller gets the error"
            self._add(f"{self._task(event)} {self._outcome(event)}{remark}{count}", now)
            return
        self._add(f"{self._task(event)} {self._outcome(event)}{count}", now)
        if (traceback := event_outcome(event).details) and traceback not in self._traced:
            self._flush()
            echo(traceback, file=self._err)
            self._line_count += traceback.count("\n") + 1
            self._traced[traceback] = self._line_count

    def _is_called(self, event: JobEvent) -> bool:
        called = self._view.dags[event.dag].local_names
        return event.name in called or event.name.rpartition("[")[0] in called

    def _is_done_call(self, event: JobEvent) -> bool:
        return self._is_called(event) and is_done_call(State(event.word), event_outcome(event).cause)

    def _release(self, key: tuple[str, str]) -> None:
        """Print the start of this task, if it is held back."""
        if key in self._held:
            event, at = self._held.pop(key)
            if self._view.dags[event.dag].returned and self._view.is_returned(event):
                return
            self._hold_s = _SILENCE_S
            self._add(f"{self._task(event)} {self._outcome(event)}", at)

    def _show_unstarted(self, events: Sequence[JobEvent], cause: str, now: float) -> None:
        names = [
            f"{each.dag}/{each.name}" for each in events if not self._shapes.find(each.dag, each.name)[0].is_builtin
        ]
        for each in events:
            self._held.pop((each.dag, each.name), None)
            if self._is_done_call(each) and not self._shapes.find(each.dag, each.name)[0].is_builtin:
                self._done.add((each.dag, each.name))
        if names:
            self._add(f"{list_names(names, _MAX_NAMED)} {cause}", now)

    def tick(self, now: float, bars: Sequence[Line] = ()) -> None:
        """Update the lines at the bottom, or print that the run takes long. Call this a few times a second. `bars` are
        the current progress bars of tasks."""
        bar_lines = [f"{self._label(bar)} | {bar.text}" for bar in bars if bar.text.strip()]
        self._held = {key: held for key, held in self._held.items() if not self._view.is_returned(held[0])}
        for key in [key for key, (_, at) in self._held.items() if now - at >= self._hold_s]:
            self._release(key)
            self._printed_at = now
        self._flush()
        if self._is_live:
            if now >= self._draw_at:
                self._draw_at = now + max(_REDRAW_S, _REDRAW_TASK_S * self._view.task_count)
                self._draw(bar_lines, now)
        elif bar_lines:
            if now >= self._bar_at:
                self._bar_at, self._bar_s = now + self._bar_s, 2 * self._bar_s
                echo("\n".join(bar_lines), file=self._err)
        elif now - self._printed_at >= self._silence_s and not self._held:
            self._silence_s *= 2
            self._print(self.summary(now), now)
        elif now - self._started_at >= 2 * self._silence_s and any(dag.called for dag in self._view.dags.values()):
            self._silence_s = now - self._started_at  # A loop is never silent, but its caller may report progress.
            self._print(self.summary(now), now)

    def _draw(self, bar_lines: Sequence[str], now: float) -> None:
        from meshflow.cli.terminal import Footer

        self._footer = self._footer or Footer(self._err)
        if bar_lines:
            self._footer.show_bars([one_line(each) for each in bar_lines])
        else:
            head, reasons = self._state(now)
            counts = work_counts(self._view)
            self._footer.show_run(one_line(head), counts.done, counts.total, [one_line(each) for each in reasons])

    def clear(self) -> None:
        """Remove the lines at the bottom, so that other text can be written."""
        if self._footer is not None:
            self._footer.clear()

    def before_output(self, now: float) -> None:
        """The caller prints something itself, so the run does not count as silent."""
        self.clear()
        self._printed_at = now

    def show_problem(self, problem: str, now: float) -> None:
        """Print that the mesh or its store does not answer, and the reason; with an empty text, that it answers
        again. Each is printed once."""
        if bool(problem) == bool(self._problem):
            return
        self._problem = str(self._explain(problem) or f"waiting for the mesh: {problem}") if problem else ""
        self._print(self._problem or "the mesh answers again", now)

    def finish(self, now: float, *, repeats_error: bool = True) -> None:
        """Print how the run ended. `repeats_error`: with its traceback, if that has scrolled away."""
        self.clear()
        view = self._view
        for sentence in notes.sentences(view.task_notes):
            echo(f"note: {sentence}", file=self._err)
        traceback = view.outcome.details
        lines_after = self._line_count - self._traced.get(traceback, 0)
        if traceback and lines_after > _MAX_LINES_AFTER_ERROR and (repeats_error or traceback not in self._traced):
            echo(traceback, file=self._err)
        reason = f": {view.outcome.summary}" if view.reason else ""
        work = work_of(view)
        counts = work_counts(view)
        counted = f"{counts.done}/{counts.total} tasks done ({work})" if view.task_count else "no tasks"
        if work.is_needless:
            counted = str(work)
        echo(
            f"{view.name} {colored(view.state.value)} in {seconds(now - self._started_at)}, {counted}{reason}",
            file=self._err,
        )

    def summary(self, now: float) -> str:
        """The state of the run in one line: the number of tasks that are done, and why the others run or wait."""
        head, reasons = self._state(now)
        return f"{head}  {'; '.join(reasons)}".rstrip()

    def _state(self, now: float) -> tuple[str, list[str]]:
        """How far the run has come, and the reasons why it goes on or waits."""
        reason = None if self._problem else self._explain("")
        summary = summary_of(self._view, reason, self._history)
        counts, left = work_counts(self._view), time_left(summary.likely_end_at, time.time())
        head = (
            f"{self._view.name or 'run'} {counts.done}/{counts.total} done  {seconds(now - self._started_at)}  {left}"
        )
        reasons = [] if reason is None or reason.is_over else sentences(reason)  # `finish` tells the end.
        return head.rstrip(), [self._problem] if self._problem else reasons

    def _count(self, event: JobEvent) -> str:
        """The number of tasks that are done up to this event. The view may contain later ones."""
        if event.word == "noted" or event.retry or event.instances:
            return ""
        if (
            event.word in ("succeeded", "skipped")
            or (event.word == "stopped" and event.duration is not None)
            or self._is_done_call(event)
        ):
            self._done.add((event.dag, event.name))
        if event.dag not in self._reused:
            self._reused[event.dag] = reused_work(self._view)
        return f"  [{min(self._total, self._reused[event.dag] + len(self._done))}/{self._total}]"

    def _label(self, line: Line) -> str:
        return line.task if len(self._view.dags) < 2 and not line.flow else line.place

    def _task(self, event: JobEvent) -> str:
        return f"{event.dag}/{event.name} {event.label}".rstrip() + (
            f" (attempt {event.attempt})" if event.attempt > 1 else ""
        )

    def _outcome(self, event: JobEvent) -> str:
        word = _WORDS.get(event.word, event.word)
        text = colored(word) if self._is_terminal else word
        if event.hostname and event.word not in ("skipped", "noted"):
            text += f" on {event.hostname}"
        if event.duration is not None:
            text += f" in {seconds(event.duration)}"
        if event.reason:
            reason = event_outcome(event).summary
            text += f": {reason}" if event.word != "noted" else f" {reason}"
        return text + ("; will be retried" if event.retry else "")

    def _print(self, text: str, now: float) -> None:
        self._add(text, now)
        self._flush()

    def _add(self, text: str, now: float) -> None:
        self.clear()
        self._printed_at = max(self._printed_at, now)
        self._line_count += 1
        line = f"{now - self._started_at:8.3f} s  {text}"
        if self._is_terminal or not line.isprintable():
            self._flush()
            echo(line, file=self._err)
        else:  # There is nothing to wrap or to remove, and a run may have 200,000 such lines.
            self._unwritten.append(f"{line}\n")

    def _flush(self) -> None:
        if self._unwritten:
            text, self._unwritten = "".join(self._unwritten), []
            self._err.write(text)
            self._err.flush()


def _why_not_started(update: RunUpdate) -> str:
    """The reason of a task that was not started; empty: it is another update."""
    if isinstance(update, Line) or update.type != JobType.Task or update.word not in ("stopped", "cancelled"):
        return ""
    outcome = event_outcome(update)
    return without_repeated_error(outcome) if outcome.cause in NOT_STARTED else ""
