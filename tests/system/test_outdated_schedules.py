"""A watch keeps an unedited pipeline up to date, and says when its code is older than the project's."""

import pytest

from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, eventually

pytestmark = pytest.mark.system

FLOW = """
from meshflow import ShellTask, find_files, workflow

reduce = ShellTask(
    "reduce", "sh scripts/reduce.sh $raw > $out", inputs={"raw": "data/$name.txt"}, outputs={"out": "out/$name.txt"}
)

@workflow(cache=True)
def unedited(width: int = 0):
    reduce.map(find_files("data/$name.txt"))
"""


def test_watch_notes_outdated_code_until_it_is_updated(calm: RealMesh, client, tmp_path):
    for folder in ("data", "scripts"):
        (tmp_path / folder).mkdir()
    (tmp_path / "unedited.py").write_text(FLOW)
    (tmp_path / "scripts/reduce.sh").write_text("echo faulty")
    (tmp_path / "conf.yaml").write_text("width: 1")
    options = ("--quiet-for", "0.1", "--params", "conf.yaml")
    added = calm.cli("schedule", "watch", "data/*.txt", "./unedited.py", *options, cwd=tmp_path)
    assert added.returncode == 0, added.stderr
    watch = added.stdout.strip()

    def deliver(name: str) -> list[str]:
        """The details of the notes about outdated code."""
        count = len(client.runs(workflow="unedited"))
        (tmp_path / f"data/{name}.txt").write_text(name)
        eventually(lambda: len(client.runs(workflow="unedited")) > count, "the file has a run")
        run = client.run("unedited")
        assert run.wait() is State.COMPLETED, run.record.reason
        return [each.detail for each in read_outcome(client.load(run.id)).notes if each.topic is Topic.OUTDATED_CODE]

    try:
        assert deliver("a") == []
        (tmp_path / "scripts/reduce.sh").write_text("echo corrected")
        (tmp_path / "conf.yaml").write_text("width: 2")
        assert sorted(deliver("b")) == ["conf.yaml", "scripts/reduce.sh"]
        assert calm.cli("schedule", "update", cwd=tmp_path).stdout == f"{watch}\n"
        assert deliver("c") == []
        assert client.run("unedited").record.arguments == {"width": 2}
        assert [each.read_text() for each in (tmp_path / "out").glob("*.txt")] == ["corrected\n"] * 3
        assert len(client.runs(workflow="unedited")) == 3
    finally:
        client.schedules.remove(watch)
