"""A node that outlives the command that starts it. All that belongs to it is in one folder below the state folder:

    up/nodes/<name>/process.json   the process, all that is needed to start it again, its supervisor and successor
    up/nodes/<name>/node.log       and node.log.1 (`logger.py`)
    up/nodes/<name>/mesh.key       on hosts that were added from another
    up/nodes/<name>/environment/   after `up --install`

Hosts may share their state folder, so each has a `name` of its own: `@` and the name of the first host, or the word by
which a host was added. This module runs here and on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import fcntl
import getpass
import glob
import json
import os
import re
import selectors
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, TextIO
from urllib.parse import urlsplit

from meshflow.machines.user_service import start_service
from meshflow.network.remote_host import (
    is_running,
    nodes,
    own_node,
    read_process,
    runtime_folders,
    start_time,
    state_folder,
)

LOG_VARIABLE = "_MESHFLOW_LOG"
SUPERVISOR_VARIABLE = "_MESHFLOW_SUPERVISOR"
SUCCESSION_VARIABLE = "_MESHFLOW_SUCCEEDS"
"""In JSON: the process id of the node before and its start time, its port, and the addresses of other members."""

INHERITED = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH", "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")
"""The variables that a node keeps, beside those of MeshFlow."""

_START_S = 120.0
"""The time for a node to begin to listen. Its Python may be on a slow network file system."""
_CONNECT_S = 5.0
_POLL_S = 0.02
_LOG_LINES = 3


def folder_of(mesh: str, name: str) -> str:
    """The folder of a node, which may not exist."""
    return str(state_folder(mesh) / "up" / "nodes" / name)


def folder_for(mesh: str, name: str) -> str:
    """The same, unless this host has its node under another name."""
    folder = folder_of(mesh, name)
    return folder if noted(folder) and not name.startswith("@") else own_node(state_folder(mesh)).get("folder", folder)


def create(folder: str) -> None:
    """Make a folder and those above it, closed to other users."""
    for each in (*reversed(Path(folder).parents), Path(folder)):
        if not each.is_dir():
            each.mkdir(0o700, exist_ok=True)


def key_note(mesh: str) -> Path:
    """This file exists if it was `up` that made the key permanent."""
    return state_folder(mesh) / "up" / "made-key"


def noted(folder: str) -> dict[str, Any]:
    """The `pid`, `address` and `options` of the last node of this folder; empty: there was none."""
    with suppress(OSError, ValueError):
        return read_process(Path(folder, "process.json"))
    return {}


def note_process(folder: str, process: dict[str, Any]) -> None:
    """Replace what `noted` returns. The folder must be `locked`."""
    write_durably(Path(folder, "process.json"), json.dumps(process))


def forget(folder: str) -> None:
    """Let the next node of this folder inherit nothing from the last."""
    if not running(folder):
        with suppress(FileNotFoundError):
            Path(folder, "process.json").unlink()


def write_durably(path: Path, text: str) -> None:
    """Replace a private file, so that it is whole also after a loss of power."""
    descriptor, draft = tempfile.mkstemp(prefix=".", dir=path.parent)
    with open(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        os.fsync(descriptor)
    os.replace(draft, path)
    with suppress(OSError), ExitStack() as opened:  # Some file systems cannot do this, and need not.
        descriptor = os.open(path.parent, os.O_RDONLY)
        opened.callback(os.close, descriptor)
        os.fsync(descriptor)


@contextmanager
def locked(folder: str) -> Iterator[None]:
    """Make the folder, and let no other command start a node for it meanwhile."""
    create(folder)
    with open(Path(folder, "start.lock"), "w") as lock:
        with suppress(OSError):  # Some network file systems have no locks.
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def running(folder: str) -> dict[str, Any] | None:
    """The same; None: the node does not run."""
    process = noted(folder)
    return process if is_running(process) else None


def addresses(mesh: str) -> list[str]:
    """The addresses of all nodes of this host. Containers may see the files and processes of each other."""
    return [entry["address"] for entry in nodes(mesh) if is_own(urlsplit(entry["address"]).hostname or "")]


def is_own(host: str, port: int = 0) -> bool:
    """Whether a node of this host could listen there."""
    with suppress(OSError), socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((host, port))
        return True
    return False


def ssh_address() -> str:
    """The address at which ssh has reached this host; empty if it is unknown, or valid only on one link."""
    address = "".join(os.environ.get("SSH_CONNECTION", "").split()[2:3])
    return "" if "%" in address else address


def route_to(hosts: list[str], port: int) -> tuple[str, str] | None:
    """The first of these addresses of one node that accepts a connection to its port, and the address of this host in
    that connection; None: none does. Further ones that this host has too lead nowhere."""
    tried = dict.fromkeys(host for host in hosts if host == hosts[0] or not is_own(host))
    give_up_at = time.monotonic() + _CONNECT_S
    with ExitStack() as opened, selectors.DefaultSelector() as pending:
        for host in tried:
            with suppress(OSError):
                family, *_, place = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
                connection = opened.enter_context(socket.socket(family))
                connection.setblocking(False)
                with suppress(BlockingIOError):
                    connection.connect(place)
                pending.register(connection, selectors.EVENT_WRITE, (hosts.index(host), host, connection))
        while pending.get_map() and time.monotonic() < give_up_at:
            for _, host, connection in sorted(key.data for key, _ in pending.select(give_up_at - time.monotonic())):
                error = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if not error:
                    return host, str(connection.getsockname()[0])
                pending.unregister(connection)
    return None


def start(folder: str, mesh: str, command: list[str], note: dict[str, Any], peers: list[str]) -> str:
    """Start a node in a session of its own, unless it runs. `note` is kept for the next start, and has its `variables`.
    The node has the port and the surroundings of the one before, and contacts `peers`. Returns its address when it
    listens.

    Raises:
        RuntimeError: it has ended; the message has the end of its log. What was noted before is noted again.
    """
    with locked(folder):
        process = earlier = noted(folder)
        if not is_running(earlier):
            variables = {**_environment(earlier.get("environment", {})), **note.get("variables", {})}
            kept = earlier.get("working_folder", "")
            cwd = kept if os.path.isdir(kept) and os.access(kept, os.X_OK) else os.getcwd()
            order = restart_order(earlier, peers)
            started = detach(folder, command, {**variables, SUCCESSION_VARIABLE: order}, cwd, restarts=True)
            process = {**note, **surroundings(variables, cwd), **started, "address": ""}
            process.update(host=socket.gethostname(), temporary=os.path.abspath(os.environ.get("TMPDIR") or "/tmp"))
            note_process(folder, process)
        try:
            process["address"] = process["address"] or await_address(folder, mesh, process["pid"])
        except RuntimeError:
            stop(folder)
            note_process(folder, earlier or process)
            raise
        note_process(folder, process)
    return str(process["address"])


def restart_order(earlier: dict[str, Any], peers: list[str]) -> str:
    """The `SUCCESSION_VARIABLE` for a node in the place of one that has ended."""
    return json.dumps([0, "", _free_port(earlier.get("address", "")), peers])


def surroundings(variables: dict[str, str], cwd: str) -> dict[str, Any]:
    """What is noted of the variables and the folder of a node, because the next start may be one by cron."""
    names = [name for name in variables if name in INHERITED or name.startswith("MESHFLOW_")]
    kept = {name: variables[name] for name in names if name != "MESHFLOW_RUNTIME_DIR"}
    return {"environment": kept, "working_folder": cwd}


def _environment(kept: dict[str, str]) -> dict[str, str]:
    """The present variables, and the kept ones that they lack. New folders of `PATH` come before the kept ones."""
    folders = kept["PATH"].split(":") if "PATH" in kept else []
    new = [each for each in os.get_exec_path() if each not in folders]
    return {**kept, **os.environ, "PATH": ":".join(new + folders)}


def _free_port(address: str) -> int:
    """The port of an address; 0: it has none, or another program has taken it."""
    port = urlsplit(address).port or 0
    return port if is_own("::" if "[" in address else "0.0.0.0", port) else 0


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def open_log(folder: str) -> TextIO:
    """The log of this folder, for appending."""
    return open(Path(folder, "node.log"), "a", opener=_open_private)


def identity(pid: int) -> dict[str, Any]:
    """A process, as `is_running` takes it."""
    return {"pid": pid, "born": start_time(pid)}


def spawn(folder: str, command: list[str], variables: dict[str, str], cwd: str) -> subprocess.Popen[bytes]:
    """Start a node with the log of this folder, in a session of its own."""
    with open_log(folder) as log:
        variables, nothing = {**variables, LOG_VARIABLE: log.name}, subprocess.DEVNULL
        return subprocess.Popen(
            command, stdin=nothing, stdout=log, stderr=log, env=variables, cwd=cwd, start_new_session=True
        )


def detach(folder: str, command: list[str], variables: dict[str, str], cwd: str, restarts: bool) -> dict[str, Any]:
    """Start a node that outlives this process. Returns its `identity`, with that of its `supervisor` if it `restarts`
    after a crash (`node_supervisor.py`). A node with a lifetime gets no supervisor."""
    if restarts and "-m" in command and "--lifetime" not in command:
        supervisor = [*command[: command.index("-m")], "-m", "meshflow.machines.node_supervisor"]
        launch = {"folder": folder, "command": command, "variables": variables, "cwd": cwd}
        process = start_service(supervisor, launch) or _start_supervisor(supervisor, launch)
        if process:
            return process
    node = spawn(folder, command, variables, cwd)
    threading.Thread(target=node.wait, daemon=True).start()
    return {**identity(node.pid), "supervisor": {}}


def _start_supervisor(command: list[str], launch: dict[str, Any]) -> dict[str, Any]:
    pipe, variables, cwd = subprocess.PIPE, launch["variables"], launch["cwd"]
    supervisor = subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, env=variables, cwd=cwd, start_new_session=True
    )
    threading.Thread(target=supervisor.wait, daemon=True).start()
    assert supervisor.stdin is not None
    assert supervisor.stdout is not None
    with suppress(BrokenPipeError), supervisor.stdin:
        supervisor.stdin.write(json.dumps(launch).encode())
    with supervisor.stdout:
        for line in supervisor.stdout:
            with suppress(ValueError, TypeError):  # The command may be a script that prints other lines.
                return dict(json.loads(line))
    return {}


def end_restarts(folder: str) -> None:
    """Tell the supervisors of the node and of its successor to start no further node."""
    with ExitStack() as opened:
        if noted(folder):
            with suppress(OSError):  # The disk may be read-only.
                opened.enter_context(locked(folder))
        process = noted(folder)
        for supervisor in (each.get("supervisor", {}) for each in (process, process.get("successor", {}))):
            if is_running(supervisor):
                with suppress(ProcessLookupError):
                    os.kill(supervisor["pid"], signal.SIGUSR1)


def await_address(folder: str, mesh: str, pid: int) -> str:
    """The address of a starting node. Raises RuntimeError if the node does not start."""
    give_up_at = time.monotonic() + _START_S
    while running(folder) and time.monotonic() < give_up_at:
        for entry in nodes(mesh):
            with suppress(OSError):
                if os.getsid(entry["pid"]) == pid:  # The command may be a script that starts the node.
                    return str(entry["address"])
        time.sleep(_POLL_S)
    raise RuntimeError(f"the node has not started: {log_end(folder)}")


def log_end(folder: str) -> str:
    """The last lines of the log."""
    log = Path(folder, "node.log")
    lines = log.read_text("utf-8", "replace").splitlines() if log.exists() else ["see its log"]
    lines = ["".join(filter(str.isprintable, line)) for line in lines[-_LOG_LINES:]]
    errors = [line[len("error: ") :] for line in lines if line.startswith("error: ")]
    return "; ".join(errors[-1:] or filter(None, map(str.strip, lines))) or "its log is empty"


def wait(folder: str, timeout_s: float) -> bool:
    """Wait for the end of the node. Returns whether it has ended."""
    give_up_at = time.monotonic() + timeout_s
    while running(folder):
        if time.monotonic() > give_up_at:
            return False
        time.sleep(_POLL_S)
    return True


def stop(folder: str) -> None:
    """End the node within seconds, with its tasks.

    Raises:
        RuntimeError: it cannot be ended.
    """
    for number, wait_s in ((signal.SIGTERM, 1.0), (signal.SIGTERM, 10.0), (signal.SIGKILL, 10.0)):
        process = running(folder)
        if process is not None:
            with suppress(ProcessLookupError):
                os.kill(process["pid"], number)
                os.kill(process["pid"], signal.SIGCONT)
        if wait(folder, wait_s):
            return
    raise RuntimeError("the node does not end, although it was killed; it may wait for a file system")


def remove(folder: str, mesh: str, is_last: bool = False, keeps_roster: bool = False) -> bool:
    """Remove the folder of a node that has ended, and what the last node of a host leaves. `is_last`: the mesh has no
    other node. Returns whether the folder was there."""
    was_there, state = os.path.isdir(folder), state_folder(mesh)
    temporary = noted(folder).get("temporary")
    if was_there:
        shutil.rmtree(folder)
    if was_there and not keeps_roster and not _find(state, "up/nodes/*"):
        shutil.rmtree(state / "up" / "hosts", ignore_errors=True)
    if is_last and os.path.exists(key_note(mesh)):
        for path in filter(os.path.exists, (state / "mesh.key", key_note(mesh))):
            os.unlink(path)
    if (was_there or is_last) and not nodes(mesh):
        for health in (state / "health", *_find(state, ".health.*")):  # A killed node may leave a draft.
            with suppress(FileNotFoundError):
                os.unlink(health)
        for runtime in (each for each in runtime_folders(mesh) if not _has_other_hosts(each)):
            shutil.rmtree(runtime, ignore_errors=True)
            rest = [*runtime.parent.glob("*")]
            if temporary and not any(nodes(each.name) for each in rest):  # All meshes share `volumes/file_cache.py`.
                _remove_if_own(Path(temporary, f"meshflow-files-{os.getuid()}"))
            if all(each.name.startswith(".taken-") for each in rest):  # Killed nodes leave these (`node/share.py`).
                for each in rest:
                    each.unlink()
            _remove_if_empty(runtime.parent)
        if is_last or not (_find(state, "up/*/*") or _find(state, "*.sqlite")):  # Otherwise hosts share the folder.
            shutil.rmtree(state / "code", ignore_errors=True)
            if not _has_succeeded_a_host(state):
                shutil.rmtree(state / "host-names", ignore_errors=True)
            for certificate in _find(state, "store-*.pem"):  # They open the replicas, and follow from the key.
                with suppress(FileNotFoundError):
                    certificate.unlink()
    for parent in (state / "up" / "nodes", state / "up" / "hosts", state / "up", state, state.parent):
        _remove_if_empty(parent)
    return was_there


def _has_succeeded_a_host(state: Path) -> bool:
    """Whether stored runs may need the records of `node/host_history.py`, because of a rename or of `rebind`."""
    local_names = set()
    shared_names = set()
    for path in _find(state, "host-names/*.json"):
        with suppress(OSError, ValueError):
            is_local, shared, rebound, *_ = json.loads(path.read_bytes())
            if rebound:
                return True
            if is_local:
                local_names.add(path.stem)
            shared_names.update(shared)
    return len(local_names - shared_names) > 1


def _find(folder: Path, pattern: str) -> list[Path]:
    """Unlike `Path.glob`, this does not fail if a host with the same home removes a folder meanwhile."""
    return [*map(Path, glob.glob(os.path.join(glob.escape(str(folder)), pattern)))]


def _has_other_hosts(runtime: Path) -> bool:
    """Hosts share their runtime folder if it is below a `TMPDIR` on a network disk."""
    for path in runtime.glob("nodes/*.json"):
        with suppress(OSError, ValueError, KeyError):
            if json.loads(path.read_text("utf-8"))["host"] != socket.gethostname():
                return True
    return False


def _remove_if_own(folder: Path) -> None:
    with suppress(OSError):
        if folder.lstat().st_uid == os.getuid():
            shutil.rmtree(folder)


def _remove_if_empty(folder: Path) -> None:
    with suppress(OSError):
        folder.rmdir()


def kills_at_logout(root: str = "/") -> bool:
    """Whether systemd ends the processes of this user at logout, by logind.conf(5)."""
    folders = [Path(root, each, "systemd") for each in ("usr/lib", "run", "etc")]
    parts = sorted((path for each in folders for path in each.glob("logind.conf.d/*.conf")), key=lambda path: path.name)
    text = ""
    for path in [each / "logind.conf" for each in folders] + parts:
        with suppress(OSError):
            text += path.read_text("utf-8", "replace") + "\n"
    # The main file shows the default of its distribution as a comment.
    settings = dict(re.findall(r"(?m)^#(KillUserProcesses)=(.*)", text) + re.findall(r"(?m)^\s*(\w+)\s*=(.*)", text))
    only, excluded = (settings.get(name, "").split() for name in ("KillOnlyUsers", "KillExcludeUsers"))
    is_on = settings.get("KillUserProcesses", "").strip().lower() in ("yes", "true", "on", "1")
    return getpass.getuser() not in excluded and (getpass.getuser() in only if only else is_on)
