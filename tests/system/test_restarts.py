"""A sample of `tests/restarts/` on real nodes, and the clean-up of callers that a node terminates."""

import os
import random
import signal
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import State
from tests.restarts.programs import FOOTER, HEADER, LEAVES, Behaviour, Ledger, in_plain_python, open_tasks, program
from tests.skips import LONG, needs_program
from tests.store.mongod import run_command, running_mongod
from tests.system.real_mesh import PRELOAD, RealMesh, eventually, finish, is_running

pytestmark = pytest.mark.system

QUEUES = {"store": ["none"], "owner": ["workflow", "dag"], "worker": ["task"]}
INTERRUPTIONS = ("kill", "sigterm", "drain", "takeover")
NEEDS = ("", "needs={'orders': 1}", "suspend=True")


@contextmanager
def host(folder, **environment):
    mesh = RealMesh(folder, environment=PRELOAD | environment)
    try:
        yield mesh
    finally:
        mesh.close()
        print(mesh.logs())


def with_descendants(pid):
    pids = [pid]
    for each in pids:
        for children in Path(f"/proc/{each}/task").glob("*/children"):
            with suppress(OSError):
                pids += map(int, children.read_text().split())
    return pids


def interrupt(mesh, kind):
    name = "owner" if kind == "takeover" else "worker"
    if kind == "sigterm":  # As systemd and Slurm do.
        for pid in with_descendants(mesh.pid(name)):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
    else:
        mesh.signal(name, signal.SIGTERM if kind == "drain" else signal.SIGKILL)
    mesh.await_exit(name)
    return name


@pytest.fixture(params=["sqlite", pytest.param("mongodb", marks=needs_program("mongod"))])
def store_settings(request, tmp_path):
    if request.param == "sqlite":
        yield {}
        return
    with running_mongod(tmp_path / "mongod") as (port, _):
        run_command(port, "ping")
        yield {"MESHFLOW_STORE__URL": f"mongodb://127.0.0.1:{port}/lab"}


@pytest.mark.parametrize("first_seed", [0, *(pytest.param(first, marks=LONG) for first in range(10, 60, 10))])
def test_generated_programs_have_the_effects_of_plain_python(tmp_path, store_settings, first_seed):
    seeds = range(first_seed, first_seed + 9)
    sources = [program(seed, with_timeouts=False, root_options=NEEDS[seed % 3]) for seed in seeds]
    expected = [in_plain_python(source, tmp_path / "plain") for source in sources]
    ledgers = [Ledger(tmp_path / f"effects{seed}") for seed in seeds]
    interrupted = [set() for _ in seeds]
    with host(tmp_path, **store_settings) as mesh:
        for name in ("store", "owner"):
            mesh.start(name, QUEUES[name])
            mesh.await_ready(name)
        assert mesh.cli("limits", "set", "orders", "2").returncode == 0
        runs = [
            mesh.submit(mesh.write(f"p{seed}.py", HEADER + source + FOOTER), {"folder": str(ledger.folder)})
            for seed, source, ledger in zip(seeds, sources, ledgers, strict=True)
        ]
        mesh.start("worker", QUEUES["worker"])

        def has_reached(share):
            for ledger, run in zip(ledgers, runs, strict=True):
                ledger.serve(run)
            is_far = sum(len(each.lines()) for each in ledgers) >= share * sum(len(each.effects) for each in expected)
            return is_far or all(run.state.is_final for run in runs)

        for count, kind in enumerate(random.Random(first_seed).sample(INTERRUPTIONS, 4), 1):
            eventually(lambda count=count: has_reached(count / 6), "progress")
            name = interrupt(mesh, kind)
            for names, run in zip(interrupted, runs, strict=True):
                names.update(open_tasks(run) if kind in ("kill", "sigterm") else ())
            mesh.start(name, QUEUES[name])
            mesh.await_ready(name)
        eventually(lambda: has_reached(2), "the ends")
        found = [
            Behaviour(ledger.effects(names), run.result() if run.state is State.COMPLETED else None)
            for ledger, names, run in zip(ledgers, interrupted, runs, strict=True)
        ]
        assert found == expected, [run.reason for run in runs]
        assert not [note for run in runs for note in run.view().outcome.notes]


