"""Tasks that go on from their checkpoints, in the script of a pool's job. Only its shell is signalled, as by Slurm."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, contextmanager

import pytest

from meshflow.machines.job_script import job_script, write_addresses
from meshflow.protocol.pools import JobTemplate, Pace, Pool
from meshflow.protocol.records import State
from tests.patience import PATIENCE_S
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import RealMesh, eventually, finish, printed

pytestmark = pytest.mark.system

SAVING = """
import signal, time
from meshflow import task, workflow
from meshflow.tasks import ShellTask

@task(resumes=1, cache=True)
def function(*, context):
    if context.worker_hostname == "second":
        return "whole"
    told = []
    signal.signal(signal.SIGTERM, lambda *_: told.append(True))
    print("began", flush=True)
    while not told:
        time.sleep(0.01)
    return "half"

# It takes longer to save than other commands get.
command = ShellTask(
    "command",
    "[ -e saved ] && exit; trap 'echo told >>signals; sleep 3.5 && touch saved; exit' TERM; echo began; "
    "while :; do sleep 0.05; done",
    resumes=1,
)

@task
def last(text):
    return text

@workflow
def saving():
    return last(function(), after=command())
"""


@contextmanager
def job(mesh: RealMesh, name: str) -> Iterator["subprocess.Popen[bytes]"]:
    (login,) = [each.member for each in mesh.client().nodes() if each.member.name == "login"]
    own = {"working_folder": str(mesh.work), "key_file": str(mesh.folder / "state/default/mesh.key")}
    template = JobTemplate(3600, 300.0, resources="cpus=2", python=sys.executable, **own)
    pool = Pool("p", "p-", "default", "", str(mesh.folder / "pool"), 1, template, Pace(1, 1, 1, 1, 1))
    write_addresses(pool, f"127.0.0.1 {login.address}\n")
    variables = mesh.environment | {"TMPDIR": str(mesh.folder / "scratch")}
    command = ["env", "--default-signal", "bash", "-c", job_script(pool, name)]
    with subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL) as shell:
        try:
            yield shell
        finally:
            shell.terminate()


def test_tasks_have_time_to_save_when_their_job_is_cancelled_and_go_on_in_the_next(make_mesh: MakeMesh) -> None:
    mesh = make_mesh()
    mesh.cli("key", "make")
    mesh.start("login", ("workflow", "dag"), 1, "--bind", "127.0.0.1")
    mesh.await_ready()
    (scratch := mesh.folder / "scratch").mkdir()
    with chdir(mesh.work):
        run = mesh.submit(mesh.write("saving.py", SAVING))
    with job(mesh, "first") as first:
        eventually(lambda: printed(run).count("began") == 2, "both tasks run")
        first.terminate()
        assert first.wait(PATIENCE_S) == 0
    assert ((mesh.work / "signals").read_text(), (mesh.work / "saved").exists()) == ("told\n", True)
    assert not [*scratch.iterdir()]
    with job(mesh, "second"):
        assert (finish(run), run.result()) == (State.COMPLETED, "whole")
    repeated = {task.name: (task.failures, task.needs) for task in run.view().tasks if task.attempt == 2}
    assert repeated == {"function": (0, ""), "command": (0, "")}
