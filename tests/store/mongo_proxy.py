"""A proxy on the loopback address that records the commands which other processes send to a real MongoDB."""

import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tests.store.mongod_standin import _HEADER, _OP_MSG, _command_of, _read, _shut
from tests.store.standin_documents import Document


@contextmanager
def recording_proxy(server_port: int) -> Iterator[tuple[int, list[Document]]]:
    """Yields its port, and the list to which it adds the commands."""
    commands: list[Document] = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", server_port)) as server:
                threading.Thread(target=_copy, args=(server, self.request), daemon=True).start()
                _record(self.request, server, commands)
                _shut(server)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy.server_address[1], commands
        finally:
            proxy.shutdown()


def _record(client: socket.socket, server: socket.socket, commands: list[Document]) -> None:
    while header := _read(client, _HEADER.size):
        length, _, _, code = _HEADER.unpack(header)
        body = _read(client, length - _HEADER.size)
        if body is None:
            return
        if code == _OP_MSG:
            commands.append(_command_of(body))
        server.sendall(header + body)


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
