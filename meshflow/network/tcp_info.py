"""What the kernel knows about a TCP connection. Source: `struct tcp_info` in linux/tcp.h."""

import socket
import struct
import sys

_INFO = struct.Struct("=2xBB52xI")
"""tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv, which is in milliseconds."""

_MIN_TRIES = 3
"""After fewer tries, the next one comes soon. The last acknowledgement may only be old because the link was idle."""


def stalled_s(descriptor: int) -> float:
    """The seconds since the last acknowledgement if TCP keeps retransmitting in vain; otherwise 0, also if the system
    does not tell. A slow link or a stopped process is no stall, because the other host still acknowledges."""
    if sys.platform != "linux":
        return 0.0
    try:
        connection = socket.socket(fileno=descriptor)
    except OSError:
        return 0.0
    try:
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
        retransmit_count, probe_count, silent_ms = _INFO.unpack(info)
    except (OSError, struct.error):
        return 0.0
    finally:
        connection.detach()  # The descriptor belongs to ZeroMQ.
    # If this host's own firewall drops the packets, the tries count as probes.
    return silent_ms / 1000 if max(retransmit_count, probe_count) >= _MIN_TRIES else 0.0
