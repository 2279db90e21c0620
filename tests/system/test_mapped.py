"""Tasks that are mapped over lists which only the run knows, on a mesh of real processes."""

import time
from contextlib import closing
from pathlib import Path

import pytest

from meshflow import task, workflow
from meshflow.config.config import Config
from meshflow.core.pools import demand_of
from meshflow.errors import StopTask
from meshflow.models import Action, TaskContext
from meshflow.protocol.client_messages import AskStatus, NodeStatus
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.records import State
from meshflow.session.connection.connect import open_mesh
from tests.skips import STRESS
from tests.system.real_mesh import RealMesh, eventually, finish, printed, words

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def mesh(calm_pair: RealMesh) -> RealMesh:
    return calm_pair


@task
def give(value: object) -> object:
    return value


@task
def numbers(count: int) -> list[int]:
    return list(range(count))


@task(retries=1)
def double(number: int, more: int = 0) -> int:
    return 2 * number + more


@task
def total(values: list[int]) -> int:
    return sum(values)


def test_pools_are_told_the_length_of_a_returned_list(mesh: RealMesh) -> None:
    @workflow
    def unserved() -> None:
        double.options(queue="pool").map(numbers(give(12)))

    def demand() -> int:
        answers = link.ask_each(nodes, lambda _, number: AskStatus(number, with_demand=True))
        return demand_of([each for each in answers.values() if isinstance(each, NodeStatus)])["pool", NO_NEEDS]

    run, config = mesh.client().submit(unserved), Config()
    config.load_from_dict({})
    nodes = [each.member for each in mesh.client().nodes()]
    with closing(open_mesh(config.settings, environ=mesh.environment)) as link:
        eventually(lambda: demand() == 12, "all rows count")
    run.cancel()
    finish(run)


def test_results_keep_order_across_chained_maps(mesh: RealMesh) -> None:
    @workflow
    def chained(count: int) -> None:
        listed = numbers(count)
        doubled = double.map(listed, more=give(1))
        total(double.map(doubled, listed))
        total(double.map([]))

    run = mesh.client().submit(chained, {"count": 20})
    assert finish(run) is State.COMPLETED, run.reason
    assert run.result("double") == [2 * number + 1 for number in range(20)]
    assert run.result("double_2[3]") == 2 * 7 + 3
    assert (run.result("total"), run.result("total_2"), run.result("double_3")) == (990, 0, [])
    view = run.view()
    assert [each.state for each in view.tasks if each.name.startswith("double[")] == [State.COMPLETED] * 20
    assert view.tasks[1].reason == "20 rows"
    told = mesh.cli("status", run.id)
    assert "double_2[19]" in told.stdout
    assert run.record.total == run.record.done == 45


def test_map_of_thousands_of_instances_completes(mesh: RealMesh) -> None:
    @workflow
    def wide(count: int) -> None:
        total(double.map(numbers(count)))

    run = mesh.client().submit(wide, {"count": 5000})
    assert finish(run) is State.COMPLETED, run.reason
    assert run.result("total") == 5000 * 4999


def test_large_rows_and_large_results_go_through_the_store(mesh: RealMesh) -> None:
    @workflow
    def large() -> None:
        give.map(give([bytes([number]) * 300_000 for number in range(20)]))

    run = mesh.client().submit(large, keep_data=True)
    assert finish(run) is State.COMPLETED, run.reason
    assert [(value[0], len(value)) for value in run.result("give_2")] == [(number, 300_000) for number in range(20)]


def test_mapping_over_non_list_fails_with_reason(mesh: RealMesh) -> None:
    @workflow
    def wrong() -> None:
        double.map(give(5))

    run = mesh.client().submit(wrong)
    assert finish(run) is State.FAILED
    assert "argument 1 of double.map() is int 5, which is no list" in run.reason
    assert words(run, "double") == ["failed"], "to try it again would change nothing"


