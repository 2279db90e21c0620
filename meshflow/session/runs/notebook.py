"""Shows runs and clients in a notebook (`views/notebook.py`)."""

import time
from collections.abc import Sequence
from functools import cache, partial
from typing import TYPE_CHECKING

from meshflow.core.reasons import of_run, sentences
from meshflow.errors import MeshflowError
from meshflow.labels import label_of
from meshflow.protocol.structs import replace
from meshflow.session.connection.subscriptions import RunSubscription
from meshflow.session.runs.explanation import Explainer
from meshflow.session.runs.summary import history_of, summary_of
from meshflow.views.follower import Follower
from meshflow.views.forecast import time_left
from meshflow.views.notebook import Bar, DisplayContent, show
from meshflow.views.references import NotFound

if TYPE_CHECKING:
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.session import Session


_MAX_LINES = 8


def show_run(run: "RunHandle", kind: str = "") -> None:
    """Show a run with its progress, and the reasons why it waits or has failed. `kind` is as for `RunRenderer`."""
    show(RunRenderer(run, kind))


def show_client(client: "Session | None", titled: object = None) -> None:
    """Show a client with the open runs of its mesh. The arguments are those of `render_client`."""
    show(lambda: render_client(client, titled))


class RunRenderer:
    """Renders a run. Each call reads only what is new in its logs. `kind` is the name of the class in
    the title, if the user has another handle than `run`."""

    def __init__(self, run: "RunHandle", kind: str = "") -> None:
        self._kind = kind or type(run).__name__
        self._run, mesh = run, run.session.connections.shared
        self._follower = Follower(run.id, node_name=mesh.node_name, with_output=False, with_events=False)
        self._subscription = RunSubscription(mesh, self._follower)
        self._explainer = Explainer(self._follower.view, mesh.nodes, mesh.now, first_poll_s=0.0)
        self._content = DisplayContent(repr(run))
        self._history = cache(partial(history_of, run.session, self._follower.view))

    def __call__(self) -> DisplayContent:
        """The run as it is now. If the mesh does not answer: as it was last seen, with the problem."""
        if self._run.session.is_closed:
            return replace(self._content, notes=("its client was closed",), is_last=True)
        try:
            self._content = self._render()
        except MeshflowError as problem:
            is_gone = isinstance(problem, NotFound)
            reason = None if is_gone else self._explainer.reason(str(problem))
            return replace(self._content, notes=(str(reason or problem),), is_last=is_gone)
        return self._content

    def _render(self) -> DisplayContent:
        self._follower.refresh()
        self._subscription.catch_up()
        view = self._follower.view
        reason = of_run(view, (), time.time()) if view.state.is_final else self._explainer.reason()
        notes = () if reason is None or reason.code == "completed" else _truncate(sentences(reason))
        summary = summary_of(view, reason, self._history)
        remaining = time_left(summary.likely_end_at, time.time())
        bar = Bar(view.name, summary.counts.done, summary.counts.total)
        title = f"<{self._kind} {view.run} of {view.name!r}: {summary.state}>"
        return DisplayContent(title, (bar,), (remaining, *notes) if remaining else notes, view.is_ended)


def render_client(client: "Session | None", titled: object = None) -> DisplayContent:
    """A client as it is now, with the newest open runs; None: it is not open. `titled` gives the title, if the user has
    another object than `client`."""
    is_open = client is not None and not client.is_closed  # This comes first, so that the last content shows the end.
    title = repr(titled or client)
    if client is None or not is_open:
        return DisplayContent(title, is_last=True)
    try:
        records = client.runs(is_open=True, limit=_MAX_LINES)
    except MeshflowError as problem:
        return DisplayContent(title, notes=(str(problem),))
    names = [f"{each.name} {each.run[:8]} {label_of(each.arguments)}".rstrip() for each in records]
    return DisplayContent(
        title, tuple(Bar(name, each.done, each.total) for name, each in zip(names, records, strict=True))
    )


def _truncate(lines: Sequence[str]) -> tuple[str, ...]:
    more = len(lines) - _MAX_LINES
    return (*lines[:_MAX_LINES], *([f"and {more} more"] if more > 0 else []))
