"""A mesh of real node processes with folders of its own, for one test or for many.

Every node holds the other end of a pipe of this process (`--until-eof`), so that none outlives the tests, whatever way
they end; those that a test has not ended are killed by their process ids when the mesh is closed.
"""

import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

from meshflow.client.client import Client
from meshflow.client.local_mesh import LocalClient, local
from meshflow.config.config import Config
from meshflow.protocol.member import Status
from meshflow.protocol.records import State
from meshflow.queue.models import JobEvent
from meshflow.session.connection.connect import open_mesh
from meshflow.session.runs.handle import RunHandle
from meshflow.views.nodes import NodeReport
from tests.patience import PATIENCE_S

PACKAGE = Path(__file__).parents[2]

_TIMEOUT = "MESHFLOW_MESH__TIMEOUT_S"
"""How long clients wait for a node that is silent."""

DEFAULT_QUEUES = ("workflow", "dag", "task")

_IMPORTS_OF_TESTS = ["pytest", "meshflow.client.async_client", "meshflow.client.local_mesh"]

PRELOAD = {"MESHFLOW_NODE__PRELOAD": ",".join(_IMPORTS_OF_TESTS)}
"""For nodes that run many functions of test files. Otherwise each task process imports these modules with its file."""

_POLL_S = 0.02

_MAX_POLL_S = 0.3
"""A poll that takes long, such as a command, is followed by a pause as long, up to this: the mesh needs the CPU."""

T = TypeVar("T")


def eventually(look: Callable[[], T], what: str, seconds: float = PATIENCE_S) -> T:
    """What `look` gives as soon as that is true; fails after `seconds`, telling what it gave last."""
    until = time.monotonic() + seconds
    while True:
        polled_at = time.monotonic()
        found = look()
        if found:
            return found
        if time.monotonic() > until:
            raise AssertionError(f"not within {seconds:g} s: {what}; at last there was {found!r}")
        time.sleep(min(max(time.monotonic() - polled_at, _POLL_S), _MAX_POLL_S))


