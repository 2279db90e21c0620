"""The hosts of an experiment, which are those of a lab, and what faults do to their nodes.

In a sandbox, every host has namespaces and a small disk of its own, and the experiment itself is at the switch. Without
one, a host is a set of folders. Signals are sent only to processes that were started here, by their ids.
"""

import shutil
import signal
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from meshflow.system.process_tree import send_signal, tree_of
from meshflow.testing.chaos.steps import FOLDER_VARIABLE
from meshflow.testing.lab import hosts
from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import PORT, LabMesh, Node, free_port
from meshflow.testing.lab.spaces import LabFailed

DISK_BYTES = 400 * 1024**2
"""More than all runs of a round need, and small enough to be filled quickly."""

_MOVE_STEP, _MOVE_LIMIT = 10, 250
"""A host that moves gets the address with the next number that ends in the same digit."""

_LEAVE_S = 30.0

ChaosFailed = LabFailed
"""The experiment itself could not go on: a program failed, or a node did not start."""


class Host(Node):
    """The node of a host."""

    def __init__(self, host: hosts.Host, queues: tuple[str, ...], slots: int, port: int, log_folder: Path) -> None:
        super().__init__(host, host.name, port, ("--queues", ",".join(queues), "--slots", str(slots)), log_folder)
        self.queues, self.folder = queues, host.folder
        self.prefix, self.cable, self.environment = host.prefix, host.cable, host.environment
        self._saved_log = self.log

    @property
    def ip(self) -> str:
        """Its address without the port."""
        return self.host.ip

    @property
    def state(self) -> Path:
        """The state folder of its node."""
        return self.folder / "state" / "default"

    @property
    def store_path(self) -> Path:
        """The path of the embedded store of this host, which need not exist."""
        return self.state / "store.sqlite"

    def signal_all(self, number: signal.Signals) -> list[int]:
        """Send a signal to the node and all its descendants. Returns their ids."""
        pids = tree_of(self.pid)
        for pid in pids:
            send_signal(pid, number)
        return pids

    def command(self, *arguments: str) -> None:
        """Run a command of `meshflow` on this host.

        Raises:
            ChaosFailed: it has failed.
        """
        self.host.run(self.host.python, "-P", "-m", "meshflow", *arguments)

    @property
    def is_running(self) -> bool:
        """Whether its node has not ended."""
        return self.process is not None and self.process.poll() is None

    def stop(self) -> None:
        """Let its node leave the mesh, and wait for its end."""
        assert self.process is not None
        self.process.terminate()
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(_LEAVE_S)
        self.kill()

    def restart(self) -> None:
        """Start its node anew. Raises as `await_ready`."""
        self.kill()
        self.start()
        self.await_ready()

    def wipe(self) -> None:
        """Empty the disk. Nothing may run on the host."""
        self.save_server_log()
        self.host.wipe()

    def move(self) -> None:
        """Give the host another address. Nothing may run on it."""
        network, _, number = self.ip.rpartition(".")
        self.host.move(f"{network}.{(int(number) + _MOVE_STEP) % _MOVE_LIMIT}")

    def save_server_log(self) -> None:
        """Save the logs that are on its disk in the folder of the experiment: those of its node and its `mongod`."""
        if self.log != self._saved_log and self.log.exists():
            shutil.copy(self.log, self._saved_log)
        with suppress(FileNotFoundError):
            text = (self.state / "replica" / "mongod.log").read_bytes()
            with self._saved_log.with_suffix(".mongod.log").open("ab") as file:
                file.write(text)


def state_of(pid: int) -> str:
    """The letter of a process's state in /proc (`T`: stopped); empty: there is no such process."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if fields[0] in "ZX" else fields[0]


class Hosts:
    """All hosts. The first has the store. The others have no store, join through the first, and have its key."""

    def __init__(
        self,
        folder: Path,
        plan: Sequence[tuple[str, tuple[str, ...], int]],
        *,
        in_sandbox: bool,
        disk_bytes: int = DISK_BYTES,
        has_real_disks: bool = False,
    ) -> None:
        """`plan` is the name, the queues and the slots of each host's node; without queues, a host has no node. Nothing
        is started yet. `has_real_disks`: they can hang, and have the logs of the nodes until the end."""
        self.in_sandbox, self._has_real_disks = in_sandbox, has_real_disks
        self._opened = ExitStack()
        self._lab = self._opened.enter_context(Lab(folder, is_isolated=in_sandbox))
        self._mesh = LabMesh(self._lab)
        self.key, self.key_file = self._mesh.key, self._mesh.key_file
        self.all = {name: self._make(name, queues, slots, disk_bytes) for name, queues, slots in plan}
        self.nodes = [host for host in self.all.values() if host.queues]
        """The hosts that have a node."""
        for host in self.nodes:
            self._mesh.add(host)

    @property
    def store(self) -> Host:
        """The host that holds the store."""
        return next(iter(self.all.values()))

    def _make(self, name: str, queues: tuple[str, ...], slots: int, disk_bytes: int) -> Host:
        host = self._lab.add_host(name, disk_bytes=disk_bytes, has_real_disk=self._has_real_disks)
        folder = self._lab.folder
        host.environment |= {
            "MESHFLOW_MESH__TIMEOUT_S": "3",
            "MESHFLOW_KEY_FILE": str(self.key_file),
            FOLDER_VARIABLE: str(folder),
        }
        made = Host(host, queues, slots, PORT if self.in_sandbox else free_port(), folder)
        if self._has_real_disks:
            made.log = host.folder / "node.log"
        return made

    def __enter__(self) -> "Hosts":
        with self._opened as opened:
            opened.enter_context(self._lab.inside())
            for host in self.nodes:
                opened.callback(host.save_server_log)
            opened.enter_context(self._mesh).start()
            self._opened = opened.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """End every node, and in a sandbox all other processes too."""
        self._opened.close()
