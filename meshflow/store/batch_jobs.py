"""The Slurm jobs that have used a store (`host_file.py`). A job is named `cluster:id:restarts`."""

import os
import re

_ENDED = (
    "BOOT_FAIL",
    "CANCELLED",
    "COMPLETED",
    "DEADLINE",
    "FAILED",
    "NODE_FAIL",
    "OUT_OF_MEMORY",
    "PREEMPTED",
    "TIMEOUT",
)
"""Source: squeue(1). A job that is still being killed is COMPLETING."""

_ANSWER_S = 10.0


def own_job() -> str:
    """The job that this process ends with; empty: there is none. The shell of `salloc` has an id too, but no node."""
    get = os.environ.get
    if not (get("SLURM_JOB_ID") and get("SLURMD_NODENAME")):
        return ""
    return f"{get('SLURM_CLUSTER_NAME', '')}:{get('SLURM_JOB_ID')}:{get('SLURM_RESTART_COUNT', '0')}"


def has_ended(job: str) -> bool:
    """Whether Slurm says so. It knows nothing of the jobs of other clusters."""
    found, own = re.fullmatch(r"(.*):(\d+):(\d+)", job), own_job()
    if found is None:
        return False
    cluster, number, restart_count = found.groups()
    if own.startswith(f"{cluster}:{number}:"):
        return int(restart_count) < int(own.rpartition(":")[2])
    if not re.search(rf"^ClusterName\s*= {re.escape(cluster)}$", _ask("scontrol", "show", "config"), re.MULTILINE):
        return False
    state = _ask("squeue", "--noheader", "--states=all", "--format=%T", f"--jobs={number}")
    return state in _ENDED or "Invalid job id" in state


def _ask(*command: str) -> str:
    import subprocess  # Few stores are handed over.

    # Variables such as SQUEUE_USERS would hide jobs.
    variables = {name: value for name, value in os.environ.items() if not name.startswith("SQUEUE_")}
    try:
        ended = subprocess.run(command, capture_output=True, text=True, env=variables, timeout=_ANSWER_S)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return (ended.stderr if ended.returncode else ended.stdout).strip()
