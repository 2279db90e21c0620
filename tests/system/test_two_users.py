"""Users on a real mesh, without the real accounts and the root that `test_team.py` needs."""

import json

import pytest

from meshflow.protocol.records import State
from meshflow.system.users import acting_as, process_user
from tests.system.real_mesh import finish

pytestmark = pytest.mark.system

FLOW = """
from meshflow import Client, task, wait_for, workflow

@task
def submit(name):
    with Client() as client:
        return client.submit(name).id

@workflow
def asking():
    return submit(wait_for("name"))
"""


def test_a_colleague_keeps_their_run_and_owns_what_it_submits(mesh):
    mesh.start("a")
    mesh.await_ready()
    flow = mesh.write("asking.py", FLOW)
    own = mesh.submit(flow)
    with acting_as("colleague@lab2"):
        other = mesh.submit(flow)

    assert mesh.cli("cancel", "asking", "--mine").returncode == 0
    assert finish(own) is State.CANCELLED
    other.send("name", "simple")
    assert finish(other) is State.COMPLETED, other.reason

    listed = json.loads(mesh.cli("runs", "--user=colleague", "-o", "json").stdout)["items"]
    assert {each["id"] for each in listed} == {other.id, other.result()}
    (dag,) = other.view().dags.values()
    assert [task.wait.value.user for task in dag.tasks if task.wait] == [process_user()]
