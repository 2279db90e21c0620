"""What MeshFlow reads in a task process for its own ends is no dependency of the task."""

import pytest

from meshflow.dependencies import frames
from tests.source_tree import ROOT
from tests.system.real_mesh import RealMesh, finish

SCAN = """
from meshflow import task, workflow

@task
def measure():
    import detector
    return detector.GAIN

@task
def judge(gain):
    raise ValueError("too weak")

@workflow
def scan():
    judge(measure())
"""


@pytest.mark.system
def test_comment_in_a_module_that_a_task_imports_keeps_its_result(calm_pair: RealMesh, tmp_path) -> None:
    (tmp_path / "scan.py").write_text(SCAN)
    (tmp_path / "detector.py").write_text("GAIN = 3\n")
    finish(run := calm_pair.client().submit(tmp_path / "scan.py"))
    (tmp_path / "detector.py").write_text("# From the data sheet.\nGAIN = 3\n")
    assert [each.task for each in run.plan_retry().again] == ["judge"]


@pytest.mark.parametrize("name", frames._UNOBSERVED)
def test_unobserved_modules_exist(name: str) -> None:
    assert (ROOT / name.replace(".", "/")).with_suffix("" if name.endswith(".") else ".py").exists()
