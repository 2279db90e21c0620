"""One value from a file in memory of one process into that of another, in different ways.

`sending.py WAY BYTES "" ADDRESS` listens, says where, and sends once; `sending.py WAY BYTES WHERE ADDRESS` fetches, and
prints the seconds that this took.
"""

import os
import socket
import sys
import time

import cryptography.hazmat.primitives.ciphers.aead  # noqa: F401  Now, for a node imports it once and not each time.
import zmq

from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.values import transfer

PLAIN, OURS, CURVE = "plain TCP", "MeshFlow", "pyzmq with CURVE"
WAYS = (PLAIN, OURS, CURVE)

_TICKET, _KEY = bytes(transfer.TICKET_BYTES), bytes(transfer.KEY_BYTES)
_PIECE_BYTES = 1024 * 1024


def send(way: str, size_bytes: int, address: str) -> None:
    """Listen, and send to the first who comes."""
    parcel = write_memory_file([os.urandom(1000) * (size_bytes // 1000)])
    if way == CURVE:
        public, secret = zmq.curve_keypair()
        with zmq.Context() as context, context.socket(zmq.PUSH) as pusher:
            pusher.curve_server, pusher.curve_secretkey = True, secret
            port = pusher.bind_to_random_port(f"tcp://{address}")
            print(f"{port}:{public.decode()}", flush=True)
            for start in range(0, size_bytes, _PIECE_BYTES):
                pusher.send(parcel.part(start, min(_PIECE_BYTES, size_bytes - start)).flatten())
        return
    with socket.create_server((address, 0)) as server:
        print(server.getsockname()[1], flush=True)
        peer, _ = server.accept()
        peer.recv(transfer.TICKET_BYTES)
        if way == OURS:
            transfer.Connection(peer).send(parcel, _KEY)
            return
        with peer:
            sent = 0
            while sent < size_bytes:
                sent += os.sendfile(peer.fileno(), parcel.fileno, sent, size_bytes - sent)


def fetch(way: str, size_bytes: int, where: str, address: str) -> MemoryFile:
    """Get the value into a file in memory."""
    into = write_memory_file([])
    port, _, key = where.partition(":")
    if way == CURVE:
        with zmq.Context() as context, context.socket(zmq.PULL) as puller:
            puller.curve_publickey, puller.curve_secretkey = zmq.curve_keypair()
            puller.curve_serverkey = key.encode()
            puller.connect(f"tcp://{address}:{port}")
            while len(into) < size_bytes:
                into.append(puller.recv())
    elif way == OURS:
        transfer.Connection().receive(address, int(port), _TICKET, _KEY, size_bytes, into)
    else:
        with socket.create_connection((address, int(port))) as peer:
            peer.sendall(_TICKET)
            room = memoryview(bytearray(_PIECE_BYTES))
            while count := peer.recv_into(room):
                into.append(room[:count])
    return into


def main() -> None:
    """Do one or the other."""
    way, size_bytes, where, address = sys.argv[1], int(sys.argv[2]), sys.argv[3], sys.argv[4]
    if not where:
        send(way, size_bytes, address)
        return
    started_at = time.perf_counter()
    assert len(fetch(way, size_bytes, where, address)) == size_bytes
    print(time.perf_counter() - started_at)


if __name__ == "__main__":
    main()
