"""A host has used `meshflow run`, and then joins the mesh of another host."""

import pytest

from tests.system.conftest import MakeMesh

pytestmark = pytest.mark.system

FLOW = """
from meshflow import task, workflow

@task
def answer():
    print("thinking")
    return 42

@workflow
def alone():
    return answer()
"""


def test_history_stays_readable_after_joining(make_mesh: MakeMesh) -> None:
    first = make_mesh("first")
    second = make_mesh("second")
    second.write("alone.py", FLOW)
    assert second.cli("run", "./alone.py").returncode == 0
    key = first.cli("key", "make").stdout.strip()
    first.start("first")
    first.await_ready("first")
    (member,) = first.client().mesh.living()
    second.start("second", ("task",), 1, "--join", member.address.removeprefix("tcp://"), "--key-file", key)
    second.await_ready("second")
    second.environment["MESHFLOW_KEY_FILE"] = key
    result = second.cli("result")
    assert (result.stdout, "before it joined" in result.stderr) == ("42\n", True), result.stderr
    assert "alone" in second.cli("runs").stdout
    assert "completed" in second.cli("status", "alone").stdout
    assert "completed" in second.cli("explain").stdout
    assert "thinking" in second.cli("logs").stdout
    assert second.cli("report").returncode == 0
    assert "alone" not in first.cli("runs").stdout
