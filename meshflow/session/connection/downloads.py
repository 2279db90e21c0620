"""Gets a large value from the mesh into a program, in the way in which nodes get it (`values/exchange.py`).

A node on this host sends the file itself, so the value is in memory once. From another host it comes over a connection
of its own. If this fails, it is read from the store in messages.
"""

import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from typing import TYPE_CHECKING

from meshflow.errors import PeerError
from meshflow.ids import RunId, workflow_of
from meshflow.network.address import Address, parse_address
from meshflow.network.problems import Unreachable
from meshflow.protocol import parts
from meshflow.protocol.blob_messages import AskBlob, BlobAt
from meshflow.protocol.client_messages import AskStatus, PendingResult
from meshflow.protocol.member import Member
from meshflow.protocol.records import Value
from meshflow.protocol.requests import GetBlob
from meshflow.store.base import Store, perform_steps
from meshflow.system.memory_file import MemoryBuffer, MemoryFile, write_memory_file
from meshflow.system.platforms import IS_LINUX
from meshflow.values import handover
from meshflow.values.transfer import Connection

if TYPE_CHECKING:
    from meshflow.session.connection.mesh import Dial
    from meshflow.session.connection.tunnel import Tunnel

_POLL_S = 0.005
"""The pause between two polls of the socket for files."""

_RESEND_S = 1.0
_SILENT_S = 10.0
"""A node that sends nothing for this time is given up. As long as it answers, it may take any time."""


class Fetcher:
    """Fetches values from the living `members`, or from the `store`."""

    def __init__(self, dial: "Dial", members: Sequence[Member], store: Store, tunnel: "Tunnel | None" = None) -> None:
        self._dial = dial
        self._members = members
        self._store = store
        self._tunnel = tunnel

    def fetch(self, run: RunId, value: Value, producer: str = "") -> bytes | MemoryFile | None:
        """A value of this run; None: it no longer exists. `producer` is the name of the node that has made it, and may
        still have it in memory.

        Raises:
            MemoryError: there is no room for it.
            StoreError, NoMesh: the store does not answer.
        """
        members, host = self._members, socket.gethostname()
        first = [each for each in members if each.id == value.holder or (each.name, each.host) == (producer, host)]
        store_nodes = sorted((each for each in members if each.has_store), key=lambda each: each.host != host)
        for member in dict.fromkeys(first + store_nodes[:1]):
            answer = self._request(member, AskBlob(1, run, value.blob, is_for_store=False))
            found = self._receive(*answer, Connection()) if isinstance(answer, tuple) else answer
            if found is not None and len(found) == value.size_bytes:
                return found
            if member.id == value.holder and answer is not None:
                self._request(member, AskBlob(1, run, value.blob, is_for_store=True))
        return self._read(workflow_of(run), value.blob)

    def prefetch(self, result: PendingResult, over: Connection, *, as_bytes: bool) -> bytes | MemoryFile | None:
        """A result that the store is still saving; None: the download has failed, or `over` was aborted. `as_bytes`:
        the value must not occupy a descriptor.

        Raises:
            MemoryError, OSError: there is no room for the value.
        """
        local = [each for each in self._members if each.id == result.producer and each.host == socket.gethostname()]
        for member in local or [each for each in self._members if each.id == result.node]:
            answer = self._request(member, AskBlob(1, result.run, result.key, False, is_prefetch=True), over)
            found = self._receive(*answer, over, as_bytes=as_bytes) if isinstance(answer, tuple) else answer
            if found is not None and len(found) == result.size_bytes:
                return found.flatten() if as_bytes and isinstance(found, MemoryFile) else found
        return None

    def _read(self, run: RunId, key: str) -> bytes | MemoryFile | None:
        (answer,) = self._store.perform([GetBlob(run, key)])
        if (head := parts.parse_head(answer)) is None:
            return answer if isinstance(answer, bytes) else None
        try:
            file = _new_file()
            return _content(file) if perform_steps(self._store, parts.read(run, head, file.append)) else None
        except OSError as problem:
            raise MemoryError(f"there is no room for a result of {head.size_bytes} bytes: {problem}") from problem

    def _request(
        self, member: Member, request: AskBlob, over: Connection | None = None
    ) -> MemoryFile | tuple[str, BlobAt] | None:
        """The file, or the address at which the node has answered and its answer; None: the node is gone, or
        `over` was aborted."""
        with ExitStack() as stack, suppress(Unreachable, PeerError):
            link, listener = stack.enter_context(closing(self._dial(member.destination))), None
            with suppress(OSError):  # Without the socket, the value arrives as from another host.
                listener = stack.enter_context(handover.listen(link.me)) if IS_LINUX else None
            received_at = send_at = time.monotonic()
            while (now := time.monotonic()) - received_at < _SILENT_S and not (over and over.is_aborted):
                if now >= send_at:
                    link.send(request)
                    link.send(AskStatus(0))
                    send_at = now + _RESEND_S
                message = link.receive(_POLL_S)
                if isinstance(message, BlobAt):
                    return link.address, message
                received_at = received_at if message is None else now
                if listener is not None and (peer := handover.accept(listener)) is not None:
                    peer.setblocking(True)
                    if (received := handover.receive(peer)) is not None:
                        return received[1]
        return None

    def _receive(
        self, address: str, answer: BlobAt, over: Connection, *, as_bytes: bool = False
    ) -> bytes | MemoryFile | None:
        with ExitStack() as stack, suppress(OSError, ValueError, OverflowError):
            if answer.size_bytes:
                file = MemoryBuffer() if as_bytes else _new_file()
                at = Address(parse_address(address).host, answer.port)
                if self._tunnel is not None:
                    at = parse_address(stack.enter_context(closing(self._tunnel.forward(str(at)))).address)
                over.receive(at.host, at.port, answer.ticket, answer.key, answer.size_bytes, file)
                return _content(file)
        return None


def _new_file() -> MemoryFile | MemoryBuffer:
    return write_memory_file([]) if IS_LINUX else MemoryBuffer()


def _content(file: MemoryFile | MemoryBuffer) -> bytes | MemoryFile:
    return file.getvalue() if isinstance(file, MemoryBuffer) else file
