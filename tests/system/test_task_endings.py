"""`retry_on`, the time for clean-up code, and the note about excluded tasks."""

from pathlib import Path

import pytest

from meshflow import Action, Client, ShellTask, State, task, workflow
from meshflow.errors import UsageError
from tests.system.real_mesh import PATIENCE_S, RealMesh, eventually, finish, printed

pytestmark = pytest.mark.system


@pytest.mark.parametrize("retry_on", [LookupError, lambda error: error.args[0] == "busy"], ids=["class", "function"])
def test_only_the_chosen_errors_are_retried(client: Client, tmp_path: Path, retry_on: object) -> None:
    def fail(name):
        with open(tmp_path / name, "a") as file:
            file.write("x")
            raise KeyError("busy") if file.tell() < 3 else ValueError()  # The function raises for this error.

    @workflow(retries=5, retry_on=retry_on)
    def failing():
        task(fail)("task")
        task(fail).map(["instance"])
        ShellTask("step", f"printf xxx >> {tmp_path}/step; false")()

    assert finish(client.submit(failing, keep_going=True)) is State.FAILED
    assert type(client.options(retries=5, retry_on=retry_on).submit(fail, "call").exception(PATIENCE_S)) is ValueError
    finish(client.map_durable(fail, ["durable"], retries=5, retry_on=retry_on))
    names = "task", "instance", "step", "call", "durable"
    assert {name: (tmp_path / name).read_text() for name in names} == dict.fromkeys(names, "xxx")


@pytest.mark.parametrize("retry_on", ["KeyError", KeyError(), int, [KeyError, 3]])
def test_other_values_of_retry_on_are_refused(retry_on: object) -> None:
    with pytest.raises(UsageError, match="must be a class of exceptions"):
        task(retry_on=retry_on)(print)


def test_a_run_names_the_excluded_tasks_that_have_run(client: Client) -> None:
    judge = task(name="judge")(lambda limit: Action.of(0, limit=limit))

    def branch(name):
        return task(name=name)(lambda *_: None)

    @workflow
    def branches():
        verdict, path = judge(["keep"]), branch("locate")()
        branch("keep")(verdict, path), branch("delete")(verdict, path), branch("skipped")(verdict)
        verdicts = judge.map([["all", "some"], ["all"]])
        branch("all").map(verdicts), branch("some").map(verdicts)

    finish(run := client.submit(branches))
    assert "excluded them: 'delete' after 'judge' and 'some' after 'judge_2';" in run.notes[0]


PARK = """
import time
from meshflow import ShellTask, task, workflow

@task
def move():
    try:
        print("moving")
        time.sleep(600)
    finally:
        time.sleep(3.5)
        print("parked")

@workflow
def park():
    move()
    trap = "trap 'trap \\"\\" TERM; sleep 3.5; touch MARKER' TERM"
    ShellTask("shell", trap + "; echo moving; sleep 600 & wait")()
"""


def test_clean_up_code_gets_the_time_of_the_setting(mesh: RealMesh) -> None:
    mesh.start("a", ("workflow", "dag", "task"), 2, "--config", str(mesh.write("own.cfg", "node: {cleanup_s: 1min}")))
    mesh.await_ready()
    run = mesh.submit(mesh.write("park.py", PARK.replace("MARKER", str(mesh.work / "parked"))))
    eventually(lambda: len(printed(run)) == 2, "both tasks run")
    assert (run.cancel(), finish(run)) == (True, State.CANCELLED)
    assert ("parked" in printed(run), (mesh.work / "parked").exists()) == (True, True)
