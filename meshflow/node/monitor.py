"""A process that does slow work for a node, as a client of it: it reads the logs of runs (`services/monitor.py`).

The node writes a line of JSON with the setup, then one line for each order. The process answers each order with a line.

Invariants:
1. The node never waits for it, and at most `_MAX_WAITING` orders wait.
2. It starts with the first order, and ends after `_IDLE_S` without one.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from meshflow.core.notices import Notice
from meshflow.core.reasons import format_names
from meshflow.event_log import log_problem
from meshflow.ids import RunId
from meshflow.node.side_process import side_process
from meshflow.protocol.structs import Struct, msgspec

_MAX_WAITING = 1000
_IDLE_S = 60.0
_LINE_BYTES = 64 * 1024 * 1024


class MonitorSetup(Struct):
    """How the process reaches its node, and what it does with the runs of an order."""

    address: str
    mesh: str
    key_file: str
    longer_than_s: float | None = None
    """Tell of runs that wait for longer; None: export the traces of the runs."""
    recipients: str = ""
    """A digest of the recipients. Nodes with the same one tell of each wait once between them."""


class MonitorReply(Struct):
    """The answer to an order."""

    notices: tuple[Notice, ...] = ()
    problem: str = ""


class MonitorProcess:
    """Passes orders to the process. `what` names its work for the log; `send` gets its notices."""

    def __init__(
        self, what: str, setup: Callable[[], MonitorSetup], send: Callable[[Notice], None] = lambda _: None
    ) -> None:
        self._what = what
        self._setup = setup
        self._send = send
        self._requests: deque[list[RunId]] = deque()
        """The first one is in work."""
        self._has_requests = asyncio.Event()
        self.is_idle = asyncio.Event()
        """Set while all orders are done."""
        self.is_idle.set()
        self._task: asyncio.Task[None] | None = None
        self._last_problem = ""

    def submit(self, runs: list[RunId]) -> None:
        """Have the work done for these runs."""
        if len(self._requests) >= _MAX_WAITING:
            self._log_problem("too many runs wait for it")
            return
        self._requests.append(runs)
        self.is_idle.clear()
        self._has_requests.set()
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._work())

    async def close(self, grace_s: float) -> None:
        """End the process when it has done its orders, or after this time."""
        if self._task is None:
            return
        with suppress(TimeoutError):
            await asyncio.wait_for(self.is_idle.wait(), grace_s)
        if self._requests:
            self._log_problem(
                f"the node stops, and had no time for {format_names([run for runs in self._requests for run in runs])}"
            )
        self._task.cancel()
        await asyncio.wait([self._task])

    async def _work(self) -> None:
        while True:
            await self._has_requests.wait()
            try:
                await self._serve()
            except (OSError, ValueError) as problem:
                self._finish(MonitorReply(problem=str(problem)))

    async def _serve(self) -> None:
        """Start a process, and use it until it is idle or has a problem."""
        async with side_process("services.monitor", limit=_LINE_BYTES) as side:
            side.send(self._setup())
            while self._requests:
                reply = msgspec.json.decode(await side.ask(self._requests[0]), type=MonitorReply)
                self._finish(reply)
                if reply.problem:  # The next process gets a new setup, because the node may have another address.
                    return
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._has_requests.wait(), _IDLE_S)

    def _finish(self, reply: MonitorReply) -> None:
        self._requests.popleft()
        if not self._requests:
            self._has_requests.clear()
            self.is_idle.set()
        self._log_problem(reply.problem)
        for notice in reply.notices:
            self._send(notice)

    def _log_problem(self, problem: str) -> None:
        """Log a problem, unless it is the same as the last one."""
        if problem and problem != self._last_problem:
            log_problem(f"this node cannot {self._what}: {problem}")
        self._last_problem = problem
