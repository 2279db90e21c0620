"""The far end of a tunnel (`tunnels.py`): a port on loopback, whose connections go to the other end.

This module runs on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from meshflow.machines.node_process import create, identity, write_durably
from meshflow.network.relay import Relay
from meshflow.network.remote_host import is_running

LOOPBACK = "127.0.0.1"

_END_S = 5.0
_POLL_S = 0.02


def _note_in(folder: str) -> Path:
    return Path(folder, "tunnel.json")


def serve(folder: str, port: int) -> None:
    """Listen for the node of this folder until the session ends. The call is answered with the port; 0 chooses one."""
    _end_former(folder)
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind((LOOPBACK, port))
    except OSError as problem:
        raise RuntimeError(f"the tunnel cannot use port {port}: {problem.strerror}") from None
    listener.listen()
    create(folder)
    write_durably(_note_in(folder), json.dumps(identity(os.getpid())))
    print(json.dumps([listener.getsockname()[1], ""]), flush=True)
    relay = Relay(sys.stdin.buffer, sys.stdout.buffer)
    threading.Thread(target=_accept, args=(listener, relay), daemon=True).start()
    relay.run()
    os._exit(0)  # Other threads may be writing.


def _accept(listener: socket.socket, relay: Relay) -> None:
    while True:
        relay.open(listener.accept()[0], [])


def _end_former(folder: str) -> None:
    """After a silent break, the server of ssh may keep the former session, and with it the port, for hours."""
    with suppress(OSError, ValueError):
        former = json.loads(_note_in(folder).read_text())
        if is_running(former):
            os.kill(former["pid"], signal.SIGKILL)
        give_up_at = time.monotonic() + _END_S
        while is_running(former) and time.monotonic() < give_up_at:
            time.sleep(_POLL_S)