OWN_FINALLY = """
import time

@task
def root(folder, x):
    act(folder, "open").result()
    try:
        open(f"{{folder}}/{{os.getpid()}}.pid", "w").close()
        {body}
    finally:
        open(f"{{folder}}/closed", "w").close()
"""


def parent_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


@pytest.mark.parametrize("with_fork_servers", [False, True])
def test_callers_of_a_killed_node_undo_nothing(tmp_path, with_fork_servers):
    bodies = ["wait_for('never').result()", "time.sleep(600)"] * 2
    ledgers = [Ledger(tmp_path / f"effects{number}") for number in range(len(bodies))]
    with host(tmp_path) as mesh:
        mesh.start("a", ["workflow", "dag", "task"], 4)
        mesh.await_ready()
        for ledger, body in zip(ledgers, bodies, strict=True):
            script = mesh.write("own.py", HEADER + LEAVES + OWN_FINALLY.format(body=body) + FOOTER)
            mesh.submit(script, {"folder": str(ledger.folder)})
            eventually(lambda ledger=ledger: [*ledger.folder.glob("*.pid")], "the block")
        pids = [int(path.stem) for path in tmp_path.glob("effects*/*.pid")]
        if with_fork_servers:  # Then nothing kills the callers, and the kernel sends them SIGTERM.
            servers = {*map(parent_of, pids)}
            servers.update({*map(parent_of, servers)} - {mesh.pid("a")})
            for pid in (mesh.pid("a"), *servers):
                os.kill(pid, signal.SIGSTOP)
            for pid in servers:
                os.kill(pid, signal.SIGKILL)
        mesh.signal("a", signal.SIGKILL)
        eventually(lambda: not any(map(is_running, pids)), "the ends of the callers")
    assert not [*tmp_path.glob("effects*/closed")]


HOLDER = """
import signal, time

@task(needs={{"stage": 1}})
def expose(folder, *, context):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    write(folder, context, "hang")
    time.sleep(600)

@task(needs={{"stage": 1}}, {options})
{prefix}def root(folder, x):
    shutter = act.options(needs={{"stage": 1}})
    shutter(folder, "open").result()
    try:
        exposure = expose(folder)
        {body}
    finally:
        sleep(1).result()
        shutter(folder, "park").result()
        shutter(folder, "close")
"""


@pytest.fixture(scope="module")
def beamline(tmp_path_factory):
    with host(tmp_path_factory.mktemp("beamline"), MESHFLOW_NODE__CLEANUP_S="1") as mesh:
        mesh.start("a", ["workflow", "dag", "task"], 2, "--offers", "stage=1")
        mesh.await_ready()
        yield mesh


@pytest.mark.parametrize(
    ("end", "body"),
    [
        ("timeout", "exposure.result()"),
        ("cancel", "await exposure"),
        ("cancel", "time.sleep(600)"),
        ("failure", "raise Declined(wait_for('go').result())"),
    ],
)
def test_an_ending_holder_cleans_up_although_its_call_hangs(beamline, tmp_path, end, body):
    ledger = Ledger(tmp_path)
    source = HOLDER.format(options="timeout=5" * (end == "timeout"), prefix="async " * ("await" in body), body=body)
    run = beamline.submit(beamline.write("scan.py", HEADER + LEAVES + source + FOOTER), {"folder": str(tmp_path)})
    eventually(lambda: "hang" in ledger.effects(), "the exposure")
    if end == "cancel":
        run.cancel()
    elif end == "failure":
        run.send("go", 1)
    assert finish(run) is (State.CANCELLED if end == "cancel" else State.FAILED)
    assert ledger.effects() == ["open", "hang", "park", "close"]
    assert ("its timeout of 5 s" in run.reason) == (end == "timeout")
    assert {task.attempt for dag in run.view().dags.values() for task in dag.tasks if task.name == "root"} == {1}


