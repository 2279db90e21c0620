"""Runs that start by the clock, on nodes that are killed around their times: each time has its run, and one only."""

import random
import time
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path

import pytest

from meshflow.client.schedules import Plan
from meshflow.protocol.records import RunRecord, State
from tests.skips import STRESS
from tests.system.real_mesh import RealMesh, eventually, finish

pytestmark = pytest.mark.system

PERIOD_S = 1
NODES = ("a", "b", "c")

NOTED = """
import os
from pathlib import Path
from meshflow import task, workflow

@task
def note(*, context):
    with (Path(os.environ["MESHFLOW_TEST_FOLDER"]) / "ran").open("a") as file:
        file.write(context.workflow_id + "\\n")

@workflow
def noted():
    note()
"""


def executions(mesh: RealMesh) -> list[str]:
    """The run of each execution of the task."""
    path = mesh.work / "ran"
    return path.read_text().split() if path.exists() else []


def runs_of(mesh: RealMesh, plan: Plan) -> list[RunRecord]:
    """The runs that a schedule has, the first first."""
    return [record for record in reversed(mesh.client().runs()) if record.scheduled_by == plan.id]


def times_of(mesh: RealMesh, plan: Plan) -> list[float]:
    """For which times they are."""
    return sorted(record.start_at or 0.0 for record in runs_of(mesh, plan))


def await_time(mesh: RealMesh, offset_s: float) -> None:
    """Sleep until so long after the next time but one, or before it."""
    time.sleep(PERIOD_S - time.time() % PERIOD_S + PERIOD_S + offset_s)


def schedule(mesh: RealMesh, path: Path, missed: str) -> Plan:
    """Run a workflow every second."""
    return mesh.client().schedules.add("* * * * * *", path, missed=missed, timezone="Europe/Berlin")


@STRESS
def test_each_scheduled_time_gets_one_run_despite_kills_and_full_restart(mesh: RealMesh) -> None:
    for name in NODES:
        mesh.start(name)
    mesh.await_ready()
    path = mesh.write("noted.py", NOTED)
    each, latest = schedule(mesh, path, "all"), schedule(mesh, path, "latest")
    path.unlink()  # no run needs it
    rng = random.Random(1)
    for name in NODES:
        await_time(mesh, rng.uniform(-0.2, 0.1))
        mesh.kill(name)
        mesh.start(name)
        mesh.await_ready(name)
    mesh.kill(*NODES)
    stopped_at = time.time()
    time.sleep(4 * PERIOD_S)
    started_at = time.time()
    mesh.start("d")
    mesh.await_ready("d")
    for plan in (each, latest):
        eventually(lambda plan=plan: max(times_of(mesh, plan), default=0.0) > started_at, "the schedule goes on")  # type: ignore[misc]
        mesh.client().schedules.remove(plan.id)
    eventually(lambda: not mesh.client().runs(is_open=True), "all runs end")

    times = times_of(mesh, each)
    assert {after - before for before, after in pairwise(times)} == {PERIOD_S}
    assert len(times) >= 6
    missed = [at for at in times_of(mesh, latest) if stopped_at < at < started_at]
    assert len(missed) <= 1
    assert len(set(times_of(mesh, latest))) == len(times_of(mesh, latest))
    runs = [*runs_of(mesh, each), *runs_of(mesh, latest)]
    assert {record.state for record in runs} == {State.COMPLETED}
    assert set(executions(mesh)) == {record.run for record in runs}


def test_delayed_run_survives_full_restart_and_starts_once(mesh: RealMesh) -> None:
    mesh.start("a")
    mesh.await_ready()
    path = mesh.write("noted.py", NOTED)
    at = datetime.now(UTC) + timedelta(seconds=3)
    run = mesh.client().submit(path, at=at)
    mesh.kill("a")
    time.sleep(max(0.0, at.timestamp() - time.time() - 1.0))
    for name in ("b", "c"):
        mesh.start(name)
    mesh.await_ready("b", "c")
    assert finish(run) is State.COMPLETED
    assert run.record.started_at is not None
    assert run.record.started_at >= at.timestamp()
    assert executions(mesh) == [run.id]
