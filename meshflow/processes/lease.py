"""In a task process: serving one client on the same host directly, while a job of the node allows it (`leases.py`).

The process connects to the client's socket, receives the reading end of a queue of packets, and answers each packet
until the client closes the queue. Client and process verify that the other one belongs to the same user, because the
client sends code to the process, and unpickles its answers.
"""

import os
import socket
import struct
import time
from collections.abc import Callable
from contextlib import suppress

from meshflow.core.worker.pace import BYTES_PER_S
from meshflow.pickling.buffers import pack, unpack
from meshflow.processes.callees import Callees
from meshflow.system import packet_queue
from meshflow.system.packet_queue import MAX_FILES, is_own
from meshflow.system.shared_progress import Progress

_ENDPOINTS = 2

SILENT_S = 1.0
"""A client ends an idle lease much sooner, unless it is suspended. Then the process ends it, and frees its slot."""


class NotThere(Exception):
    """The client cannot be reached over a socket of this host, or belongs to another user."""


def serve(door: str, lease: int, callees: Callees, restore: Callable[[], None]) -> None:
    """Run the calls that the client at `door` sends to this lease. `callees` keeps their functions. `restore` is called
    after each packet, and undoes the changes to the process.

    Raises:
        NotThere: the client cannot be reached this way.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as talk, suppress(BlockingIOError):
        jobs, progress = _call_at(talk, door, lease)
        pid = os.getpid()
        callees.begin_lease()
        with jobs, suppress(ConnectionError):
            while (packet := packet_queue.take_packet(jobs)) is not None:
                number, frame, filenos = packet
                (digest, code), calls = unpack(frame, filenos)
                if code is None and digest not in callees:
                    return  # The code was in a packet that was just taken back. The client makes these calls again.
                callee = callees.of_client(digest, code)
                began_at = time.perf_counter()
                results = callee.run(calls, number, progress.cells, progress.notes)
                if os.getpid() != pid:
                    return  # A process that the call has forked may also come here. It must not answer for this one.
                work_s = max(time.perf_counter() - began_at, len(results[-1]) / BYTES_PER_S)  # A large one is the last.
                answer, filenos = pack(work_s, values=results, max_files=MAX_FILES - 1)
                packet_queue.send(talk, number, answer, filenos)
                del calls, results  # Release large values before the next calls.
                restore()


def _limit_waiting(end: socket.socket) -> None:
    """Let reading raise BlockingIOError after `SILENT_S`. Unlike `settimeout`, this costs no system call per packet."""
    end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", *divmod(int(SILENT_S * 1e6), 10**6)))


def _call_at(talk: socket.socket, door: str, lease: int) -> tuple[socket.socket, Progress]:
    """Introduce this process to the client. Returns the reading end of the queue that the client fills, and the pages
    for the progress."""
    try:
        _limit_waiting(talk)
        talk.connect(door)
        if not is_own(talk):
            raise NotThere("the client belongs to another user")
        packet_queue.send(talk, lease, b"")
        filenos = packet_queue.receive_files(talk)
        if len(filenos) == _ENDPOINTS:
            jobs = socket.socket(fileno=filenos[0])
            _limit_waiting(jobs)
            return jobs, Progress(filenos[1])
    except BlockingIOError:
        raise
    except OSError as problem:
        raise NotThere(f"the client cannot be reached at {door!r}: {problem}") from problem
    raise NotThere("the client no longer needs this lease")
