"""The hosts of an experiment, with a node on each, and the start of their programs.

In a sandbox, every host is a network namespace, with an interface `e0` to a switch and a small disk of its own; the
experiment itself is connected to the switch. Without a sandbox, a host is a set of folders, and all share the loopback
interface.

A node holds the other end of a pipe of this process (`--until-eof`), so it ends with the experiment. Signals are sent
only to processes that were started here, by their ids.
"""

import os
import random
import select
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from meshflow.errors import UsageError
from meshflow.network.mesh_key import make_key
from meshflow.testing.chaos.steps import FOLDER_VARIABLE

INTERFACE = "e0"
"""The name of a host's interface."""

SWITCH = "10.213.88.254"
"""The address of the experiment in the network of the sandbox."""

BRIDGE = "switch"
"""The interface of the switch."""

_BRIDGE_MAC = "02:00:00:00:00:01"
"""A fixed address, so that it does not change with the connected interfaces."""

_PORT = 7411
_RESERVED_PORTS = (20_000, 32_000)
"""Ports below the range from which Linux chooses free ports."""

_READY_S = 30.0
"""The time limit for the start of a node, which takes half a second, or longer on a busy machine."""

DISK_BYTES = 400 * 1024**2
"""More than all runs of a round need, and small enough to be filled quickly."""

_FOLDERS = ("home", "run", "state", "tmp")

_MOVE_STEP, _MOVE_LIMIT = 10, 250
"""A host that moves gets the address with the next number that ends in the same digit."""

_COMMAND_S = 120.0

_PACKAGE = Path(__file__).parents[3]


class ChaosFailed(UsageError):
    """The experiment itself could not go on: a program failed, or a node did not start."""


@dataclass(slots=True)
class Host:
    """One host, and the node on it."""

    name: str
    queues: tuple[str, ...]
    slots: int
    folder: Path
    log: Path
    address: str
    is_namespace: bool
    joins: "tuple[Host, ...]" = field(default=(), repr=False, compare=False)
    environment: dict[str, str] = field(default_factory=dict)
    node: "subprocess.Popen[bytes] | None" = None

    @property
    def prefix(self) -> list[str]:
        """The beginning of a command that runs on this host."""
        return ["ip", "netns", "exec", self.name] if self.is_namespace else []

    @property
    def ip(self) -> str:
        """Its address without the port."""
        return self.address.partition(":")[0]

    @property
    def cable(self) -> str:
        """The interface at the switch that leads to this host."""
        return f"to-{self.name}"

    @property
    def pid(self) -> int:
        """The process id of its node, which must have been started."""
        assert self.node is not None
        return self.node.pid

    @property
    def state(self) -> Path:
        """The state folder of its node."""
        return self.folder / "state" / "default"

    @property
    def store_path(self) -> Path:
        """The path of the embedded store of this host, which need not exist."""
        return self.state / "store.sqlite"

    def start(self) -> None:
        """Start the node, also after it has ended. `await_ready` waits for it."""
        command = [*self.prefix, sys.executable, "-P", "-m", "meshflow", "node", "--until-eof", "--name", self.name]
        command += ["--queues", ",".join(self.queues), "--slots", str(self.slots), "--bind", self.address]
        for other in self.joins:
            command += ["--join", other.address]
        with self.log.open("ab") as log:
            self.node = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=self.environment,
                cwd=self.folder,
                start_new_session=True,
            )

    def await_ready(self) -> None:
        """Wait until the node listens.

        Raises:
            ChaosFailed: the node has ended, or takes too long.
        """
        assert self.node is not None
        assert self.node.stdout is not None
        readable, _, _ = select.select([self.node.stdout], [], [], _READY_S)
        if not readable or not self.node.stdout.readline().startswith(b"ready"):
            end = self.log.read_text("utf-8", "replace")[-2000:]
            raise ChaosFailed(f"the node {self.name!r} did not start within {_READY_S:g} s; its log ends with:\n{end}")

    def kill(self) -> None:
        """SIGKILL for the node; its task processes end with it."""
        assert self.node is not None
        self.node.kill()
        self.node.wait()
        for pipe in (self.node.stdin, self.node.stdout):
            if pipe is not None:
                pipe.close()

    def signal_all(self, number: signal.Signals) -> list[int]:
        """Send a signal to the node and all its descendants. Returns their ids."""
        pids = [self.pid, *descendants(self.pid)]
        for pid in pids:
            with suppress(ProcessLookupError):  # A task process may end at any time
                os.kill(pid, number)
        return pids

    def command(self, *arguments: str) -> None:
        """Run a command of `meshflow` on this host.

        Raises:
            ChaosFailed: it has failed.
        """
        run(*self.prefix, sys.executable, "-P", "-m", "meshflow", *arguments, environment=self.environment)

    def wipe(self) -> None:
        """Empty the disk. Nothing may run on the host."""
        self.save_server_log()
        for each in _FOLDERS:
            shutil.rmtree(self.folder / each)
            (self.folder / each).mkdir(mode=0o700)

    def move(self) -> None:
        """Give the host another address. Nothing may run on it."""
        network, _, number = self.ip.rpartition(".")
        self.address = f"{network}.{(int(number) + _MOVE_STEP) % _MOVE_LIMIT}:{_PORT}"
        run("ip", "-n", self.name, "-4", "addr", "flush", "dev", INTERFACE)
        run("ip", "-n", self.name, "addr", "add", f"{self.ip}/24", "dev", INTERFACE)

    def save_server_log(self) -> None:
        """Add the log of its `mongod`, if it has one, to a file beside the log of its node."""
        with suppress(FileNotFoundError):
            text = (self.state / "replica" / "mongod.log").read_bytes()
            with self.log.with_suffix(".mongod.log").open("ab") as file:
                file.write(text)


