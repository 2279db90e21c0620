"""Runs and stages that share the only GPU of a real node. The GPU is a name in a variable."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import PRELOAD, RealMesh, finish

pytestmark = pytest.mark.system

STAGES = """
import functools
import time

from meshflow import task, workflow

@functools.cache
def model(name, loads):
    with open(loads, "a") as file:
        print(name, file=file)
    time.sleep(1.0)
    return 2

@task(gpus=1)
def infer(batch, name, loads):
    time.sleep(0.02)
    return model(name, loads) * batch

@workflow
def predict(loads: str):
    found = infer.map(range(8), name="detect", loads=loads)
    return infer.options(cpus=2).map(found, name="classify", loads=loads)
"""


@pytest.fixture
def mesh(tmp_path: Path) -> Iterator[RealMesh]:
    mesh = RealMesh(tmp_path, environment={**PRELOAD, "CUDA_VISIBLE_DEVICES": "x"})
    try:
        mesh.start("gpu", ("workflow", "dag", "task"), 4)
        mesh.await_ready("gpu")
        yield mesh
    finally:
        mesh.close()


def test_two_runs_with_two_stages_load_each_model_about_once(mesh: RealMesh, tmp_path: Path) -> None:
    """There are 4 models and 32 batches. On a busy machine, a turn may end early."""
    loads = tmp_path / "loads"
    script = mesh.write("stages.py", STAGES)
    runs = [mesh.client().submit(script, {"loads": str(loads)}) for _ in range(2)]
    assert [finish(run) for run in runs] == [State.COMPLETED] * 2
    assert [run.result() for run in runs] == [list(range(0, 32, 4))] * 2
    assert len(loads.read_text().split()) <= 8


def test_a_process_with_a_gpu_waits_for_a_slow_stage(mesh: RealMesh, tmp_path: Path) -> None:
    source = (
        STAGES[: STAGES.index("@workflow")]
        + """
@task
def decode(seconds):
    time.sleep(seconds)
    return seconds

@workflow
def predict(loads: str):
    return infer.map(decode.map([0, 9]), name="detect", loads=loads)
"""
    )
    loads = tmp_path / "loads"
    assert mesh.client().submit(mesh.write("slow.py", source), {"loads": str(loads)}).result() == [0, 18]
    assert loads.read_text().split() == ["detect"]
