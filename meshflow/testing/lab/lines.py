"""A long line between a host and its switch: delay, limited bandwidth and loss, with a count of round trips.

    host e0 == cable  <- frames, held by the relay ->  open end == plug  switch

The host's cable is removed from the switch, and the plug of another cable takes its place. A process (`relay.py`)
carries each frame from one open end to the other, as `line_model.py` decides.
"""

import math
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing import Pipe
from typing import Self

from meshflow.testing.lab.hosts import INTERFACE, PACKAGE, Host
from meshflow.testing.lab.line_model import Quality, Usage
from meshflow.testing.lab.spaces import LabFailed

HOME_LINE = Quality(round_trip_s=0.04, bits_per_s=20e6)
"""The line of a laptop at home."""

_RELAY = "meshflow.testing.lab.relay"

_USUAL_SEGMENTS = 65535
"""The number of packets that the kernel may join in one frame."""


@dataclass(slots=True)
class Count:
    """What `Line.counted` finds."""

    usage: Usage
    """It is set at the end of the block."""


class Line:
    """Carries all frames of a host until `close`. The methods raise `LabFailed` if `ip` or the relay fails."""

    def __init__(self, host: Host, quality: Quality, seed: int = 0) -> None:
        """`seed` determines the jitter and the losses."""
        if host.switch_port != host.cable:
            raise LabFailed(f"the host {host.name!r} already has a line; change that one with `set`")
        self._host = host
        self._plug = f"{host.cable}plug"
        open_end = f"{host.cable}end"
        # Without ARP, so that the switch does not answer at an open end for its own address.
        host.configure_switch(f"ip link add {self._plug} up type veth peer name {open_end}")
        host.configure_switch(f"ip link set {open_end} arp off up")
        self._control, theirs = Pipe()
        with theirs:
            self._relay = subprocess.Popen(
                [*host.switch_prefix, sys.executable, "-P", "-m", _RELAY, host.cable, open_end, str(seed)],
                stdin=theirs.fileno(),
                cwd="/",
                env=os.environ | {"PYTHONPATH": str(PACKAGE)},
                start_new_session=True,
            )
        self.set(quality)
        host.configure_switch(f"ip link set {host.cable} arp off")
        host.reconnect(switch_port=self._plug, bridge=host.bridge)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def set(self, quality: Quality) -> None:
        """Change the line for the frames that enter it from now on."""
        self._quality = quality
        self._exchange()
        needs_single_packets = quality.loss_percent > 0 or quality.bits_per_s < math.inf
        self._limit_frames(1 if needs_single_packets else _USUAL_SEGMENTS)

    def usage(self) -> Usage:
        """The counts since the line was made."""
        return self._exchange()

    @contextmanager
    def counted(self) -> Iterator[Count]:
        """Count what the line carries during this block."""
        count = Count(Usage())
        before = self.usage()
        yield count
        count.usage = self.usage() - before

    def close(self) -> None:
        """Put the cable back into the switch. Held frames are lost. Call this before the lab is closed."""
        self._control.close()
        self._relay.kill()  # A fork of this process may hold the connection open.
        self._relay.wait()
        self._limit_frames(_USUAL_SEGMENTS)
        self._host.reconnect(switch_port=self._host.cable, bridge=self._host.bridge)
        self._host.configure_switch(f"ip link del {self._plug}; ip link set {self._host.cable} arp on")

    def _exchange(self) -> Usage:
        try:
            self._control.send(self._quality)
            usage: Usage = self._control.recv()
        except (EOFError, OSError):
            raise LabFailed(f"the relay of the line to {self._host.name!r} has ended") from None
        return usage

    def _limit_frames(self, segment_count: int) -> None:
        self._host.run("ip", "link", "set", INTERFACE, "gso_max_segs", str(segment_count))
        self._host.configure_switch(f"ip link set {self._plug} gso_max_segs {segment_count}")
