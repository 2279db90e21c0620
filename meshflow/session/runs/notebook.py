"""Shows runs, calls and clients in a notebook, and updates them in place through the display ids of IPython.

Invariants:
1. One thread updates all displays, and ends when none is left. A display is left alone when its object has ended, its
   client was closed, it is an hour old, or too many newer ones exist. In the last two cases it says so.
2. Each display also has a plain text, for programs that show no HTML.
3. Texts from users are escaped.
"""

import threading
import time
from collections.abc import Callable, Sequence
from functools import cache, partial
from html import escape
from typing import TYPE_CHECKING, Any

from meshflow.core.reasons import of_run, sentences
from meshflow.errors import MeshflowError
from meshflow.labels import label_of
from meshflow.protocol.structs import Struct, replace
from meshflow.session.connection.subscriptions import Following
from meshflow.session.runs.explanation import Explainer
from meshflow.session.runs.summary import history_of, summary_of, time_left
from meshflow.views.follower import Follower
from meshflow.views.references import NotFound

if TYPE_CHECKING:
    from meshflow.session.calls.async_calls import AsyncFuture
    from meshflow.session.calls.future import CallFuture
    from meshflow.session.runs.handle import RunHandle
    from meshflow.session.runs.session import Session

_EVERY_S = 0.5
_WORK_SHARE = 0.1
"""The part of the time that updates may take. Cells must not become slow because a large run is shown."""
_LIFE_S = 3600.0
_MOST_LIVE = 20
_MOST_LINES = 8
_LEFT = "no longer updated; show it again to see the present state"


class Bar(Struct):
    """The progress of one thing."""

    label: str
    done: int
    total: int
    noun: str = "tasks"

    def __str__(self) -> str:
        return f"{self.label}: {self.done:,}/{self.total:,} {self.noun} done"


class Picture(Struct):
    """The content of a display at one moment."""

    title: str
    """The `repr` of the object; empty: there is none."""
    bars: tuple[Bar, ...] = ()
    notes: tuple[str, ...] = ()
    is_last: bool = False

    def bundle(self) -> dict[str, str]:
        """The picture as plain text and as HTML, by media type."""
        counts = [str(bar) for bar in self.bars]
        parts = [f"<code>{escape(self.title)}</code>"] if self.title else []
        for bar, count in zip(self.bars, counts, strict=True):
            progress = f'<progress value="{bar.done}" max="{max(1, bar.total)}"></progress>'
            parts.append(f"<label>{progress} {escape(count)}</label>")
        parts += map(escape, self.notes)
        # Without these classes, notebooks read the text between two dollar signs as a formula.
        html = f'<div class="tex2jax_ignore mathjax_ignore">{"<br>".join(parts)}</div>'
        return {"text/plain": "\n".join(filter(None, [self.title, *counts, *self.notes])), "text/html": html}


class _Display(Struct, frozen=False, eq=False):
    look: Callable[[], Picture]
    update: Callable[[Picture], None]
    shown: Picture
    until: float


class Displays:
    """The displays that are still updated. `now` is the monotonic clock. `start` runs a function in a new thread."""

    def __init__(self, now: Callable[[], float], start: Callable[[Callable[[], None]], None]) -> None:
        self._now, self._start = now, start
        self._lock = threading.Lock()
        self._live: list[_Display] = []
        self._has_thread = False

    def add(self, look: Callable[[], Picture], update: Callable[[Picture], None], shown: Picture) -> None:
        """From now on, call `update` whenever `look` returns another picture than the one that is shown."""
        with self._lock:
            self._live.append(_Display(look, update, shown, self._now() + _LIFE_S))
            if not self._has_thread:
                self._start(self._serve)
                self._has_thread = True

    def _serve(self) -> None:
        took_s = 0.0
        while True:
            time.sleep(max(_EVERY_S, took_s / _WORK_SHARE))
            began = time.thread_time()
            if not self.refresh():
                return
            took_s = time.thread_time() - began

    def refresh(self) -> bool:
        """Update each display once. False: none is left, and the thread must end."""
        with self._lock:
            live = list(self._live)
        ended = [each for age, each in enumerate(reversed(live)) if not self._refresh(each, age >= _MOST_LIVE)]
        with self._lock:
            self._live = [each for each in self._live if each not in ended]
            self._has_thread = bool(self._live)
            return self._has_thread

    def _refresh(self, display: _Display, is_surplus: bool) -> bool:
        try:
            picture = _left(display.shown) if is_surplus or self._now() >= display.until else display.look()
            if picture != display.shown:
                display.shown = picture
                display.update(picture)
        except Exception:  # The kernel is shutting down, for example. A traceback would land below an unrelated cell.
            return False
        return not picture.is_last


