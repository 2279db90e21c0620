"""What MeshFlow reads in a task process for its own ends is no dependency of the task."""

import pytest

from meshflow.dependencies import frames
from tests.source_tree import ROOT
from tests.system.real_mesh import RealMesh, finish

TABLE = """
import numpy
from meshflow import task, workflow

@workflow(cache=True)
def table(path: str):
    return task(numpy.loadtxt)(path)
"""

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


@pytest.mark.system
def test_file_counts_that_a_library_opens_with_a_function_kept_from_its_import(calm_pair: RealMesh, tmp_path) -> None:
    """NumPy keeps the `open` that a fork server has wrapped while it imported NumPy."""
    (tmp_path / "table.py").write_text(TABLE)
    for gain in (1, 2):
        (tmp_path / "gain.txt").write_text(str(gain))
        assert calm_pair.client().submit(tmp_path / "table.py", {"path": str(tmp_path / "gain.txt")}).result() == gain


@pytest.mark.parametrize("name", frames._UNOBSERVED)
def test_unobserved_modules_exist(name: str) -> None:
    assert (ROOT / name.replace(".", "/")).with_suffix("" if name.endswith(".") else ".py").exists()
