"""`up --restart` on one host, and real nodes of the release before beside today's. `test_up.py` has other hosts."""

import os
import pty
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from meshflow.protocol.member import Member
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from meshflow.version import BUILD, OLDEST_BUILD
from tests.patience import PATIENCE_S
from tests.system.conftest import MakeMesh
from tests.system.real_mesh import PACKAGE, RealMesh, eventually, finish, is_running, printed
from tests.system.releases import RELEASE_BEFORE, RELEASES, source_of, using

pytestmark = [pytest.mark.system, pytest.mark.unforked]

GATED = """
import os, time
from pathlib import Path
from meshflow import task, workflow

@task
def hold(gate):
    print("holding", flush=True)
    Path("started").touch()
    while not os.path.exists(gate):
        time.sleep(0.02)
    return b"x" * 9 * 2**20

@task
def place(data):
    return [len(data), os.getcwd(), os.environ.get("COLOUR")]

@workflow
def gated(gate: str):
    return place(hold(gate))
"""

WORK = """
from meshflow import Client, task, workflow
from meshflow.tasks import ShellTask

LARGE = 9 * 2**20

@task(queue="left")
def make(number):
    return bytes([number]) * LARGE

@task(queue="right")
def measure(data):
    return data[0], len(data)

@task(queue="right")
def numbers():
    return [1, 2, 3]

@task(queue="left")
def join(sizes, word):
    return [[*map(list, sizes)], word["word"].strip()]

@workflow
def mixed():
    word = ShellTask("word", ["echo $given | tr a-z A-Z"], arg="word", queue="right")(given="shell")
    return join(measure.map(make.map(numbers())), word)

if __name__ == "__main__":
    with Client() as client:
        assert client.submit(mixed).result() == [[[number, LARGE] for number in (1, 2, 3)], "SHELL"]
        for queue in ("left", "right"):
            calls = client.options(queue=queue)
            assert [each.result() for each in calls.map(abs, [-1, -2])] == [1, 2]
            assert calls.submit(len, calls.submit(bytes.upper, b"x" * LARGE)).result() == LARGE
"""


