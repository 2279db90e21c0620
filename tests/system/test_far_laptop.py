"""A laptop on a slow line, over ssh or a VPN, and nodes of which only the own port is open."""

import json
import os
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshflow.testing.lab.firewalls import set_firewall
from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from tests.patience import PATIENCE_S
from tests.skips import LONG
from tests.system.far import CONNECT, SHORT_LINE, far_lab
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

PORT = 4700
SLOW_LINE = Quality(round_trip_s=0.04, bits_per_s=20e6)
SIZE_BYTES = 8_000_000
"""This takes longer on the slow line than a node may be silent."""
TIMEOUT_S = 2

HEAD = """
import hashlib, os, random, socket, sys
import meshflow
from meshflow import task, workflow

SIZE = int(sys.argv[2])
DATA = lambda: random.Random(1).randbytes(SIZE)
digest = lambda data: hashlib.sha256(data).hexdigest()
def ready():
    print("ready", flush=True)
    sys.stdin.readline()
client = meshflow.Client(connect=sys.argv[1])
"""

TRANSFERS = {
    "result": """
run = client.submit(workflow(lambda: task(DATA, name="make")()))
run.wait()
ready()
assert run.result() == DATA()
""",
    "huge result": """
from meshflow.session.runs import results
results.FETCHED_BYTES = 0
run = client.submit(workflow(lambda: task(DATA, name="make")()))
run.wait()
ready()
assert run.result() == DATA()
""",
    "submission": """
data = DATA()
ready()
assert client.submit(workflow(lambda: task(digest, name="check")(data))).result() == digest(data)
""",
    "argument of a call": """
client.submit(abs, 1).result()
ready()
assert client.submit(digest, DATA()).result() == digest(DATA())
""",
    "served file": """
from meshflow.volumes import load_file
ready()
(made,) = client.run(next(each.run for each in client.runs() if each.name == "stored")).files()
assert load_file(made.file) == DATA()
""",
}

STEP = f"""
import random
from pathlib import Path
from meshflow import task, workflow

@task(outputs={{"out": "data.bin"}})
def make(out):
    Path(out).write_bytes(random.Random(1).randbytes({SIZE_BYTES}))

@workflow
def stored():
    make()
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with far_lab(tmp_path_factory.mktemp("far") / "lab", "lab2") as far:
        far.server.run("meshflow", "up", "--slots", "2", "--bind", f"{far.server.ip}:{PORT}")
        key = Path(far.server.run("meshflow", "key", "make").strip())
        for host in (far.laptop, far.lab.hosts["lab2"]):
            (host.home / "key").write_bytes(key.read_bytes())
            (host.home / "key").chmod(0o600)
            host.environment["MESHFLOW_KEY_FILE"] = str(host.home / "key")
        far.laptop.environment["MESHFLOW_MESH__TIMEOUT"] = str(TIMEOUT_S)
        set_firewall(far.server, [22, PORT])
        set_firewall(far.laptop, [])
        yield far


@pytest.fixture
def far(shared):
    shared.line.set(SHORT_LINE)
    return shared


@contextmanager
def program(far, way, text):
    """It is at its first `ready()`, and must end without an error."""
    (far.laptop.home / "program.py").write_text(HEAD + text)
    address = CONNECT if way == "ssh" else f"{far.server.ip}:{PORT}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with far.laptop.start("python", "program.py", address, str(SIZE_BYTES), **pipes) as process:
        try:
            said = process.stdout.readline()
            assert said == "ready\n", said + process.stdout.read()
            yield process
            said, _ = process.communicate(timeout=3 * PATIENCE_S)
            assert process.returncode == 0, said
        finally:
            process.kill()


def go_on(process):
    print(file=process.stdin, flush=True)


def carried_bytes(line):
    usage = line.usage()
    return usage.sent_bytes + usage.received_bytes


def kill_ssh(far):
    for pid in far.laptop.spaces.processes():
        if Path(f"/proc/{pid}/comm").read_text() == "ssh\n":
            os.kill(pid, signal.SIGKILL)


BREAKS = {"ssh is killed": kill_ssh, "new address": lambda far: far.lab.readdress(far.laptop)}


@pytest.mark.parametrize(
    ("what", "way", "trouble"),
    [
        ("submission", "ssh", "ssh is killed"),
        ("served file", "ssh", "ssh is killed"),
        ("result", "vpn", "new address"),
        ("huge result", "vpn", "new address"),
        pytest.param("result", "ssh", "ssh is killed", marks=LONG),
        pytest.param("huge result", "ssh", "ssh is killed", marks=LONG),
        pytest.param("argument of a call", "ssh", "ssh is killed", marks=LONG),
        pytest.param("submission", "ssh", "new address", marks=LONG),
        pytest.param("served file", "vpn", "new address", marks=LONG),
    ],
)
def test_a_transfer_on_a_slow_line_continues_after_a_break(far, what, way, trouble):
    if what == "served file":
        (far.server.home / "project").mkdir(exist_ok=True)
        (far.server.home / "project/stored.py").write_text(STEP)
        far.server.run("sh", "-c", "cd project && meshflow submit stored.py --wait")
    with program(far, way, TRANSFERS[what]) as process:
        far.line.set(SLOW_LINE)
        before = carried_bytes(far.line)
        go_on(process)
        eventually(
            lambda: carried_bytes(far.line) - before > 0.8 * SIZE_BYTES or process.poll(), "most of it has passed"
        )
        BREAKS[trouble](far)
    assert carried_bytes(far.line) - before < 1.6 * SIZE_BYTES


CALLS = """
import time
def slow(number):
    time.sleep(1)
    return socket.gethostname(), number
