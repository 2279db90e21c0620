"""A node behind a slow line is shown as such, and keeps its work through an outage."""

import json
import subprocess
import time

import pytest

from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from tests.skips import LONG
from tests.system.real_mesh import eventually
from tests.system.test_reach import only_ssh_open, open_site

pytestmark = pytest.mark.system

FAR = Quality(round_trip_s=0.04, bits_per_s=20e6)
CUT = Quality(loss_percent=100)

FLOW = """
import socket, time
from pathlib import Path
from meshflow import task, workflow

@task(queue="gpu", OPTIONS)
def train(out=None):
    (Path.home() / "begun").touch()
    while not (Path.home() / "enough").exists():
        time.sleep(0.05)
    if out:
        Path(out).write_text(socket.gethostname())
    (Path.home() / "ended").touch()
    return socket.gethostname()

flow = workflow(lambda: train(), name="flow")
"""


@LONG
@pytest.mark.parametrize("options", ["", "outputs={'out': 'model.txt'}"], ids=["task", "step"])
def test_an_attempt_that_ends_during_an_outage_replaces_the_second_one(tmp_path, options):
    with open_site(tmp_path, only_ssh_open) as site, Line(site.gpu, FAR) as line:
        other = site.add("lab2")
        (site.desk.home / "project").mkdir()
        (site.desk.home / "project/flow.py").write_text(FLOW.replace("OPTIONS", options))
        site.sh("meshflow up gpu --slots 1 --queues gpu && cd project && meshflow submit flow.py")
        eventually((site.gpu.home / "begun").exists, "the first attempt runs")
        site.sh("meshflow up lab2 --slots 1 --queues gpu")
        eventually(lambda: " ms)" in site.sh("meshflow nodes"), "the slow link is shown")
        links = {each["name"]: each["slow_link"] for each in json.loads(site.sh("meshflow nodes -o json"))["items"]}
        assert (links["desk"], links["lab2"]) == (None, None)
        assert links["gpu"]["round_trip_s"] >= FAR.round_trip_s

        line.set(CUT)
        eventually((other.home / "begun").exists, "the second attempt runs")
        (site.gpu.home / "enough").touch()
        eventually((site.gpu.home / "ended").exists, "the first attempt has its result")
        time.sleep(1)
        line.set(FAR)
        said = site.sh("timeout 100 meshflow logs --follow")
        assert "also started elsewhere" in " ".join(said.split())
        assert site.sh("meshflow result").split()[-1] == "gpu"
        if options:
            assert (site.desk.home / "project/model.txt").read_text() == "gpu"


@LONG
@pytest.mark.parametrize(
    ("options", "command", "during_cut"),
    [("at_most_once=True", "nodes", "dead"), ("", "explain", "node gpu has crashed or cannot be reached")],
    ids=["at_most_once", "plain"],
)
def test_the_only_attempt_goes_on_after_an_outage_and_is_no_error(tmp_path, options, command, during_cut):
    with open_site(tmp_path, only_ssh_open) as site, Line(site.gpu, FAR) as line:
        (site.desk.home / "flow.py").write_text(FLOW.replace("OPTIONS", options))
        site.sh("meshflow up gpu --slots 1 --queues gpu && meshflow submit flow.py")
        eventually((site.gpu.home / "begun").exists, "the attempt runs")
        line.set(CUT)
        eventually(lambda: during_cut in site.sh(f"meshflow {command}"), "the node counts as dead")
        line.set(FAR)
        (site.gpu.home / "enough").touch()
        site.sh("timeout 100 meshflow logs --follow")
        assert site.sh("meshflow result").split()[-1] == "gpu"
        assert "lost" not in site.sh("meshflow logs --errors; meshflow timeline")


UPLOADS = """
import os
from meshflow import task, workflow

size = task(lambda data: len(data), name="size")

@task(queue="gpu")
def train(_):
    return size(os.urandom(10_000_000)).result()

flow = workflow(lambda: train.map([0, 1, 2, 3]), name="flow")
"""


@LONG
def test_a_long_upload_to_the_store_is_no_fault_of_its_node(tmp_path):
    with open_site(tmp_path, only_ssh_open) as site, Line(site.gpu, FAR):
        (site.desk.home / "flow.py").write_text(UPLOADS)
        site.sh("meshflow up gpu --slots 4 --queues gpu && meshflow submit flow.py")
        warnings = set()

        def has_completed():
            warnings.update(site.warnings())
            return json.loads(site.sh("meshflow runs -o json"))["items"][0]["state"] == "completed"

        eventually(has_completed, "the run has completed")
        assert "ailing_node" not in warnings


LONG_CALL = """
import socket, time
from pathlib import Path
import meshflow

@meshflow.task(queue="gpu")
def train():
    (Path.home() / "begun").touch()
    while not (Path.home() / "enough").exists():
        time.sleep(0.05)
    return socket.gethostname()

with meshflow.Client() as client:
    print(client.submit(train).result(timeout=100))
"""


@LONG
@pytest.mark.parametrize("has_spare", [True, False])
def test_a_long_call_goes_on_after_an_outage(tmp_path, has_spare):
    with open_site(tmp_path, only_ssh_open) as site, Line(site.gpu, FAR) as line:
        other = site.add("lab2")
        site.sh("meshflow up gpu --slots 1 --queues gpu")
        with site.desk.start("python", "-c", LONG_CALL, stdout=subprocess.PIPE, text=True) as program:
            eventually((site.gpu.home / "begun").exists, "the first attempt runs")
            site.sh(f"meshflow up lab2 --slots 1 --queues {'gpu' if has_spare else 'task'}")
            (site.gpu.home / "begun").unlink()
            line.set(CUT)
            eventually(lambda: "gpu" not in site.states(), "the node counts as dead")
            eventually(lambda: (other.home / "begun").exists() == has_spare, "a spare node has the call")
            (site.gpu.home / "enough").touch()
            line.set(FAR)
            assert program.communicate()[0].split() == ["gpu"]
        assert not (site.gpu.home / "begun").exists()
