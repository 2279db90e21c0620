"""Prevents several hosts from using the same SQLite file, because its write-ahead log is shared through memory, which
works only within one host.

SQLite does not notice if two hosts use one file on a network file system, and the file is then damaged. So unless a
file system is known to be local, the first host marks a file as its own, with a link beside it:
`store.sqlite.host -> lab-a`. Another host that shares the folder puts its embedded store beside it, and cannot open any
file that belongs to a different host.

A host cannot know whether it exports its own disk. So there it makes a mark too: a plain file with its name, instead of
the link. Other hosts respect it, and this host does so under any name, as a laptop or a container has.

If a batch job makes the mark, it names the job too: `node7 cluster:4711:0`. Another host takes such a file over when
Slurm says that all its jobs have ended. A process outside of a job makes the mark permanent, because nobody can tell
when it ends. The embedded store is never taken over.
"""

import os
import re
import socket
import time
from contextlib import suppress
from functools import cache
from pathlib import Path

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.system.file_systems import network_file_system

_TRY_COUNT, _PAUSE_S = 20, 0.05
"""For a mark that another process is replacing."""


@cache
def _hostname() -> str:
    """The name of this host at the time of the first call."""
    return socket.gethostname()


def mark_of(path: Path) -> Path:
    """The file that names the host of `path`."""
    return path.with_name(path.name + ".host")


def former_mark_of(path: Path) -> Path:
    """The file with the former names of the host of `path`, one in each line."""
    return path.with_name(path.name + ".host.former")


def _mark(path: Path, own: str) -> str:
    """The mark of the file. If it has none, it gets `own`."""
    link = mark_of(path)
    try:
        link.symlink_to(own)
    except FileExistsError:
        return os.readlink(link) if link.is_symlink() else link.read_text("utf-8", "replace").strip()
    return own


def _claim_own_disk(path: Path) -> bool:
    """Mark a file on a disk of this host. False: it is elsewhere, or a host that mounts this disk was first."""
    if network_file_system(path.parent):
        return False
    name = f"{_hostname()}\n".encode()
    with suppress(OSError):  # A folder that is only read needs no mark, and a link is not followed.
        fileno = os.open(mark_of(path), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        with open(fileno, "r+b") as file:
            former = file.read()
            if former != name:
                os.pwrite(fileno, name, 0)
                file.truncate(len(name))
                if former:
                    with former_mark_of(path).open("ab") as names:
                        names.write(former.strip() + b"\n")
    return not os.path.islink(mark_of(path))


def owner_of(path: Path) -> str:
    """The host that the file belongs to. If no other host has claimed it, this host claims it.

    Raises:
        OSError: it cannot be marked.
    """
    return _hostname() if _claim_own_disk(path) else _mark(path, _hostname()).partition(" ")[0]


def _claim(path: Path) -> str:
    """Mark the file for this host and job, if the mark allows it. Returns the mark that it has then."""
    job = own_job()
    for _ in range(_TRY_COUNT):
        mark = _mark(path, f"{_hostname()} {job}".strip())
        host, *jobs = mark.split(" ")
        if not jobs or (host == _hostname() and job in jobs):
            return mark
        running = [each for each in jobs if not has_ended(each)]
        if running and host != _hostname():
            return mark
        if _replace_mark(path, mark, new := " ".join([_hostname(), *running, job]) if job else _hostname()):
            return new
        time.sleep(_PAUSE_S)
    raise StoreUnavailable(f"the store {path} is being taken over; if this lasts, remove {path}.host.next")


def _replace_mark(path: Path, old: str, new: str) -> bool:
    """Only one process at a time can have the next link. False: another one has it, or was earlier."""
    link, following = mark_of(path), path.with_name(path.name + ".host.next")
    try:
        following.symlink_to(new)
    except FileExistsError:
        return False
    if os.readlink(link) != old:
        following.unlink()
        return False
    following.replace(link)
    return True


def own_file(path: Path) -> Path:
    """The path of a file for this host alone, in a folder that several hosts may share. The first host uses `path`
    itself."""
    try:
        if not path.parent.is_dir() or owner_of(path) == _hostname():
            return path
    except OSError:
        return path  # Opening the file will report the problem.
    return path.with_name(f"{path.stem}-{_hostname()}{path.suffix}")


def history_mark(path: Path) -> Path:
    """The file that says that `meshflow run` has created the store at `path`, and that no node has used the store."""
    return path.with_name(path.name + ".history")


def is_store_of_mesh(path: Path) -> bool:
    """Whether the file exists, and is more than the history of `meshflow run`, which binds no mesh to its host."""
    return path.exists() and not history_mark(path).exists()


def check_host(path: Path) -> None:
    """Refuse a file that another host uses.

    Raises:
        StoreError: the file belongs to another host.
        StoreUnavailable: the file system cannot store the note with the name of the owner.
    """
    if _claim_own_disk(path):
        return
    kind = network_file_system(path.parent) or "a disk that other hosts mount"
    try:
        owner, *jobs = _claim(path).split(" ")
    except OSError as problem:
        raise StoreUnavailable(
            f"the store {path} is on {kind}, and it cannot be noted which host uses it ({problem}); "
            "put it on a local disk"
        ) from problem
    if owner != _hostname() and jobs:
        raise StoreError(
            f"the store {path} is on {kind} and belongs to job {jobs[-1].partition(':')[2].partition(':')[0]} on host "
            f"{owner}, and Slurm does not say that this has ended; wait for its end, or connect to its mesh "
            f"(--connect); if it has ended, remove {path}.host"
        )
    if owner != _hostname():
        raise StoreError(
            f"the store {path} is on {kind} and belongs to host {owner}; two hosts would damage it; "
            f"join a node of that host (--join), use a file of this host's own, or MongoDB; "
            f"if {owner} will never use it again, remove {path}.host"
        )


# --- the Slurm jobs that have used a store, each named `cluster:id:restarts` ---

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
