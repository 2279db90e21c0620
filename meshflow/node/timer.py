"""The only timer of a node's event loop. It also measures how late the loop is."""

import asyncio
from collections.abc import Callable

LATE_S = 0.05
"""If a timer is called at least this much too late, the node gets too little CPU time. Lifeguard needs this
information."""

_RETRY_S = 1.0


class Timer:
    """Calls `callback` once, at the time of the loop's clock that was set last. The argument is the delay in
    seconds."""

    def __init__(self, loop: asyncio.AbstractEventLoop, callback: Callable[[float], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def set(self, at: float) -> None:
        """Set the time of the next call. This replaces the previous time."""
        if self._timer is None or self._at != at:
            self.cancel()
            self._at = at
            self._timer = self._loop.call_at(at, self.fire)

    def advance(self, at: float) -> None:
        """Let the next call come no later than this."""
        if self._timer is None or at < self._at:
            self.set(at)

    @property
    def late_s(self) -> float:
        """The delay so far, in seconds; 0 if the time has not come."""
        return 0.0 if self._timer is None else max(0.0, self._loop.time() - self._at)

    def fire(self) -> None:
        """Call `callback` now. If it fails, it is called again later, because it has not set the next time."""
        late_s = self.late_s
        self.cancel()
        try:
            self._callback(late_s)
        except Exception:
            self.set(self._loop.time() + _RETRY_S)
            raise

    def cancel(self) -> None:
        """Cancel the next call."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
