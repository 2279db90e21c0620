"""A private mesh of real node processes on this host. Its files are removed at the end.

Its runtime folder, key, store and output are in a temporary folder. Its nodes hold the other end of a pipe from this
process, so they end when this process ends for any reason. When the last of these processes has ended, the folder is
removed. After `keep_history`, the runs are in the store of the user's mesh instead.

Starting a node takes as long as importing a workflow. So a node can be started before the import, and get its options
later.
"""

import json
import os
import resource
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from meshflow.errors import MeshflowError, UsageError
from meshflow.protocol.structs import Struct, field
from meshflow.system.process_tree import kill_trees
from meshflow.system.reaper import close_in_forks, run_at_exit

if TYPE_CHECKING:
    from meshflow.config.config import Config
    from meshflow.session.connection.mesh import Mesh
    from meshflow.session.history.place import Place

_READY_S = 20.0
"""The maximum time, in seconds, for the start of a node. Normally a start takes half a second; on a busy machine it
takes longer."""

_DRAIN_S = 1.0
"""After a run, no tasks are left. A user who interrupts a run does not want to wait for its tasks."""

_STOP_S = 8.0
"""The time for tasks and their processes to end. The remaining ones are killed."""

_EXIT_S = 5.0
"""The time that a node gets after the clean-up of its tasks."""

_REMOVE_S = 20.0
"""The maximum time, in seconds, to remove a folder with large results on a slow disk."""

_LOG_LINES = 15

_NEW_LOG = "new.log"
"""The name of the log file of a node that does not know its own name yet."""

_NAME = "private"

_ENV_PREFIX = "MESHFLOW_"

_BOOT = """\
import sys
folder = sys.argv.pop(1)
if folder not in sys.path:
    sys.path.insert(0, folder)
from meshflow.services.private_node import main
main()
"""
"""Runs a node of this package, from the folder that it was imported from. With `-P`, files in the current folder, such
as a workflow called `queue.py`, cannot replace modules."""


class NodeDidNotStart(UsageError):
    """A node process ended, or was not ready in time. The text contains the end of its log."""


class NodePlan(Struct):
    """A node to start."""

    name: str
    queues: tuple[str, ...]
    slots: int = 0
    """The number of slots; 0: one per processor core."""
    profile: bytes = b""
    """The profile of its first run, if it is known."""
    resources: dict[str, object] = field(default_factory=dict)
    """`memory`, `gpus`, `offers` and `lowers_cpus`, for `workers.node_options`."""


