"""Runs that go on after a failure, and submissions that are safe to repeat, on a mesh of real processes."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshflow import task, workflow
from meshflow.errors import UsageError
from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh, finish

pytestmark = pytest.mark.system

SUB_DAGS = """
from meshflow.models import Dag
from meshflow.tasks import PythonTask

def start(data, store, signal, context):
    for name in ("bad", "good"):
        signal.start_dag(name)

def join(data, store, signal, context):
    signal.join_dags()

def fail(*_):
    raise ValueError("damaged")

def wait_for_bad(data, store, signal, context):
    try:
        signal.join_dags(["bad:1"])
    except Exception as problem:
        print(problem)

def nothing(*_):
    pass

main, bad, good = Dag("main"), Dag("bad", autostart=False), Dag("good", autostart=False)
joining = PythonTask("join", join)
main.define({PythonTask("start", start): joining, joining: PythonTask("report", nothing)})
bad.define({PythonTask("fail", fail): None})
good.define({PythonTask("wait", wait_for_bad): PythonTask("later", nothing)})
"""


@pytest.fixture(scope="module")
def mesh(calm_pair: RealMesh) -> RealMesh:
    return calm_pair


@task
def read(path: str) -> int:
    return int(Path(path).read_text())


@task
def double(number: int) -> int:
    return 2 * number


@task
def total(numbers: list[int]) -> int:
    return sum(numbers)


@task(always=True, retries=1)
def clean_up(result, busy: Path, *, signal):
    if not busy.exists():
        busy.touch()
        raise OSError("busy")
    return result, signal.is_stopped


@workflow
def survey(folder: str, skip_failed: bool = False):
    paths = [f"{folder}/{name}" for name in "abc"]
    return total(double.map(read.options(skip_failed=skip_failed).map(paths)))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, text in zip("abc", ("1", "damaged", "3"), strict=True):
        (tmp_path / name).write_text(text)
    return tmp_path


def test_keep_going_finishes_the_other_rows_and_retry_does_the_rest(mesh, folder):
    run = mesh.client().submit(survey, {"folder": str(folder)}, keep_going=True)
    assert finish(run) is State.FAILED
    assert (run.result("double[0]"), run.result("double[2]")) == (2, 6)
    assert "'read[1]' failed" in run.reason
    (folder / "b").write_text("2")
    assert [each.task for each in run.plan_retry(same_code=True).again] == ["total", "read[1]", "double[1]"]
    again = run.retry(same_code=True)
    assert (again.result(), again.record.keep_going) == (12, True)


def test_merge_of_succeeded_rows_is_made_again_by_retry(mesh, folder):
    run = mesh.client().submit(survey, {"folder": str(folder), "skip_failed": True})
    assert finish(run) is State.FAILED
    assert run.result("total") == 8
    assert "went on without them: total" in run.reason
    (folder / "b").write_text("2")
    assert run.retry(same_code=True).result() == 12


def test_cleanup_runs_after_a_failure_with_its_retries(mesh, folder):
    @workflow
    def cleaned():
        clean_up(double(read(str(folder / "b"))), folder / "busy")

    run = mesh.client().submit(cleaned)
    assert finish(run) is State.FAILED
    assert run.result("clean_up") == (None, False)
    (folder / "b").write_text("2")
    assert run.retry(same_code=True).result() == (4, False)


def test_failed_sub_dag_stops_only_the_tasks_that_wait_for_it(mesh, tmp_path):
    (tmp_path / "parts.py").write_text(SUB_DAGS)
    run = mesh.client().submit(tmp_path / "parts.py", keep_going=True)
    assert finish(run) is State.FAILED
    states = {each.name: each.state.value for each in run.view().tasks}
    assert [states[name] for name in ("later", "join", "report")] == ["completed", "failed", "stopped"]
    assert "damaged" in run.reason


def test_submissions_with_one_id_give_one_run(mesh, folder):
    client, arguments = mesh.client(), {"folder": str(folder), "skip_failed": True}
    with ThreadPoolExecutor(3) as threads:
        runs = [*threads.map(lambda _: client.submit(survey, arguments, id="scan 42"), range(3))]
    finish(runs[0])
    assert {each.id for each in runs} == {client.submit(survey, arguments, id="scan 42").id, client.run("scan 42").id}
    assert {each.attempt for each in runs[0].view().tasks if each.name == "read[0]"} == {1}
    with pytest.raises(UsageError, match="with skip_failed=True"):
        client.submit(survey, {**arguments, "skip_failed": False}, id="scan 42")


def test_id_is_refused_if_a_relative_path_means_another_folder(mesh, tmp_path, monkeypatch):
    @workflow
    def shown(path: Path):
        task(name="show")(lambda path: None)(path)

    def submit_in(folder):
        folder.mkdir(exist_ok=True)
        monkeypatch.chdir(folder)
        return mesh.client().submit(shown, {"path": "raw"}, id="relative")

    finish(first := submit_in(tmp_path / "monday"))
    assert submit_in(tmp_path / "monday").id == first.id
    with pytest.raises(UsageError, match=r"whose relative paths start at .*monday"):
        submit_in(tmp_path / "tuesday")


def test_command_says_that_an_id_has_its_run_already(mesh):
    first, second = (mesh.cli("submit", "simple", "--id", "once", "--keep-going") for _ in range(2))
    assert first.stdout == second.stdout
    assert ["nothing was started" in each.stderr for each in (first, second)] == [False, True]
