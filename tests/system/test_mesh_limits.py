"""Limits that hold across runs, and instruments that a task holds for its calls."""

import json
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from itertools import accumulate

import pytest

from meshflow.errors import UsageError
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import State
from tests.system.real_mesh import DEFAULT_QUEUES, PATIENCE_S, eventually, finish, running

pytestmark = pytest.mark.system

VISITS = """
import os, time
from meshflow import task, workflow

@task
def visit(gate=""):
    began_at = time.time()
    while time.sleep(0.03) or (gate and not os.path.exists(gate)):
        pass
    return began_at, time.time()

@task
def lend(limit):
    return visit.options(needs={limit: 1}).map([""] * 4)

@workflow
def main(limit: str, count: int = 3, gate: str = "", lends: bool = False):
    return lend.options(needs={limit: 1})(limit) if lends else visit.options(needs={limit: 1}).map([gate] * count)
"""

STAGE = """
import functools, os, socket, time
from meshflow import task, workflow

STAGE = {"stage": 1}

@functools.cache
def connection():
    return socket.create_connection(("127.0.0.1", PORT)).makefile("rw")

def ask(command):
    print(command, file=connection(), flush=True)
    return int(connection().readline())

@task(needs=STAGE)
def move(position):
    ask(position)

@task(needs=STAGE)
def expose(_=None):
    time.sleep(0.02)
    return ask("")

@task
def series(count):
    return expose.map(range(count))

@task(needs=STAGE)
def measure(position):
    return [expose(move(position)).result(), *series(2).result()]

@task(needs=STAGE)
def interrupted(position):
    move(position).result()
    if not os.path.exists(flag := f"interrupted {position}"):
        open(flag, "w").close()
        move(0).result()  # as another run could, once this attempt has ended
        raise OSError("no beam")
    return expose()

@task(needs=STAGE)
def patient(position):
    move(position).result()
    while not os.path.exists("go on"):
        time.sleep(0.02)
    return series(2)

@task(needs=STAGE)
def parks(position):
    try:
        raise OSError("no beam")
    finally:
        move(position)

@task(needs=STAGE)
def asks(**options):
    return expose.options(**options)()

@task(needs=STAGE)
def step(name):
    print(name, file=open("steps", "a"), flush=True)

@task(needs=STAGE)
def scan():
    for point in range(4):
        while point == 2 and not os.path.exists("scan on"):
            open("halfway", "w").close()
            time.sleep(0.02)
        step(point).result()

@workflow
def main(case: str, position: int = 0):
    return {
        "measure": lambda: measure(position),
        "after a plain use": lambda: measure(expose(move(position))),
        "plain": lambda: [expose() for _ in range(6)],
        "retried": lambda: interrupted(position),
        "patient": lambda: patient(position),
        "parks": lambda: parks(position),
        "more": lambda: asks(needs={"stage": 2}),
        "elsewhere": lambda: asks(queue="other"),
        "scan": scan,
    }[case]()
"""


class Stage(socketserver.StreamRequestHandler):
    """An instrument that takes one connection."""

    def handle(self):
        if self.server.connection.acquire(timeout=2):
            for line in self.rfile:
                self.server.position = int(line.strip() or self.server.position)
                self.wfile.write(b"%d\n" % self.server.position)
            self.server.connection.release()


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with running(tmp_path_factory.mktemp("limits"), "a") as mesh:
        mesh.start("b", DEFAULT_QUEUES, 2, "--offers", "stage=1")
        mesh.start("c", ["other", "task"], 1)
        mesh.await_ready("b", "c")
        mesh.await_nodes(3)
        mesh.write("visits.py", VISITS)
        yield mesh


@pytest.fixture(scope="module")
def stage(lab):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Stage) as server:
        server.daemon_threads, server.connection, server.position = True, threading.Lock(), 0
        threading.Thread(target=server.serve_forever, daemon=True).start()
        path = lab.write("stage.py", f"PORT = {server.server_address[1]}\n{STAGE}")

        def submit(case, at=0, **more):
            with chdir(lab.work):
                return lab.client().submit(path, {"case": case, "position": at}, **more)

        server.submit = submit
        yield server
        server.shutdown()


def visits_of_all_kinds(lab, limit):
    def visit(_):
        import time

        return time.time(), time.sleep(0.03) or time.time()

    client, path, needs = lab.client(), lab.work / "visits.py", {limit: 1}
    runs = [client.submit(path, {"limit": limit, "lends": lends}) for lends in (False, False, True)]
    durable = client.map_durable(visit, range(3), needs=needs)
    calls = [client.options(needs=needs).submit(visit, number) for number in range(4)]
    of_runs = [each for run in runs for each in run.result(timeout=PATIENCE_S)]
    return [*of_runs, *durable.results(PATIENCE_S), *(each.result(PATIENCE_S) for each in calls)]


def most_at_once(visits):
    return max(accumulate(step for _, step in sorted(each for a, b in visits for each in ((a, 1), (b, -1)))))


def test_runs_and_calls_share_a_count(lab):
    assert lab.cli("limits", "set", "single", "1").returncode == 0
    visits = visits_of_all_kinds(lab, "single")
    assert (len(visits), most_at_once(visits)) == (17, 1)


def test_runs_and_calls_share_a_rate(lab):
    lab.client().limits.set("slow", rate="2/0.4s")
    assert most_at_once([(began_at, began_at + 0.4) for began_at, _ in visits_of_all_kinds(lab, "slow")]) <= 2


