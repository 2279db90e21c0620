"""The process that carries the frames of a `Line`. Linux has netem for this, but many kernels are built without it.

Its arguments are the interface that leads to the host, the one that leads to the switch, and a seed. Its standard input
is a connection to the `Line`, which sends a `Quality` and gets the `Usage` in return. The process ends with that
connection, or with the lab.
"""

import math
import select
import socket
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection

from meshflow.testing.lab.line_model import End, LineModel

# The module `socket` does not have these names.
_ETH_P_ALL = 0x0003
_SOL_PACKET = 263
_PACKET_VNET_HDR = 15
_PACKET_IGNORE_OUTGOING = 23
_SO_RCVBUFFORCE = 33

_FRAME_BYTES = 128 * 1024
"""More than the largest frame before it is divided."""

_BUFFER_BYTES = 8 * 1024 * 1024
"""The limit for frames that wait for this process while the machine is busy."""

_BURST_FRAMES = 64
"""After so many frames from one end, those that are due get their turn."""


def relay(ends: dict[End, socket.socket], control: Connection, model: LineModel) -> None:
    """Carry frames until `control` ends."""
    descriptors = [control.fileno(), *(end.fileno() for end in ends.values())]
    while True:
        deadline = model.deadline()
        wait_s = None if deadline == math.inf else max(deadline - time.monotonic(), 0.0)
        readable, _, _ = select.select(descriptors, [], [], wait_s)
        now = time.monotonic()
        for source, end in ends.items():
            if end.fileno() in readable:
                with suppress(OSError):  # No further frame waits, or the cable is pulled.
                    for _ in range(_BURST_FRAMES):
                        model.accept(source, end.recv(_FRAME_BYTES), now)
        for target, frame in model.release(now):
            with suppress(OSError):  # A frame that cannot be delivered is lost, as anywhere on the way.
                ends[target].send(frame)
        if control.fileno() in readable:
            try:
                model.quality = control.recv()
            except EOFError:
                return
            control.send(model.usage)


def _open(interface: str) -> socket.socket:
    """Open an end of a cable. The socket receives every frame that arrives there, and can send frames."""
    end = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    end.setblocking(False)
    end.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
    end.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
    end.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
    end.bind((interface, _ETH_P_ALL))
    return end


if __name__ == "__main__":
    to_host, to_switch, seed = sys.argv[1:]
    relay({End.HOST: _open(to_host), End.SWITCH: _open(to_switch)}, Connection(0), LineModel(int(seed)))
