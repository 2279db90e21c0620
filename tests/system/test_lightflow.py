"""What programs and people who come from Lightflow count on, with real nodes."""

import subprocess
from pathlib import Path

import pytest

from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, finish, printed

pytestmark = pytest.mark.system

NAMES = """
from meshflow.models import BaseTask, Dag

class Named(BaseTask):
    def run(self, data, store, signal, context, **kwargs):
        print(self.name, self.dag_name, self.workflow_name)

dag = Dag("main_dag")
dag.define({Named("task"): None})
"""

START = """
from meshflow.config.config import Config
from meshflow.workflows import start_workflow
print(start_workflow("names", Config()))
"""


def test_workflow_started_without_node_runs_when_one_starts(tmp_path: Path) -> None:
    """And its tasks know where they run."""
    mesh = RealMesh(tmp_path / "mesh")
    mesh.write("names.py", NAMES)
    try:
        command = [*mesh.command[:-2], "-c", START]
        done = subprocess.run(command, env=mesh.environment, cwd=mesh.work, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        mesh.start("one")
        mesh.await_ready()
        run = mesh.client().run(done.stdout.strip())
        assert finish(run) is State.COMPLETED
        assert printed(run) == ["task main_dag:1 names"]
    finally:
        mesh.close()
        print(mesh.logs())
