"""A real mesh reports the loss of the node that has its store."""

import json
import re
from pathlib import Path

import pytest

from meshflow.web.metrics import exposition
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system


def test_the_loss_of_the_store_node_is_reported_until_it_is_dismissed(make_mesh: MakeMesh, tmp_path: Path) -> None:
    (told := tmp_path / "told").touch()
    mesh = make_mesh(environment={"MESHFLOW_NOTIFY__COMMAND": f"cat >> {told}"})
    mesh.start("a")
    mesh.await_ready()
    address = mesh.await_nodes(1)[0].member.address
    for name in "bc":
        mesh.start(name, ["task"], 1, "--join", address)
    mesh.await_ready("b", "c")
    mesh.await_nodes(3)

    def notices() -> list[str]:
        found = map(json.loads, told.read_text().splitlines())
        return [each["text"].partition(" on ")[0] for each in found if each["code"] != "disk_low"]

    mesh.kill("a")
    eventually(notices, "a notification")
    assert "lost_node" in [each["code"] for each in json.loads(mesh.cli("status", "-o", "json").stdout)["warnings"]]
    with mesh.connect() as client:
        metrics = exposition(client)[0].decode()
    assert all(each in metrics for each in ('warnings{code="lost_node"} 1', 'node_up{node="a"} 0', "store_up 0"))
    assert "is dismissed" in mesh.cli("stop", "a").stdout
    eventually(lambda: notices()[1:], "a second notification")
    assert notices() == ["trouble: node a", "dismissed: node a"]
    shown = json.loads(mesh.cli("status", "-o", "json").stdout)
    assert [each["name"] for each in shown["nodes"]["items"]] == ["b", "c"]
    assert re.search(r"(?m)^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d WARNING", mesh.logs())
