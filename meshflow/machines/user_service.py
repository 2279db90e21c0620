"""Runs the supervisor of a node (`node_supervisor.py`) as a transient service of the user's systemd.

The variables of the shell may contain secrets, so they are passed in a private file in the user's runtime folder.

This module runs here and on other hosts, under the rules of `network/remote_host.py`.
"""

from __future__ import annotations

import json
import os
import pwd
import resource
import shutil
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

JOB_VARIABLES = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID")

_PROPERTIES = ("Restart=on-abnormal", "RestartSec=2", "KillMode=mixed", "TimeoutStopSec=10min", "TasksMax=infinity")
_PYTHON_VARIABLES = ("PATH", "PYTHONPATH", "PYTHONHOME", "LD_LIBRARY_PATH")
_COMMAND_S, _START_S, _POLL_S = 10.0, 120.0, 0.05


def _runtime_folder() -> str:
    return os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{os.getuid()}"


def is_available() -> bool:
    """Whether the user has a service manager that outlives logins. A node in a batch job must stay in that job."""
    with suppress(KeyError):
        lingers = os.path.exists(f"/var/lib/systemd/linger/{pwd.getpwuid(os.getuid()).pw_name}")
        is_in_job = any(name in os.environ for name in JOB_VARIABLES)
        return lingers and not is_in_job and os.path.exists(f"{_runtime_folder()}/systemd/private")
    return False


def isolation() -> list[object]:
    """The groups and namespaces of this process, which a service cannot adopt."""
    namespaces = [os.readlink(f"/proc/self/ns/{kind}") for kind in ("mnt", "net", "pid", "uts")]
    return [os.getgid(), sorted({os.getgid(), *os.getgroups()}), *namespaces]


def _process_settings() -> dict[str, Any]:
    kinds = {getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")}
    return {
        "isolation": isolation(),
        "umask": int(Path("/proc/self/status").read_text().partition("Umask:")[2].split()[0], 8),
        "cpus": sorted(os.sched_getaffinity(0)),
        "nice": os.getpriority(os.PRIO_PROCESS, 0),
        "limits": [(kind, resource.getrlimit(kind)) for kind in kinds],
    }


def _succeeds(program: str, *words: str) -> bool:
    command, variables = [program, "--user", "--quiet", *words], {**os.environ, "XDG_RUNTIME_DIR": _runtime_folder()}
    with suppress(OSError, subprocess.TimeoutExpired):
        return not subprocess.run(command, env=variables, input=b"", capture_output=True, timeout=_COMMAND_S).returncode
    return False


def start_service(command: list[str], launch: dict[str, Any]) -> dict[str, Any]:
    """Start a supervisor. Returns its node, as `node_process.detach` does; empty: systemd cannot run this node."""
    if not is_available():
        return {}
    try:
        content = json.dumps({**launch, **_process_settings()})
        folder = Path(tempfile.mkdtemp(prefix="meshflow-node-", dir=_runtime_folder()))
        (folder / "launch").write_text(content)
    except (OSError, IndexError):
        return {}
    # With the default policy, a task that runs out of memory would end the whole service.
    options = [f"--property={each}" for each in (*_PROPERTIES, "OOMPolicy=continue")]
    options += [f"--setenv={name}={value}" for name, value in launch["variables"].items() if name in _PYTHON_VARIABLES]
    options += ["--collect", f"--unit={folder.name}", "--description=MeshFlow node"]
    is_active, give_up_at = _succeeds("systemd-run", *options, *command, str(folder)), time.monotonic() + _START_S
    while is_active and time.monotonic() < give_up_at:
        time.sleep(_POLL_S)
        with suppress(FileNotFoundError):
            return dict(json.loads((folder / "started").read_text()))
        is_active = _succeeds("systemctl", "is-active", folder.name)
    _succeeds("systemctl", "stop", folder.name)
    shutil.rmtree(folder, ignore_errors=True)
    return {}
