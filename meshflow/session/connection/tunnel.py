"""`--connect ssh://HOST`: a client that reaches the mesh through one ssh connection, as if it were on that host.

The host tells the addresses of its nodes and the key, which stays in memory. For each address that the client dials, a
port on loopback leads there (`network/relay.py`). The nodes check the key as usual, so these ports give other users of
this computer nothing.

Invariant: a connection that has broken or is silent is replaced when it is needed, but without asking for a password,
because nobody may be there to answer. A silent one is kept until the new one works.
"""

import json
import math
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial

from meshflow.errors import UsageError
from meshflow.network import relay
from meshflow.network.address import Address, parse_address
from meshflow.network.key_files import MAX_KEYS
from meshflow.network.mesh_key import MeshKey, parse_key
from meshflow.network.problems import ConnectionLost, NobodyThere, Unreachable
from meshflow.network.ssh import SshError, SshSession, check_host
from meshflow.session.connection.mesh import NoMesh
from meshflow.session.connection.route import Route
from meshflow.system.platforms import IS_LINUX

_RETRY_S = 2.0
"""The pause between two logins."""
_FRESH_S = 0.5
"""The time for which the addresses and keys are not requested again."""
_LINGER_S = 1.0
_POLL_S = 0.002
_THREAD = "meshflow-tunnel"
_ANSWER_BYTES = 64 * 1024


class NoTunnel(NoMesh):
    """The host does not answer over ssh, or has no node."""

    hint = ""


class Port:
    """A port on loopback that passes each connection to `on_accept`."""

    def __init__(self, on_accept: Callable[[socket.socket], None]) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = str(Address(*self._listener.getsockname()))
        threading.Thread(target=self._accept, args=(on_accept,), name=_THREAD, daemon=True).start()

    def _accept(self, on_accept: Callable[[socket.socket], None]) -> None:
        with self._listener, suppress(OSError):
            while True:
                on_accept(self._listener.accept()[0])

    def close(self) -> None:
        """Accept no further connections. Those that exist continue."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        if not IS_LINUX:  # There, only this wakes the thread.
            self._listener.close()


class Tunnel(Route):
    """The way to the mesh with this name on `host`, which may end with a port. `timeout_s` is the time for an answer
    of the host.

    Raises:
        UsageError: `host` is not the name of a host.
    """

    is_remote = True

    def __init__(self, host: str, mesh: str, timeout_s: float) -> None:
        super().__init__()
        check_host(host)
        if "/" in host or ":" in host.rpartition("@")[0]:
            raise UsageError("expected ssh://[USER@]HOST[:PORT], without a path or a password; mesh.name names a mesh")
        self.host, self.timeout_s = host, timeout_s
        self._keys: tuple[MeshKey, ...] = ()
        self._mesh = mesh
        self._session: SshSession | None = None
        self._relay: relay.Relay | None = None
        self._failure, self._retry_at = "", -math.inf
        self._addresses: list[str] = []
        self._asked_at = -math.inf
        self._ports: dict[str, Port] = {}
        self._ports_lock = threading.Lock()
        self._lock = threading.RLock()
        self._pid = os.getpid()

    def addresses(self) -> list[str]:
        """The addresses of the nodes of the host.

        Raises:
            NoTunnel: there are none, or ssh has failed.
        """
        with self._lock:
            if time.monotonic() - self._asked_at > _FRESH_S or self._relay is None or self._relay.has_ended:
                self._addresses, texts = json.loads(self._ask() or self._ask() or "[[], []]")
                self._keys = tuple(map(parse_key, texts[:MAX_KEYS])) or self._keys
                self._asked_at = time.monotonic()
            if not (self._addresses and self._keys):
                raise NoTunnel(
                    f"no node of the mesh {self._mesh!r} runs on {self.host}; start one there: meshflow up (to read "
                    "ended runs without one, type the command on the host of the store)"
                )
            return self._addresses

    def keys(self) -> tuple[MeshKey, ...]:
        """The keys that the host has told with the last `addresses`."""
        return self._keys

    def _ask(self) -> bytes:
        """Empty: the connection has just broken, or was silent and has been replaced."""
        connected = self._connected()
        own, other = socket.socketpair()
        # Writing to a silent connection blocks.
        threading.Thread(target=connected.open, args=(other, [self._mesh]), name=_THREAD, daemon=True).start()
        asked_at = time.monotonic()
        parts: list[bytes] = []
        with own:
            while (left_s := max(asked_at, connected.received_at) + self.timeout_s - time.monotonic()) > 0:
                own.settimeout(left_s)
                with suppress(TimeoutError):
                    parts.append(own.recv(_ANSWER_BYTES))
                    if not parts[-1]:
                        return b"".join(parts)
        self._log_in(f"the ssh connection to {self.host} is silent for {self.timeout_s:g} s, and cannot be replaced: ")
        return b""

    def _connected(self) -> relay.Relay:
        with self._lock:
            if os.getpid() != self._pid:
                raise UsageError("a client over ssh cannot be used in a forked process; make a new one")
            if self._relay is None:
                return self._log_in("")
            if self._relay.has_ended:
                return self._log_in("the ssh connection has broken, and cannot be opened again: ")
            return self._relay

    def _log_in(self, context: str) -> relay.Relay:
        """`context` begins the message of a failure."""
        if time.monotonic() < self._retry_at:
            raise NoTunnel(self._failure)
        # ssh takes a port only in a URL, and an alias with unusual characters only without one.
        destination = f"ssh://{self.host}" if ":" in self.host else self.host
        try:
            with ExitStack() as undo:
                session = undo.enter_context(closing(SshSession(destination, [relay], may_ask=self._relay is None)))
                session.call(relay.serve)
                undo.pop_all()
        except SshError as problem:
            self._failure = f"{context}{problem}"
            self._retry_at = max(self._retry_at, time.monotonic() + _RETRY_S)
            raise NoTunnel(self._failure) from None
        former = self._session
        self._session = session
        self._relay = relay.Relay(session.reader, session.writer)
        threading.Thread(target=self._relay.run, name=_THREAD, daemon=True).start()
        if former is not None:
            former.close()
        return self._relay

    def local_address(self, address: str) -> str:
        """That of a port on loopback, which stays until the tunnel is closed."""
        with self._ports_lock:
            if address not in self._ports:
                self._ports[address] = Port(partial(self._pass_on, parse_address(address)))
            return self._ports[address].address

    def _pass_on(self, target: Address, peer: socket.socket) -> None:
        try:
            self._connected().open(peer, [target.host, target.port])
        except UsageError:  # The client then asks for addresses, and gets the reason.
            peer.close()

    def explain(self, problem: Unreachable, address: str) -> Unreachable:
        """The port accepts every connection, so only the state of ssh tells something."""
        if isinstance(problem, ConnectionLost) or self._relay is None or self._relay.has_ended:
            return ConnectionLost(address)
        return NobodyThere(address, f"from {self.host}, with the key that is there")

    def busy_at(self) -> float:
        """See `Route`."""
        return -math.inf if self._relay is None else self._relay.bulk_at

    def close(self) -> None:
        """End ssh, after it has got the last messages of connections that were closed."""
        if os.getpid() != self._pid:
            return
        self._failure, self._retry_at = "the client was closed", math.inf
        for port in list(self._ports.values()):
            port.close()
        give_up_at = time.monotonic() + _LINGER_S
        while self._relay is not None and not self._relay.is_idle and time.monotonic() < give_up_at:
            time.sleep(_POLL_S)
        if self._session is not None:
            self._session.close()
