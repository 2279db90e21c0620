"""Results that outlive their run, on a mesh of real processes."""

import asyncio
import sys
from pathlib import Path

import pytest

from meshflow import AsyncClient, Executor
from meshflow.protocol.catalog import GENERATIONS
from meshflow.protocol.records import State
from meshflow.session.runs.handle import RunHandle
from tests.system.real_mesh import RealMesh, events, finish, printed, words

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def mesh(calm_pair: RealMesh) -> RealMesh:
    return calm_pair


def cached(run: RunHandle) -> list[str]:
    """The tasks that were not run."""
    return sorted(each.name for each in run.view().tasks if each.reason.startswith("cached: "))


def note(folder: str, text: object) -> None:
    with Path(folder, "ran").open("a") as file:
        file.write(f"{text}\n")


def noted(folder: Path) -> list[str]:
    return (folder / "ran").read_text().split()


def submit(mesh: RealMesh, path: str) -> RunHandle:
    run = mesh.submit(path, {}, keep_data=True)
    assert finish(run) is State.COMPLETED, run.reason
    return run


FLOW = """
import numpy
from meshflow import task, workflow
from meshflow.models import Action

class Field:
    def __init__(self, number):
        self.number = number

@task(cache=True)
def field(number):
    return Field(number)

@task(cache=True, retries=1)
def image(field):
    print("taking", field.number)
    return numpy.full(100_000, field.number)

@task(cache=True)
def judge(images):
    return Action.of(sum(int(each[0]) for each in images), limit=["high"])

@task
def high(value):
    print("high", value)

@task
def low(value):
    print("low", value)

@workflow
def survey():
    value = judge([image(field(number)) for number in range(3)])
    high(value), low(value)
"""


def test_second_run_reuses_cached_results_large_values_and_actions(mesh: RealMesh) -> None:
    pytest.importorskip("numpy")
    path = str(mesh.write("survey.py", FLOW))
    first, second = submit(mesh, path), submit(mesh, path)
    assert cached(first) == []
    assert sorted(printed(first)) == ["high 3", "taking 0", "taking 1", "taking 2"]
    assert cached(second) == ["field", "field_2", "field_3", "image", "image_2", "image_3", "judge"]
    assert printed(second) == ["high 3"]
    assert words(second, "low") == ["skipped"]
    assert second.result("image_2").tolist() == [1] * 100_000
    told = mesh.cli("status", second.id)
    assert f"cached: from run {first.id}" in told.stdout
    assert [each.reason for each in events(second) if each.name == "judge" and each.word == "succeeded"] == [
        f"cached: from run {first.id}"
    ]


PLAIN = """
from meshflow.models import Dag, Option, Parameters
from meshflow.tasks import BashTask, PythonTask

parameters = Parameters([Option("folder", type=str)])

def note(text):
    print(text)

def ask(data, store, signal, context):
    note("ask")
    data["folder"] = store.get("folder")

def work(data, store, signal, context):
    note("work")
    data["x"] = 1

def fail(data, store, signal, context):
    note("fail")
    raise OSError("not now")

asking = PythonTask("ask", ask, cache=True)
working = PythonTask("work", work, cache=True)
echoing = BashTask("echo", "echo hello", cache=True)
failing = PythonTask("fail", fail, cache=True)
d = Dag("main")
d.define({working: echoing, echoing: asking, asking: failing})
"""


def test_plain_and_store_reading_tasks_are_cached_but_failures_are_not(mesh: RealMesh) -> None:
    path = mesh.write("plain.py", PLAIN)
    for folder in ("here", "there"):  # In turn, because the cache keeps the result that is saved last.
        last = mesh.submit(path, {"folder": folder}, keep_data=True)
        assert finish(last) is State.FAILED
    again = mesh.submit(path, {"folder": "there"})
    assert finish(again) is State.FAILED
    assert cached(again) == ["ask", "echo", "work"]
    assert printed(again) == ["fail"]
    assert last.result("ask")["folder"] == "there"


def test_cached_calls_are_reused_by_next_client(mesh: RealMesh, tmp_path: Path) -> None:
    def add(left: int, right: int = 0) -> int:
        note(str(tmp_path), left)
        return left + right

    for expected in ([False] * 4, [True] * 4):
        with mesh.connect() as client:
            futures = client.options(cache=True).map(add, [1, 2, 3], [10, 20, 30])
            futures.append(client.options(cache=True).submit(add, 4, right=5))
            assert client.gather(futures) == [11, 22, 33, 9]
            assert [future.is_cached for future in futures] == expected
    assert sorted(noted(tmp_path)) == ["1", "2", "3", "4"]


