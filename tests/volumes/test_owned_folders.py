"""A step owns the folder of an output with `directory()`."""

import pytest

from meshflow import MeshflowError, ShellTask, directory
from tests.system.real_mesh import local_mesh
from tests.volumes.pipelines import Project

pytestmark = pytest.mark.system

split = ShellTask(
    "split",
    "mkdir bins; for name in $$(cat names); do echo $$name > bins/$$name; done",
    inputs=["names"],
    outputs=[directory("bins")],
)


@pytest.fixture(scope="module")
def client():
    with local_mesh(1) as client:
        yield client


def binning():
    split()


def test_the_tool_creates_the_folder_and_only_its_files_stay(client, tmp_path):
    lab = Project(client, tmp_path)
    for names in ("a b c", "a d", "a b c"):
        lab.write("names", names)
        lab.run(binning)
        assert lab.files("bins") == names.split()
    assert lab.run(binning) == {}


def test_no_other_step_may_write_into_the_folder(client, tmp_path):
    def flow():
        ShellTask("note", "touch bins/note", outputs=["bins/note"])(after=split())

    with pytest.raises(MeshflowError, match="write beside that folder"):
        Project(client, tmp_path).submit(flow)
