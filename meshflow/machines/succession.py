"""Gives a running node a *successor*: a new process with its command, folder and variables, which are read from /proc.

The successor loads its code and settings, drains the node, waits for its end, and then starts at its port. So a node
stays if its successor cannot get that far, and comes back also if the command or its connection ends meanwhile.

This module runs here and on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

from meshflow.machines.node_process import (
    LOG_VARIABLE,
    SUCCESSION_VARIABLE,
    detach,
    locked,
    note_process,
    noted,
    running,
    surroundings,
)
from meshflow.machines.user_service import JOB_VARIABLES
from meshflow.network.remote_host import start_time, state_folder

INSTALLED = "installed-"
"""The beginning of the folders with an environment that was made while a node used the one before."""

_GROUP_INDEX, _FOREGROUND_INDEX = 2, 5
"""The positions in /proc/<pid>/stat, after the name of the program."""
_VERSION = "import meshflow.machines.succession, meshflow.version as v; print(v.__version__, 'build', v.BUILD)"
_POLL_S = 0.02


def host_name() -> str:
    """The name by which the nodes of this host call it."""
    return socket.gethostname()


def _words_of(pid: int, file: str) -> list[str]:
    return os.fsdecode(Path(f"/proc/{pid}/{file}").read_bytes()).split("\0")[:-1]


def launch_of(mesh: str, name: str, pid: int) -> dict[str, Any]:
    """How the node with this name and process id was started: `python` and the `words` for the command `meshflow`, its
    `variables`, its `working_folder`, and the `folder` of its log. `obstacle` says why it cannot have a successor."""
    try:
        if os.stat(f"/proc/{pid}").st_uid != os.getuid():
            return {"obstacle": "it belongs to another user, who must restart it"}
        variables = dict(each.partition("=")[::2] for each in _words_of(pid, "environ"))
        folder = os.path.dirname(variables.get(LOG_VARIABLE, "")) or str(state_folder(mesh) / "logs" / quote(name, ""))
        process = running(folder)
        command = _words_of(process["pid"] if process else pid, "cmdline")  # A script may have started the node.
        place = next((at for at, word in enumerate(command) if at and os.path.basename(word) == "meshflow"), 0)
        python = command[: place - 1] if command[place - 1] == "-m" else [*command[:place], "-P"]
        words, working_folder = command[place + 1 :] if place else [], os.readlink(f"/proc/{pid}/cwd")
        os.stat(working_folder)
        obstacle = "" if process else _obstacle(pid, words, variables)
    except OSError as problem:
        return {"obstacle": f"it cannot be started as it was ({problem}); stop it, and start it again"}
    launch = {"python": python, "words": words, "variables": variables, "working_folder": working_folder}
    return {**launch, "folder": folder, "obstacle": obstacle, "has_successor": _has_successor(folder)}


def _obstacle(pid: int, words: list[str], variables: dict[str, str]) -> str:
    fields = Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(")")[2].split()
    if "INVOCATION_ID" in variables and os.getsid(pid) == pid:
        return "it is a service of systemd; restart that with systemctl, which drains it too"
    if any(each in variables for each in JOB_VARIABLES):
        return "its batch job would end with it; stop it, and submit that job again"
    if pid == 1:
        return "its container would end with it; start the container anew"
    if "node" not in words or "--until-eof" in words:
        return "another command or program has started it; end that, and start it again"
    if int(fields[_GROUP_INDEX]) == int(fields[_FOREGROUND_INDEX]) != os.getpgrp():
        return "it runs in a terminal; press Ctrl-C there, and start it again"
    return ""


def version_of(launch: dict[str, Any]) -> str:
    """The MeshFlow that a successor would have; empty: none, or one that cannot be a successor."""
    with suppress(OSError):
        command, variables = [*launch["python"], "-c", _VERSION], launch["variables"]
        done = subprocess.run(command, env=variables, cwd=launch["working_folder"], capture_output=True, input=b"")
        return "" if done.returncode else done.stdout.decode(errors="replace").strip().rpartition("\n")[2]
    return ""


def _has_successor(folder: str) -> bool:
    successor = noted(folder).get("successor")
    return bool(successor and successor["born"] and start_time(successor["pid"]) == successor["born"])


def start_successor(launch: dict[str, Any], pid: int, port: int, seeds: list[str]) -> int:
    """Start the successor of the node with this process id, unless it has one. Returns the successor's process id."""
    folder, born = launch["folder"], start_time(pid)
    with locked(folder):
        process = running(folder) or {"pid": pid, "born": born}
        if not _has_successor(folder):
            variables = {**launch["variables"], SUCCESSION_VARIABLE: json.dumps([pid, born, port, seeds])}
            command = [*launch["python"], "-m", "meshflow", *launch["words"]]
            process["successor"] = detach(folder, command, variables, launch["working_folder"], "options" in process)
            if "options" in process:  # `up` has started the node, and starts it again as its successor.
                kept = surroundings(variables, launch["working_folder"])
                process["successor"].update(kept, python=command[0], words=launch["words"][1:])
            note_process(folder, process)
    return int(process["successor"]["pid"])


def end_successor(folder: str) -> None:
    """End the successor that waits for the node of this folder, if there is one."""
    if _has_successor(folder):
        with suppress(ProcessLookupError):
            os.kill(noted(folder)["successor"]["pid"], signal.SIGKILL)


def succeed(order: str) -> tuple[int, list[str]]:
    """In the successor, with the text of `SUCCESSION_VARIABLE`: drain the node, and wait for its end. Returns its port,
    and the addresses to contact."""
    pid, born, port, seeds = json.loads(order)
    if born and start_time(pid) == born:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    while born and start_time(pid) == born:
        time.sleep(_POLL_S)
    return port, seeds


def tidy_environments(folder: str) -> None:
    """Remove the environments of this folder that its node does not use. `environment` then leads to the one in use."""
    process, link = running(folder), Path(folder, "environment")
    python = Path(_words_of(process["pid"], "cmdline")[0] if process else "")
    for each in Path(folder).glob(f"{INSTALLED}*"):
        if each not in python.parents:
            shutil.rmtree(each)
            continue
        shutil.rmtree(link, ignore_errors=True)
        with suppress(FileNotFoundError):
            link.unlink()
        link.symlink_to(each / link.name)
    if link.is_symlink() and not link.exists():
        link.unlink()
