"""A cancelled call cleans up in its own process, and its run hears if that goes wrong."""

import asyncio
import threading
from pathlib import Path

import pytest

from meshflow import sleep, task, wait_for, workflow
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import State
from tests.system.real_mesh import eventually, finish, local_mesh

pytestmark = pytest.mark.system


def hold_open(folder, cleanup):
    try:
        Path(folder, "open").touch()
        threading.Event().wait()
    finally:
        if cleanup == "fails":
            raise OSError("the shutter is stuck")
        threading.Event().wait(None if cleanup == "hangs" else 0.2)
        Path(folder, "open").unlink()


expose = task(hold_open, name="expose")


@task(name="expose")
async def expose_in_loop(folder, cleanup):
    try:
        Path(folder, "open").touch()
        await asyncio.Event().wait()
    finally:
        raise OSError("the shutter is stuck")


@task(name="expose")
def expose_after_call(folder, cleanup):
    is_open(folder).result()
    hold_open(folder, cleanup)


@task
def cancels(folder, cleanup):
    call = expose(folder, cleanup)
    wait_for("cancel").result()
    call.cancel()


@task
def times_out(folder, cleanup):
    with pytest.raises(TimeoutError):
        expose.options(timeout=2)(folder, cleanup).result()


@task
def is_open(folder):
    return Path(folder, "open").exists()


@pytest.fixture(scope="module")
def client():
    with local_mesh(2) as client:
        yield client


@pytest.mark.parametrize(
    ("caller", "cleanup", "topics"),
    [
        (cancels, "works", []),
        (cancels, "fails", [Topic.FAILED_CLEANUP]),
        (cancels, "hangs", [Topic.KILLED_CLEANUP]),
        (times_out, "fails", [Topic.FAILED_CLEANUP]),
    ],
)
def test_the_caller_ends_after_the_cleanup_and_the_run_reports_its_problem(client, tmp_path, caller, cleanup, topics):
    folder = str(tmp_path)
    run = client.submit(workflow(name="main")(lambda: is_open(folder, after=caller(folder, cleanup))))
    if caller is cancels:
        eventually((tmp_path / "open").exists, "the exposure")
        run.send("cancel", True)
    assert finish(run) is State.COMPLETED, run.reason
    assert run.result() == bool(topics)
    assert [(note.topic, note.detail) for note in run.view().outcome.notes] == [(each, "'expose'") for each in topics]


@pytest.mark.parametrize(
    ("callee", "cleanup", "topic"),
    [
        (expose_in_loop, "fails", Topic.FAILED_CLEANUP),
        (expose_after_call, "fails", Topic.FAILED_CLEANUP),
        (expose_after_call, "hangs", Topic.KILLED_CLEANUP),
    ],
)
def test_the_cleanup_of_a_coroutine_or_a_caller_is_reported_too(client, tmp_path, callee, cleanup, topic):
    @task
    def parent():
        call = callee(str(tmp_path), cleanup)
        wait_for("cancel").result()
        call.cancel()

    run = client.submit(workflow(name="main")(lambda: parent()))
    eventually((tmp_path / "open").exists, "the exposure")
    run.send("cancel", True)
    assert finish(run) is State.COMPLETED, run.reason
    assert (topic, "'expose'") in [(note.topic, note.detail) for note in run.view().outcome.notes]


def test_a_sleep_does_not_queue_behind_the_map_of_its_caller(client, tmp_path):
    @task
    def row(number):
        (tmp_path / str(number)).touch()
        threading.Event().wait(0.1)

    @task
    def gives_up():
        rows = row.map(range(200))
        wait_for("cancel").result()
        sleep(0).result()
        rows.cancel()

    run = client.submit(workflow(name="main")(lambda: gives_up()))
    eventually(lambda: any(tmp_path.iterdir()), "the first row")
    run.send("cancel", True)
    assert finish(run) is State.COMPLETED, run.reason
    assert len([*tmp_path.iterdir()]) < 200


def test_a_stopping_run_explains_the_wait_in_a_cleanup(client):
    @task
    def parent():
        try:
            wait_for("never").result()
        finally:
            wait_for("safe").result()

    def waits():
        return [each.subject for each in run.explain().because if each.code == "waiting_for_value"]

    run = client.submit(workflow(name="main")(lambda: parent()))
    eventually(waits, "the first wait")
    run.stop()
    eventually(lambda: waits() == ["task 'safe'"], "the wait in the clean-up")
    run.send("safe", True)
    assert finish(run) is State.STOPPED
