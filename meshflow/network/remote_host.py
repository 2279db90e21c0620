"""The far end of an ssh session (`ssh.py`): it answers calls, and knows the folders and nodes of its host.

This module is sent as text to a host that may have no MeshFlow, or another version. So it uses only the standard
library of Python 3.7, and reads the files of `folder.py` and `private.py` by itself.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote

_LOGIN_S = 10.0
_LOGIN_MARK = "meshflow-environment"
_STATE_INDEX, _START_INDEX = 0, 19


def serve() -> None:
    """Answer each line of stdin, `[module, function, arguments]`, with a line `[result, error]`."""
    os.environ.update(_login_environment())
    for line in sys.stdin.buffer:
        module, function, arguments = json.loads(line)
        try:
            answer = [getattr(sys.modules[module], function)(*arguments), ""]
        except Exception as problem:  # The other end reports it.
            answer = [None, str(problem) or type(problem).__name__]
        print(json.dumps(answer), flush=True)


def _login_environment() -> dict[str, str]:
    """The variables of a login shell, which ssh does not start for a command. Empty: it does not tell them."""
    with suppress(OSError, subprocess.TimeoutExpired), tempfile.TemporaryFile() as output:
        # All shells accept this form; csh takes no other option with -l.
        script = f"echo {_LOGIN_MARK}; exec cat /proc/self/environ\n".encode()
        shell = [os.environ.get("SHELL") or "sh", "-l"]
        subprocess.run(shell, input=script, stdout=output, stderr=subprocess.DEVNULL, timeout=_LOGIN_S)
        output.seek(0)
        pairs = os.fsdecode(output.read()).partition(f"{_LOGIN_MARK}\n")[2].split("\0")
        return {name: value for name, sign, value in (pair.partition("=") for pair in pairs) if name and sign}
    return {}


def run(command: list[str], stdin: str = "", timeout_s: float | None = None) -> tuple[int, str, str]:
    """The exit code, stdout and stderr of a command."""
    done = subprocess.run(command, input=stdin.encode(), capture_output=True, timeout=timeout_s)
    return done.returncode, done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")


def _chosen(variable: str, *below: str) -> list[Path]:
    path = os.environ.get(variable, "")
    return [Path(path, *below)] if os.path.isabs(path) else []


def state_folder(mesh: str) -> Path:
    """The state folder of a mesh, which may not exist."""
    chosen = _chosen("MESHFLOW_STATE_DIR", mesh) + _chosen("XDG_STATE_HOME", "meshflow", mesh)
    return chosen[0] if chosen else Path.home() / ".local/state/meshflow" / mesh


def runtime_folders(mesh: str) -> list[Path]:
    """The runtime folders of a mesh that exist and belong to this user. Nodes that were started in another kind of
    session may have another one."""
    usual = [*_chosen("XDG_RUNTIME_DIR", "meshflow"), Path(tempfile.gettempdir(), f"meshflow-{os.getuid()}")]
    bases = [base for base in _chosen("MESHFLOW_RUNTIME_DIR") or usual if os.path.isdir(base / mesh)]
    return [base / mesh for base in bases if base.lstat().st_uid == base.stat().st_uid == os.getuid()]


def start_time(pid: int) -> str:
    """When a process began, in the form of `NodeEntry.born`; empty: it has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
    except OSError:
        return ""
    return "" if fields[_STATE_INDEX] in "ZX" else fields[_START_INDEX]


def nodes(mesh: str) -> list[dict[str, Any]]:
    """The running nodes of a mesh on this host, with the fields of `NodeEntry`, the oldest first."""
    found = []
    for path in (path for folder in runtime_folders(mesh) for path in folder.glob("nodes/*.json")):
        with suppress(OSError, ValueError, KeyError):
            entry = json.loads(path.read_text("utf-8"))
            if entry["born"] and start_time(entry["pid"]) == entry["born"]:
                found.append(entry)
    return sorted(found, key=lambda entry: entry["started_at"])


