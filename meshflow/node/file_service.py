"""A node's file server (`services/file_server.py`), which runs only while other hosts ask for folders."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from meshflow.ids import NodeId
from meshflow.node.side_process import SideProcess, side_process
from meshflow.protocol.folders import AskFolder, FolderAnswer, ServerReport, ServerRequest, Ticket
from meshflow.protocol.structs import from_line

_IDLE_S = 60.0


class FileService:
    """Passes requests to the server, and its answers to `send`. The server has the `umask` of tasks."""

    def __init__(self, host: str, umask: int, send: Callable[[NodeId, FolderAnswer], object]) -> None:
        self.connection_count = 0
        """A draining node stays as long as steps of other hosts are connected."""
        self._host, self._umask, self._send = host, umask, send
        self._task: asyncio.Task[None] | None = None
        self._server: SideProcess | None = None
        self._first_asks: list[ServerRequest] = []

    def handle(self, asker: NodeId, ask: AskFolder, upstream: Ticket | None = None) -> None:
        """Pass a `ServerRequest` on. If the server has just ended, the asker repeats the request."""
        request = ServerRequest(asker, ask, upstream)
        if self._server is not None:
            self._server.send(request)
            return
        self._first_asks.append(request)
        self._task = self._task or asyncio.get_running_loop().create_task(self._run())

    def close(self) -> None:
        """End the server."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self) -> None:
        problem = "its file server has ended early; see the log of the node"
        try:
            async with side_process("services.file_server", grace_s=None, umask=self._umask) as self._server:
                for line in (self._host, *self._first_asks):
                    self._server.send(line)
                await self._relay(self._server)
        except OSError as error:
            problem = f"its file server cannot be started: {error}"
        finally:
            unanswered, self._first_asks = self._first_asks, []
            self._task, self._server, self.connection_count = None, None, 0
        for request in unanswered:
            self._send(NodeId(request.asker), FolderAnswer(request.ask.number, problem=problem))

    async def _relay(self, server: SideProcess) -> None:
        while True:
            try:
                line = await asyncio.wait_for(server.output.readline(), None if self.connection_count else _IDLE_S)
            except TimeoutError:
                self._first_asks.clear()  # Their disk hangs, which is no reason to fail them.
                return
            if not line:
                return
            with suppress(ValueError):  # Startup files of Python may print other lines.
                report = from_line(line, ServerReport)
                self._first_asks.clear()
                self.connection_count = report.connection_count
                if report.answer is not None:
                    self._send(NodeId(report.asker), report.answer)
