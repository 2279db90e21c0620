"""`notify` need not be set on every host."""

import json

import pytest

from tests.system.real_mesh import eventually, running

pytestmark = pytest.mark.system

FAILS = """
from meshflow import task, workflow

@task
def divide(by):
    return 1 / by

@workflow
def main(by: int = 1):
    return divide(by)
"""


def test_the_failures_of_an_owner_without_recipients_are_reported_once(tmp_path):
    with running(tmp_path, "owner") as mesh:
        notices = mesh.write("notices", "")
        mesh.environment["MESHFLOW_NOTIFY__COMMAND"] = f"cat >> {notices}"
        for name in "ab":
            mesh.start(name, ["other"], 1)
        mesh.await_ready("a", "b")
        mesh.await_nodes(3)
        path = mesh.write("fails.py", FAILS)
        runs = [mesh.submit(path, {"by": by}).id for by in (1, 0, 0)]
        eventually(lambda: notices.read_text().count("\n") >= 2, "two notices")
        mesh.stop("a", "b")
        sent = [*map(json.loads, notices.read_text().splitlines())]
    assert sorted(each["run"] for each in sent) == sorted(runs[1:])
    assert all("ZeroDivisionError" in each["text"] and each["arguments"] == {"by": 0} for each in sent)