def test_explain_names_the_holder_and_a_higher_limit_applies_at_once(lab):
    limits, path = lab.client().limits, lab.work / "visits.py"
    limits.set("archive", 1, rate="100/m")
    holder = lab.submit(path, {"limit": "archive", "count": 1, "gate": "never"})
    eventually(lambda: limits.all()[0].holders, "the limit is held")
    waiter = lab.submit(path, {"limit": "archive"})
    eventually(
        lambda: f"visit[0] of run {holder.id}" in " ".join(lab.cli("explain", waiter.id).stdout.split()), "explain"
    )
    listed = json.loads(lab.cli("limits", "list", "-o", "json").stdout)["items"][0]
    assert (listed["count"], listed["rate"], listed["holders"][0]["run"]) == (1, "100/m", holder.id)

    alone = lab.cli("run", "visits.py", "limit=archive", "--timeout", "3")
    assert "waiting for 'archive', in use by node" in alone.stderr
    assert not waiter.state.is_final

    limits.set("archive", 2)
    assert most_at_once(waiter.result(timeout=PATIENCE_S)) == 1
    assert lab.cli("run", "visits.py", "limit=archive").returncode == 0
    holder.cancel()
    limits.remove("archive")
    assert "archive" not in lab.cli("limits").stdout


@pytest.mark.parametrize(
    ("name", "count", "rate", "message"),
    [
        ("stage", 1, None, "node b offers 'stage'"),
        ("x", None, None, "needs a count, a rate or both"),
        ("x", 0, None, "above 0"),
        ("x", 1, "fast", "5/s"),
        ("a b", 1, None, "letters, digits"),
        ("cpus", 1, None, "an option of its own"),
    ],
)
def test_a_wrong_limit_is_refused(lab, name, count, rate, message):
    with pytest.raises(UsageError, match=message):
        lab.client().limits.set(name, count, rate=rate)


def test_each_run_exposes_at_its_own_position(stage):
    runs = {position: stage.submit("measure", position) for position in (1, 2, 3)}
    assert {position: run.result(timeout=PATIENCE_S) for position, run in runs.items()} == {n: [n] * 3 for n in runs}


def test_no_idle_process_keeps_the_connection(stage):
    assert stage.submit("after a plain use", 4, warm=True).result(timeout=PATIENCE_S) == [4] * 3
    assert stage.submit("plain").result(timeout=PATIENCE_S) == [4] * 6


@pytest.mark.parametrize(("is_used", "steps"), [(False, "0123"), (True, "010123")])
def test_a_holder_whose_node_is_killed_repeats_calls_only_after_another_run(lab, stage, is_used, steps):
    run = stage.submit("scan")
    eventually((lab.work / "halfway").exists, "two steps")
    lab.kill("b")
    lab.await_nodes(2)
    lab.write("scan on", "")
    if is_used:
        assert lab.cli("run", "stage.py", "case=plain", "--offers", "stage=1", "--temporary").returncode == 0
    lab.start("b", DEFAULT_QUEUES, 2, "--offers", "stage=1")
    lab.await_ready("b")
    assert finish(run) is State.COMPLETED
    assert (lab.work / "steps").read_text().split() == [*steps]
    assert (Topic.LOST_INSTRUMENT in [note.topic for note in run.view().outcome.notes]) == is_used
    for name in ("halfway", "scan on", "steps"):
        (lab.work / name).unlink()


def test_a_retry_repeats_the_calls_of_the_holder_of_an_instrument(stage):
    assert finish(failed := stage.submit("retried", 6)) is State.FAILED
    assert failed.retry().result(timeout=PATIENCE_S) == 6


def test_a_failed_holder_keeps_the_instrument_for_its_cleanup(stage):
    assert (finish(stage.submit("parks", 7)), stage.position) == (State.FAILED, 7)


@pytest.mark.parametrize(("case", "message"), [("more", "holds only stage=1"), ("elsewhere", "cannot run there")])
def test_a_call_that_must_not_or_cannot_borrow_is_refused(stage, case, message):
    assert finish(run := stage.submit(case)) is State.FAILED
    assert message in run.reason


def test_a_command_and_the_mesh_wait_for_each_other(lab, stage):
    command = ("run", "stage.py", "case=patient", "position=9", "--offers", "stage=1")
    with ThreadPoolExecutor() as threads:
        alone = threads.submit(lab.cli, *command)
        eventually(lambda: stage.position == 9, "the stage has moved")
        run = stage.submit("measure", 1)
        eventually(lambda: "'stage', in use by run" in " ".join(lab.cli("explain", run.id).stdout.split()), "explain")
        assert stage.position == 9
        flag = lab.write("go on", "")
        assert alone.result().returncode == 0
    flag.unlink()
    assert run.result(timeout=PATIENCE_S) == [1] * 3


def test_a_command_refuses_an_instrument_that_it_cannot_lock(lab, stage):
    (folder,) = lab.folder.rglob("instruments.d")
    hidden = folder.rename(folder.with_name("of another.host"))
    refused = lab.cli("run", "stage.py", "case=plain", "--offers", "stage=1")
    hidden.rename(folder)
    assert (refused.returncode, "node b offers 'stage' on another host" in refused.stderr) == (8, True)


def test_a_draining_node_lets_its_holder_finish(lab, stage):
    run = stage.submit("patient", 8)
    eventually(lambda: stage.position == 8, "the stage has moved")
    assert lab.client().mesh.drain(next(each.member for each in lab.client().nodes() if each.member.name == "b"))
    lab.write("go on", "")
    assert run.result(timeout=PATIENCE_S) == [8, 8]
    assert lab.await_exit("b") == 0
    lab.start("b", DEFAULT_QUEUES, 2, "--offers", "stage=1")
    lab.await_ready("b")
    lab.await_nodes(3)