large = client.submit(DATA)
futures = client.map(slow, range(6))
futures[0].result()
ready()
assert client.gather(futures) == [("lab1", number) for number in range(6)]
assert client.submit(digest, large).result() == digest(DATA())
assert client.submit(workflow(lambda: task(abs)(-3))).result() == 3
"""


def test_calls_over_ssh_survive_sleep_and_a_new_address(far):
    with program(far, "ssh", CALLS) as process:
        with far.laptop.asleep():
            far.lab.readdress(far.laptop)
        go_on(process)


LIBRARIES = {
    "Executor": """
with meshflow.Executor(connect=sys.argv[1]) as pool:
    assert set(pool.map(lambda _: socket.gethostname(), range(5))) == {"lab1"}
""",
    "joblib": """
import joblib, meshflow.joblib_backend
with joblib.parallel_config(backend="meshflow", client=client):
    assert set(joblib.Parallel(n_jobs=2)(joblib.delayed(socket.gethostname)() for _ in range(5))) == {"lab1"}
""",
    "dask": """
import dask, meshflow.dask_get
with meshflow.Executor(connect=sys.argv[1]) as pool:
    assert dask.delayed(socket.gethostname)().compute(scheduler=pool) == "lab1"
assert dask.delayed(len)(dask.delayed(DATA)()).compute(scheduler=meshflow.dask_get.get, client=client) == SIZE
""",
}


@pytest.mark.parametrize("library", LIBRARIES)
def test_libraries_work_over_ssh(far, library):
    if library != "Executor":
        pytest.importorskip(library)
    with program(far, "ssh", f"ready()\n{LIBRARIES[library]}") as process:
        go_on(process)


def test_the_timeout_of_a_result_limits_its_download(far):
    text = """
run = client.submit(workflow(lambda: task(DATA, name="make")()))
run.wait()
ready()
timeout_count = 0
while True:
    try:
        assert run.result(timeout=0) == DATA()
        break
    except TimeoutError:
        timeout_count += 1
assert timeout_count
"""
    with program(far, "ssh", text) as process:
        far.line.set(SLOW_LINE)
        go_on(process)


def test_printed_commands_carry_the_connection(far):
    (far.laptop.home / "bad.py").write_text(
        "from meshflow import *\nbad = workflow(lambda: task(int)('x'), name='bad')"
    )
    said = far.laptop.run("sh", "-c", f"meshflow --connect {CONNECT} submit bad.py --wait 2>&1 || true")
    said += far.cli("explain")
    for command in ("retry", "debug"):
        assert f"meshflow --connect {CONNECT} {command} " in said
        assert f"meshflow {command} " not in said


FAR_NODE = f"""
import random
from pathlib import Path
from meshflow import ShellTask, task, workflow

copy = ShellTask("copy", "cat raw.bin raw.bin > twice.bin", inputs=["raw.bin"], outputs=["twice.bin"], queue="far")

@task(queue="far", persist=True)
def make():
    return random.Random(1).randbytes({2 * SIZE_BYTES})

@workflow
def flow():
    copy()
    return task(len, name="size")(make())
"""


def test_a_node_needs_only_the_own_ports_of_nodes(far):
    other = far.lab.hosts["lab2"]
    set_firewall(other, [PORT])
    (project := far.server.home / "both").mkdir()
    (project / "flow.py").write_text(FAR_NODE)
    (project / "raw.bin").write_bytes(raw := os.urandom(1_000_000))
    words = ["--queues", "far", "--bind", f"{other.ip}:{PORT}", "--join", f"{far.server.ip}:{PORT}"]
    with Line(other, SHORT_LINE) as line, other.start("meshflow", "node", *words, stderr=subprocess.DEVNULL) as node:
        try:
            far.server.run("sh", "-c", "cd both && meshflow submit flow.py --wait")
        finally:
            node.terminate()
        assert line.usage().sent_bytes < 1.3 * (2 * SIZE_BYTES + 2 * len(raw))
    assert json.loads(far.server.run("meshflow", "result", "-o", "json"))["value"] == 2 * SIZE_BYTES
    assert (project / "twice.bin").read_bytes() == 2 * raw
