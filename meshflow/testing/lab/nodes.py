"""A mesh in a lab: nodes on its hosts, which share a key and join the first one.

A node holds the other end of a pipe of this process (`--until-eof`), so it ends with it, also without namespaces.
"""

import random
import select
import socket
import subprocess
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Self

from meshflow.network.mesh_key import make_key
from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.spaces import LabFailed

PORT = 7411
"""The port of the first node of a host."""

_PORT_STEP = 10
_RESERVED_PORTS = (20_000, 32_000)
"""Ports below the range from which Linux chooses free ports."""
_recent_ports: deque[int] = deque(maxlen=1000)
"""Their nodes may not listen yet."""

_TOGETHER = 4
"""The nodes that start at a time. Many more would leave no CPU to those that run, which would then seem dead."""

_READY_S = 120.0
"""The time limit for the start of a node, which takes half a second on an idle machine."""

_COUNT_MEMBERS = """
import meshflow
with meshflow.Client() as client:
    views = [report.status.members for report in client.nodes() if report.status]
    print(min(len(views), *(1 + sum(each.status.name == "ALIVE" for each in view) for view in views)))
"""


class Node:
    """A node on a host. `options` are those of `meshflow node`."""

    def __init__(self, host: Host, name: str, port: int, options: Sequence[str], log_folder: Path) -> None:
        self.host, self.name, self.options = host, name, options
        self.log = log_folder / f"{name}.log"
        self.joins: Sequence[Node] = ()
        self.process: subprocess.Popen[bytes] | None = None
        self._port = port

    @property
    def address(self) -> str:
        """Where it listens."""
        return f"{self.host.ip}:{self._port}"

    @property
    def pid(self) -> int:
        """Its process id. It must have been started."""
        assert self.process is not None
        return self.process.pid

    def start(self) -> None:
        """Start it, also after it has ended. `await_ready` waits for it."""
        command = [self.host.python, "-P", "-m", "meshflow", "node", "--until-eof", "--name", self.name]
        command += ["--bind", self.address, *(f"--join={other.address}" for other in self.joins), *self.options]
        with self.log.open("ab") as log:
            self.process = self.host.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)

    def await_ready(self) -> None:
        """Wait until it listens.

        Raises:
            LabFailed: it has ended, or takes too long.
        """
        assert self.process is not None
        assert self.process.stdout is not None
        readable, _, _ = select.select([self.process.stdout], [], [], _READY_S)
        if not readable or not self.process.stdout.readline().startswith(b"ready"):
            end = self.log.read_text("utf-8", "replace")[-2000:]
            raise LabFailed(f"the node {self.name!r} did not start within {_READY_S:g} s; its log ends with:\n{end}")

    def kill(self) -> None:
        """SIGKILL, if it was started; its task processes end with it."""
        if self.process is not None:
            with self.process:
                self.process.kill()


class LabMesh:
    """A mesh without nodes. Use it in a `with` block, at whose end they are killed. The first node has the store, and
    the lab's folder gets the logs."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.nodes: list[Node] = []
        self.key = make_key()
        # Only a key in a file that was made explicitly admits other hosts.
        self.key_file = lab.folder / "mesh.key"
        self.key_file.touch(0o600)
        self.key_file.write_text(self.key.text() + "\n", "ascii")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        for process in filter(None, (node.process for node in self.nodes)):
            process.kill()  # All at once, or the others would be busy with each death.
        for node in self.nodes:
            node.kill()

    def add_node(self, host: Host, *options: str) -> Node:
        """A node that is not started yet. The first of a host has its name. `options` are those of `meshflow node`."""
        count = sum(node.host is host for node in self.nodes)
        name = f"{host.name}-{count + 1}" if count else host.name
        port = PORT + _PORT_STEP * count if host.spaces else free_port()
        return self.add(Node(host, name, port, options, self.lab.folder))

    def add(self, node: Node) -> Node:
        """Give a node the key and the addresses of the mesh. Returns the node."""
        node.host.environment["MESHFLOW_KEY_FILE"] = str(self.key_file)
        self.nodes.append(node)
        for each in self.nodes[1:]:
            # Further addresses, so that a node may return while the first one is away.
            each.joins = [other for other in self.nodes[:3] if other is not each]
        return node

    def start(self) -> None:
        """Start the nodes that have never run, and wait until they listen. Raises as `Node.await_ready`."""
        others = (self.nodes[first : first + _TOGETHER] for first in range(1, len(self.nodes), _TOGETHER))
        for group in (self.nodes[:1], *others):
            new = [node for node in group if node.process is None]
            for node in new:
                node.start()
            for node in new:
                node.await_ready()

    def admit(self, host: Host) -> Host:
        """Let the programs of a host without a node find the mesh. Returns the host."""
        addresses = ",".join(node.address for node in self.nodes[:3])
        host.environment |= {"MESHFLOW_KEY_FILE": str(self.key_file), "MESHFLOW_MESH__JOIN": addresses}
        return host

    def await_members(self) -> None:
        """Wait until all nodes know each other.

        Raises:
            LabFailed: this takes too long.
        """
        host, until = self.nodes[0].host, time.monotonic() + _READY_S
        while (count := int(host.run(host.python, "-c", _COUNT_MEMBERS))) < len(self.nodes):
            if time.monotonic() > until:
                raise LabFailed(f"after {_READY_S:g} s, a node knows only {count} of the {len(self.nodes)} nodes")


@contextmanager
def running_mesh(
    folder: Path, slots: Sequence[int], pythons: Sequence[str] = (), *, shared: Sequence[Path] = ()
) -> Iterator[LabMesh]:
    """A new lab with the hosts `host1`, `host2`, ..., whose nodes have these slots and know each other, and the host
    `program` without a node. `pythons` are the interpreters of the hosts in this order; the last one is also that of
    all further hosts. For `shared`, see `Lab`."""
    with Lab(folder, shared=[*shared, *(Path(each).parent for each in pythons)]) as lab, LabMesh(lab) as mesh:
        for number, count in enumerate(slots, 1):
            mesh.add_node(lab.add_host(f"host{number}"), "--slots", str(count))
        mesh.admit(lab.add_host("program"))
        for host, python in zip(lab.hosts.values(), [*pythons, *list(pythons[-1:]) * len(slots)], strict=False):
            host.python = python
        mesh.start()
        mesh.await_members()
        yield mesh


def free_port() -> int:
    """An unused port of this host outside the range from which the system chooses ports. So it remains free for a node
    that starts later, or again."""
    while True:
        port = random.randrange(*_RESERVED_PORTS)
        if port in _recent_ports:
            continue
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            _recent_ports.append(port)
            return port
