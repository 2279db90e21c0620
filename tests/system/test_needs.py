"""Tasks and calls with needs on a real node. Its GPUs are names in a variable."""

import asyncio
import json
import os
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from meshflow import AsyncClient, task, workflow
from meshflow.errors import MeshflowError
from meshflow.protocol.records import State
from meshflow.tasks import ShellTask
from tests.system.real_mesh import PRELOAD, RealMesh, eventually, finish, printed

pytestmark = pytest.mark.system

OWN_ENVIRONMENT = """
from meshflow.models import Dag
from meshflow.tasks import BashTask

dag = Dag("main")
dag.define({BashTask("bash", '[[ $CUDA_VISIBLE_DEVICES = [xy] ]] && echo own', env={}, gpus=1): None})
"""

MAPPED = """
from pathlib import Path
from meshflow import task, workflow

@task(gpus=lambda n: {gpus}, cpus={cpus})
def count(n, folder):
    Path(folder, str(n)).touch(exist_ok=False)
    return n

@workflow
def counts(folder: str):
    return count.map([1, 2], folder=folder)
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    mesh = RealMesh(tmp_path_factory.mktemp("needs"), environment={**PRELOAD, "CUDA_VISIBLE_DEVICES": "x,y"})
    try:
        mesh.start("big", ("workflow", "dag", "task"), 4, "--memory", "300MB", "--offers", "detector=1")
        mesh.await_ready("big")
        yield mesh
    finally:
        mesh.close()


def grant(*_: object) -> tuple[str, str]:
    return os.environ["OMP_NUM_THREADS"], os.environ["CUDA_VISIBLE_DEVICES"]


def occupy(folder: str) -> str:
    """Fails if another task has one of its devices, or if a process that had them still lives."""
    devices = os.environ["CUDA_VISIBLE_DEVICES"]
    for note in [Path(folder, device) for device in devices.split(",")]:
        last = int(note.read_text()) if note.exists() else os.getpid()
        assert last == os.getpid() or not os.path.exists(f"/proc/{last}"), last
        note.write_text(str(os.getpid()))
    return devices


def allocate(megabytes: int, folder: str) -> int:
    """The first attempt keeps the memory until it is ended. Later ones need none."""
    if not (note := Path(folder, "tried")).exists():
        note.write_text(str(os.getpid()))
        held = bytearray(b"x") * (megabytes << 20)
        time.sleep(30)
        return -len(held)
    return megabytes


@task(memory="200 MB")
def neighbour(folder: str) -> int:
    """Keeps its memory until the first attempt of `allocate` has ended."""
    held, note = bytearray(b"x") * (150 << 20), Path(folder, "tried")
    for _ in range(3000):
        if note.exists() and not os.path.exists(f"/proc/{note.read_text()}"):
            break
        time.sleep(0.01)
    return len(held)


@task
def told(n: int, *, context: Any) -> tuple[object, ...]:
    return context.cpus, *grant()


@task
def until(path: str) -> None:
    for _ in range(3000):
        if os.path.exists(path):
            return
        time.sleep(0.01)


def test_each_kind_of_task_gets_its_threads_and_devices(mesh: RealMesh) -> None:
    shell = ShellTask("shell", "echo $cpus $$MKL_NUM_THREADS $$CUDA_VISIBLE_DEVICES", cpus=3, gpus=2)

    @workflow
    def kinds() -> Any:
        shell()
        ShellTask("plain", "echo $cpus")()
        return told.options(cpus=lambda n: n, gpus=2).map([2, 4])

    run = mesh.client().submit(kinds)
    assert finish(run) is State.COMPLETED
    assert run.result() == [(2, "2", "x,y"), (4, "4", "x,y")]
    assert (printed(run, "shell"), printed(run, "plain")) == (["3 3 x,y"], ["1"])


def test_a_command_with_its_own_environment_gets_its_device(mesh: RealMesh) -> None:
    run = mesh.client().submit(mesh.write("own.py", OWN_ENVIRONMENT))
    assert finish(run) is State.COMPLETED
    assert printed(run, "bash") == ["own"]


def test_calls_have_their_devices_to_themselves(mesh: RealMesh, tmp_path: Path) -> None:
    counts = iter([1, 1, 2, 1, 2, 1, 1, 1])
    futures = mesh.client().options(gpus=lambda _: next(counts)).map(occupy, [str(tmp_path)] * 8)
    assert [len(future.result(30).split(",")) for future in futures] == [1, 1, 2, 1, 2, 1, 1, 1]


def test_the_variables_of_a_program_do_not_replace_those_of_a_call(
    mesh: RealMesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")

    async def call() -> object:
        async with AsyncClient(mesh.client().config, mesh=mesh.client().mesh.clone()) as client:
            scope = client.options(cpus=lambda n: n, gpus=2)
            return await asyncio.wait_for(scope.submit(grant, client.submit(len, "abc")), 30)

    assert asyncio.run(call()) == ("3", "x,y")


def test_a_task_that_runs_out_of_memory_gets_more_and_explain_names_the_option(mesh: RealMesh, tmp_path: Path) -> None:
    hungry = task(allocate).options(memory="20 MB")

    @workflow
    def both() -> Any:
        neighbour(str(tmp_path))
        return hungry(170, str(tmp_path))

    run = mesh.client().submit(both)
    assert finish(run) is State.COMPLETED
    assert (run.result(), [each.attempt for each in run.view().tasks]) == (170, [1, 2])
    (advice,) = run.explain().because
    assert (advice.code, advice.subject) == ("more_memory", "task 'allocate'")
    assert re.search(r'give it memory="\d+ MB"$', advice.text)


def test_a_call_that_runs_out_of_memory_is_made_again(mesh: RealMesh, tmp_path: Path) -> None:
    other = mesh.client().options(memory="200 MB").submit(neighbour.function, str(tmp_path))
    assert mesh.client().submit(allocate, 170, str(tmp_path)).result(30) == 170
    assert other.result(30) == 150 << 20


def test_a_call_that_no_node_has_the_memory_for_fails(mesh: RealMesh, tmp_path: Path) -> None:
    with pytest.raises(MeshflowError, match=r"ran out of memory.*no node has more memory"):
        mesh.client().submit(allocate, 320, str(tmp_path)).result(30)


def test_reasons_and_lists_show_what_is_busy_and_what_is_missing(
    mesh: RealMesh, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    @workflow
    def waiting() -> None:
        until.options(needs={"detector": 1}, cpus=2).map([str(tmp_path / "go")] * 2)
        told.options(needs={"detecter": 1})(1)

    run = mesh.client().submit(waiting)
    assert "task 'told' needs detecter=1, but the nearest node, big, has detecter=0" in caplog.text
    assert "did you mean 'detector'?" in caplog.text
    eventually(lambda: len(run.view().tasks) > 2 and "in use by until[0]" in run.explain("until[1]").text, "its start")
    assert run.explain("until[1]").code == "resource_busy"
    reason = run.explain("told")
    assert (reason.code, reason.fix) == ("no_node_with_resource", "meshflow node --offers detecter=1")
    (node,) = json.loads(mesh.cli("nodes", "-o", "json").stdout)["items"]
    assert node["resources"]["detector"] == {"used": 1, "total": 1}
    table = mesh.cli("nodes").stdout
    assert "2/4" in table
    assert "memory 0/300 MB, gpus 0/2, detector 1/1" in table
    run.cancel()
    finish(run)


def test_a_retry_takes_the_new_needs_of_rows_and_keeps_the_results(mesh: RealMesh, tmp_path: Path) -> None:
    script = mesh.write("counts.py", MAPPED.format(gpus="n * n", cpus=1))
    run = mesh.client().submit(script, {"folder": str(tmp_path)})
    eventually(lambda: run.view().counts.done == 1, "the first row")
    assert run.explain("count[1]").code == "no_node_with_resource"
    run.cancel()
    finish(run)
    mesh.write("counts.py", MAPPED.format(gpus="n", cpus=2))
    again = run.retry()
    assert finish(again) is State.COMPLETED
    assert again.result() == [1, 2]


def test_run_lowers_cpus_and_refuses_what_else_is_missing(mesh: RealMesh, tmp_path: Path) -> None:
    script = mesh.write("lone.py", MAPPED.format(gpus="n", cpus=64))
    ended = mesh.cli("run", str(script), f"folder={tmp_path}", "--slots", "2", "--gpus", "1")
    assert ended.returncode == 8
    assert os.listdir(tmp_path) == ["1"]
    assert "needs 64 cpus, and runs with the 2 here" in ended.stderr
    assert "needs 2 gpus, but the nearest node, local, has 1 gpu" in ended.stderr
