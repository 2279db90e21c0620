"""The script of `meshflow deploy slurm`, on a real Slurm and a real network disk."""

import os
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Lab
from tests.skips import LONG, STRESS, need_lab
from tests.system.conftest import MakeMesh
from tests.system.network_disk import network_disk
from tests.system.real_mesh import RealMesh, eventually
from tests.system.slurm import Slurm, running_slurm

pytestmark = pytest.mark.system


SPREAD = """
import pathlib, socket, time
from meshflow import task, workflow

@task
def meet(number):
    pathlib.Path("met-" + socket.gethostname()).touch()
    while not pathlib.Path("go").exists() and len(list(pathlib.Path().glob("met-*"))) < 2:
        time.sleep(0.05)
    return number

@task
def total(numbers):
    return sum(numbers)

@workflow
def spread():
    return total(meet.map([20, 22]))
"""


class Cluster:
    """A user of two hosts that run jobs, whose state folder is on a network disk."""

    def __init__(self, slurm: Slurm, mesh: RealMesh) -> None:
        self.slurm, self.mesh = slurm, mesh
        mesh.write("spread me.py", SPREAD)

    def deploy(self, line: str) -> None:
        self.mesh.write("mesh.sh", self.mesh.cli("deploy", "slurm", *shlex.split(line)).stdout)
        self.sbatch("--test-only mesh.sh")

    def sbatch(self, line: str) -> str:
        command = [*self.slurm.prefix, "sbatch", "--parsable", *shlex.split(line)]
        return subprocess.check_output(command, env=self.mesh.environment, cwd=self.mesh.work, text=True).strip()

    def end_of(self, job: str) -> tuple[str, str]:
        """Its exit code and its output."""
        eventually(lambda: job not in dict(self.slurm.jobs()), "the job has ended")
        print(output := (self.mesh.work / f"slurm-{job}.out").read_text())
        return self.slurm.run("scontrol", "show", "job", job).partition(" ExitCode=")[2].split()[0], output


@pytest.fixture
def cluster(make_mesh: MakeMesh, tmp_path: Path) -> Iterator[Cluster]:
    (scratch := tmp_path / "scratch").mkdir()
    need_lab()
    # Hosts see the mounts that are older than their lab.
    with (
        network_disk(tmp_path) as (disk, _),
        Lab(tmp_path / "lab") as lab,
        running_slurm(lab, login_runs_jobs=True) as slurm,
    ):
        variables = {"MESHFLOW_STATE_DIR": str(disk / "state 100% $x"), "TMPDIR": str(scratch)}
        yield Cluster(slurm, make_mesh(environment=slurm.environment | variables))
        assert not list(scratch.iterdir())


@STRESS
def test_job_runs_a_command_on_all_its_hosts_and_the_next_takes_the_store_over(cluster: Cluster) -> None:
    cluster.deploy("--nodes 2 --slots 1 --time 10m -- meshflow submit 'spread me.py' --wait")
    first = cluster.sbatch("mesh.sh")
    code, output = cluster.end_of(first)
    assert (code, "copy this file" in output) == ("0:0", False)
    mark = Path(cluster.mesh.environment["MESHFLOW_STATE_DIR"], "batch/batch.sqlite.host")
    assert os.readlink(mark) == f"compute test:{first}:0"
    second = cluster.sbatch("--nodes=1 --nodelist=login mesh.sh sh -c 'echo is $(meshflow result @last); exit 3'")
    code, output = cluster.end_of(second)
    assert (code, "is 42" in output, os.readlink(mark)) == ("3:0", True, f"login test:{second}:0")


@LONG
def test_job_ends_before_its_time_and_the_next_continues_its_run(cluster: Cluster) -> None:
    """Slurm's shortest limit is a minute, so the first job is told an earlier end."""
    cluster.deploy("--slots 1 --time 10m -- meshflow submit 'spread me.py' --wait")
    text = (cluster.mesh.work / "mesh.sh").read_text()
    cluster.mesh.write("short.sh", text.replace("\ncase $end", "\nend=$((end - 594))\ncase $end"))
    job = cluster.sbatch("--nodelist=compute short.sh")
    code, output = cluster.end_of(job)
    assert (code, "the next job continues" in output) == ("143:0", True)
    cluster.mesh.write("go", "")
    follow = "meshflow logs -f @last; echo is $(meshflow result @last)"
    assert "is 42" in cluster.end_of(cluster.sbatch(f"--nodelist=login mesh.sh sh -c '{follow}'"))[1]