def is_running(pid: int) -> bool:
    """Whether that process runs; one that has ended and was not waited for does not."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return False
    return fields[0] not in "ZX"


class RealMesh:
    """The nodes of one host, or of what passes for one: its folders, and how its programs are started.

    `prefix` goes before every command (that of a lab's host); `environment` adds to what the mesh needs itself, and
    `program` is what to start Python with instead of `-m meshflow`.
    """

    def __init__(
        self,
        folder: Path,
        *,
        prefix: Sequence[str] = (),
        environment: dict[str, str] | None = None,
        program: Sequence[str] = ("-m", "meshflow"),
    ) -> None:
        self.folder, self.prefix = folder, prefix
        self.work = folder / "work"
        self.command = [*prefix, sys.executable, "-P", *program]
        """How `meshflow` is started on this host."""
        kept = {key: value for key, value in os.environ.items() if not key.startswith(("MESHFLOW_", "LIGHTFLOW_"))}
        self.environment = {
            **kept,
            "PYTHONPATH": str(PACKAGE),
            "HOME": str(folder / "home"),
            "XDG_CACHE_HOME": str(folder / "home" / ".cache"),
            "XDG_CONFIG_HOME": str(folder / "home" / ".config"),
            "MESHFLOW_RUNTIME_DIR": str(folder / "run"),
            "MESHFLOW_STATE_DIR": str(folder / "state"),
            "MESHFLOW_TEST_FOLDER": str(self.work),
            _TIMEOUT: "30",
            **(environment or {}),
        }
        """What the programs of this host see."""
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}
        self._clients: list[Client] = []
        for each in ("home", "run", "state", "work"):
            (folder / each).mkdir(parents=True, mode=0o700)

    # --- nodes ---

    def start(self, name: str, queues: Iterable[str] = DEFAULT_QUEUES, slots: int = 2, *more: str) -> None:
        """Start a node, or one of that name again; `await_ready` waits for it."""
        command = [
            "node",
            "--until-eof",
            "--quiet",
            "--name",
            name,
            "--queues",
            ",".join(queues),
            "--slots",
            str(slots),
        ]
        if name in self._nodes and self._nodes[name].poll() is not None:
            _let_go(self._nodes[name])
        with self.log(name).open("ab") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log.fileno()}
            self._nodes[name] = self._start([*self.command, *command, *more], self.work, **streams)

    def _start(self, command: Sequence[str], cwd: Path, **streams: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen(command, env=self.environment, cwd=cwd, start_new_session=True, **streams)

    def await_ready(self, *names: str) -> None:
        """Wait until these nodes listen (no name: all)."""
        for name in names or tuple(self._nodes):
            stdout = self._nodes[name].stdout
            assert stdout is not None
            readable, _, _ = select.select([stdout], [], [], PATIENCE_S)
            said = stdout.readline() if readable else b""
            assert said.startswith(b"ready"), f"node {name!r} did not start:\n{self.log(name).read_text()}"

    def log(self, name: str) -> Path:
        """What a node says on stderr."""
        return self.folder / f"{name}.log"

    def logs(self) -> str:
        """What all nodes said, for those who look for the cause of a failure."""
        return "\n".join(f"--- {path.stem}\n{path.read_text('utf-8', 'replace')}" for path in self.folder.glob("*.log"))

    def pid(self, name: str) -> int:
        """The process id of a node."""
        return self._nodes[name].pid

    def kill(self, *names: str) -> None:
        """SIGKILL."""
        for name in names:
            self._nodes[name].kill()
        for name in names:
            _let_go(self._nodes[name])

    def stop(self, *names: str) -> None:
        """Drain nodes and wait until they have ended, without an error."""
        for name in names:
            self.signal(name, signal.SIGTERM)
        codes = {name: self.await_exit(name) for name in names}
        assert not any(codes.values()), codes

    def signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a node."""
        self._nodes[name].send_signal(number)

    def await_exit(self, name: str, seconds: float = PATIENCE_S) -> int:
        """The exit code of a node that ends."""
        return self._nodes[name].wait(seconds)

    def close(self) -> None:
        """End what still runs and let go of everything."""
        for client in self._clients:
            client.close()
        for process in self._nodes.values():
            process.kill()
        for process in self._nodes.values():
            _let_go(process)

    def reset(self) -> None:
        """Close the clients and empty the folder of the user, for the next file of tests. The nodes go on."""
        while self._clients:
            self._clients.pop().close()
        for path in self.work.iterdir():
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
        print(self.logs())  # pytest shows it if the test failed

    def expect_silence(self) -> None:
        """Have clients wait for a silent node for a moment only, as this test has some that are."""
        self.environment[_TIMEOUT] = "4"

    # --- programs ---

    def cli(
        self, *arguments: str, cwd: Path | None = None, timeout: float = PATIENCE_S
    ) -> "subprocess.CompletedProcess[str]":
        """Run `meshflow` with these arguments to its end."""
        command = [*self.command, *map(os.fspath, arguments)]
        with open(os.devnull) as nothing, tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
            streams = {"stdin": nothing.fileno(), "stdout": out.fileno(), "stderr": err.fileno()}
            process = self._start(command, cwd or self.work, **streams)
            try:
                code = process.wait(timeout)
            finally:
                process.kill()
                process.wait(PATIENCE_S)
            out.seek(0)
            err.seek(0)
            return subprocess.CompletedProcess(command, code, out.read(), err.read())

    def write(self, name: str, text: str) -> Path:
        """A file in the folder of the user."""
        path = self.work / name
        path.write_text(text)
        return path

    # --- the mesh from Python ---

    def running_count(self) -> int:
        """How many jobs run, on all nodes."""
        return sum(len(report.status.running) for report in self.client().nodes() if report.status)

    def client(self) -> Client:
        """A way into the mesh; closed with it. The first is kept, for the methods below."""
        if not self._clients:
            self._clients.append(self.connect())
        return self._clients[0]

    def connect(self) -> Client:
        """A way into the mesh of one's own."""
        config = Config()
        config.load_from_dict({"mesh": {"timeout_s": float(self.environment[_TIMEOUT])}})
        return Client(config, mesh=open_mesh(config.settings, environ=self.environment))

    def submit(
        self,
        workflow: str | Path,
        arguments: dict[str, object] | None = None,
        *,
        queue: str = "workflow",
        keep_data: bool = False,
    ) -> RunHandle:
        """Submit an example by name, or a file."""
        return self.client().submit(workflow, arguments, queue=queue, keep_data=keep_data)

    def await_nodes(self, count: int) -> list[NodeReport]:
        """Wait until so many nodes know of each other and answer."""

        def look() -> list[NodeReport]:
            reports = [report for report in self.client().nodes() if report.state == "alive"]
            seen = [report.status.members if report.status else () for report in reports]
            everywhere = all(sum(member.status is Status.ALIVE for member in view) >= count - 1 for view in seen)
            return reports if len(reports) == count and everywhere else []

        return eventually(look, f"{count} nodes know each other")

    def owner(self, run: RunHandle) -> str:
        """The name of the node that drives a run."""
        self.client().nodes()
        owner = self.client().load(run.id).owner
        return self.client().mesh.node_name(owner) if owner else ""


@contextmanager
def running(folder: Path, *names: str, slots: int = 2) -> Iterator[RealMesh]:
    """A mesh of nodes that serve all queues, are ready and know each other."""
    mesh = RealMesh(folder, environment=PRELOAD)
    try:
        for name in names:
            mesh.start(name, slots=slots)
        mesh.await_ready()
        mesh.await_nodes(len(names))
        yield mesh
    finally:
        mesh.close()
        print(mesh.logs())  # pytest shows it if the test failed


def local_mesh(slots: int | None = None) -> LocalClient:
    """`meshflow.local`, with a node that has the modules of `PRELOAD`."""
    config = Config()
    config.load_from_dict({"node": {"preload": _IMPORTS_OF_TESTS}})
    return local(slots, config=config)


def _let_go(process: subprocess.Popen[bytes]) -> None:
    process.wait(PATIENCE_S)
    for pipe in (process.stdin, process.stdout):
        if pipe is not None:
            pipe.close()


def finish(run: RunHandle, seconds: float = PATIENCE_S) -> State:
    """Wait for the end of a run."""
    return run.wait(seconds)


def printed(run: RunHandle, task: str | None = None) -> list[str]:
    """The lines that the tasks of a run printed to stdout."""
    return [line.text for line in run.logs(task=task) if line.stream == "stdout"]


def events(run: RunHandle) -> list[JobEvent]:
    """All that happened to a run and its jobs."""
    return list(run.events(follow=False))


def words(run: RunHandle, name: str) -> list[str]:
    """What happened to the job of that name, in words, without how it came to run."""
    return [event.word for event in events(run) if event.name == name and event.word not in ("queued", "started")]
