"""Runs are read from the store of this host while no node is up."""

import json
import pickle

import pytest

from meshflow import Client
from meshflow.protocol.records import State
from meshflow.session.connection.mesh import NoMesh
from tests.system.real_mesh import RealMesh, finish

pytestmark = pytest.mark.system

SCRIPT = """
from meshflow import task, workflow
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

@task
def fit(sample):
    print("fitting", sample)
    assert sample != "bad"
    return {"centre": 28.4, "frame": b"x" * (9 << 20)}

@workflow
def scan(folder: str, sample: str = "S1"):
    ShellTask("note", "touch $out", outputs={"out": "$name.txt"}, volume=Volume("lab", folder))(name="two\\nlines")
    return fit(sample)
"""


def test_ended_runs_are_read_without_a_node(mesh: RealMesh, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "no mesh found" in mesh.cli("runs").stderr
    mesh.start("lab1")
    mesh.await_ready()
    script, arguments = mesh.write("scan.py", SCRIPT), {"folder": str(mesh.work)}
    good, bad = mesh.submit(script, arguments), mesh.submit(script, arguments | {"sample": "bad"})
    assert (finish(good), finish(bad)) == (State.COMPLETED, State.FAILED)
    assert "fit" in mesh.cli("retry", "--dry-run").stderr
    assert "sample" in mesh.cli("retry", "sample=S2", "--dry-run").stderr
    waiting = mesh.submit(script, arguments, queue="unserved")
    mesh.stop("lab1")

    assert mesh.cli("result", good.id, "-O", "fit.pkl").returncode == 0
    assert pickle.loads((mesh.work / "fit.pkl").read_bytes()) == {"centre": 28.4, "frame": b"x" * (9 << 20)}
    assert len(json.loads(mesh.cli("runs", "-o", "json").stdout)["items"]) == 3
    assert "no node is up" in mesh.cli("explain", waiting.id).stderr
    for command, text in (
        (("status", good.id), "lab1"),
        (("files", good.id), r"two\nlines.txt"),
        (("logs", good.id), "fitting S1"),
        (("explain", bad.id), "failed on lab1: AssertionError"),
        (("explain", waiting.id), "no node serves"),
        (("diff", good.id, bad.id), "bad"),
    ):
        assert text in mesh.cli(*command).stdout, command
    for command in (("status",), ("result", waiting.id), ("retry", bad.id), ("logs", "-f", waiting.id)):
        assert "no mesh found" in mesh.cli(*command).stderr, command

    for name, value in mesh.environment.items():
        monkeypatch.setenv(name, value)
    with Client(offline=True) as client:
        assert client.run(good.id).result()["centre"] == 28.4
        with pytest.raises(NoMesh):
            client.run(waiting.id).cancel()
        mesh.start("lab2")
        mesh.await_ready("lab2")
        assert [each.member.name for each in client.nodes()] == ["lab2"]
        assert client.run(waiting.id).cancel()
