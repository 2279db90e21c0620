"""One of three hosts lacks the data. Tasks and calls go to the others, and a real error is raised once."""

import pytest

from meshflow.testing.lab.nodes import LabMesh

pytestmark = pytest.mark.system

PROGRAM = """\
import os, sqlite3, subprocess, time
from meshflow import Client, task, workflow

def by_open(row):
    text = open(os.environ["DATA"] + "/a.txt").read()
    time.sleep(0.02)
    return text

def by_command(row):
    subprocess.run(["cat", os.environ["DATA"] + "/a.txt"], check=True, stdout=subprocess.DEVNULL)
    return by_open(row)

def by_database(row):
    sqlite3.connect(os.environ["DATA"] + "/a.db").close()
    return by_open(row)

def bad_sample(row):
    with open({trace!r}, "a") as trace:
        trace.write("x")
    raise ValueError("sample S41: not found")

with Client() as client:
    for function in (by_open, by_command, by_database):
        read = task(function)

        @workflow
        def rows():
            return read.map(range(12))

        assert client.submit(rows).result() == ["data"] * 12
        with Client() as fresh:
            assert fresh.gather(fresh.map(function, range(100))) == ["data"] * 100

    assert list(client.map_durable(by_open, range(30)).results()) == ["data"] * 30

    @workflow
    def bad():
        task(bad_sample)(0)

    assert client.submit(bad).wait().value == "failed"
    assert all(isinstance(each.exception(), ValueError) for each in client.map(bad_sample, range(20)))
"""


def test_work_avoids_the_host_without_the_data_even_if_the_program_runs_there(lab, tmp_path):
    with LabMesh(lab) as mesh:
        broken, *healthy = hosts = [lab.add_host(name) for name in ("broken", "second", "third")]
        for host in hosts:
            host.environment["DATA"] = f"{host.home}/data"
            mesh.add_node(host, "--slots", "1")
        for host in healthy:
            (host.home / "data").mkdir()
            (host.home / "data/a.txt").write_text("data")
        mesh.start()
        mesh.await_members()
        trace = tmp_path / "trace"
        (broken.home / "program.py").write_text(PROGRAM.format(trace=str(trace)))
        printed = broken.run("sh", "-c", f"{broken.python} program.py 2>&1; echo exit $?")
    assert printed.rstrip().endswith("exit 0"), printed
    assert "on broken has failed calls 'by_open' that others complete" in printed
    assert trace.read_text() == "x" * 21
