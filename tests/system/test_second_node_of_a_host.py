"""A further node on a host whose mesh other hosts can reach."""

import subprocess
import sys

import pytest

from tests.patience import PATIENCE_S

pytestmark = pytest.mark.system


def test_node_on_loopback_says_that_other_hosts_cannot_reach_it(lab) -> None:
    host, command = lab.add_host("lab1"), (sys.executable, "-m", "meshflow")
    host.run(*command, "key", "make")
    nodes, logs = [], []
    try:
        for options in (("--bind", host.ip), ()):
            nodes.append(node := host.start(*command, "node", "--slots", "1", *options, stderr=subprocess.PIPE))
            logs.append(b"")
            while b"ready" not in logs[-1]:
                line = node.stderr.readline()
                assert line, logs
                logs[-1] += line
    finally:
        for node in nodes:
            node.kill()
            node.wait(PATIENCE_S)
            node.stderr.close()
    assert [b"listens only on loopback" in log for log in logs] == [False, True]
