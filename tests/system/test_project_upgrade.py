"""Beside a node of the release before, which knows no projects, work runs, and uses of its folder are reported."""

import json

import pytest

from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.skips import need_lab
from tests.system.releases import RELEASE_BEFORE, source_of
from tests.system.test_project_folder import IN_NODE_FOLDER, Project

pytestmark = pytest.mark.system

PROGRAM = """
import meshflow

def look():
    try:
        return Path("gain.txt").read_text()
    except OSError:
        return False

@workflow
def main(queue: str):
    return task(look, queue=queue)()

if __name__ == "__main__":
    with meshflow.Client() as client:
        far = client.options(queue="far")
        calls = [far.submit(abs, -1), far.submit(look), client.options(queue="near").submit(look)]
        print(json.dumps(client.gather(calls)))
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    need_lab()
    with Lab(tmp_path_factory.mktemp("lab")) as lab, LabMesh(lab) as mesh:
        mesh.add_node(lab.add_host("home"), "--slots", "1", "--queues", "workflow,dag,task,near")
        other = lab.add_host("other")
        other.environment["PYTHONPATH"] = str(source_of(RELEASE_BEFORE, other.home / ".older"))
        mesh.add_node(other, "--slots", "2", "--queues", "task,far")
        mesh.start()
        mesh.await_members()
        project = Project(mesh)
        project.create(PROGRAM)
        yield project


def test_calls(project):
    assert json.loads(project.python("flow.py")) == [1, False, "2"]
    assert "used relative paths" in project.said


@pytest.mark.parametrize(("queue", "result"), [("near", "2"), ("far", False)])
def test_tasks(project, queue, result):
    assert project.submit(f"queue={queue}") == result
    assert (IN_NODE_FOLDER in project.said) == (queue == "far")
