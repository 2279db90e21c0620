"""The work that an earlier version has stored runs on today's node.

A program of that version stores one of everything, with all kinds of task that it has. What waits on the queue `later`
cannot start before the upgrade, because only today's node serves this queue.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.client.client import Client
from meshflow.ids import RunId, flow_run_id
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.containers.conftest import put_stand_in
from tests.patience import PATIENCE_S
from tests.skips import LONG
from tests.stored_workflows import write_workflows
from tests.system.real_mesh import DEFAULT_QUEUES, RealMesh, eventually, finish, printed
from tests.system.releases import marks_of, source_of, using

pytestmark = pytest.mark.system

RELEASES = {"0cdfa20": 1, "ea6b5d2": 1, "dbb4b7f": 6, "3b33ad4": 12, "06127d3": 18}
"""The format of the store, by commit. Each release is added here."""

BETWEEN = {
    **{"13a7ab9": 2, "b5a78e1": 3, "3fb4115": 4, "7b5a9cf": 5, "8e60916": 7},
    **{"b45024b": 8, "ff30289": 9, "045792b": 10, "a7dc726": 11, "f63eecc": 13, "330eff2": 14, "820bde6": 15},
    **{"1f01af7": 16, "eb782e0": 17, "53bc621": 18, "611d009": 19, "fc3ec3f": 20, "d80310b": 21, "d521f40": 22},
    "f64c3d1": 23,
    "23629a6": 24,
    "4f9ae9e": 25,
    "2d16d23": 26,
    "ebe6f5c": 27,
    "6f2c498": 28,
    "954621e": 29,
    "8ff9a00": 30,
    "2bdc187": 31,
    "8410b5e": 32,
    "1c0b959": 33,
    "d7c1755": 34,
}

STORE_ALL = """
if __name__ == "__main__":
    import cloudpickle, json, time
    from datetime import datetime, timedelta
    from meshflow import Client
    from meshflow.flows import Flow, FlowOfFlows, MappedParameter

    if FORMAT == 1:  # The first release did not send the modules of a program.
        cloudpickle.register_pickle_by_value(detector)
    with Client() as client:
        if FORMAT >= 18:
            client.limits.set("archive", 9, rate="50/s")
        word = MappedParameter("sums", "lamp", attribute_index=("word",))
        flows = [Flow("sums"), Flow("letters", mapped_parameters={"word": word}), Flow("plain")]
        FlowOfFlows("survey", flows).register(client=client)
        Flow("letters").register(client=client)
        stored = {
            "ended": client.submit("plain.py"),
            "failed": client.submit("sums.py", {"scan": 1}),
            "open": client.submit("kinds.py"),
            "delayed": client.submit("plain.py", at=datetime.now() + timedelta(seconds=2), queue="later"),
            "calls": client.map_durable(lambda x: -x, [1, 2], queue="later"),
        }
        for name, what, arguments in [
            ("script", "sums.py", {"scan": 2}),
            ("function", sums, {"scan": 3}),
            ("flow", "letters@1", {"word": "beam"}),
            ("flows", "survey@1", {"sums-scan": 4}),
        ]:
            stored[name] = client.schedules.add("* * * * * *", what, arguments, queue="later", overlaps=False)
            client.schedules.pause(stored[name].id)
        for name, what in [("scripts", "sums.py"), ("functions", sums)] if FORMAT >= 5 else []:
            (TOP / name).mkdir()
            stored[name] = client.schedules.watch(TOP / name / "$scan", what, queue="later", quiet_for=0)
        stored["ended"].wait()
        stored["failed"].wait()
        while not (TOP / "waiting").exists() and not stored["open"].reason:
            time.sleep(0.1)
        print(json.dumps({name: each.id for name, each in stored.items()}))
"""

SCHEDULE_AND_WATCH = """
import json
from meshflow import Client

with Client() as client:
    plan = client.schedules.add("* * * * * *", "double.py", {"scan": 1}, queue="later")
    client.schedules.pause(plan.id)
    watch = client.schedules.watch("raw/$scan", "double.py", queue="later", quiet_for=0)
    print(json.dumps({"schedule": plan.id, "watch": watch.id}))
"""

RUN_EACH_ONCE = """
import sys, time
from meshflow import Client

with Client() as client:
    for schedule in sys.argv[1:]:
        client.schedules.resume(schedule)
        while not any(each.scheduled_by == schedule for each in client.runs()):
            time.sleep(0.05)
        client.schedules.pause(schedule)
    while client.runs(is_open=True):
        time.sleep(0.05)
"""

DOUBLE = """
from meshflow import task, workflow

@workflow
def double(scan: int):
    return task(lambda x: 2 * x, name="twice")(scan)
