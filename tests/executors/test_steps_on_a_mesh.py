"""Functions and commands as tasks of real runs, on a mesh of one node with one slot."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import meshflow
from meshflow.client.client import Client
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.patience import PATIENCE_S
from tests.system.real_mesh import printed

pytestmark = pytest.mark.system

FLOW = '''"""Ends as it is told to."""
import sys
from meshflow.executors import ExecutorPool, Subprocess
from meshflow.models import Dag, Option, Parameters
from meshflow.tasks import FunctionTask, ShellTask

parameters = Parameters([Option("leaving", 0, type=int), Option("code", 0, type=int)])

pool = ExecutorPool([Subprocess("lab", {"site": "the lab"}, {"THREADS": 2})], {"shell": "lab"})
leave = FunctionTask("leave", sys.exit, varnames={"status": "leaving"})
shell = pool.place(ShellTask("shell", ["echo $site $$THREADS", "exit $code", "echo never"]))

ending = Dag("ending")
ending.define({leave: shell})
'''


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(1) as client:
        yield client


def test_20_21_exit_code_is_failure_reason_and_node_survives(client: Client, tmp_path: Path) -> None:
    path = tmp_path / "ending.py"
    path.write_text(FLOW)

    def ended(state: State, **arguments: int) -> RunHandle:
        run = client.submit(path, arguments)
        run.wait(PATIENCE_S)
        assert run.state is state, run.reason
        return run

    left = ended(State.FAILED, leaving=3)
    assert "task 'leave' ended with code 3" in left.reason
    stopped = ended(State.FAILED, code=7)
    assert "task 'shell' ended with code 7" in stopped.reason
    assert printed(stopped) == ["the lab 2"]
    assert printed(ended(State.COMPLETED)) == ["the lab 2", "never"]
