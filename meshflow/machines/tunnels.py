"""Tunnels for hosts that cannot connect to this one. Their nodes join a port on their own loopback (`tunnel_end.py`),
and take the node here as their gateway. For each host, a process here keeps an ssh session (`tunnel_process.py`).

    up/tunnels/<name>   the `Tunnel` to the host with this name in the roster

Invariants:
1. A tunnel leads only to the port of a node of this host, which checks the mesh key as usual.
2. A tunnel keeps its port, so the node behind it needs no restart.
"""

import os
import shlex
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from meshflow.machines import node_process
from meshflow.network.remote_host import is_running, state_folder
from meshflow.network.ssh import SshError, login_environment
from meshflow.protocol.structs import Struct, from_line, to_line
from meshflow.views.nodes import Problem

_END_S = 5.0
_POLL_S = 0.02


class Tunnel(Struct):
    """The tunnel to one host."""

    mesh: str
    name: str
    host: str
    """The word for ssh."""
    python: str
    folder: str
    """These two are those of the node there."""
    port: int = 0
    """The port there; 0: it is not chosen yet."""
    pid: int = 0
    born: str = ""
    """These two are those of the process here."""
    problem: str = ""
    """Why the last login has failed; empty: it has not."""

    @property
    def is_running(self) -> bool:
        """Whether its process runs."""
        return is_running({"pid": self.pid, "born": self.born})


def _folder(mesh: str) -> Path:
    return state_folder(mesh) / "up" / "tunnels"


def read(mesh: str, name: str) -> Tunnel | None:
    """The tunnel to the host with this name in the roster; None: there is none."""
    with suppress(OSError, ValueError):
        return from_line((_folder(mesh) / name).read_bytes(), Tunnel)
    return None


def write(tunnel: Tunnel) -> None:
    """Replace what `read` returns."""
    node_process.create(str(_folder(tunnel.mesh)))
    node_process.write_durably(_folder(tunnel.mesh) / tunnel.name, to_line(tunnel))


def ensure(wanted: Tunnel) -> int:
    """Open a tunnel unless it works, and return its port. The login may ask for a password.

    Raises:
        SshError: the login has failed, or the port is taken.
    """
    known = read(wanted.mesh, wanted.name)
    if known is not None and known.is_running and not known.problem:
        return known.port
    if known is not None:
        _stop(known)
    # It stays in this session until it has logged in, because ssh may need the terminal.
    command = [sys.executable, "-P", "-m", "meshflow.machines.tunnel_process", to_line(wanted)]
    process = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=login_environment()
    )
    threading.Thread(target=process.wait, daemon=True).start()
    assert process.stdout is not None
    with process.stdout:
        for line in process.stdout:
            with suppress(ValueError):  # A startup file of Python may print too.
                opened = from_line(line, Tunnel)
                break
        else:
            raise SshError(f"{wanted.host}: the process for its tunnel has not started")
    if opened.problem:
        raise SshError(opened.problem)
    return opened.port


def close(mesh: str, name: str) -> None:
    """End the tunnel to a host, if there is one, and forget it."""
    if (tunnel := read(mesh, name)) is not None:
        _stop(tunnel)
        forget(tunnel)


def forget(tunnel: Tunnel) -> None:
    """Remove the file of a tunnel."""
    (_folder(tunnel.mesh) / tunnel.name).unlink(missing_ok=True)
    with suppress(OSError):
        _folder(tunnel.mesh).rmdir()


def _stop(tunnel: Tunnel) -> None:
    if tunnel.is_running:
        with suppress(ProcessLookupError):
            os.kill(tunnel.pid, signal.SIGTERM)
    give_up_at = time.monotonic() + _END_S
    while tunnel.is_running and time.monotonic() < give_up_at:
        time.sleep(_POLL_S)


def problems(mesh: str) -> list[Problem]:
    """The tunnels of this host that are down."""
    found = []
    for path in sorted(_folder(mesh).glob("[!.]*")):
        tunnel = read(mesh, path.name)
        if tunnel is None or (tunnel.is_running and not tunnel.problem):
            continue
        command = f"meshflow up {shlex.quote(tunnel.host)}"
        if tunnel.is_running:
            text = f"the tunnel to {tunnel.host} is down, and a new login fails ({tunnel.problem})"
            fix = f"it is tried again; if the login needs a password or a code, type: {command}"
        else:
            text = f"the tunnel to {tunnel.host} is closed, because its process has ended"
            fix = command
        found.append(Problem("tunnel_down", text, fix, subject=tunnel.host))
    return found