def _left(picture: Picture) -> Picture:
    return replace(picture, notes=(*picture.notes, _LEFT), is_last=True)


def _start_thread(serve: Callable[[], None]) -> None:
    threading.Thread(target=serve, name="meshflow-displays", daemon=True).start()


_displays = Displays(time.monotonic, _start_thread)


def show(look: Callable[[], Picture]) -> None:
    """Show what `look` returns, and update it until its last picture."""
    from IPython import display

    picture = look()
    publish: Any = display.display
    handle = publish(picture.bundle(), raw=True, display_id=True)
    if handle is not None and not picture.is_last:
        _displays.add(look, lambda later: handle.update(later.bundle(), raw=True), picture)


def show_run(run: "RunHandle", kind: str = "") -> None:
    """Show a run with its progress, and the reasons why it waits or has failed. `kind` is as for `RunLook`."""
    show(RunLook(run, kind))


def show_call(future: "CallFuture[Any] | AsyncFuture[Any]") -> None:
    """Show the state of a call."""
    show(lambda: picture_of_call(future))


def show_client(client: "Session | None", shown: object = None) -> None:
    """Show a client with the open runs of its mesh. The arguments are those of `picture_of_client`."""
    show(lambda: picture_of_client(client, shown))


class RunLook:
    """Makes the pictures of a run. Each call reads only what is new in its logs. `kind` is the name of the class in
    the title, if the user has another handle than `run`."""

    def __init__(self, run: "RunHandle", kind: str = "") -> None:
        self._kind = kind or type(run).__name__
        self._run, mesh = run, run.session.shared_mesh
        self._follower = Follower(run.id, node_name=mesh.node_name, with_output=False, with_events=False)
        self._following = Following(mesh, self._follower)
        self._explainer = Explainer(self._follower.view, mesh.nodes, mesh.now, first_ask_s=0.0)
        self._picture = Picture(repr(run))
        self._earlier = cache(partial(history_of, run.session, self._follower.view))

    def __call__(self) -> Picture:
        """The run as it is now. If the mesh does not answer: as it was last seen, with the problem."""
        if self._run.session.is_closed:
            return replace(self._picture, notes=("its client was closed",), is_last=True)
        try:
            self._picture = self._look()
        except MeshflowError as problem:
            is_gone = isinstance(problem, NotFound)
            reason = None if is_gone else self._explainer.reason(str(problem))
            return replace(self._picture, notes=(str(reason or problem),), is_last=is_gone)
        return self._picture

    def _look(self) -> Picture:
        self._follower.look_again()
        self._following.catch_up()
        view = self._follower.view
        reason = of_run(view, (), time.time()) if view.state.is_final else self._explainer.reason()
        notes = () if reason is None or reason.code == "completed" else _first(sentences(reason))
        summary = summary_of(view, reason, self._earlier)
        left = time_left(summary.likely_end_at, time.time())
        bar = Bar(view.name, summary.counts.done, summary.counts.total)
        title = f"<{self._kind} {view.run} of {view.name!r}: {summary.state}>"
        return Picture(title, (bar,), (left, *notes) if left else notes, view.is_ended)


def picture_of_call(future: "CallFuture[Any] | AsyncFuture[Any]") -> Picture:
    """A call as it is now."""
    is_done = future.done()  # This comes first, so that the last picture shows the end.
    return Picture(repr(future), is_last=is_done)


def picture_of_client(client: "Session | None", shown: object = None) -> Picture:
    """A client as it is now, with the newest open runs; None: it is not open. `shown` gives the title, if the user has
    another object than `client`."""
    is_open = client is not None and not client.is_closed  # This comes first, so that the last picture shows the end.
    title = repr(shown or client)
    if client is None or not is_open:
        return Picture(title, is_last=True)
    try:
        records = client.runs(is_open=True, limit=_MOST_LINES)
    except MeshflowError as problem:
        return Picture(title, notes=(str(problem),))
    names = [f"{each.name} {each.run[:8]} {label_of(each.arguments)}".rstrip() for each in records]
    return Picture(title, tuple(Bar(name, each.done, each.total) for name, each in zip(names, records, strict=True)))


def _first(lines: Sequence[str]) -> tuple[str, ...]:
    more = len(lines) - _MOST_LINES
    return (*lines[:_MOST_LINES], *([f"and {more} more"] if more > 0 else []))