@pytest.fixture(scope="module")
def before(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return source_of(RELEASE_BEFORE, tmp_path_factory.mktemp("before"))


@pytest.fixture
def mesh(make_mesh: MakeMesh) -> Iterator[RealMesh]:
    """Its nodes outlive their commands, so all processes with its folders are ended, however the tests end."""
    made = make_mesh()
    made.write("work.py", WORK)
    made.write("gated.py", GATED)
    for name in ("INVOCATION_ID", "SLURM_JOB_ID"):
        made.environment.pop(name, None)
    command = [sys.executable, "-c", f"import sys, {__name__} as tests; tests.end_at_eof(sys.argv[1])", made.folder]
    with subprocess.Popen(command, cwd=PACKAGE, stdin=subprocess.PIPE, start_new_session=True):
        yield made
    for path in made.folder.glob("state/**/node.log"):
        print(path, path.read_text())


def processes(folder: Path | str) -> list[int]:
    found, mark = [], f"MESHFLOW_STATE_DIR={folder}/state".encode()
    for path in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            found += [int(path.parent.name)] * (mark in path.read_bytes().split(b"\0"))
    return found


def end_at_eof(folder: str) -> None:
    sys.stdin.read()
    for pid in processes(folder):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def start(mesh: RealMesh, *words: str, variables: dict[str, str] | None = None, **more: Any) -> "subprocess.Popen[str]":
    """A command in a process of its own, as from a shell."""
    options = {"cwd": mesh.work, "stdin": subprocess.DEVNULL, "start_new_session": True, "text": True} | more
    return subprocess.Popen([*mesh.command, *words], env=mesh.environment | (variables or {}), **options)


def up(mesh: RealMesh, *words: str, **more: Any) -> None:
    assert start(mesh, "up", "--bind", "127.0.0.1", "--name", "a", *words, **more).wait(PATIENCE_S) == 0


def members(mesh: RealMesh, count: int) -> dict[str, Member]:
    eventually(lambda: len([*mesh.folder.glob("run/*/nodes/*.json")]) == count, "the nodes listen")
    return {each.member.name: each.member for each in mesh.await_nodes(count)}


def submit_gated(mesh: RealMesh, folder: Path) -> RunHandle:
    assert mesh.cli("submit", "gated.py", f"gate={mesh.work}/gate").returncode == 0
    return held_run(mesh, folder)


def held_run(mesh: RealMesh, folder: Path) -> RunHandle:
    eventually((folder / "started").exists, "the task runs")
    return mesh.client().handle(mesh.client().runs(limit=1)[0])


def restart_while_held(mesh: RealMesh) -> "subprocess.Popen[str]":
    restart = start(mesh, "up", "--restart", stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert any("waits for running tasks (1)" in line for line in restart.stderr)
    return restart


@pytest.mark.parametrize("owner", ["old", "new"])
def test_nodes_and_programs_of_the_release_before_work_beside_these(mesh: RealMesh, before: Path, owner: str) -> None:
    managing = {name: ("workflow", "dag") * (name == owner) for name in ("old", "new")}
    with using(mesh, before):
        mesh.start("old", ("left", *managing["old"]))
    mesh.start("new", ("right", *managing["new"]))
    mesh.await_ready()
    assert {name: each.build for name, each in members(mesh, 2).items()} == {"old": OLDEST_BUILD, "new": BUILD}
    for source in (str(before), mesh.environment["PYTHONPATH"]):
        variables = mesh.environment | {"PYTHONPATH": source}
        subprocess.run([mesh.command[0], "work.py"], env=variables, cwd=mesh.work, check=True, timeout=PATIENCE_S)


def test_restart_upgrades_the_release_before_while_a_run_goes_on(mesh: RealMesh, before: Path) -> None:
    (folder := mesh.work / "of the node").mkdir()
    with using(mesh, before):
        up(mesh, "--queues", "workflow,dag")
        by_hand = start(mesh, "node", "--name", "b", "-q", "task", "-s", "3", cwd=folder, variables={"COLOUR": "red"})
        old = members(mesh, 2)
        run = submit_gated(mesh, folder)
    with restart_while_held(mesh) as restart:
        (mesh.work / "gate").touch()
        assert [line.split()[1:4] for line in restart.stdout] == [["restarted", "node", name] for name in "ab"]
    assert (restart.returncode, by_hand.wait(PATIENCE_S)) == (0, 0)
    assert run.result() == [9 * 2**20, str(folder), "red"]
    assert printed(run) == ["holding"]
    for name, new in members(mesh, 2).items():
        assert (new.address, new.queues, new.slots) == (old[name].address, old[name].queues, old[name].slots)
        assert (old[name].build, new.build) == (OLDEST_BUILD, BUILD)
    assert mesh.cli("down").stdout == "here  stopped\n"


def test_restart_leaves_an_outdated_mesh_alone_and_down_and_up_upgrade_it(mesh: RealMesh, tmp_path: Path) -> None:
    with using(mesh, source_of(RELEASES["0.2.0"], tmp_path / "outdated")):
        up(mesh, "--queues", "workflow,dag")
        assert mesh.cli("submit", "simple").returncode == 0
    old = members(mesh, 1)["a"]
    refused = mesh.cli("up", "--restart")
    assert refused.returncode
    assert "stop them all (meshflow stop NODE, or meshflow down)" in refused.stderr
    assert members(mesh, 1)["a"] == old

    assert mesh.cli("down").stdout == "here  stopped\n"
    assert not is_running(old.pid)
    up(mesh, "--queues", "workflow,dag,task")
    assert members(mesh, 1)["a"].build == BUILD
    client = mesh.client()
    assert [finish(client.handle(run)) for run in client.runs()] == [State.COMPLETED]
    assert mesh.cli("down").stdout == "here  stopped\n"


def test_the_only_node_comes_back_also_if_the_command_is_interrupted(mesh: RealMesh) -> None:
    up(mesh)
    old = members(mesh, 1)["a"]
    with start(mesh, "submit", "gated.py", f"gate={mesh.work}/gate", "--wait") as waiter:
        run = held_run(mesh, mesh.work)
        for _ in range(2):  # The second command must not signal the node again, which would end its task.
            with restart_while_held(mesh) as restart:
                restart.kill()
        (mesh.work / "gate").touch()
        assert waiter.wait(PATIENCE_S) == 0
    eventually(lambda: not is_running(old.pid), "the node has ended")
    assert members(mesh, 1)["a"].address == old.address
    assert (finish(run), printed(run)) == (State.COMPLETED, ["holding"])
    assert mesh.cli("down").stdout == "here  stopped\n"


def test_a_crashed_node_is_restarted_until_it_is_told_to_leave(mesh: RealMesh) -> None:
    up(mesh)
    assert mesh.cli("up", "--restart").returncode == 0
    old, [log] = members(mesh, 1)["a"], mesh.folder.glob("state/**/node.log")
    os.kill(old.pid, signal.SIGKILL)
    eventually(lambda: log.read_text().count("waiting for work") == 3, "the node is back")
    new = members(mesh, 1)["a"]
    assert (new.address, new.pid != old.pid) == (old.address, True)
    assert re.search(r"(?m)^\d{4}-\d\d-\d\d \S+ WARNING the node has crashed with signal 9", log.read_text())
    submit_gated(mesh, mesh.work)
    assert mesh.cli("stop", "a").returncode == 0
    os.kill(new.pid, signal.SIGKILL)
    eventually(lambda: not processes(mesh.folder), "no process is left")


def test_a_node_with_a_wrong_configuration_is_not_restarted_again(mesh: RealMesh) -> None:
    up(mesh, "--config", str(settings := mesh.write("own.cfg", "node: {slots: 1}\n")))
    settings.write_text("node: {slots: many}\n")
    os.kill(members(mesh, 1)["a"].pid, signal.SIGKILL)
    eventually(lambda: not processes(mesh.folder), "no process is left")
    assert next(mesh.folder.glob("state/**/node.log")).read_text().count("has crashed") == 1


def test_down_also_ends_a_successor_that_waits(mesh: RealMesh) -> None:
    up(mesh)
    submit_gated(mesh, mesh.work)
    with restart_while_held(mesh) as restart:
        restart.kill()
    assert mesh.cli("down", "--now").stdout == "here  stopped\n"
    eventually(lambda: not processes(mesh.folder), "no process is left")


def test_restart_stops_at_a_successor_that_does_not_start(mesh: RealMesh) -> None:
    settings = mesh.write("own.cfg", "node: {slots: 1}\n")
    nodes = [start(mesh, "node", "--name", "a", "--config", str(settings)), start(mesh, "node", "--name", "b")]
    old = members(mesh, 2)
    settings.write_text("node: {slots: many}\n")
    early = mesh.cli("up", "--restart")
    assert (early.returncode, members(mesh, 2)["a"].id) == (1, old["a"].id)
    assert "node a: its successor has not started: " in early.stderr
    assert early.stderr.endswith("it goes on as it was; untouched: b\n")

    settings.write_text("node: {gpus: 99}\n")
    late = mesh.cli("up", "--restart")
    assert (late.returncode, nodes[0].wait(PATIENCE_S), [*members(mesh, 1)]) == (1, 0, ["b"])
    assert f"start it there: cd {mesh.work} && " in late.stderr
    nodes[1].kill()
    nodes[1].wait()


def test_nodes_that_cannot_be_brought_back_stay(mesh: RealMesh) -> None:
    own, terminal = pty.openpty()
    mesh.start("child")
    nodes = [
        start(mesh, "node", "--name", "service", variables={"INVOCATION_ID": "1"}),
        start(mesh, "node", "--name", "job", variables={"PBS_JOBID": "1"}),
        start(mesh, "node", "--name", "guest", "--lifetime", "1h"),
    ]
    shown = ["setsid", "--ctty", *mesh.command, "node", "--name", "terminal"]
    nodes.append(subprocess.Popen(shown, env=mesh.environment, cwd=mesh.work, stdin=terminal))
    old = members(mesh, 5)
    done = mesh.cli("up", "--restart")
    advice = {line.split()[2]: line for line in done.stderr.splitlines()}
    expected = {"child": "program", "service": "systemctl", "job": "batch job", "guest": "itself", "terminal": "Ctrl-C"}
    assert all(word in advice[name] for name, word in expected.items()), advice
    assert (done.returncode, done.stderr.endswith("no node was restarted\n")) == (1, True)
    assert [each.id for each in members(mesh, 5).values()] == [each.id for each in old.values()]
    assert mesh.cli("up", "--restart", "--slots", "2").returncode == 2
    for node in nodes:
        node.kill()
        node.wait()
    os.close(own)
    os.close(terminal)
