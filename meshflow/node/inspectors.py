"""The processes that check the host of a node for `doctor` and `retry` (`protocol/inspection.py`), one for each client.

Invariants:
1. The node never waits for them, and they take no slot. So they work while it is busy, or a disk hangs.
2. They end with their standard input: at the request of the client, after `_IDLE_S` without one, or with the node.
"""

import asyncio
import subprocess
from collections.abc import Callable

from meshflow.ids import NodeId
from meshflow.node.side_process import program_of, side_process
from meshflow.protocol.inspection_messages import AskInspection, Inspected

_MODULE = "machines.doctor.inspector"

START = program_of(_MODULE)
"""The program of an inspector."""

PREFIX = b"inspector: "
"""The beginning of its answers. Startup files of shells and of Python may print other lines."""

MAX_LINE_BYTES = 4 * 1024 * 1024

_IDLE_S = 60.0
_MAX_COUNT = 4


class Inspectors:
    """Those of one node."""

    def __init__(self, send: Callable[[NodeId, Inspected], object]) -> None:
        self._send = send
        self._sessions: dict[NodeId, tuple[asyncio.Task[None], asyncio.Queue[AskInspection]]] = {}

    def handle(self, client: NodeId, ask: AskInspection) -> None:
        """Pass a request on. A client sends the next one after it has the answer."""
        if client in self._sessions:
            if (asks := self._sessions[client][1]).qsize() < _MAX_COUNT:
                asks.put_nowait(ask)
        elif not ask.line:
            self._send(client, Inspected(ask.number))
        elif len(self._sessions) >= _MAX_COUNT:
            self._send(client, Inspected(ask.number, problem=f"{_MAX_COUNT} other checks run there"))
        else:
            asks = asyncio.Queue()
            self._sessions[client] = asyncio.get_running_loop().create_task(self._run(client, ask, asks)), asks

    def close(self) -> None:
        """End all processes."""
        for task, _ in self._sessions.values():
            task.cancel()

    async def _run(self, client: NodeId, ask: AskInspection, asks: "asyncio.Queue[AskInspection]") -> None:
        problem = ""
        try:
            # It is never killed, because it must remove its marks.
            async with side_process(_MODULE, grace_s=None, stderr=subprocess.STDOUT, limit=MAX_LINE_BYTES) as side:
                while ask.line:
                    async with asyncio.timeout(_IDLE_S):
                        side.input.write(ask.line + b"\n")
                        self._send(client, Inspected(ask.number, await _answer(side.output)))
                        ask = await asks.get()
            await asyncio.wait_for(side.process.wait(), _IDLE_S)
        except (OSError, ValueError) as error:
            problem = str(error) or "the check took too long"
        finally:
            del self._sessions[client]
        self._send(client, Inspected(ask.number, problem=problem))


async def _answer(output: asyncio.StreamReader) -> bytes:
    last = b"the check has ended early"
    async for line in output:
        if PREFIX in line:
            return line.partition(PREFIX)[2]
        last = line.strip() or last
    raise OSError(last.decode(errors="replace"))
