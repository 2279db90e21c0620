"""A real Slurm on two hosts of a lab: `slurmctld` on the login host, and `slurmd` on the other.

It has its own configuration, key and folders. No daemon or job outlives the cluster.
"""

import os
import random
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Host, Lab
from tests.patience import PATIENCE_S
from tests.skips import needs
from tests.system.network import ADDRESSES
from tests.system.real_mesh import eventually

_PATH = f"{os.environ.get('PATH', '')}:/usr/sbin"
_PROGRAMS = ("munged", "slurmctld", "slurmd", "sbatch", "squeue", "scancel")

_FREEZER = Path("/sys/fs/cgroup/freezer")
"""With this, jobs are tracked as at most sites, where only their shells get SIGTERM. Version 2 would need systemd."""

_CONFIGURATION = """\
ClusterName=test
SlurmctldHost=login({login})
SlurmUser=root
AuthInfo=socket={folder}/munge.socket
StateSaveLocation={folder}
SlurmdSpoolDir={folder}/%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd-%n.pid
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/slurmd.log
MailProg=/bin/true
MpiDefault=none
ProctrackType=proctrack/{tracking}
FirstJobId={first_job}
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_interval=1
SlurmdParameters=config_overrides
ReturnToService=2
MessageTimeout=60
KillWait=60
MinJobAge=3600
NodeName=compute NodeAddr={compute} CPUs=8 RealMemory=4000
{more_nodes}PartitionName=short Nodes=ALL Default=YES MaxTime=60 State=UP
PartitionName=closed Nodes=compute State=DOWN
"""

_COUNTING = """\
#!/bin/sh
echo "{name} $*" >>{folder}/calls
{program} "$@" || exit
if rm {folder}/{name}.hangs 2>/dev/null; then while [ -d {folder} ]; do sleep 1; done; fi
"""


class Slurm:
    """The cluster whose login host is `login`."""

    def __init__(self, folder: Path, login: Host) -> None:
        self.folder = folder
        self.prefix = login.prefix
        """What goes before a command on the login host."""
        self._own = {"SLURM_CONF": str(folder / "slurm.conf"), "PATH": _PATH}
        self.environment = {**self._own, "PATH": f"{folder / 'bin'}:{_PATH}"}
        """With this, `sbatch` and `squeue` are counted."""
        (folder / "bin").mkdir()
        (folder / "calls").touch()
        for name in ("sbatch", "squeue"):
            script = folder / "bin" / name
            script.write_text(_COUNTING.format(name=name, folder=folder, program=shutil.which(name, path=_PATH)))
            script.chmod(0o755)

    def run(self, *command: str) -> str:
        """The output of a command of Slurm, which is not counted."""
        done = subprocess.run([*self.prefix, *command], env=self._own, capture_output=True, timeout=PATIENCE_S)
        return done.stdout.decode()

    def jobs(self, states: str = "PENDING,RUNNING,COMPLETING") -> list[tuple[str, str]]:
        """The ids and names of the jobs."""
        lines = self.run("squeue", "--noheader", f"--states={states}", "--format=%i %j").splitlines()
        return [(id, name) for id, name in map(str.split, lines)]

    def calls(self, name: str) -> list[str]:
        """The counted calls of a command."""
        return [line for line in (self.folder / "calls").read_text().splitlines() if line.startswith(name)]

    def hang_once(self, name: str) -> None:
        """The next counted call of a command does its work, but ends only with the cluster."""
        (self.folder / f"{name}.hangs").touch()

    def logs(self) -> str:
        """The ends of the daemons' logs."""
        return "\n".join(path.read_text("utf-8", "replace")[-3000:] for path in self.folder.glob("*.log"))


@contextmanager
def running_slurm(lab: Lab, *, login_runs_jobs: bool = False, shares_home: bool = False) -> Iterator[Slurm]:
    """A cluster on the new hosts `login` and `compute`. The test is skipped if there can be none. With `shares_home`,
    jobs have all files of the login host."""
    if missing := [name for name in _PROGRAMS if shutil.which(name, path=_PATH) is None]:
        pytest.skip(needs("slurm", f"{missing[0]} is not installed"))
    with ExitStack() as opened:
        # Sockets need short paths, and each host has its own /tmp.
        folder = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="slurm-", dir="/var/tmp")))
        hosts = [lab.add_host(name) for name in ("login", "compute")]
        folder.chmod(0o755)
        more_nodes = f"NodeName=login NodeAddr={ADDRESSES[0]} CPUs=8 RealMemory=4000\n" if login_runs_jobs else ""
        own = {"folder": folder, "login": ADDRESSES[0], "compute": ADDRESSES[1], "more_nodes": more_nodes}
        tracking = "cgroup" if os.access(_FREEZER / "tasks", os.W_OK) else "linuxproc"
        # Clusters that run side by side share the groups of the machine, which are named by the numbers of jobs.
        first_job = 100 * random.SystemRandom().randrange(1, 600_000)
        opened.callback(_remove_groups, first_job)
        (folder / "slurm.conf").write_text(_CONFIGURATION.format(**own, tracking=tracking, first_job=first_job))
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        (folder / "munge.key").write_bytes(secrets.token_bytes(64))
        (folder / "munge.key").chmod(0o600)
        for name in ("login", "compute"):
            (folder / name).mkdir()
        slurm = Slurm(folder, hosts[0])
        files = " ".join(f"--{kind}-file={folder}/munge.{kind}" for kind in ("key", "pid", "log", "seed"))
        munge = f"munged --force --socket={folder}/munge.socket {files} && touch {folder}/has-munge"
        login = _start(opened, slurm, hosts[0], f"{munge} && slurmctld -D")
        eventually(lambda: (folder / "has-munge").exists() or login.poll() is not None, "munged has started")
        enter = f"nsenter --target {hosts[0].spaces.pid} --mount " if shares_home else ""
        daemons = [login, _start(opened, slurm, hosts[1], f"{enter}slurmd -D")]
        daemons += [_start(opened, slurm, hosts[0], "slurmd -D")] if login_runs_jobs else []

        def has_ended() -> bool:
            return any(each.poll() is not None for each in daemons)

        def are_all_idle() -> bool:
            return set(slurm.run("sinfo", "--noheader", "--format=%T").split()) == {"idle"}

        eventually(lambda: has_ended() or are_all_idle(), "Slurm")
        if has_ended():
            pytest.skip(needs("slurm", f"it cannot start here: {slurm.logs()[-500:]}"))
        try:
            yield slurm
        finally:
            print(slurm.logs())  # pytest shows it if the test failed


def _remove_groups(first_job: int) -> None:
    """Jobs that end with their cluster leave their empty groups."""
    with suppress(OSError):  # Another cluster has just removed a folder, or a process is still ending.
        for job in _FREEZER.glob(f"slurm_*/uid_*/job_{first_job // 100}??"):
            for group in (*job.glob("step_*"), job):
                group.rmdir()


def _start(opened: ExitStack, slurm: Slurm, host: Host, command: str) -> "subprocess.Popen[bytes]":
    with (slurm.folder / f"{host.name}.log").open("wb") as log:
        process = opened.enter_context(host.start("sh", "-c", command, stdout=log, stderr=log, env=slurm.environment))
    opened.callback(host.spaces.close)
    return process