def descendants(pid: int) -> list[int]:
    """All descendants of a process."""
    parents: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = path.read_text("ascii", "replace").rpartition(")")[2].split()
            parents.setdefault(int(fields[1]), []).append(int(path.parent.name))
    found = [pid]
    for each in found:  # The list grows during the loop.
        found += parents.get(each, [])
    return found[1:]


def state_of(pid: int) -> str:
    """The letter of a process's state in /proc (`T`: stopped); empty: there is no such process."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if fields[0] in "ZX" else fields[0]


def run(*command: str, text: str | None = None, environment: dict[str, str] | None = None) -> str:
    """The output of a program.

    Raises:
        ChaosFailed: the program has failed.
    """
    done = subprocess.run(command, input=text, capture_output=True, text=True, env=environment, timeout=_COMMAND_S)
    if done.returncode:
        raise ChaosFailed(f"`{' '.join(command)}` failed: {done.stderr.strip() or done.returncode}")
    return done.stdout


class Hosts:
    """All hosts. The first has the store. The others have no store, join through the first, and have its key."""

    def __init__(
        self,
        folder: Path,
        plan: Sequence[tuple[str, tuple[str, ...], int]],
        *,
        in_sandbox: bool,
        disk_bytes: int = DISK_BYTES,
    ) -> None:
        """`plan` is the name, the queues and the slots of each host's node; without queues, a host has no node. Nothing
        is started yet."""
        self.in_sandbox = in_sandbox
        self.all: dict[str, Host] = {}
        self.key_file = folder / "mesh.key"
        self.key = make_key()
        self._folder, self._disk_bytes = folder, disk_bytes
        for number, (name, queues, slots) in enumerate(plan):
            self._make(number, name, queues, slots)
        self.nodes = [host for host in self.all.values() if host.queues]
        """The hosts that have a node."""
        for host in self.nodes[1:]:
            # A second address to join, so that a host may return while the first one is away.
            host.joins = tuple(other for other in self.nodes[:3] if other is not host)

    @property
    def store(self) -> Host:
        """The host that holds the store."""
        return next(iter(self.all.values()))

    def _make(self, number: int, name: str, queues: tuple[str, ...], slots: int) -> None:
        home = self._folder / "hosts" / name
        home.mkdir(parents=True, mode=0o700)
        if self.in_sandbox:
            run("mount", "-t", "tmpfs", "-o", f"size={self._disk_bytes},mode=0700", "tmpfs", str(home))
        for each in _FOLDERS:
            (home / each).mkdir(mode=0o700)
        address = f"10.213.88.{number + 1}:{_PORT}" if self.in_sandbox else f"127.0.0.1:{free_port()}"
        log = self._folder / f"{name}.log"
        host = Host(name, queues, slots, home, log, address, self.in_sandbox)
        inherited = {key: value for key, value in os.environ.items() if not key.startswith(("MESHFLOW_", "LIGHTFLOW_"))}
        host.environment = {
            **inherited,
            "PYTHONPATH": str(_PACKAGE),
            "HOME": str(home / "home"),
            "TMPDIR": str(home / "tmp"),
            "XDG_CONFIG_HOME": str(home / "home"),
            "MESHFLOW_RUNTIME_DIR": str(home / "run"),
            "MESHFLOW_STATE_DIR": str(home / "state"),
            "MESHFLOW_MESH__TIMEOUT_S": "3",
            "MESHFLOW_KEY_FILE": str(self.key_file),
            FOLDER_VARIABLE: str(self._folder),
        }
        self.all[name] = host

    def __enter__(self) -> "Hosts":
        try:
            if self.in_sandbox:
                self._cable()
            self._share_key()
            for host in self.nodes:
                host.start()
                if host is self.store:
                    host.await_ready()
            for host in self.nodes[1:]:
                host.await_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """End every node. All other processes end with the sandbox."""
        for host in self.all.values():
            if host.node is not None:
                host.kill()
            host.save_server_log()

    def _cable(self) -> None:
        run("ip", "link", "add", BRIDGE, "address", _BRIDGE_MAC, "type", "bridge")
        run("ip", "addr", "add", f"{SWITCH}/24", "dev", BRIDGE)
        run("ip", "link", "set", BRIDGE, "up")
        for host in self.all.values():
            run("ip", "netns", "add", host.name)
            run("ip", "link", "add", host.cable, "type", "veth", "peer", "name", INTERFACE, "netns", host.name)
            run("ip", "link", "set", host.cable, "master", BRIDGE, "up")
            run("ip", "-n", host.name, "addr", "add", f"{host.ip}/24", "dev", INTERFACE)
            run("ip", "-n", host.name, "link", "set", INTERFACE, "up")
            run("ip", "-n", host.name, "link", "set", "lo", "up")

    def _share_key(self) -> None:
        """Give all hosts the same key, in a file that was created explicitly, because only such a key admits other
        hosts."""
        self.key_file.touch(0o600)
        self.key_file.write_text(self.key.text() + "\n", "ascii")


def free_port() -> int:
    """An unused port of this host outside the range from which the system chooses ports. So it remains free for a node
    that starts later, or again."""
    while True:
        port = random.randrange(*_RESERVED_PORTS)
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
