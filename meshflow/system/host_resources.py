"""What this process may use of its host: the least that the host, its control groups and its batch job allow. `root` is
the folder with `proc` and `sys`."""

import math
import os
import re
from collections.abc import Container, Mapping
from typing import NamedTuple

from meshflow.system import control_groups

DEVICE_VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")

THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "NUMEXPR_NUM_THREADS")

_JOB_CPUS = {
    "SLURM_JOB_ID": ("SLURM_CPUS_PER_TASK", "SLURM_CPUS_ON_NODE"),
    "PBS_JOBID": ("NCPUS", "PBS_NUM_PPN"),
    "LSB_JOBID": ("LSB_DJOB_NUMPROC",),
}
"""For each batch system: the variable of its jobs, and those that tell their cores."""

_MIB = 1024 * 1024

_LIST_S = 20.0
"""A driver that has to wake its devices takes some seconds."""


class Device(NamedTuple):
    """A GPU."""

    name: str
    """Its entry in the variable of a task."""
    number: str = ""
    """The number that another node may know it by."""


def cpu_count(environ: Mapping[str, str] = os.environ, root: str = "/") -> int:
    """The processor cores."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, math.ceil(min(cores, control_groups.cpu_limit(root), _job_cpus(environ) or cores)))


def memory_bytes(environ: Mapping[str, str] = os.environ, root: str = "/") -> int:
    """The memory."""
    per_cpu = _number(environ, "SLURM_MEM_PER_CPU") * (_job_cpus(environ) or 1)
    limit_bytes = control_groups.limit_bytes(root)
    return min(limit_bytes, (_number(environ, "SLURM_MEM_PER_NODE") or per_cpu) * _MIB or limit_bytes)


def is_in_job(environ: Container[str] = os.environ) -> bool:
    """Whether these are the variables of a batch job."""
    return any(name in environ for name in _JOB_CPUS)


def end_time(environ: Mapping[str, str] = os.environ) -> float:
    """The wall clock time at which the batch job is ended; infinity: there is none."""
    return _number(environ, "SLURM_JOB_END_TIME") or math.inf


def allocation(environ: Mapping[str, str] = os.environ, root: str = "/") -> str:
    """A name for the part of the host that this process has. Processes with the same one share its limits."""
    return f"{environ.get('SLURM_JOB_ID', '')} {control_groups.limiting_group(root)}"


def device_variable(environ: Mapping[str, str] = os.environ) -> str:
    """The variable that selects devices here."""
    return next((name for name in DEVICE_VARIABLES if name in environ), DEVICE_VARIABLES[0])


def devices(environ: Mapping[str, str] = os.environ, *, are_wanted: bool = False) -> list[Device]:
    """The GPUs in the variable, or else those of the host. In a batch job, these belong to others, unless some
    `are_wanted`."""
    if (listed := environ.get(device_variable(environ))) is not None:
        names = dict.fromkeys("".join(listed.split()).split(","))
        return [Device(name, name) for name in names if name not in ("", "-1", "NoDevFiles", "none", "void")]
    import shutil  # Only nodes come here, which have both.
    import subprocess

    program = shutil.which("nvidia-smi", path=environ.get("PATH"))
    if program is None or (is_in_job(environ) and not are_wanted):
        return []
    try:
        ended = subprocess.run([program, "-L"], stdin=subprocess.DEVNULL, capture_output=True, timeout=_LIST_S)
    except (OSError, subprocess.TimeoutExpired):
        return []
    # A card that is divided is followed by the lines of its MIG instances, and only these can be used.
    lines = r"(?m)^(?:GPU (\d+):| +MIG ).*\(UUID: ([\w/-]+)\)(?=(\s+MIG )?)"
    found = re.findall(lines, ended.stdout.decode(errors="replace"))
    return [Device(name, number) for number, name, is_divided in found if not (number and is_divided)]


def _job_cpus(environ: Mapping[str, str]) -> int:
    names = next((names for job, names in _JOB_CPUS.items() if job in environ), _JOB_CPUS["SLURM_JOB_ID"])
    return next(filter(None, (_number(environ, name) for name in names)), 0)


def _number(environ: Mapping[str, str], name: str) -> int:
    text = environ.get(name, "")
    return int(text) if text.isdecimal() else 0
