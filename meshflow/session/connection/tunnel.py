"""`--connect ssh://HOST`: a client that reaches the mesh through one ssh connection, as if it were on that host.

The host tells the addresses of its nodes and the key, which stays in memory. For each address that the client dials, a
port on loopback leads there (`network/relay.py`). The nodes check the key as usual, so these ports give other users of
this computer nothing.

Invariant: a connection that has broken is opened again when it is needed, but without asking for a password, because
nobody may be there to answer.
"""

import json
import math
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from meshflow.errors import UsageError
from meshflow.network import relay
from meshflow.network.address import Address, parse_address
from meshflow.network.key_files import MAX_KEYS
from meshflow.network.mesh_key import MeshKey, parse_key
from meshflow.network.problems import ConnectionLost, NobodyThere, Unreachable
from meshflow.network.ssh import SshError, SshSession, check_host
from meshflow.protocol.member import Destination, Endpoints
from meshflow.protocol.messages import Message
from meshflow.session.connection.mesh import Dial, Link, NoMesh
from meshflow.system.platforms import IS_LINUX

_RETRY_S = 2.0
"""The pause between two logins."""
_FRESH_S = 0.5
"""The time for which the addresses and keys are not requested again."""
_LINGER_S = 1.0
_POLL_S = 0.002


class NoTunnel(NoMesh):
    """The host does not answer over ssh, or has no node."""

    hint = ""


class Port:
    """A port on loopback that passes each connection to `on_accept`."""

    def __init__(self, on_accept: Callable[[socket.socket], None]) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = str(Address(*self._listener.getsockname()))
        threading.Thread(target=self._accept, args=(on_accept,), name="meshflow-tunnel", daemon=True).start()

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


class Tunnel:
    """The way to the mesh with this name on `host`, which may end with a port. `timeout_s` is the time for an answer
    of the host, and for the next piece of a large message. Any thread may use it.

    Raises:
        UsageError: `host` is not the name of a host.
    """

    def __init__(self, host: str, mesh: str, timeout_s: float) -> None:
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
        self._routes: dict[str, Port] = {}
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
        """Empty: the connection has just broken."""
        connected = self._connected()
        own, other = socket.socketpair()
        connected.open(other, [self._mesh])
        with own, own.makefile("rb") as answer:
            own.settimeout(self.timeout_s)
            try:
                return answer.read()
            except TimeoutError:
                raise NoTunnel(f"the ssh connection to {self.host} is silent for {self.timeout_s:g} s") from None

    def _connected(self) -> relay.Relay:
        with self._lock:
            if os.getpid() != self._pid:
                raise UsageError("a client over ssh cannot be used in a forked process; make a new one")
            if self._relay is None or self._relay.has_ended:
                if time.monotonic() < self._retry_at:
                    raise NoTunnel(self._failure)
                try:
                    self._relay = self._log_in()
                except SshError as problem:
                    broken = "the ssh connection has broken, and cannot be opened again: " if self._relay else ""
                    self._failure, self._retry_at = f"{broken}{problem}", time.monotonic() + _RETRY_S
                    raise NoTunnel(self._failure) from None
            return self._relay

    def _log_in(self) -> relay.Relay:
        if self._session is not None:
            self._session.close()
        # ssh takes a port only in a URL, and an alias with unusual characters only without one.
        destination = f"ssh://{self.host}" if ":" in self.host else self.host
        self._session = SshSession(destination, [relay], may_ask=self._relay is None)
        self._session.call(relay.serve)
        started = relay.Relay(self._session.reader, self._session.writer)
        threading.Thread(target=started.run, name="meshflow-tunnel", daemon=True).start()
        return started

    def forward(self, address: str, on_bulk: Callable[[], None] = lambda: None) -> Port:
        """A port that leads to this address. The caller must close it. `on_bulk` is that of `Relay.open`."""
        target = parse_address(address)

        def pass_on(peer: socket.socket) -> None:
            try:
                self._connected().open(peer, [target.host, target.port], on_bulk)
            except UsageError:  # The client then asks for addresses, and gets the reason.
                peer.close()

        return Port(pass_on)

    def link(self, address: Destination, dial: Dial) -> Link:
        """A link to the node at this address, which `dial` makes to ports of its own."""
        return _PortLink(self, address, dial)

    def route(self, address: str) -> str:
        """The address of such a port that stays until the tunnel is closed."""
        if address not in self._routes:
            self._routes[address] = self.forward(address)
        return self._routes[address].address

    def close(self) -> None:
        """End ssh, after it has got the last messages of connections that were closed."""
        if os.getpid() != self._pid:
            return
        self._failure, self._retry_at = "the client was closed", math.inf
        for port in list(self._routes.values()):
            port.close()
        give_up_at = time.monotonic() + _LINGER_S
        while self._relay is not None and not self._relay.is_idle and time.monotonic() < give_up_at:
            time.sleep(_POLL_S)
        if self._session is not None:
            self._session.close()


class _PortLink:
    def __init__(self, tunnel: Tunnel, address: Destination, dial: Dial) -> None:
        self._address, self._tunnel = str(address), tunnel
        self._busy_until = 0.0
        ends = address if isinstance(address, Endpoints) else Endpoints(None, (address,))
        self._ports = {each: tunnel.forward(each, self._note_bulk) for each in ends.addresses}
        self._link = dial(Endpoints(ends.node, tuple(port.address for port in self._ports.values())))
        self.me = self._link.me

    @property
    def address(self) -> str:
        """As `Link.address`."""
        return next(address for address, port in self._ports.items() if port.address == self._link.address)

    def _note_bulk(self) -> None:
        self._busy_until = time.monotonic() + self._tunnel.timeout_s

    def send(self, message: Message) -> None:
        """As `Link.send`."""
        self._link.send(message)

    def receive(self, timeout_s: float) -> Message | None:
        """As `Link.receive`, but it waits for as long as a large message is on its way, as the line may be slow. The
        port accepts every connection, so the reason of a failure cannot be told."""
        try:
            message = self._link.receive(timeout_s)
            while message is None and (busy_s := self._busy_until - time.monotonic()) > 0:
                message = self._link.receive(busy_s)
            self._busy_until = 0.0
            return message
        except ConnectionLost:
            raise ConnectionLost(self._address) from None
        except Unreachable:
            raise NobodyThere(self._address, f"from {self._tunnel.host}, with the key that is there") from None

    def close(self) -> None:
        """As `Link.close`."""
        self._link.close()
        for port in self._ports.values():
            port.close()
