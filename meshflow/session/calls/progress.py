"""Shows how far calls have come, in a terminal or a notebook."""

import asyncio
import shutil
import sys
import threading
import time
from collections.abc import Callable
from concurrent import futures
from typing import IO, Any

from meshflow.packing.placeholders import taken_apart
from meshflow.session.calls.calls import end_all
from meshflow.session.calls.future import CallFuture
from meshflow.views.forecast import time_left
from meshflow.views.notebook import Bar, Picture, show

_REDRAW_S = 0.2
_FIRST_LINE_S = 2.0
"""A file gets a line after this time, and then less and less often."""
_LAST_LINE_S = 60.0
_WORK_SHARE = 0.1
_FEW = 100
_LEAST_ENDED = 3
_BAR_WIDTH = 24


def progress(waited: Any) -> None:
    """Show the progress of futures, which are given as for `gather`. Their errors are counted, not raised.

    In a terminal, this draws a bar on stderr, and returns when all have ended; Ctrl-C ends the calls. In a notebook,
    and for the futures of an `AsyncClient`, it returns at once, and the bar goes on by itself.
    """
    look = CallsLook(taken_apart(waited)[0])
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    if hasattr(shell, "kernel"):
        show(look)
    elif any(map(asyncio.isfuture, look.pending)):
        threading.Thread(target=_draw, args=(look, sys.stderr), name="meshflow-progress", daemon=True).start()
    else:
        try:
            _draw(look, sys.stderr)
        except KeyboardInterrupt:
            end_all(future for future in look.pending if isinstance(future, CallFuture))
            raise


class CallsLook:
    """Makes the pictures of futures. `now` is the monotonic clock."""

    def __init__(self, waited: list[Any], now: Callable[[], float] = time.monotonic) -> None:
        self.pending = waited
        """The futures that had not ended at the last look."""
        names = {future.call.function.name: None for future in waited if hasattr(future, "call")}
        self._name = next(iter(names)) if len(names) == 1 else "all"
        self._total, self._failed, self._cancelled = len(waited), 0, 0
        self._now = now
        self._first: tuple[float, int] | None = None
        """The time at which calls were first seen to have ended, and the number of the others."""
        self._last_at = 0.0

    def __call__(self) -> Picture:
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
        troubles = [
            f"{count:,} {word}" for word, count in (("failed", self._failed), ("cancelled", self._cancelled)) if count
        ]
        note = ", ".join(filter(None, (*troubles, time_left(self._likely_end(), self._now()))))
        bar = Bar(self._name, self._total - len(pending) - self._failed - self._cancelled, self._total, "calls")
        return Picture("", (bar,), (note,) if note else (), is_last=not pending)

    def _likely_end(self) -> float | None:
        first_at, count = self._first or (0.0, 0)
        ended, took_s = count - len(self.pending), self._last_at - first_at
        if ended < _LEAST_ENDED or took_s < 1 or self._now() - self._last_at > took_s:
            return None
        end_at = self._last_at + took_s * len(self.pending) / ended
        return end_at if end_at > self._now() else None


def _draw(look: CallsLook, file: IO[str]) -> None:
    is_live, pause_s = file.isatty(), _FIRST_LINE_S
    line_at = time.monotonic() + pause_s
    try:
        while True:
            began = time.thread_time()
            picture = look()
            (bar,) = picture.bars
            text = ", ".join([str(bar), *picture.notes])
            if is_live:
                print(f"\r{_with_bar(text, bar)}\x1b[K", end="", file=file, flush=True)
            elif picture.is_last or time.monotonic() >= line_at:
                pause_s = min(2 * pause_s, _LAST_LINE_S)
                line_at = time.monotonic() + pause_s
                print(text, file=file, flush=True)
            if picture.is_last:
                return
            if len(look.pending) <= _FEW and not any(map(asyncio.isfuture, look.pending)):
                futures.wait(look.pending, _REDRAW_S)
            else:
                time.sleep(max(_REDRAW_S, (time.thread_time() - began) / _WORK_SHARE))
    finally:
        if is_live:
            print(file=file)


def _with_bar(text: str, bar: Bar) -> str:
    """One line of the terminal; a longer one could not be redrawn."""
    room = shutil.get_terminal_size().columns - 1
    filled = "#" * (_BAR_WIDTH * bar.done // max(1, bar.total))
    line = f"[{filled:.<{_BAR_WIDTH}}] {text}"
    return line if len(line) <= room else text if len(text) <= room else text[: room + 1].rpartition(" ")[0]
