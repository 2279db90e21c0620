"""A container gets the submitted scripts of its project."""

from pathlib import Path

import pytest

import meshflow
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import pack
from tests.containers.conftest import Node
from tests.patience import PATIENCE_S

SCRIPT = """
from pathlib import Path
from meshflow import ContainerTask, workflow

HERE = Path(__file__).parent

def step(name, script, **options):
    return ContainerTask(name, {image!r}, f"sh {{script}}", arg="said", runtime="podman", network=False, **options)()

@workflow
def flow():
    return [
        step("files", "say.sh", log="log"),
        step("plain", "say.sh"),
        step("absolute", HERE / "say.sh"),
        step("workspace", "say.sh", workspace=HERE),
    ]
"""


@pytest.mark.system
@pytest.mark.parametrize("node", ["real podman"], indirect=True)
def test_the_submitted_script_runs(node: Node, tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(SCRIPT.format(image=node.image))
    (tmp_path / "say.sh").write_text("echo submitted")
    submission = pack(Workflow.from_name(str(tmp_path / "flow.py")))
    (tmp_path / "say.sh").write_text("echo edited")
    with meshflow.local(1) as client:
        assert client.submit_packed(submission).result(timeout=PATIENCE_S) == [{"said": "submitted"}] * 4


@pytest.mark.system
@pytest.mark.usefixtures("watched_lookups")
@pytest.mark.parametrize("node", ["real podman"], indirect=True)
def test_a_container_gets_a_file_that_it_has_missed(node: Node, tmp_path: Path, caplog) -> None:
    (tmp_path / "flow.py").write_text(SCRIPT.format(image=node.image))
    (tmp_path / "say.sh").write_text("cat `echo gfc.lacol | rev` 2>/dev/null || echo default")
    (tmp_path / "local.cfg").write_text("local\n")
    submission = pack(Workflow.from_name(str(tmp_path / "flow.py")))
    with meshflow.local(1) as client:
        assert client.submit_packed(submission).result(timeout=PATIENCE_S)[0] == {"said": "local"}
    assert "looked for: files (local.cfg)" in caplog.text
