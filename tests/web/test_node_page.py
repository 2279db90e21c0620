"""`meshflow node --web`: the page lives as long as its node."""

import errno
import json
import re
import socket
import urllib.error
import urllib.parse
import urllib.request

import pytest

from meshflow import Client
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.system.conftest import MakeMesh, make_mesh
from tests.system.real_mesh import DEFAULT_QUEUES, eventually

__all__ = ["make_mesh"]

pytestmark = pytest.mark.system

ADD = """
from meshflow import task, workflow

@task
def add(more: int):
    return {"sum": 1 + more}

@workflow
def adding(more: int):
    return add(more)
"""


def test_node_web_page_shows_node_accepts_runs_and_exits_when_node_is_killed(make_mesh: MakeMesh) -> None:
    mesh = make_mesh()
    mesh.expect_silence()
    mesh.start("only", DEFAULT_QUEUES, 1, "--web", "0", "--log-format", "json")
    (address,) = eventually(lambda: re.findall(r"http://[\d.:]+/", mesh.log("only").read_text()), "the page is served")

    def page() -> str:
        try:
            with urllib.request.urlopen(f"{address}metrics") as answer:
                return answer.read().decode()
        except urllib.error.URLError:
            return ""

    def is_refused() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", urllib.parse.urlsplit(address).port)) == errno.ECONNREFUSED

    eventually(lambda: "only" in page(), "the page knows the node")
    with Client(address) as far:
        run = far.submit(str(mesh.write("add.py", ADD)), {"more": 2})
        assert (run.result(), run.state) == ({"sum": 3}, State.COMPLETED)
        with pytest.raises(UsageError, match="mroe"):
            far.submit(str(mesh.work / "add.py"), {"mroe": 2})
    with socket.create_connection(("127.0.0.1", urllib.parse.urlsplit(address).port or 0)) as stranger:
        stranger.sendall(b"no request\r\n\r\n")
        stranger.recv(1)
    lines = [json.loads(line) for line in mesh.log("only").read_text().splitlines()]
    assert {"meshflow.web", "uvicorn.error"} <= {line["logger"] for line in lines}
    mesh.kill("only")
    eventually(is_refused, "the page ends")