def test_all_nodes_go_through_a_set_in_the_same_order(beamline):
    beamline.start("b", ["other"])
    beamline.await_ready("b")
    source = """
import os

@task
def order():
    return list(set(map(str, range(50)))), os.getenv("PYTHONHASHSEED")

@workflow
def main():
    return order(), order.options(queue="other")()
"""
    first, second = beamline.submit(beamline.write("sets.py", HEADER + source)).result()
    assert first == second
    assert first[1] == beamline.environment.get("PYTHONHASHSEED")


def test_a_generator_of_a_failed_caller_cleans_up(beamline, tmp_path):
    ledger = Ledger(tmp_path)
    source = """
def points(folder):
    with locked(folder):
        yield

@task
def root(folder, x):
    remaining = points(folder)
    for _ in remaining:
        decline(folder).result()
"""
    run = beamline.submit(beamline.write("points.py", HEADER + LEAVES + source + FOOTER), {"folder": str(tmp_path)})
    assert (finish(run), ledger.effects()) == (State.FAILED, ["lock", "declined", "unlock"])


@pytest.mark.parametrize("end", ["stop", "cancel"])
def test_a_caller_cleans_up_although_its_pool_passes_no_interruption_on(beamline, tmp_path, end):
    ledger = Ledger(tmp_path)
    source = """
from multiprocessing.pool import ThreadPool

@task
def root(folder, x):
    with locked(folder), ThreadPool(2) as pool:
        pool.map(lambda _: wait_for("never").result(), range(2))
"""
    run = beamline.submit(beamline.write("pool.py", HEADER + LEAVES + source + FOOTER), {"folder": str(tmp_path)})
    eventually(lambda: "never_2" in open_tasks(run), "both waits")
    getattr(run, end)()
    finish(run)
    assert ledger.effects() == ["lock", "unlock"]


def test_a_waiting_caller_cleans_up_although_sigterm_has_not_interrupted_its_wait(beamline, tmp_path):
    ledger = Ledger(tmp_path)
    source = """
import signal

@task(timeout=5)
def root(folder, x):
    signal.siginterrupt(signal.SIGTERM, False)  # As if the signal came just before the wait.
    with locked(folder):
        wait_for("never").result()
"""
    run = beamline.submit(beamline.write("deaf.py", HEADER + LEAVES + source + FOOTER), {"folder": str(tmp_path)})
    assert (finish(run), ledger.effects()) == (State.FAILED, ["lock", "unlock"])


LARGE_RESULTS = """
@task
def expose(folder, effect, *, context):
    write(folder, context, effect)
    return os.urandom(2_000_000)

@task
def save(images, answer):
    return len(images)

@workflow
def scan(folder: str):
    image = expose(folder, "single")
    rows = expose.map([folder], effect="row")
    return save([image, rows], wait_for("ok", after=[image, rows]))

@task(queue="workflow")
def root(folder, x):
    return scan(folder).result()
"""


def test_a_called_workflow_keeps_large_results_of_single_tasks_and_reports_lost_rows(tmp_path):
    ledger = Ledger(tmp_path / "effects")
    with host(tmp_path) as mesh:
        for name in ("owner", "worker"):
            mesh.start(name, QUEUES[name])
            mesh.await_ready(name)
        run = mesh.submit(
            mesh.write("flow.py", HEADER + LEAVES + LARGE_RESULTS + FOOTER), {"folder": str(ledger.folder)}
        )
        eventually(lambda: open_tasks(run) == {"root", "ok", "save"}, "the wait")
        mesh.kill("worker")
        mesh.start("worker", QUEUES["worker"])
        run.send("ok", 1)
        assert finish(run) is State.COMPLETED
        assert sorted(effect for _, effect in ledger.lines()) == ["row", "row", "single"]
        assert [(note.topic, note.detail) for note in run.view().outcome.notes] == [(Topic.RECOMPUTED, "'expose_2'")]