"""


def store_with(mesh: RealMesh, commit: str, program: Path) -> dict[str, RunId]:
    """Run a program beside a node, both of that commit, and kill the node. Returns the ids that the program prints."""
    with using(mesh, source_of(commit, mesh.folder / commit)):
        mesh.start("a")
        mesh.await_ready()
        ids = subprocess.check_output(
            [sys.executable, program], env=mesh.environment, cwd=mesh.work, timeout=PATIENCE_S
        )
    mesh.kill("a")
    return dict(json.loads(ids))


def start_with_all_queues(mesh: RealMesh) -> None:
    mesh.start("a", [*DEFAULT_QUEUES, "later"])
    mesh.await_ready()


def runs_of(client: Client, schedule: RunId) -> list[RunHandle]:
    """Those of a schedule or watch, the newest first."""
    return [client.run(each.run) for each in client.runs() if each.scheduled_by == schedule]


def await_run(client: Client, schedule: RunId) -> RunHandle:
    """Resume a schedule or watch until it has a run."""
    client.schedules.resume(schedule)
    run = eventually(lambda: runs_of(client, schedule), "the schedule has a run")[0]
    client.schedules.pause(schedule)
    return run


def completed(run: RunHandle) -> RunHandle:
    assert finish(run) is State.COMPLETED, "\n".join([run.reason, *(line.text for line in run.logs())])
    return run


def check_sums(run: RunHandle, scan: int, format: int) -> None:
    lines = {f"sum {6 * scan}": 1, "files A B": 5, "joined a 7": 11, "called 2 on": 17}
    assert {*printed(completed(run))} == {line for line, since in lines.items() if format >= since}


# If a failure stopped a caller, earlier formats stored this false note, which a retry repeats.
@pytest.mark.filterwarnings("ignore:A task may have cleaned up in its own code, at line .* of (dataclasses|reprlib).py")
@pytest.mark.parametrize(
    ("commit", "format"),
    [
        *(pytest.param(commit, format, marks=marks_of(commit)) for commit, format in RELEASES.items()),
        *(pytest.param(commit, format, marks=[LONG, *marks_of(commit)]) for commit, format in BETWEEN.items()),
    ],
)
def test_all_stored_work_runs(mesh: RealMesh, commit: str, format: int) -> None:
    pytest.importorskip("nbclient")
    (programs := mesh.folder / "bin").mkdir()
    put_stand_in(programs, "podman")
    (records := mesh.folder / "containers").mkdir()
    mesh.environment |= {"PATH": f"{programs}:{os.environ['PATH']}", "STAND_IN_RECORDS": str(records)}
    write_workflows(mesh.work, format)
    stored = store_with(mesh, commit, mesh.write("program.py", (mesh.work / "sums.py").read_text() + STORE_ALL))
    for script in mesh.work.glob("*.py"):
        script.unlink()
    mesh.write("lamp", "on")
    start_with_all_queues(mesh)
    client = mesh.client()

    assert {*printed(completed(client.run(stored["open"])))} >= {
        *("bash 3", "chunk a_1 a_2", "chunk b_1", "own 5", "file made True"),
        "values 9 made-9 box-9 10",
    }
    for name in ("ended", "delayed"):
        assert printed(completed(client.run(stored[name]))) == ["plain"]
    assert client.run(stored["calls"]).results(PATIENCE_S) == [-1, -2]
    failed = client.run(stored["failed"])
    assert "FileNotFoundError" in failed.reason
    check_sums(failed.retry(same_code=True), 1, format)

    check_sums(await_run(client, stored["script"]), 2, format)
    check_sums(await_run(client, stored["function"]), 3, format)
    assert printed(completed(await_run(client, stored["flow"]))) == ["beam has 4 letters"]
    for scan, survey in enumerate([await_run(client, stored["flows"]), client.submit("survey", {"sums-scan": 5})], 4):
        completed(survey)
        sums, letters, plain = (client.run(flow_run_id(survey.id, name)) for name in ("sums", "letters", "plain"))
        check_sums(sums, scan, format)
        assert printed(letters) + printed(plain) == ["on has 2 letters", "plain"]
    for scan, watch in enumerate(("scripts", "functions") if format >= 5 else (), 6):
        mesh.write(f"{watch}/{scan}", "")
        check_sums(await_run(client, stored[watch]), scan, format)


def test_runs_that_0_3_0_could_not_load_can_be_retried(mesh: RealMesh) -> None:
    (mesh.work / "raw").mkdir()
    mesh.write("double.py", DOUBLE)
    stored = store_with(mesh, "dbb4b7f", mesh.write("program.py", SCHEDULE_AND_WATCH))
    with using(mesh, source_of("3b33ad4", mesh.folder / "3b33ad4")):
        start_with_all_queues(mesh)
        mesh.write("raw/2", "")
        program = [sys.executable, "-c", RUN_EACH_ONCE, *stored.values()]  # Today's client refuses that node.
        subprocess.run(program, env=mesh.environment, cwd=mesh.work, timeout=PATIENCE_S, check=True)
    mesh.stop("a")
    start_with_all_queues(mesh)
    client = mesh.client()

    for scan, schedule in enumerate(stored.values(), 1):
        failed = runs_of(client, schedule)[0]
        assert "Snapshot' object has no attribute 'foreign'" in failed.reason
        for options in ([], ["--same-code"]):
            retried = mesh.cli("retry", failed.id, *options)
            assert retried.returncode == 0, retried.stderr
            assert completed(again := client.run(retried.stdout.strip())).result() == 2 * scan
    (row,) = [line for line in mesh.cli("schedule", "list").stdout.splitlines() if line.startswith(stored["watch"])]
    assert row.split()[-2:] == [again.id, "completed"]

    mesh.write("raw/3", "")
    client.schedules.resume(stored["watch"])
    (new,) = eventually(lambda: runs_of(client, stored["watch"])[:-1], "only the new file gets a run")
    assert completed(new).result() == 6