class PrivateMesh:
    """Starts nodes on entry, and ends them on exit. Without plans, it starts one node, which waits for `start`."""

    def __init__(
        self,
        config: "Config | None" = None,
        plans: Sequence[NodePlan] = (),
        libraries: Sequence[str] = (),
        *,
        cwd: str | None = None,
    ) -> None:
        """`cwd` is the folder of the tasks; None: the current one. See `start` for the other arguments."""
        self._cwd = cwd
        self._arguments = config, plans, libraries
        self._plans: dict[str, NodePlan] = {}
        self._is_single = True
        self._folder = Path()
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}
        self._prestarted: subprocess.Popen[bytes] | None = None
        """A node that has not received its options yet."""
        self._inherited: object = None
        """The parts of this process that the node uses."""
        self._ready_until: dict[str, float] = {}
        """The time limits of nodes that are not known to be ready."""
        self._removal = ExitStack()
        self._folder_lock = -1
        """A descriptor that keeps the folder: while a process has it open, nobody removes the folder."""
        self._place: Place | None = None
        self._may_have_runs = False
        self.instrument_locks = ""
        """As in `NodeOptions`."""
        self.withheld_offers: Sequence[str] = ()
        """The named resources that no node offers, whatever its plan and the settings say."""
        self.not_kept = ""
        """Why the runs are not kept, although `keep_history` was called. Final after `connect`."""

    def __enter__(self) -> "PrivateMesh":
        self._folder = Path(tempfile.mkdtemp(prefix="meshflow-"))
        self._stop_s = _STOP_S
        removal = run_at_exit(["rm", "-rf", "--", str(self._folder)], _REMOVE_S)
        self._folder_lock = self._removal.enter_context(removal)
        config, plans, libraries = self._arguments
        try:
            if config is None:
                self._inherited = _inherited()
                self._prestarted = self._launch()
            else:
                self.start(config, plans, libraries)
                self.await_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def keep_history(self, config: "Config", output_file: Path | None) -> None:
        """Let the single node that starts next keep its runs and its cache in the store of the user's mesh.
        `output_file` is noted for a retry."""
        from meshflow.session.history.place import find_place

        try:
            place = find_place(config)
            lock = place.command_locks.hold_as_command()
        except (MeshflowError, OSError) as problem:
            self.not_kept = str(problem)
            return
        close_in_forks(self._removal.enter_context(lock))
        place = place._replace(temporary_folder=str(self._folder))
        self._place = place._replace(output_file=str(output_file.absolute())) if output_file else place

    @property
    def has_mesh_store(self) -> bool:
        """Whether the runs are in the store of the user's mesh, as far as is known."""
        return self._place is not None and not self.not_kept and not self._place.command_locks.has_moved()

    def start(self, config: "Config", plans: Sequence[NodePlan], libraries: Sequence[str] = ()) -> None:
        """Start nodes; `connect` waits until they are ready. `config` contains the library folders for them, and
        `libraries` further ones. A node that was started in this way before, and has no work yet, is replaced if it
        lacks a queue."""
        given = config.settings
        self._stop_s = max(_STOP_S, given.node.cleanup_s + _EXIT_S)
        content = {
            "libraries": [*given.libraries, *libraries],
            "workflows": list(given.workflows),
            "node": {
                name: getattr(given.node, name)
                for name in ("preload", "templates", "memory", "gpus", "offers", "environments", "cleanup_s")
            },
            "mesh": {"name": _NAME},
            "limits": asdict(given.limits),
        }
        self._settings.write_text(json.dumps(content), encoding="utf-8")  # JSON is also valid YAML.
        inherited, self._inherited = self._inherited, _inherited()
        is_changed = inherited != self._inherited  # A script has been imported, and has changed this for its tasks.
        if is_changed:
            self._kill_prestarted()
        self._is_single = len({*self._plans, *(plan.name for plan in plans)}) == 1
        for plan in plans:
            if plan.name in self._nodes:
                if not is_changed and {*plan.queues} <= {*self._plans[plan.name].queues}:
                    continue
                self._kill(self._nodes.pop(plan.name))
            self._plans[plan.name] = plan
            self._start(plan)

    def pid(self, name: str) -> int:
        """The process id of a node."""
        return self._nodes[name].pid

    @property
    def folder(self) -> Path:
        """The folder with all files of the mesh."""
        return self._folder

    def restart(self, name: str) -> None:
        """Start a node whose process was killed, under the same name."""
        self._reap(self._nodes.pop(name))
        self._start(self._plans[name])
        self.await_ready()

    def connect(self) -> "Mesh":
        """A connection to this mesh, and to no other.

        Raises:
            NodeDidNotStart: a node ended at once, or was not ready in time.
        """
        from meshflow.config.config import Config
        from meshflow.session.connection.connect import open_mesh

        self.await_ready()
        own = Config()
        own.load_from_dict({"mesh": {"name": _NAME}})
        return open_mesh(own.settings, environ=self._environment())

    def check_alive(self) -> None:
        """Raises:
        MeshflowError: the process of a node has ended. The text contains the end of its log.
        """
        for name, process in self._nodes.items():
            if (code := process.poll()) is not None:
                how = f"was killed by signal {-code}" if code < 0 else f"has ended with code {code}"
                raise MeshflowError(f"the node of this command {how}: {self._end_of_log(name)}")

    def close(self) -> None:
        """End the nodes, and remove all their files."""
        self._kill_prestarted()
        try:
            for wait_s in (_DRAIN_S, self._stop_s):
                for process in self._nodes.values():
                    process.terminate()  # The first signal drains, the second one ends running tasks.
                until = time.monotonic() + wait_s
                for process in self._nodes.values():
                    if (note := _await_end(process, until)) and self._may_have_runs:
                        print(note, end="", file=sys.stderr)
        finally:  # A further Ctrl-C only ends the wait.
            for process in self._nodes.values():
                process.kill()
                self._reap(process)
            if self._place is not None and not self._may_have_runs:
                self._place.command_locks.remove()
            self._removal.close()

    def _kill_prestarted(self) -> None:
        """End the early node at once. It has not started any work."""
        if self._prestarted is not None:
            self._kill(self._prestarted)
            self._prestarted = None

    def _kill(self, process: "subprocess.Popen[bytes]") -> None:
        kill_trees([process.pid])
        self._reap(process)

    def _start(self, plan: NodePlan) -> None:
        process, self._prestarted = self._prestarted or self._launch(), None
        (self._folder / _NEW_LOG).rename(self._log_of(plan.name))
        self._nodes[plan.name] = process
        assert process.stdin is not None
        with suppress(BrokenPipeError):  # It has ended. `connect` will notice this.
            options = [plan.name, plan.queues, plan.slots, plan.profile.hex(), self._is_single, plan.resources]
            options += [self._place, self.instrument_locks, self.withheld_offers]
            process.stdin.write(json.dumps(options).encode() + b"\n")
            process.stdin.flush()
        self._ready_until[plan.name] = time.monotonic() + _READY_S

    def _launch(self) -> "subprocess.Popen[bytes]":
        package_folder = str(Path(__file__).resolve().parents[2])
        with (self._folder / _NEW_LOG).open("wb") as log:
            process = subprocess.Popen(
                [sys.executable, "-P", "-c", _BOOT, package_folder],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                cwd=self._cwd,
                env=self._environment(),
                pass_fds=[self._folder_lock],
                start_new_session=True,  # Ctrl-C is for this process, which ends the nodes itself.
            )
        assert process.stdin is not None
        close_in_forks(process.stdin)
        return process

    def _reap(self, process: "subprocess.Popen[bytes]") -> None:
        process.wait()
        for pipe in (process.stdin, process.stdout):
            if pipe is not None:
                with suppress(BrokenPipeError):  # It has not read its options.
                    pipe.close()

    @property
    def _settings(self) -> Path:
        return self._folder / "meshflow.yml"

    def _environment(self) -> dict[str, str]:
        """The environment of the nodes: their own folders and settings, and no variables that could lead them to
        another mesh."""
        inherited = {key: value for key, value in os.environ.items() if not key.startswith(_ENV_PREFIX)}
        return {
            **inherited,
            "MESHFLOW_CONFIG": str(self._settings),
            "MESHFLOW_RUNTIME_DIR": str(self._folder / "run"),
            "MESHFLOW_STATE_DIR": str(self._folder / "state"),
        }

    def await_ready(self) -> None:
        """Wait for the nodes that were started. Raises as `connect`."""
        while self._ready_until:
            name, until = self._ready_until.popitem()
            stdout = self._nodes[name].stdout
            assert stdout is not None
            readable, _, _ = select.select([stdout], [], [], max(0.0, until - time.monotonic()))
            if not (readable and (line := stdout.readline())):
                raise self._start_error(name, is_running=not readable)
            if self._place is not None:
                self.not_kept = " ".join(line.decode(errors="replace").split()[2:])
                self._may_have_runs = not self.not_kept

    def _start_error(self, name: str, *, is_running: bool) -> NodeDidNotStart:
        what = f"was not ready within {_READY_S:g} s" if is_running else "ended at once"
        return NodeDidNotStart(f"node {name!r} {what}: {self._end_of_log(name)}")

    def _end_of_log(self, name: str) -> str:
        lines = self._log_of(name).read_text(encoding="utf-8", errors="replace").splitlines()[-_LOG_LINES:]
        return "\n".join(lines) or "it said nothing"

    def _log_of(self, name: str) -> Path:
        return self._folder / f"{name}.log"


def _await_end(process: "subprocess.Popen[bytes]", until: float) -> str:
    """Wait for the end of a node, at most until this time, and return its output. `Popen.wait` would sleep in between,
    for longer and longer periods."""
    output = b""
    assert process.stdout is not None
    while select.select([process.stdout], [], [], max(0.0, until - time.monotonic()))[0]:
        if not (chunk := os.read(process.stdout.fileno(), 4096)):
            break
        output += chunk
    with suppress(subprocess.TimeoutExpired):
        process.wait(max(0.0, until - time.monotonic()))
    return output.decode(errors="replace")


def _inherited() -> tuple[object, ...]:
    """The state that new child processes inherit from this process, and that programs sometimes change."""
    here, umask = os.stat("."), os.umask(0)
    os.umask(umask)
    limits = [resource.getrlimit(kind) for name, kind in vars(resource).items() if name.startswith("RLIMIT_")]
    cores = os.sched_getaffinity(0) if sys.platform == "linux" else None
    return dict(os.environ), here.st_dev, here.st_ino, umask, limits, os.getpriority(os.PRIO_PROCESS, 0), cores
