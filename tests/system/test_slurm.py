"""Pools on a real Slurm, whose compute node is another host."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest

from meshflow.testing.lab.hosts import Lab
from tests.skips import LONG, STRESS, needs_program
from tests.system.conftest import MakeMesh
from tests.system.network import ADDRESSES
from tests.system.real_mesh import RealMesh, eventually
from tests.system.slurm import Slurm, running_slurm

pytestmark = [pytest.mark.system, STRESS]

SUBMIT_S, POLL_S = 2, 4

SURVEY = """\
import os, time
from meshflow import task, workflow

@task
def square(x):
    if not os.path.exists(os.path.join(os.environ["MESHFLOW_TEST_FOLDER"], "hurry")):
        time.sleep(4)
    return x * x

@task
def total(squares):
    return sum(squares)

@workflow
def survey():
    return total(square.map(list(range(200))))
"""

GATED = """\
import os, pathlib, time
from meshflow import task, workflow

@task
def hold():
    folder = pathlib.Path(os.environ["MESHFLOW_TEST_FOLDER"])
    (folder / f"attempt-{time.time_ns()}").touch()
    while not (folder / "gate").exists():
        time.sleep(0.05)

@workflow
def gated():
    hold()
"""

SAVING = """\
import pathlib, subprocess, time
from meshflow import task, workflow
from meshflow.tasks import ShellTask

# Each step ends only when the other one has begun.
MEET = "srun -n1 sh -c 'touch {}; until [ -e {} ]; do sleep 0.1; done; echo $SLURM_JOB_ID >>jobs'"

@task
def meet():
    subprocess.run(MEET.format("a", "b"), shell=True, check=True)

@task(resumes=1)
def count():
    try:
        pathlib.Path("began").touch()
        time.sleep(600)
    finally:
        pathlib.Path("checkpoint").touch()

@workflow
def saving():
    return count(after=[meet(), ShellTask("command", MEET.format("b", "a").replace("$", "$$"))()])
"""

UNFIT = """\
from meshflow import task, workflow

@task(duration="2h")
def long():
    pass

@task(at_most_once=True)
def once():
    pass

@task(queue="other")
def other():
    pass

@workflow
def unfit():
    long(), once(), other()
