"""Gets a large value from the mesh for a thread that waits, as calls and nodes get theirs (`values/exchange.py`).

Each download has a loop of its own, so it also works in the callback of a future, and holds up no call. If no node
gives the value, it is read from the store.
"""

import socket
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.network.streams import POLL_S, SILENCE_S
from meshflow.protocol import parts
from meshflow.protocol.client_messages import PendingResult
from meshflow.protocol.member import Member
from meshflow.protocol.records import Value
from meshflow.protocol.requests import GetBlob
from meshflow.store.base import perform_steps
from meshflow.system.memory_file import MemoryFile, write_memory_file

if TYPE_CHECKING:
    from meshflow.session.connection.loop import ClientLoop
    from meshflow.session.connection.mesh import Mesh

_FIRST_ANSWER_S = 10.0
"""A node that has not answered at all within this time is given up."""


def fetch(mesh: "Mesh", run: RunId, value: Value, producer: str = "") -> bytes | MemoryFile | None:
    """A value of this run; None: it no longer exists. `producer` is the name of the node that has made it, and may
    still have it in memory.

    Raises:
        MemoryError: there is no room for it.
        StoreError, NoMesh: the store does not answer.
    """
    members = mesh.living()
    host = socket.gethostname()
    first = [each for each in members if each.id == value.holder or (each.name, each.host) == (producer, host)]
    store_nodes = sorted((each for each in members if each.has_store), key=lambda each: each.host != host)
    found = Download(mesh, run, value.blob, value.size_bytes).from_any([*first, *store_nodes[:1]])
    return _read_store(mesh, workflow_of(run), value.blob) if found is None else found


def prefetch(mesh: "Mesh", result: PendingResult, aborted: threading.Event) -> MemoryFile | None:
    """A result that the store is still saving; None: the download has failed, or was aborted."""
    members = mesh.living()
    local = [each for each in members if each.id == result.producer and each.host == socket.gethostname()]
    download = Download(mesh, result.run, result.key, result.size_bytes, aborted, is_prefetch=True)
    return download.from_any(local or [each for each in members if each.id == result.node])


class Download:
    """That of one blob. It ends within `POLL_S` after `aborted` is set."""

    def __init__(
        self,
        mesh: "Mesh",
        run: RunId,
        key: str,
        size_bytes: int,
        aborted: threading.Event | None = None,
        *,
        is_prefetch: bool = False,
    ) -> None:
        self._mesh = mesh
        self._run = run
        self._key = key
        self._size_bytes = size_bytes
        self._aborted = aborted or threading.Event()
        self._is_prefetch = is_prefetch

    def from_any(self, members: Sequence[Member]) -> MemoryFile | None:
        """The blob from the first of these nodes that gives it."""
        if not members:
            return None
        with closing(self._mesh.start_loop()) as loop:
            for node in dict.fromkeys(each.id for each in members):
                found = self._from(loop, node)
                if found is not None and len(found) == self._size_bytes:
                    return found
        return None

    def _from(self, loop: "ClientLoop", node: NodeId) -> MemoryFile | None:
        arrived: Future[MemoryFile | None] = Future()

        def begin() -> None:
            exchange = loop.transfers().exchange
            exchange.fetch(self._run, self._key, node, arrived.set_result, is_prefetch=self._is_prefetch)

        began_at = time.monotonic()
        loop.soon(begin)
        while not self._aborted.is_set():
            with suppress(TimeoutError):
                return arrived.result(POLL_S)
            heard_at = loop.ping(node)
            if time.monotonic() >= (heard_at + SILENCE_S if heard_at > began_at else began_at + _FIRST_ANSWER_S):
                break
        return None


def _read_store(mesh: "Mesh", run: RunId, key: str) -> bytes | MemoryFile | None:
    (answer,) = mesh.perform([GetBlob(run, key)])
    if (head := parts.parse_head(answer)) is None:
        return answer if isinstance(answer, bytes) else None
    try:
        file = write_memory_file([])
        return file if perform_steps(mesh, parts.read(run, head, file.append)) else None
    except OSError as problem:
        raise MemoryError(f"there is no room for a result of {head.size_bytes} bytes: {problem}") from problem