def test_cached_call_reruns_if_its_file_or_working_directory_differs(
    mesh: RealMesh, tmp_path: Path, monkeypatch
) -> None:
    def read(name: str) -> str:
        return Path(name).read_text()

    def called(folder: str, text: str) -> tuple[str, str, bool]:
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / "gain").write_text(text)
        monkeypatch.chdir(tmp_path / folder)
        with mesh.connect() as client:
            future = client.options(cache=True).submit(read, "gain")
            place = client.options(cache=True).submit(lambda: Path.cwd().name)
            return future.result(), place.result(), future.is_cached

    assert [called(*each) for each in ("a1", "a1", "a2", "b3")] == [
        *(("1", "a", False), ("1", "a", True), ("2", "a", False), ("3", "b", False))
    ]


def test_client_async_client_and_executor_share_cache(mesh: RealMesh, tmp_path: Path) -> None:
    def add(left: int, right: int) -> int:
        note(str(tmp_path), left)
        return left + right

    async def calls() -> list[bool]:
        async with AsyncClient(client=mesh.client()) as client:
            cached = client.options(cache=True)
            futures = [*await cached.map(add, [1, 2], [10, 20]), cached.submit(add, 3, 30)]
            assert await client.gather(futures) == [11, 22, 33]
            return [future.is_cached for future in futures]

    assert asyncio.run(calls()) == [False] * 3
    assert asyncio.run(calls()) == [True] * 3
    with Executor(client=mesh.client(), cache=True) as executor:
        assert list(executor.map(add, [1, 2, 3, 4], [10, 20, 30, 40])) == [11, 22, 33, 44]
        assert executor.submit(add, 2, 20).result() == 22
    assert sorted(noted(tmp_path)) == ["1", "2", "3", "4"]


def test_cache_key_depends_on_initializer_not_executor_instance(mesh: RealMesh, tmp_path: Path) -> None:
    def limit(number: int) -> int:
        note(str(tmp_path), number)
        return number * sys.getrecursionlimit()

    for size in (2000, 3000, 2000):
        with Executor(
            client=mesh.client(), cache=True, initializer=sys.setrecursionlimit, initargs=(size,)
        ) as executor:
            assert list(executor.map(limit, [5])) == [5 * size]
    assert noted(tmp_path) == ["5", "5"]


def test_cache_is_hidden_from_status_and_cleared_by_gc(mesh: RealMesh) -> None:
    pytest.importorskip("numpy")
    path = str(mesh.write("survey.py", FLOW.replace("OFFSET", "7")))
    submit(mesh, path)
    generations = mesh.client().ask(GENERATIONS.all())
    assert isinstance(generations, tuple)
    assert len(generations) == 1
    assert "cac4e" not in mesh.cli("status").stdout
    told = mesh.cli("gc", "--cache")
    assert told.stdout.startswith("removed 0 runs: ")
    assert not told.stdout.startswith("removed 0 runs: 0 rows")
    assert cached(submit(mesh, path)) == []


STEPS = """
from meshflow.models import Dag, Option, Parameters
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

parameters = Parameters([Option("sample")])
lab = Volume("lab", {folder!r})
first = ShellTask("count", "wc -c < $sample > size", inputs=["$sample"], outputs=["size"], volume=lab, cache=True)
second = ShellTask("tell", "cat size", arg="told", inputs=["size"], volume=lab, cache=True)
dag = Dag("steps")
dag.define({{first: second}})
"""


def test_steps_with_files_are_not_run_again_for_the_same_content(mesh: RealMesh, tmp_path: Path) -> None:
    script = mesh.write("steps.py", STEPS.format(folder=str(tmp_path)))
    for name, size in (("a", 10), ("b", 20)):
        (tmp_path / name).write_text("x" * size)

    def told(sample: str) -> tuple[str, str, list[str]]:
        run = mesh.submit(script, {"sample": sample}, keep_data=True)
        assert finish(run) is State.COMPLETED, run.reason
        return run.result("tell")["told"], (tmp_path / "size").read_text().strip(), cached(run)

    assert told("a") == ("10", "10", [])
    assert told("b") == ("20", "20", [])
    assert told("a") == ("10", "10", ["count", "tell"]), "what another run has replaced is put back"
    (tmp_path / "a").write_text("x" * 30)
    assert told("a") == ("30", "30", [])
    (tmp_path / "a").write_text("x" * 40)
    planned = mesh.client().run().plan_retry()
    assert [(each.task, each.why) for each in planned.again] == [
        ("count", "its input a has changed"),
        ("tell", "depends on these"),
    ]