def test_instances_retry_stop_and_branch_like_other_tasks(mesh: RealMesh, tmp_path: Path) -> None:
    @task(retries=1)
    def tried(number: int, path: str, *, context: TaskContext) -> object:
        print(context.task_name)
        flag = Path(path, context.task_name)
        if number == 0 and not flag.exists():
            flag.touch()
            raise OSError("not yet")
        if number == 1:
            raise StopTask(skip_successors=False)
        return Action.of(number, limit=["give"] if number == 2 else [])

    @workflow
    def trying(path: str) -> None:
        tries = tried.map([0, 1, 2], path=path)
        give(tries)
        give.options(name="other")(tries)

    run = mesh.client().submit(trying, {"path": str(tmp_path)})
    assert finish(run) is State.COMPLETED, run.reason
    assert words(run, "tried[0]") == ["failed", "succeeded"]
    assert words(run, "tried[1]") == ["stopped"]
    assert run.result("give") == [0, None, 2]
    assert printed(run, "tried[0]") == ["tried[0]", "tried[0]"]
    assert words(run, "other") == ["succeeded"], "the one that was stopped chose nothing, so all may run"


def test_an_instance_that_fails_fails_the_run(mesh: RealMesh) -> None:
    @task
    def divide(number: int) -> float:
        return 1 / number

    @workflow
    def failing() -> None:
        total(divide.map([1, 2, 0, 4]))  # type: ignore[arg-type, unused-ignore]

    run = mesh.client().submit(failing)
    assert finish(run) is State.FAILED
    assert "task 'divide[2]' failed: ZeroDivisionError" in run.reason
    assert words(run, "total") == ["stopped"]


def test_a_run_is_cancelled_in_the_middle_of_a_map(mesh: RealMesh) -> None:
    @task(timeout=600)
    def sleep(seconds: float) -> None:
        time.sleep(seconds)

    @workflow
    def sleeping() -> None:
        sleep.map([300.0] * 50)

    run = mesh.client().submit(sleeping)
    eventually(lambda: [each for each in run.view().tasks if each.name == "sleep[0]" and each.node], "it is started")
    run.cancel("enough")
    assert finish(run) is State.CANCELLED
    assert {each.state for each in run.view().tasks} <= {State.COMPLETED, State.CANCELLED}


COUNTED = """
import os, time
from pathlib import Path
from meshflow import task, workflow

@task
def numbers():
    return list(range(12))

@task(AT_MOST)
def work(number, folder):
    with open(f"{folder}/ran", "a") as file:
        file.write(f"{number}\\n")
    while number >= 3 and not os.path.exists(f"{folder}/gate"):
        time.sleep(0.01)
    return number

@task
def total(values):
    return values

@workflow
def counted(folder: str):
    total(work.map(numbers(), folder=folder))
"""


@pytest.mark.parametrize("options", ["", "at_most_once=True"])
@STRESS
def test_another_node_takes_over_in_the_middle_of_a_map(tmp_path: Path, options: str) -> None:
    """The instances that run are adopted under the same names, and the others follow."""
    mesh = RealMesh(tmp_path / "mesh")
    try:
        mesh.start("driver1", ("workflow", "dag"), 1)
        mesh.start("driver2", ("workflow", "dag"), 1)
        mesh.start("worker", ("task",), 2)
        mesh.await_ready()
        mesh.await_nodes(3)
        run = mesh.submit(mesh.write("counted.py", COUNTED.replace("AT_MOST", options)), {"folder": str(tmp_path)})
        ran = tmp_path / "ran"
        eventually(lambda: ran.exists() and len(ran.read_text().split()) >= 5, "two instances wait at the gate")
        mesh.kill(owner := mesh.owner(run))
        eventually(lambda: mesh.owner(run) not in (owner, ""), "another node drives the run")
        (tmp_path / "gate").touch()
        assert finish(run) is State.COMPLETED, run.reason
        assert run.result("total") == list(range(12))
        if options:
            assert sorted(map(int, ran.read_text().split())) == list(range(12))
    finally:
        mesh.close()
        print(mesh.logs())
