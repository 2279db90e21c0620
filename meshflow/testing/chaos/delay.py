"""A cable that delays frames. Linux has netem for this, but many kernels are built without it, so this module does it.

    host e0 == cable  <- frames, held by a thread ->  _END == _PLUG  switch

The host's cable is removed from the switch, and the plug of another cable takes its place. The thread carries each
frame from one open end to the other after its delay, and keeps the order of the frames, as a cable does. The thread
ends with the process, and the interfaces end with the lab.

The kernel leaves some work on frames undone (a checksum, the division of a large frame). `PACKET_VNET_HDR` describes
this work before each frame, and returns it to the kernel with the frame.
"""

import random
import select
import socket
import threading
import time
from collections import deque
from contextlib import suppress

from meshflow.testing.lab.spaces import run

HELD_S = (0.1, 0.2)
"""The seconds for which a frame is held, in each direction: as between continents, and at most a large part of the time
limit of a probe."""

_PLUG, _END = "late0", "late1"

_ALL_PROTOCOLS = 0x0003
_PACKET, _HEADER, _IGNORE_OUTGOING, _BUFFER = 263, 15, 23, 33
"""SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING, SO_RCVBUFFORCE. The module `socket` does not have these
names."""

_FRAME_BYTES = 128 * 1024
"""More than the largest frame before it is divided."""

_BUFFER_BYTES = 8 * 1024 * 1024
"""The limit for frames that wait for the thread while the machine is busy."""


class Delay:
    """Holds every frame between a host's cable and the switch, until `close`."""

    def __init__(self, cable: str, switch: str, seed: int) -> None:
        """`seed` determines how long each frame is held.

        Raises:
            ChaosFailed: `ip` failed.
        """
        self._cable, self._switch = cable, switch
        # Without ARP, so that the experiment does not answer at an open end for its own address at the switch.
        run("ip", "link", "add", _PLUG, "type", "veth", "peer", "name", _END)
        run("ip", "link", "set", _END, "arp", "off", "up")
        run("ip", "link", "set", cable, "nomaster", "arp", "off")
        near, far = _open(cable), _open(_END)
        self._others = {near: far, far: near}
        run("ip", "link", "set", _PLUG, "master", switch, "up")
        self._rng = random.Random(seed)
        self._over, self._until_close = socket.socketpair()
        self._thread = threading.Thread(target=self._relay, name="delay", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Put the cable back into the switch. Held frames are lost.

        Raises:
            ChaosFailed: `ip` failed.
        """
        self._until_close.close()
        self._thread.join()
        for end in (self._over, *self._others):
            end.close()
        run("ip", "link", "del", _PLUG)
        run("ip", "link", "set", self._cable, "master", self._switch, "arp", "on")

    def _relay(self) -> None:
        held: deque[tuple[float, socket.socket, bytes]] = deque()
        while True:
            wait_s = max(held[0][0] - time.monotonic(), 0.0) if held else None
            readable, _, _ = select.select([self._over, *self._others], [], [], wait_s)
            if self._over in readable:
                return
            now = time.monotonic()
            for end in readable:
                with suppress(OSError):  # A frame that cannot be delivered is lost, as anywhere on the way
                    frame = end.recv(_FRAME_BYTES)
                    due_at = max(now + self._rng.uniform(*HELD_S), held[-1][0] if held else 0.0)
                    held.append((due_at, self._others[end], frame))
            while held and held[0][0] <= now:
                _, to, frame = held.popleft()
                with suppress(OSError):
                    to.send(frame)


def _open(interface: str) -> socket.socket:
    """Open an end of a cable. The socket receives every frame that arrives there, and can send frames."""
    end = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    end.setblocking(False)
    end.setsockopt(_PACKET, _HEADER, 1)
    end.setsockopt(_PACKET, _IGNORE_OUTGOING, 1)
    end.setsockopt(socket.SOL_SOCKET, _BUFFER, _BUFFER_BYTES)
    end.bind((interface, _ALL_PROTOCOLS))
    return end
