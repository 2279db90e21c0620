"""A program downloads a large result while the store's node still receives that result from a third host."""

import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshflow.testing.lab.hosts import Lab
from meshflow.testing.lab.nodes import LabMesh
from tests.patience import PATIENCE_S
from tests.skips import STRESS, need_lab
from tests.system.real_mesh import eventually
from tests.system.releases import RELEASE_BEFORE, source_of

pytestmark = [pytest.mark.system, STRESS]

SIZE = 70_000_000
SLOW = "rate 20mbit burst 64kb latency 50ms"

PROGRAM = f"""
import asyncio, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from meshflow import AsyncClient, Client, task, workflow

@task(queue="far", persist=True)
def make(size):
    return (Path.home() / "letter").read_bytes() * size

@task(queue="far")
def check(data, fails):
    assert not fails
    return data[:1]

@workflow
def flow(how: str):
    data = make.map([{SIZE} // 2] * 2) if how == "map" else make({SIZE})
    if how in ("fails", "unwanted"):
        checked = check(data, how == "fails")
    return checked if how == "unwanted" else data

async def awaited(run):
    async with AsyncClient() as client:
        return await (await client.run(run.id)).result()

def result(run, how):
    if how == "async":
        return asyncio.run(awaited(run))
    if how == "two":
        other, own = ThreadPoolExecutor().submit(run.result), run.result()
        return own + other.result()
    if how == "timeout":
        try:
            run.result(timeout=2)
        except TimeoutError:
            while any(each.name == "meshflow-prefetch" for each in threading.enumerate()):
                time.sleep(0.01)
            print("released", flush=True)
    return b"".join(run.result()) if how == "map" else run.result()

if __name__ == "__main__":
    with Client() as client:
        try:
            data = result(client.submit(flow, dict(how=sys.argv[1])), sys.argv[1])
            print(data[:1].decode(), data.count(data[:1]))
        except AssertionError:
            print("failed")
"""


@contextmanager
def three_hosts(lab, older=None):
    with LabMesh(lab) as mesh:
        for name, queues in {"store": "workflow,dag", "far": "far"}.items():
            mesh.add_node(host := lab.add_host(name), "--queues", queues, "--slots", "1")
            if name == older:
                host.environment["PYTHONPATH"] = str(source_of(RELEASE_BEFORE, host.home / "older"))
        (mesh.admit(lab.add_host("program")).home / "program.py").write_text(PROGRAM)
        (lab.hosts["far"].home / "letter").write_text("a")
        mesh.start()
        mesh.await_members()
        yield mesh


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    need_lab()
    with Lab(tmp_path_factory.mktemp("prefetch") / "lab") as lab, three_hosts(lab) as mesh:
        yield mesh


class Program:
    def __init__(self, mesh, how):
        self._far, self._host = mesh.lab.hosts["far"], mesh.lab.hosts["program"]
        self._before, self._far_before = self._host.traffic(), self._far.traffic()
        self._far.limit(sending=SLOW)
        self.process = self._host.start(self._host.python, "program.py", how, stdout=subprocess.PIPE, text=True)

    def received_bytes(self):
        return (self._host.traffic() - self._before).received_bytes

    def await_overlap(self):
        eventually(lambda: self.received_bytes() > 1_000_000, "the download has begun")
        assert (self._far.traffic() - self._far_before).sent_bytes < SIZE // 2
        return self

    def output(self):
        self._far.limit()
        return self.process.communicate(timeout=PATIENCE_S)[0].strip()


@pytest.mark.parametrize(("how", "size"), [("plain", SIZE), ("async", SIZE), ("map", SIZE), ("two", 2 * SIZE)])
def test_result_is_downloaded_once_while_it_arrives_at_the_store(shared, how, size):
    program = Program(shared, how).await_overlap()
    assert program.output() == f"a {size}"
    assert program.received_bytes() < size * 1.1


def test_store_keeps_the_file_into_which_it_has_received(shared):
    def written_bytes():
        return int(Path(f"/proc/{shared.nodes[0].pid}/io").read_text().partition("wchar:")[2].split()[0])

    before = written_bytes()
    assert Program(shared, "plain").output() == f"a {SIZE}"
    assert SIZE < written_bytes() - before < SIZE * 1.5


def test_results_of_other_tasks_are_not_downloaded(shared):
    program = Program(shared, "unwanted")
    assert program.output() == "a 1"
    assert program.received_bytes() < SIZE // 10


def test_downloaded_result_of_a_run_that_then_fails_is_not_returned(shared):
    assert Program(shared, "fails").await_overlap().output() == "failed"


def test_timeout_ends_the_download(shared):
    program = Program(shared, "timeout").await_overlap()
    assert program.process.stdout.readline() == "released\n"
    assert program.received_bytes() < SIZE
    assert program.output() == f"a {SIZE}"


def test_suspended_program_holds_up_no_run(shared):
    program, host = Program(shared, "plain").await_overlap(), shared.lab.hosts["program"]
    host.signal_all(signal.SIGSTOP)
    try:
        assert Program(shared, "unwanted").output() == "a 1"
    finally:
        host.signal_all(signal.SIGCONT)
    assert program.output() == f"a {SIZE}"


def test_value_of_a_killed_producer_is_not_returned(lab):
    with three_hosts(lab) as mesh:
        program = Program(mesh, "plain").await_overlap()
        mesh.nodes[1].kill()
        (lab.hosts["far"].home / "letter").write_text("b")
        mesh.nodes[1].start()
        assert program.output() == f"b {SIZE}"


def test_result_arrives_after_the_node_of_the_store_was_killed(lab):
    with three_hosts(lab) as mesh:
        program = Program(mesh, "plain").await_overlap()
        mesh.nodes[0].kill()
        mesh.nodes[0].start()
        assert program.output() == f"a {SIZE}"


@pytest.mark.parametrize("older", ["store", "far"])
def test_result_arrives_beside_a_node_of_the_release_before(lab, older):
    with three_hosts(lab, older) as mesh:
        assert Program(mesh, "plain").output() == f"a {SIZE}"


def test_result_is_forwarded_from_memory_if_the_disk_has_no_room_for_its_file(lab):
    with three_hosts(lab) as mesh:
        host = lab.hosts["store"]
        (store,) = (host.folder / "state").rglob("store.sqlite")
        host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=1m", "tmpfs", f"{store}.values")
        assert Program(mesh, "plain").await_overlap().output() == f"a {SIZE}"
