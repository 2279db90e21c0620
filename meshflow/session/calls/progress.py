"""Shows how far calls have come, in a terminal or a notebook."""

import asyncio
import shutil
import sys
import threading
import time
from collections.abc import Callable
from concurrent import futures
from typing import IO, Any

from meshflow.packing.placeholders import extract_futures
from meshflow.session.calls.calls import cancel_all
from meshflow.session.calls.future import CallFuture
from meshflow.views.forecast import time_left
from meshflow.views.notebook import Bar, DisplayContent, show

_REDRAW_S = 0.2
_FIRST_LINE_S = 2.0
"""A file gets a line after this time, and then less and less often."""
_LAST_LINE_S = 60.0
_WORK_SHARE = 0.1
_FEW = 100
_MIN_ENDED = 3
_BAR_WIDTH = 24


def progress(awaited: Any) -> None:
    """Show the progress of futures, which are given as for `gather`. Their errors are counted, not raised.

    In a terminal, this draws a bar on stderr, and returns when all have ended; Ctrl-C ends the calls. In a notebook,
    and for the futures of an `AsyncClient`, it returns at once, and the bar goes on by itself.
    """
    render = ProgressRenderer(extract_futures(awaited)[0])
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    if hasattr(shell, "kernel"):
        show(render)
    elif any(map(asyncio.isfuture, render.pending)):
        threading.Thread(target=_draw, args=(render, sys.stderr), name="meshflow-progress", daemon=True).start()
    else:
        try:
            _draw(render, sys.stderr)
        except KeyboardInterrupt:
            cancel_all(future for future in render.pending if isinstance(future, CallFuture))
            raise


class ProgressRenderer:
    """Renders the progress of futures. `now` is the monotonic clock."""

    def __init__(self, awaited: list[Any], now: Callable[[], float] = time.monotonic) -> None:
        self.pending = awaited
        """The futures that had not ended at the last call."""
        names = {future.call.function.name: None for future in awaited if hasattr(future, "call")}
        self._name = next(iter(names)) if len(names) == 1 else "all"
        self._total, self._failed, self._cancelled = len(awaited), 0, 0
        self._now = now
        self._first: tuple[float, int] | None = None
        """The time at which calls were first seen to have ended, and the number of the others."""
        self._last_at = 0.0

    def __call__(self) -> DisplayContent:
        """The calls as they are now."""
        pending = []
        for future in self.pending:
            if not future.done():
                pending.append(future)
            elif future.cancelled():
                self._cancelled += 1
            else:
                self._failed += future.exception() is not None
        if len(pending) < len(self.pending):
            self._last_at = self._now()
            self._first = self._first or (self._last_at, len(pending))
        self.pending = pending
        failures = [
            f"{count:,} {word}" for word, count in (("failed", self._failed), ("cancelled", self._cancelled)) if count
        ]
        note = ", ".join(filter(None, (*failures, time_left(self._estimate_end(), self._now()))))
        bar = Bar(self._name, self._total - len(pending) - self._failed - self._cancelled, self._total, "calls")
        return DisplayContent("", (bar,), (note,) if note else (), is_last=not pending)

    def _estimate_end(self) -> float | None:
        first_at, count = self._first or (0.0, 0)
        ended, took_s = count - len(self.pending), self._last_at - first_at
        if ended < _MIN_ENDED or took_s < 1 or self._now() - self._last_at > took_s:
            return None
        end_at = self._last_at + took_s * len(self.pending) / ended
        return end_at if end_at > self._now() else None


def _draw(render: ProgressRenderer, file: IO[str]) -> None:
    is_live, pause_s = file.isatty(), _FIRST_LINE_S
    line_at = time.monotonic() + pause_s
    try:
        while True:
            started_at = time.thread_time()
            content = render()
            (bar,) = content.bars
            text = ", ".join([str(bar), *content.notes])
            if is_live:
                print(f"\r{_with_bar(text, bar)}\x1b[K", end="", file=file, flush=True)
            elif content.is_last or time.monotonic() >= line_at:
                pause_s = min(2 * pause_s, _LAST_LINE_S)
                line_at = time.monotonic() + pause_s
                print(text, file=file, flush=True)
            if content.is_last:
                return
            if len(render.pending) <= _FEW and not any(map(asyncio.isfuture, render.pending)):
                futures.wait(render.pending, _REDRAW_S)
            else:
                time.sleep(max(_REDRAW_S, (time.thread_time() - started_at) / _WORK_SHARE))
    finally:
        if is_live:
            print(file=file)


def _with_bar(text: str, bar: Bar) -> str:
    """One line of the terminal; a longer one could not be redrawn."""
    width = shutil.get_terminal_size().columns - 1
    filled = "#" * (_BAR_WIDTH * bar.done // max(1, bar.total))
    line = f"[{filled:.<{_BAR_WIDTH}}] {text}"
    return line if len(line) <= width else text if len(text) <= width else text[: width + 1].rpartition(" ")[0]