"""


@pytest.fixture
def slurm(lab: Lab) -> Iterator[Slurm]:
    with running_slurm(lab) as cluster:
        yield cluster


@pytest.fixture
def login(slurm: Slurm, make_mesh: MakeMesh) -> RealMesh:
    """The login host with a node that runs no tasks. It is within a job, whose variables must not be passed on."""
    pace = {"WAIT_S": 1, "SUBMIT_S": SUBMIT_S, "POLL_S": POLL_S, "TIMEOUT_S": 15}
    variables = {f"MESHFLOW_BATCH__{name}": str(value) for name, value in pace.items()}
    variables |= {"SLURM_JOB_ID": "77", "SLURM_MEM_PER_CPU": "1", "SQUEUE_PARTITION": "none"}
    mesh = make_mesh(prefix=slurm.prefix, environment=slurm.environment | variables)
    succeed(mesh, "key", "make")
    start_node(mesh)
    return mesh


def start_node(mesh: RealMesh) -> None:
    mesh.start("login", ("workflow", "dag"), 1, "--bind", ADDRESSES[0])
    mesh.await_ready()


def succeed(mesh: RealMesh, *arguments: str) -> str:
    done = mesh.cli(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def ask(mesh: RealMesh, *arguments: str) -> Any:
    return json.loads(mesh.cli(*arguments, "-o", "json").stdout)


def busy_guests(mesh: RealMesh) -> list[Any]:
    return [node for node in ask(mesh, "nodes")["items"] if node["running"]]


def living(mesh: RealMesh) -> list[str]:
    return [node["name"] for node in ask(mesh, "nodes")["items"] if node["state"] not in ("dead", "left")]


def outputs(mesh: RealMesh) -> str:
    return "".join(path.read_text() for path in mesh.folder.glob("state/*/pools/*/*.out"))


def test_a_run_ends_right_while_jobs_expire_and_are_cancelled_and_their_node_is_killed(
    slurm: Slurm, login: RealMesh
) -> None:
    began_at = time.monotonic()
    succeed(login, "up", "--slurm", "3", "--time", "40s", "--idle", "6s", "--slots", "2", "--", "-p", "short")
    warnings = succeed(login, "submit", str(login.write("unfit.py", UNFIT)))
    assert "task 'long' needs 2 h of time, but the nearest node, in a job of pool 'slurm', has" in warnings
    slurm.hang_once("sbatch")
    submitted = login.cli("submit", str(login.write("survey.py", SURVEY)))
    run = submitted.stdout.strip()
    assert "wait" not in submitted.stderr

    # The second job is in Slurm, but its `sbatch` has not ended, when the node dies.
    eventually(lambda: not (slurm.folder / "sbatch.hangs").exists(), "sbatch hangs")
    login.kill("login")
    start_node(login)
    eventually(lambda: len(busy_guests(login)) == 3, "three jobs work")

    def end_one(*, is_killed: bool) -> None:
        node = eventually(lambda: busy_guests(login), "a job works")[-1]
        slurm.run(*(("sh", "-c", f"kill -KILL {node['pid']}") if is_killed else ("scancel", f"--name={node['name']}")))
        eventually(lambda: node["name"] not in living(login), "its node is gone")

    id = eventually(lambda: slurm.jobs("RUNNING"), "a job runs")[-1][0]
    shown = slurm.run("scontrol", "show", "job", id) + slurm.run("scontrol", "write", "batch_script", id, "-")
    assert "--key-file" in shown
    assert (login.folder / "state/default/mesh.key").read_text().split()[-1] not in shown
    end_one(is_killed=False)
    # A node that drains just then loses nothing.
    eventually(lambda: "was lost" in login.logs() or end_one(is_killed=True), "an attempt was lost")
    eventually(lambda: "because its time ends" in outputs(login), "a job has expired")
    login.write("hurry", "")
    eventually(lambda: ask(login, "status", run)["state"] not in ("queued", "running"), "the run has ended")
    assert login.cli("result", run).stdout.strip() == str(sum(x * x for x in range(200)))

    # The other run still waits, and gets no job.
    eventually(lambda: not slurm.jobs() and not ask(login, "nodes")["pools"][0]["jobs"], "the idle jobs have left")
    calls = slurm.calls("")
    assert "at_most_once only if it has a duration" in succeed(login, "explain", "unfit")
    assert "stopped" in succeed(login, "down", "slurm")
    assert slurm.calls("") == calls

    names = [call.split()[1].removeprefix("--job-name=") for call in slurm.calls("sbatch") if "--test-only" not in call]
    assert len(names) == len(set(names))
    assert most_at_once(slurm) == 3
    took_s = time.monotonic() - began_at
    print(f"{len(names)} jobs and {len(slurm.calls('squeue'))} lists in {took_s:.0f} s")
    assert len(names) <= 2 + 3 * (1 + took_s / 30), "each replaces one that was cancelled or has expired"
    assert len(slurm.calls("squeue")) <= 4 + took_s / POLL_S, "up asks twice, and each node at its start"
    assert ask(login, "nodes")["pools"] == []
    assert not [*login.folder.glob("state/*/pools")]


def test_tasks_call_srun_in_their_job_and_are_told_of_scancel(slurm: Slurm, login: RealMesh) -> None:
    succeed(login, "up", "--slurm", "1", "--time", "30m", "--slots", "2")
    succeed(login, "submit", str(login.write("saving.py", SAVING)))
    eventually((login.work / "began").exists, "both steps have ended")
    ((id, _),) = slurm.jobs()
    assert (login.work / "jobs").read_text().split() == [id, id]
    slurm.run("scancel", id)
    eventually((login.work / "checkpoint").exists, "the task has saved")


@LONG
def test_a_task_runs_again_if_slurm_ends_its_job_at_the_time_limit_or_requeues_it(
    slurm: Slurm, login: RealMesh
) -> None:
    succeed(login, "up", "--slurm", "1", "--time", "0:10:00", "--slots", "1")
    run = succeed(login, "submit", str(login.write("gated.py", GATED))).split()[0]

    def await_attempt(count: int) -> str:
        eventually(lambda: len([*login.work.glob("attempt-*")]) == count, f"attempt {count}", 240)
        return slurm.jobs("RUNNING")[0][0]

    slurm.run("scontrol", "update", f"JobId={await_attempt(1)}", "EndTime=now+1")
    id = await_attempt(2)
    assert len(slurm.jobs("TIMEOUT")) == 1
    slurm.run("scontrol", "requeuehold", id)
    eventually(
        lambda: [job["state"] for job in ask(login, "nodes")["pools"][0]["jobs"]] == ["pending"], "it is pending"
    )
    slurm.run("scontrol", "update", f"JobId={id}", "StartTime=now")
    slurm.run("scontrol", "release", id)
    assert await_attempt(3) == id
    login.write("gate", "")
    eventually(lambda: ask(login, "status", run)["state"] == "completed", "the run has completed")


@LONG
@needs_program("nft")
def test_a_job_behind_a_firewall_is_a_finding(slurm: Slurm, login: RealMesh, lab: Lab) -> None:
    port = ask(login, "nodes")["items"][0]["address"].rpartition(":")[2]
    rules = f"table inet test {{ chain out {{ type filter hook output priority 0; tcp dport {port} drop; }}; }}"
    lab.hosts["compute"].run("nft", rules)
    succeed(login, "up", "--slurm", "1", "--time", "10m")
    eventually(lambda: "no node answers at" in succeed(login, "status"), "status shows its output", 180)
    assert "pool_job_late" in [each["code"] for each in ask(login, "doctor")["findings"]["items"]]


def most_at_once(slurm: Slurm) -> int:
    """The largest number of jobs that Slurm has had at one time."""
    times = [line.split() for line in slurm.run("squeue", "--noheader", "--states=all", "--format=%V %e").splitlines()]
    return max(sum(began <= at < ended for began, ended in times) for at, _ in times)


def test_pools_show_why_their_jobs_fail_or_wait(slurm: Slurm, login: RealMesh) -> None:
    refused = login.cli("up", "--slurm", "1", "--time", "1m", "--", "-p", "nowhere")
    assert (refused.returncode, "invalid partition" in refused.stderr) == (2, True)
    assert ask(login, "nodes")["pools"] == []

    login.environment |= {
        "MESHFLOW_BATCH__SUBMIT": 'sbatch -J "$name" -t "$minutes" -o /dev/null',
        "MESHFLOW_BATCH__LIST": "squeue -h -o '%i %j'",
        "MESHFLOW_BATCH__CANCEL": "scancel",
    }
    broken = ["up", "--batch", "2", "--time", "1m", "--queues", "big", "--setup"]
    succeed(login, *broken, "echo no such module; false")
    down = login.cli("up", "--slurm", "2", "--name", "closed", "--time", "1m", "--gpus", "0", "--", "-p", "closed")
    if "has submitted no job yet" not in down.stderr:  # On a busy machine, `up` may not see its trial.
        assert (down.returncode, "cannot start as it is: PartitionDown" in down.stderr) == (1, True), down.stderr
    succeed(login, "submit", "simple")
    reason = "pool 'closed' has submitted a job, which is pending (PartitionDown)"
    eventually(lambda: reason in succeed(login, "explain", "simple"), "the reason is Slurm's")
    assert "PartitionDown" in succeed(login, "nodes")

    eventually(lambda: "is paused after 3 failed jobs" in succeed(login, "status"), "the pool is paused")
    assert ": no such module" in succeed(login, "status")
    assert [each["code"] for each in ask(login, "status")["warnings"]] == ["pool_paused", "pool_job_stuck"]
    found = {each["code"]: each["text"] for each in ask(login, "doctor")["findings"]["items"]}
    assert ("PartitionDown" in found["pool_job_stuck"], "exit code 1" in found["pool_paused"]) == (True, True)
    assert len([call for call in slurm.calls("sbatch") if "-J batch-" in call]) == 3

    succeed(login, *broken, "true")
    eventually(lambda: "joined" in succeed(login, "nodes"), "the next trial has joined")
    assert succeed(login, "down").count("stopped") == 2
    eventually(lambda: not slurm.jobs(), "all jobs have ended")
