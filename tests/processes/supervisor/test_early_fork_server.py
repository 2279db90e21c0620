"""A fork server that was started before the rest of its node. Its tasks find what the node has now, and not had
then."""

import os
import sys
from collections.abc import Callable
from typing import Any

import pytest

from meshflow.processes.supervisor import launcher
from meshflow.processes.supervisor.launcher import started_early
from meshflow.protocol.records import State
from tests.processes.supervisor_bench import NODE_NAME, SupervisorBench, data_of

MakeBench = Callable[..., SupervisorBench]


def probe(data: Any, store: Any, signal: Any, context: Any) -> None:
    """What a task finds."""
    import os
    import sys

    data["parent"], data["node"] = os.getppid(), context.worker_hostname
    data["changed"] = [os.environ.get(name) for name in ("SOCKET", "FORMER", "MESHFLOW_STORE__PASSWORD")]
    data["path"] = sys.path[-1]


def test_tasks_from_early_fork_server_see_current_environment_of_node(
    make_bench: MakeBench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FORMER", "gone")
    with started_early():
        (server,) = launcher._early
        monkeypatch.setenv("SOCKET", "/a/path \N{GREEK SMALL LETTER MU} \udcff")
        monkeypatch.setenv("MESHFLOW_STORE__PASSWORD", "sesame")
        monkeypatch.delenv("FORMER")
        monkeypatch.setattr(sys, "path", [*sys.path, "/a/library"])
        found = data_of(make_bench().run(probe))
    assert (found["parent"], found["node"], found["path"]) == (server.process.pid, NODE_NAME, "/a/library")
    assert found["changed"] == [os.environ["SOCKET"], None, None]


def test_dead_early_fork_server_is_replaced(make_bench: MakeBench) -> None:
    with started_early():
        launcher._early[0].process.kill()
        launcher._early[0].process.wait()
        assert make_bench().run(probe).state is State.COMPLETED


def test_unused_early_fork_server_exits_immediately() -> None:
    with started_early():
        (server,) = launcher._early
    assert server.process.returncode is not None
