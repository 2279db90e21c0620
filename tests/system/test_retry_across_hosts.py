"""A retry looks at files and versions on the hosts that have run the tasks, and needs no slot for it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Host, Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.system.test_versions import install

pytestmark = pytest.mark.system

FLOW = """\
import os
from meshflow import Volume, task, workflow
from meshflow.volumes import save_file

@task(queue="camera")
def acquire():
    import fitter
    return save_file(fitter.version() + os.environ["GAIN"], "frame.txt", Volume("lab", {folder!r}))

@task(queue="camera")
def judge(frame):
    raise ValueError

@workflow
def flow():
    judge(acquire())
"""


@pytest.fixture
def mesh(lab: Lab) -> Iterator[LabMesh]:
    """Only `camera` has the volume, the variable and this version, and only `bare` serves the queue `task`."""
    with LabMesh(lab) as mesh:
        bare, camera = lab.add_host("bare"), lab.add_host("camera")
        for host, version in ((bare, "1.0"), (camera, "2.0")):
            install(host.home / "site-packages", version)
            host.environment["PYTHONPATH"] = f"{Path(__file__).parents[2]}:{host.home}/site-packages"
        camera.environment["GAIN"] = "7"
        mesh.add_node(bare, "--slots", "1")
        mesh.add_node(camera, "--slots", "1", "--queues", "camera")
        mesh.admit(lab.add_host("program"))
        mesh.start()
        mesh.await_members()
        yield mesh


def said(host: Host, words: str) -> str:
    return host.run("sh", "-c", f"{host.python} -m meshflow {words} 2>&1; true")


def test_the_host_of_the_task_is_asked(mesh: LabMesh) -> None:
    camera, program = mesh.lab.hosts["camera"], mesh.lab.hosts["program"]
    (volume := camera.home / "volume").mkdir()
    (program.home / "flow.py").write_text(FLOW.format(folder=str(volume)))
    assert "task 'judge' failed" in said(program, "submit flow.py --wait")
    plan = said(program, "retry flow --dry-run")
    assert "judge" in plan
    assert "acquire" not in plan
    assert "made with" not in plan

    (volume / "frame.txt").write_text("another")
    assert "its output frame.txt has changed" in said(program, "retry flow --dry-run")


def test_another_host_with_the_volume_stands_in(mesh: LabMesh) -> None:
    camera, program = mesh.lab.hosts["camera"], mesh.lab.hosts["program"]
    (volume := camera.home / "volume").mkdir()
    (program.home / "flow.py").write_text(FLOW.format(folder="/tmp/volume").replace('os.environ["GAIN"]', "''"))
    (camera.tmp / "volume").symlink_to(volume)
    assert "task 'judge' failed" in said(program, "submit flow.py --wait")
    mesh.add_node(spare := mesh.lab.add_host("spare"), "--slots", "1", "--queues", "camera")
    mesh.start()
    volume.rename(spare.tmp / "volume")
    plan = said(program, "retry flow --dry-run")
    assert "judge" in plan
    assert "acquire" not in plan
