"""Shows progress in a notebook, and updates it in place through the display ids of IPython.

Invariants:
1. One thread updates all displays, and ends when none is left. A display is left alone when its object has ended, its
   client was closed, it is an hour old, or too many newer ones exist. In the last two cases it says so.
2. Each display also has a plain text, for programs that show no HTML.
3. Texts from users are escaped.
"""

import threading
import time
from collections.abc import Callable
from html import escape
from typing import TYPE_CHECKING, Any

from meshflow.protocol.structs import Struct, replace

if TYPE_CHECKING:
    import asyncio
    from concurrent.futures import Future


_REFRESH_S = 0.5

_WORK_SHARE = 0.1
"""The part of the time that updates may take. Cells must not become slow because a large run is shown."""

_LIFETIME_S = 3600.0

_MAX_LIVE = 20

_STALE_NOTE = "no longer updated; show it again to see the present state"


class Bar(Struct):
    """The progress of one thing."""

    label: str
    done: int
    total: int
    noun: str = "tasks"

    def __str__(self) -> str:
        return f"{self.label}: {self.done:,}/{self.total:,} {self.noun} done"


class DisplayContent(Struct):
    """The content of a display at one moment."""

    title: str
    """The `repr` of the object; empty: there is none."""
    bars: tuple[Bar, ...] = ()
    notes: tuple[str, ...] = ()
    is_last: bool = False

    def bundle(self) -> dict[str, str]:
        """The content as plain text and as HTML, by media type."""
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
    render: Callable[[], DisplayContent]
    update: Callable[[DisplayContent], None]
    current: DisplayContent
    until: float


class Displays:
    """The displays that are still updated. `now` is the monotonic clock. `start` runs a function in a new thread."""

    def __init__(self, now: Callable[[], float], start: Callable[[Callable[[], None]], None]) -> None:
        self._now, self._start = now, start
        self._lock = threading.Lock()
        self._live: list[_Display] = []
        self._has_thread = False

    def add(
        self, render: Callable[[], DisplayContent], update: Callable[[DisplayContent], None], current: DisplayContent
    ) -> None:
        """From now on, call `update` whenever `render` returns other content than `current`."""
        with self._lock:
            self._live.append(_Display(render, update, current, self._now() + _LIFETIME_S))
            if not self._has_thread:
                self._start(self._serve)
                self._has_thread = True

    def _serve(self) -> None:
        took_s = 0.0
        while True:
            time.sleep(max(_REFRESH_S, took_s / _WORK_SHARE))
            started_at = time.thread_time()
            if not self.refresh():
                return
            took_s = time.thread_time() - started_at

    def refresh(self) -> bool:
        """Update each display once. False: none is left, and the thread must end."""
        with self._lock:
            live = list(self._live)
        ended = [each for age, each in enumerate(reversed(live)) if not self._refresh(each, age >= _MAX_LIVE)]
        with self._lock:
            self._live = [each for each in self._live if each not in ended]
            self._has_thread = bool(self._live)
            return self._has_thread

    def _refresh(self, display: _Display, is_surplus: bool) -> bool:
        try:
            content = _mark_stale(display.current) if is_surplus or self._now() >= display.until else display.render()
            if content != display.current:
                display.current = content
                display.update(content)
        except Exception:  # The kernel is shutting down, for example. A traceback would land below an unrelated cell.
            return False
        return not content.is_last


def _mark_stale(content: DisplayContent) -> DisplayContent:
    return replace(content, notes=(*content.notes, _STALE_NOTE), is_last=True)


def _start_thread(serve: Callable[[], None]) -> None:
    threading.Thread(target=serve, name="meshflow-displays", daemon=True).start()


_displays = Displays(time.monotonic, _start_thread)


def show(render: Callable[[], DisplayContent]) -> None:
    """Show what `render` returns, and update it until its last content."""
    from IPython import display

    content = render()
    publish: Any = display.display
    handle = publish(content.bundle(), raw=True, display_id=True)
    if handle is not None and not content.is_last:
        _displays.add(render, lambda later: handle.update(later.bundle(), raw=True), content)


def show_call(future: "Future[Any] | asyncio.Future[Any]") -> None:
    """Show the state of a call."""
    show(lambda: render_call(future))


def render_call(future: "Future[Any] | asyncio.Future[Any]") -> DisplayContent:
    """A call as it is now."""
    is_done = future.done()  # This comes first, so that the last content shows the end.
    return DisplayContent(repr(future), is_last=is_done)