def find_mesh(mesh: str) -> tuple[list[str], list[str]]:
    """The addresses at which a client on this host looks for a mesh, and the texts of the keys that it may have."""
    keys: list[str] = []
    state = state_folder(mesh)
    folders = [*runtime_folders(mesh), state]
    for path in _chosen("MESHFLOW_KEY_FILE") + up_keys(state) + [folder / "mesh.key" for folder in folders]:
        with suppress(OSError):
            keys += [word for word in path.read_text("utf-8", "replace").split() if word.startswith("meshkey")]
    addresses = [entry["address"] for entry in nodes(mesh)] or pool_addresses(state) or up_addresses(state)
    return addresses, list(dict.fromkeys(keys))


def read_process(path: Path) -> dict[str, Any]:
    """A file `process.json` of `up`. When its node has ended, it describes the successor, if there is one."""
    process = dict(json.loads(path.read_text()))
    if "successor" in process and start_time(process["pid"]) != process["born"]:
        process.update(process.pop("successor"))
    return process


def is_running(process: dict[str, Any]) -> bool:
    """Whether the process of a `process.json` runs on this host."""
    return bool(process.get("born")) and start_time(process["pid"]) == process["born"]


def up_nodes(state: Path) -> list[dict[str, Any]]:
    """What `up` has noted of its nodes in a state folder (`machines/node_process.py`), those of this host first, each
    with its `folder`. `word` names the host in the command that has added it, and is empty for the first host."""
    found = []
    for path in sorted(state.glob("up/nodes/*/process.json")):
        with suppress(OSError, ValueError, TypeError):
            word = "" if path.parent.name.startswith("@") else unquote(path.parent.name)
            found.append({"host": "", "address": "", **read_process(path), "word": word, "folder": str(path.parent)})
    return sorted(found, key=lambda each: (each["host"] != socket.gethostname(), each["word"]))


def own_node(state: Path) -> dict[str, Any]:
    """The one of `up_nodes` that belongs to this host; empty: none. Version 0.2.0 may have begun a second mesh
    beside the one that the host was added to."""
    own = [each for each in up_nodes(state) if each["host"] == socket.gethostname()]
    return max(own, key=lambda each: (is_running(each), each["word"]), default={})


def is_added(state: Path) -> bool:
    """Whether `up` has added this host to a mesh that was begun on another."""
    return bool(own_node(state).get("word"))


def key_file_of(folder: Path, process: dict[str, Any]) -> Path:
    """The key file of the node with this folder and `process.json`."""
    words = process.get("words", [])
    if "--key-file" in words:
        return Path(words[words.index("--key-file") + 1])
    return (folder.parents[2] if folder.name.startswith("@") else folder) / "mesh.key"


def up_keys(state: Path) -> list[Path]:
    """The key file of the node that `up` has started on this host, if there is one."""
    node = own_node(state)
    return [*filter(os.path.exists, [key_file_of(Path(node["folder"]), node)])] if node else []


def up_addresses(state: Path) -> list[str]:
    """Those of the nodes of `up` that no runtime folder shows: on this host, after a logout or from another kind of
    session; and on other hosts with this state folder, where it was typed."""
    own = [each for each in up_nodes(state) if each["host"] == socket.gethostname()]
    found = [*filter(is_running, own), *(each for each in up_nodes(state) if each not in own and not each["word"])]
    return [each["address"] for each in found if each["address"]]


def pool_addresses(state: Path) -> list[str]:
    """The nodes that the jobs of pools join. Other hosts with this state folder find the mesh by them too, as the name
    of a cluster may lead to any of its login nodes."""
    found: list[str] = []
    with suppress(OSError, ValueError):
        for path in sorted(state.glob("pools/*/addresses")):
            found += filter(None, path.read_text().strip().partition(" ")[2].split(","))
    return list(dict.fromkeys(found))
