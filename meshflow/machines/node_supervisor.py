"""The parent process of a node of `up`, which starts the node again after a crash (`node_process.detach`).

The *launch* is JSON with the node's `folder`, `command`, `variables` and `cwd`. The launch comes on stdin, and the
first node is described on stdout. A service of systemd gets a folder with the files `launch` and `started` instead.

Invariants:
1. A node is restarted only while `process.json` names that node, and under the lock of the folder. So the supervisor
   gives way to `up`, `down` and a successor.
2. No node is started after SIGUSR1, which a node sends when it begins to drain, or after SIGTERM, which is passed on.
"""

import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from meshflow.machines import node_process, roster, user_service

_FIRST_PAUSE_S, _MAX_PAUSE_S = 1.0, 60.0
_STABLE_S = 60.0
"""After a node has run for this time, the pauses begin anew."""
_POLL_S = 0.1

_FINAL_CODES = (0, 2, 130, 143, -signal.SIGTERM, -signal.SIGINT, -signal.SIGHUP)
"""The node was told to end, or its configuration is wrong (2)."""


class NodeSupervisor:
    """Runs the node of a launch. `started` is the file of a service that describes the latest node."""

    def __init__(self, launch: dict[str, Any], started: Path | None) -> None:
        self._launch, self._folder, self._started = launch, launch["folder"], started
        self._variables = {**launch["variables"], node_process.SUPERVISOR_VARIABLE: str(os.getpid())}
        self._node: subprocess.Popen[bytes] | None = None
        self._pid, self._is_released = 0, False
        for number in (signal.SIGUSR1, signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._release)

    def run(self) -> None:
        """Returns when the node has ended for good."""
        if self._started is not None and self._started.exists():  # systemd has restarted the whole service.
            self._pid = json.loads(self._started.read_text())["pid"]
        else:
            print(json.dumps(self._remember(self._start())), flush=True)
        pause_s = _FIRST_PAUSE_S
        while True:
            began_at = time.monotonic()
            code = self._node.wait() if self._node else -signal.SIGKILL
            if code in _FINAL_CODES or not self._is_wanted():
                return
            pause_s = _FIRST_PAUSE_S if time.monotonic() - began_at > _STABLE_S else pause_s
            cause = f"signal {-code}" if code < 0 else f"exit code {code}"
            self._log(f"the node has crashed with {cause}; restarting it in {pause_s:g} s")
            restart_at, pause_s = time.monotonic() + pause_s, min(2 * pause_s, _MAX_PAUSE_S)
            while time.monotonic() < restart_at:
                time.sleep(_POLL_S)
                if not self._is_wanted():
                    return
            try:
                with node_process.locked(self._folder):
                    if self._is_wanted():
                        self._restart()
            except (OSError, RuntimeError) as problem:
                self._log(f"the restart has failed: {problem}")

    def _release(self, number: int, _: object) -> None:
        self._is_released = True
        if number != signal.SIGUSR1 and self._node is not None:
            self._node.terminate()

    def _is_wanted(self) -> bool:
        """A node without an address has never started, and `up` reports that."""
        process = node_process.noted(self._folder)
        return not self._is_released and process.get("pid") == self._pid and bool(process.get("address"))

    def _start(self) -> dict[str, Any]:
        self._node = node_process.spawn(self._folder, self._launch["command"], self._variables, self._launch["cwd"])
        return {**node_process.identity(self._node.pid), "supervisor": node_process.identity(os.getpid())}

    def _remember(self, process: dict[str, Any]) -> dict[str, Any]:
        self._pid = process["pid"]
        if self._started is not None:
            node_process.write_durably(self._started, json.dumps(process))
        return process

    def _restart(self) -> None:
        process, mesh = node_process.noted(self._folder), Path(self._folder).parents[2].name
        *_, peers = json.loads(self._launch["variables"][node_process.SUCCESSION_VARIABLE])
        peers += [address for entry in roster.read(mesh).values() for address in entry["addresses"]]
        self._variables[node_process.SUCCESSION_VARIABLE] = node_process.restart_order(process, peers)
        started = self._start()
        try:
            node_process.note_process(self._folder, process | started)
        except OSError:  # `down` could not find this node.
            os.killpg(started["pid"], signal.SIGKILL)
            raise
        self._remember(started)
        address = node_process.await_address(self._folder, mesh, self._pid)
        node_process.note_process(self._folder, process | started | {"address": address})

    def _log(self, text: str) -> None:
        line = f"{time.strftime('%Y-%m-%d %H:%M:%S')} WARNING {text}"
        if ("--log-format", "json") in zip(self._launch["command"], self._launch["command"][1:], strict=False):
            at = time.strftime("%Y-%m-%dT%H:%M:%S.000+00:00", time.gmtime())
            line = json.dumps({"at": at, "level": "warning", "logger": "meshflow.node", "message": text})
        with suppress(OSError), node_process.open_log(self._folder) as log:
            print(line, file=log)


def adopt_limits(limits: list[tuple[int, tuple[int, int]]]) -> list[str]:
    """Set the shell's resource limits, as far as this process may. Returns a warning for each lower soft limit."""
    warnings = []
    for kind, (soft, hard) in limits:
        try:
            resource.setrlimit(kind, (soft, hard))
        except ValueError:  # The hard limit of the service is lower.
            highest = resource.getrlimit(kind)[1]
            is_too_high = soft == resource.RLIM_INFINITY or soft > highest
            resource.setrlimit(kind, (highest if is_too_high else soft, highest))
            if is_too_high:
                name = min(key for key, value in vars(resource).items() if key.startswith("RLIMIT_") and value == kind)
                warnings.append(f"systemd allows only {name}={highest}, which is less than your shell has")
    return warnings


def _run_service(folder: Path) -> None:
    """A service inherits nothing from the shell. If the service cannot become like the shell, it starts no node."""
    launch = json.loads((folder / "launch").read_text())
    if launch["isolation"] != user_service.isolation():
        return
    os.environ.clear()
    os.environ.update(launch["variables"])
    os.umask(launch["umask"])
    os.sched_setaffinity(0, launch["cpus"])
    os.setpriority(os.PRIO_PROCESS, 0, launch["nice"])
    supervisor = NodeSupervisor(launch, folder / "started")
    for warning in adopt_limits(launch["limits"]):
        supervisor._log(warning)
    supervisor.run()
    time.sleep(_FIRST_PAUSE_S)  # `up` may not have read yet that a node was started.
    shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    if sys.argv[1:]:
        _run_service(Path(sys.argv[1]))
    else:
        NodeSupervisor(json.load(sys.stdin), None).run()
