"""The process that keeps a tunnel open (`tunnels.py`). Its argument is the `Tunnel`, which it prints after the first
login. Only that login may ask a person. The process ends when its host has left the roster."""

import os
import signal
import sys
import threading
import time
from contextlib import ExitStack, closing
from functools import partial
from typing import cast

from meshflow.machines import node_process, roster, tunnel_end, tunnels, user_service
from meshflow.machines.local_node import local_folder
from meshflow.machines.tunnels import Tunnel
from meshflow.network import relay
from meshflow.network.address import parse_address
from meshflow.network.remote_host import start_time
from meshflow.network.ssh import SshError, SshSession
from meshflow.protocol.structs import from_line, replace, to_line

_FIRST_PAUSE_S = 1.0
_MAX_PAUSE_S = 30.0
_POLL_S = 1.0


class TunnelProcess:
    """Logs in again whenever the session has ended."""

    def __init__(self, tunnel: Tunnel) -> None:
        self._tunnel = replace(tunnel, pid=os.getpid(), born=start_time(os.getpid()))

    def run(self) -> None:
        """Returns if the first login fails, or when the tunnel is no longer wanted."""
        try:
            session: SshSession | None = self._log_in(may_ask=True)
        except SshError as problem:
            print(to_line(replace(self._tunnel, problem=str(problem))), flush=True)
            return
        os.setsid()
        os.chdir("/")
        print(to_line(self._tunnel), flush=True)
        while session is not None:
            with closing(session):
                self._carry(session)
            session = self._log_in_again()
        tunnels.forget(self._tunnel)

    def _log_in(self, *, may_ask: bool) -> SshSession:
        tunnel = self._tunnel
        modules = (relay, user_service, node_process, tunnel_end)
        with ExitStack() as undo:
            session = undo.enter_context(closing(SshSession(tunnel.host, modules, [tunnel.python], may_ask=may_ask)))
            port = cast(int, session.call(tunnel_end.serve, tunnel.folder, tunnel.port))
            undo.pop_all()
        self._note(replace(tunnel, port=port, problem=""))
        return session

    def _carry(self, session: SshSession) -> None:
        """Returns when the session has ended, or is no longer wanted."""
        end = relay.Relay(session.reader, session.writer, only=partial(_local_node, self._tunnel.mesh))
        thread = threading.Thread(target=end.run, daemon=True)
        thread.start()
        while thread.is_alive() and self._is_wanted():
            thread.join(_POLL_S)

    def _log_in_again(self) -> SshSession | None:
        """None: the tunnel is no longer wanted."""
        pause_s = _FIRST_PAUSE_S
        time.sleep(pause_s)
        while self._is_wanted():
            try:
                return self._log_in(may_ask=False)
            except SshError as problem:
                self._note(replace(self._tunnel, problem=str(problem)))
            pause_s = min(2 * pause_s, _MAX_PAUSE_S)
            time.sleep(pause_s)
        return None

    def _is_wanted(self) -> bool:
        return self._tunnel.name in roster.read(self._tunnel.mesh)

    def _note(self, tunnel: Tunnel) -> None:
        self._tunnel = tunnel
        tunnels.write(tunnel)


def _local_node(mesh: str) -> tuple[str, int]:
    """The host and the port of the node here.

    Raises:
        OSError: there is none.
    """
    process = node_process.running(local_folder(mesh))
    addresses = [*node_process.addresses(mesh), process["address"] if process else ""]
    if not addresses[0]:
        raise ConnectionRefusedError
    address = parse_address(addresses[0])
    return address.host, address.port


if __name__ == "__main__":
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # The first ssh inherits this, and so outlives the terminal.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    TunnelProcess(from_line(sys.argv[1], Tunnel)).run()
