"""Following a run in the terminal until it ends."""

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import IO, TYPE_CHECKING

from meshflow.cli.output import print_json, run_document
from meshflow.cli.progress import JsonLines, Progress
from meshflow.protocol.records import State
from meshflow.session.runs.explanation import Explainer
from meshflow.session.runs.summary import history_of
from meshflow.views.references import WaitTimeout

if TYPE_CHECKING:
    from meshflow.session.connection.subscriptions import Following
    from meshflow.session.runs.handle import RunHandle
    from meshflow.views.run import RunView

_REDRAW_S = 0.2


def follow_run(
    run: "RunHandle",
    output: str = "text",
    timeout_s: float | None = None,
    *,
    out: IO[str] | None = None,
    err: IO[str] | None = None,
    on_end: "Callable[[RunView], None] | None" = None,
) -> State:
    """Show the run until it ends, and return its final state. The output of tasks goes to `out` (None: stdout),
    progress to `err` (None: stderr). With `output` "json", everything is printed as JSON lines. `timeout_s` None: no
    time limit. `on_end` is called before the last line is printed.

    Raises:
        WaitTimeout: the time is over; the run continues.
        NotFound: the run was removed.
    """
    started_at = time.monotonic()
    following = run.follow()
    out, err = out or sys.stdout, err or sys.stderr
    shown = JsonLines(run.id) if output == "json" else progress_of(run, following, out, err)
    problem = ""
    try:
        while not following.is_done:
            for news in following.step(_REDRAW_S):
                shown.tell(news, time.monotonic())
            if bool(following.problem) != bool(problem):
                problem = following.problem
                shown.trouble(problem, time.monotonic())
            if not following.is_done:
                shown.tick(time.monotonic(), following.bars())
            if timeout_s is not None and time.monotonic() - started_at > timeout_s:
                raise WaitTimeout(f"run {run.id} did not end within {timeout_s:g} s; it continues")
    finally:
        shown.clear()
    run.ended_as(following.view)
    ended_at = time.monotonic()
    try:
        if on_end is not None:
            on_end(following.view)
    finally:
        if output == "json":
            print_json(run_document(run.record), is_stream=True)
        else:
            shown.finish(ended_at)
    return following.view.state


def progress_of(run: "RunHandle", following: "Following", out: IO[str], err: IO[str]) -> Progress:
    """The progress of a followed run from now on, with the reasons why it waits."""
    explainer = Explainer(following.view, run.session.nodes)
    earlier = partial(history_of, run.session, following.view)
    return Progress(following.view, out, err, started_at=time.monotonic(), why=explainer.reason, earlier=earlier)
