"""Steps go to the node that has had their files, and have them from there."""

import re
from uuid import uuid4

import pytest

from meshflow.protocol.records import State
from tests.skips import STRESS
from tests.system.conftest import MakeMesh, make_mesh
from tests.system.real_mesh import events, finish

__all__ = ["make_mesh"]

FLOW = """
from meshflow.models import Dag
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

lab = Volume("lab", {url!r}, {options!r})


def read(name):
    return ShellTask(name, "cat large small | wc -c", inputs=["large", "small"], volume=lab)


def make(name, size, node):
    return ShellTask(f"make {{name}}", f"head -c {{size}} /dev/zero > {{name}}", outputs=[name], volume=lab, queue=node)


large, small = make("large", 300_000, "{large}"), make("small", 10, "{small}")
first, second = read("first"), read("second")
main = Dag("main")
main.define({{large: first, small: first, first: second}})
"""


@pytest.mark.system
@STRESS
def test_step_runs_on_node_with_most_input_data_and_uses_cached_files(
    make_mesh: MakeMesh, s3_endpoint: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Each node has a disk of its own."""
    mesh = make_mesh()
    for name, queues in (("owner", ("workflow", "dag")), ("ann", ("task", "ann")), ("bob", ("task", "bob"))):
        mesh.environment["TMPDIR"] = str(mesh.folder / f"disk of {name}")
        (mesh.folder / f"disk of {name}").mkdir()
        mesh.start(name, queues)
    mesh.await_ready()
    mesh.await_nodes(3)
    options = {"key": "a", "secret": "b", "endpoint_url": s3_endpoint}
    caplog.set_level("INFO", "werkzeug")
    for large, small in (("ann", "bob"), ("bob", "ann")) * 2:
        caplog.clear()
        url = f"s3://lab/{uuid4().hex}"
        run = mesh.submit(mesh.write("flow.py", FLOW.format(url=url, options=options, large=large, small=small)))
        assert finish(run) is State.COMPLETED, run.reason
        nodes = {
            event.name: event.hostname for event in events(run) if event.word == "started" and event.type == "task"
        }
        assert [nodes["first"], nodes["second"]] == [large, large]
        read = re.findall(r"GET /lab/\w+/(\w+) ", caplog.text)
        assert read == ["small"], "what the other node has made, once"
