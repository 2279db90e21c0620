"""Callers clean up before the mesh of `meshflow run` or `meshflow.local()` ends."""

import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.patience import PATIENCE_S
from tests.system.real_mesh import eventually

pytestmark = pytest.mark.system

SCRIPT = """
import time
from pathlib import Path
from meshflow import local, task, workflow

@task
def do(action):
    with open("ledger", "a") as ledger:
        print(action, file=ledger)
    while Path(f"hold-{action}").exists():
        time.sleep(0.02)

@task
def scan(action):
    do("open").result()
    try:
        do(action).result()
    finally:
        do("park").result()
        do("close").result()
    return "expose"

@workflow
def main(late: bool = False):
    return do(scan("align")) if late else scan("expose")

if __name__ == "__main__":
    with local() as client:
        client.submit("beam.py", here=True).wait()
"""

WHOLE = ["open", "expose", "park", "close"]


def effects(host):
    return (host.work / "ledger").read_text().split()


@contextmanager
def exposing(host, *arguments, command=None):
    host.write("beam.py", SCRIPT)
    (host.work / "ledger").touch()
    (host.work / "hold-expose").touch()
    command = command or [*host.command, "run", "beam.py", *arguments]
    with subprocess.Popen(command, env=host.environment, cwd=host.work, stderr=subprocess.PIPE, text=True) as process:
        try:
            eventually(lambda: "expose" in effects(host), "the exposure has begun")
            yield process
        finally:
            process.kill()


def interrupt(process):
    process.send_signal(signal.SIGINT)
    return process.communicate(timeout=PATIENCE_S)[1]


def test_ctrl_c_waits_for_the_cleanup_and_the_run_can_be_retried(mesh):
    with exposing(mesh) as process:
        said = interrupt(process)
    assert (process.returncode, effects(mesh)) == (130, WHOLE)
    assert "waiting for the clean-up of 'scan'" in said
    assert "meshflow retry" in said.splitlines()[-1]
    assert "meshflow retry" in mesh.cli("explain").stdout
    (mesh.work / "hold-expose").unlink()
    assert (mesh.cli("retry").returncode, effects(mesh)) == (0, WHOLE * 2)


@pytest.mark.parametrize("name", ["SIGTERM", "SIGHUP"])
def test_cleanup_survives_a_repeated_signal_and_closed_output(mesh, name):
    number = signal.Signals[name]
    (mesh.work / "hold-park").touch()
    with exposing(mesh) as process:
        process.stderr.close()
        process.send_signal(number)
        eventually(lambda: "park" in effects(mesh), "the clean-up has begun")
        process.send_signal(number)
        (mesh.work / "hold-park").unlink()
        assert (process.wait(PATIENCE_S), effects(mesh)) == (-number, WHOLE)


def test_second_ctrl_c_abandons_the_cleanup(mesh):
    (mesh.work / "hold-park").touch()
    with exposing(mesh) as process:
        process.send_signal(signal.SIGINT)
        eventually(lambda: "park" in effects(mesh), "the clean-up has begun")
        assert "the clean-up of 'scan' was abandoned" in interrupt(process)
    assert (process.returncode, effects(mesh)) == (130, WHOLE[:-1])


def test_ended_caller_is_not_waited_for(mesh):
    with exposing(mesh, "late=true") as process:
        assert any("scan completed" in line for line in process.stderr)  # Its successor starts before this is logged.
        assert "clean-up" not in interrupt(process)
    assert process.returncode == 130


def test_leaving_a_local_mesh_waits_for_the_cleanup(mesh):
    with exposing(mesh, command=[sys.executable, "beam.py"]) as process:
        assert "waiting for the clean-up of 'scan'" in interrupt(process)
    assert effects(mesh) == WHOLE
