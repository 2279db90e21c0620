"""What docs/volumes.md shows does what it says."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.executors import ExecutorPool
from meshflow.protocol.records import State
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume, file_types, load_file, save_file
from tests.patience import PATIENCE_S
from tests.source_tree import ROOT

TEXT = (ROOT / "docs/volumes.md").read_text()
PYTHON = re.findall(r"^```python\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)
YAML = re.findall(r"^```yaml\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(2) as client:
        yield client


@pytest.fixture(autouse=True)
def own_file_types(monkeypatch: pytest.MonkeyPatch) -> None:
    """The page registers one."""
    monkeypatch.setattr(file_types, "_types", dict(file_types._types))


def write(path: Path, block: str) -> Path:
    """A workflow of the page, whose volume is the folder of the test."""
    path.write_text(block.replace("/data/lab", str(path.parent)))
    return path


@pytest.mark.system
def test_documented_steps_write_outputs_to_volume(client: Client, tmp_path: Path) -> None:
    (tmp_path / "raw").mkdir()
    (tmp_path / "raw" / "a.txt").write_text("peak\nvalley\npeak\n")
    run = client.submit(write(tmp_path / "survey.py", PYTHON[0]), {"sample": "a.txt"})
    assert run.wait(PATIENCE_S) is State.COMPLETED, run.reason
    assert [(tmp_path / name).read_text() for name in ("peaks.txt", "verdict.txt")] == ["2\n", "many"]


@pytest.mark.system
def test_26_a_missing_file_is_the_reason_of_the_failure(client: Client, tmp_path: Path) -> None:
    run = client.submit(write(tmp_path / "survey.py", PYTHON[0]), {"sample": "b.txt"})
    assert run.wait(PATIENCE_S) is State.FAILED
    assert "there is no file 'raw/b.txt' on volume 'lab'" in run.reason


@pytest.mark.system
def test_documented_tasks_pass_values_through_files(client: Client, tmp_path: Path) -> None:
    run = client.submit(write(tmp_path / "frames.py", PYTHON[1]))
    assert run.wait(PATIENCE_S) is State.COMPLETED, run.reason
    assert run.result("total") == 81


def test_documented_custom_file_type_round_trips(tmp_path: Path) -> None:
    exec(PYTHON[2], {})
    assert load_file(save_file(["a", "b"], "a.lines", Volume("lab", str(tmp_path)))) == ["a", "b"]


def test_documented_pool_assigns_volumes_to_tasks() -> None:
    [text] = YAML
    pool = ExecutorPool.from_yaml(text)
    volumes = [pool.place(ShellTask(name, "true", outputs=["a"])).volume for name in ("count", "other")]
    assert [volume and volume.name for volume in volumes] == ["disk", "default"]
