"""Retries on real nodes: what completed does not run again, whatever dies meanwhile.

Tasks note each run of theirs by a line in a file; files that are there or not decide whether they fail.
"""

import asyncio
import importlib.util
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.client.async_client import AsyncClient
from meshflow.errors import NotRetryable, WorkflowImportError
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.protocol.records import State
from meshflow.protocol.requests import ListRuns, RemoveRun, Sweep, Swept
from meshflow.session.runs.handle import RunHandle
from tests.patience import PATIENCE_S
from tests.system.real_mesh import RealMesh, events, eventually, finish, running

pytestmark = pytest.mark.system

FAN = """
import os
import time
from pathlib import Path

from meshflow.models import Dag, Option, Parameters
from meshflow.tasks import PythonTask

def folder():
    return Path(os.environ["MESHFLOW_TEST_FOLDER"])
parameters = Parameters([Option("size", default=10, type=int)])

def note(name):
    with open(folder() / "ran", "a") as ran:
        ran.write(name + "\\n")

def is_mended(name):
    return (folder() / f"mended-{name}").exists()

def begin(data, store, signal, context):
    note("begin")
    data["value"] = b"v" * store.get("size")
    store.push("pushed", "begin")

def work(data, store, signal, context):
    note(context.task_name)
    assert len(data["value"]) == store.get("size")
    if context.task_name == "part3" and not is_mended("part3"):
        raise ValueError("not yet")
    store.push("pushed", context.task_name)
    data["value"] = context.task_name.encode() + data["value"]

def finish(data, store, signal, context):
    note("end")
    parts = sorted(data.get_by_alias(f"p{index}")["value"][:5].decode() for index in range(5))
    print(parts, len(data.get_by_alias("p0")["value"]), sorted(store.get("pushed")))

first = PythonTask(name="begin", callback=begin)
parts = [PythonTask(name=f"part{index}", callback=work) for index in range(5)]
last = PythonTask(name="end", callback=finish)
fan = Dag("fan")
fan.define({first: parts, **{part: {last: f"p{index}"} for index, part in enumerate(parts)}})
"""

NESTED = """
import os
import time
from pathlib import Path

from meshflow.models import Dag
from meshflow.tasks import PythonTask

def folder():
    return Path(os.environ["MESHFLOW_TEST_FOLDER"])

def note(name):
    with open(folder() / "ran", "a") as ran:
        ran.write(name + "\\n")

def start(data, store, signal, context):
    note("start")
    names = []
    for number in range(3):
        data["number"] = number
        names.append(signal.start_dag("sub", data=data))
    signal.join_dags(names)
    if not (folder() / "mended").exists():
        raise ValueError("a sub-dag has failed, so has this")

def prepare(data, store, signal, context):
    note(f"prepare {data['number']}")

def work(data, store, signal, context):
    note(f"work {data['number']}")
    if data["number"] == 1 and not (folder() / "mended").exists():
        while not (folder() / "others ended").exists():
            time.sleep(0.01)
        raise ValueError("not yet")

sub = Dag("sub", autostart=False)
sub.define({PythonTask(name="prepare", callback=prepare): PythonTask(name="work", callback=work)})
main = Dag("main")
main.define({PythonTask(name="start", callback=start): None})
"""

MAPPED = """
import os
from pathlib import Path

from meshflow import task, workflow

def folder():
    return Path(os.environ["MESHFLOW_TEST_FOLDER"])

def note(name):
    with open(folder() / "ran", "a") as ran:
        ran.write(name + "\\n")

@task
def numbers(count):
    note("numbers")
    return [(number, b"x" * 100_000) for number in range(count)]

@task
def double(pair):
    note(f"double {pair[0]}")
    if pair[0] == 7 and not (folder() / "mended").exists():
        raise ValueError("not yet")
    return 2 * pair[0]

@task
def total(values):
    note("total")
    return sum(values)

@workflow
def mapped(count: int = 10):
    total(double.map(numbers(count)))
"""

SLOW = """
import os
import time
from pathlib import Path

from meshflow.models import Dag
from meshflow.tasks import PythonTask

def folder():
    return Path(os.environ["MESHFLOW_TEST_FOLDER"])

def note(name):
    with open(folder() / "ran", "a") as ran:
        ran.write(name + "\\n")

def done(data, store, signal, context):
    note(context.task_name)

def slow(data, store, signal, context):
    note("slow")
    if not (folder() / "mended").exists():
        raise ValueError("not yet")
    while (folder() / "held").exists():
        time.sleep(0.01)

done_tasks = [PythonTask(name=f"done{index}", callback=done) for index in range(20)]
slow_task = PythonTask(name="slow", callback=slow)
main = Dag("main")
main.define({task: slow_task for task in done_tasks} | {slow_task: PythonTask(name="after", callback=done)})
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    with running(tmp_path_factory.mktemp("mesh"), "ann", "bob", slots=3) as mesh:
        yield mesh


@pytest.fixture(autouse=True)
def _fresh(mesh: RealMesh) -> None:
    for path in [mesh.work / "ran", mesh.work / "held", *mesh.work.glob("mended*")]:
        path.unlink(missing_ok=True)


def ran(mesh: RealMesh) -> Counter[str]:
    """How often each task ran since this was asked the last time."""
    path: Path = mesh.work / "ran"
    lines = path.read_text().splitlines() if path.exists() else []
    path.unlink(missing_ok=True)
    return Counter(lines)


def failed_fan(mesh: RealMesh, size: int = 10, *, keep_data: bool = False) -> RunHandle:
    """A fan of which one part has failed; then the cause is mended."""
    run = mesh.submit(mesh.write("fan.py", FAN), {"size": size}, keep_data=keep_data)
    assert finish(run) is State.FAILED
    # A part that had not begun when the other failed does not run.
    assert ran(mesh)["begin"] == 1
    (mesh.work / "mended-part3").touch()
    return run


def last_line(run: RunHandle) -> str:
    return list(run.logs(task="end"))[-1].text


def expected(size: int) -> str:
    parts = [f"part{index}" for index in range(5)]
    return f"{parts} {size + 5} {sorted(['begin', *parts])}"


@pytest.mark.parametrize("size", [10, 100_000, 5_000_000])
def test_retry_reruns_only_unfinished_tasks_and_their_dependents(mesh: RealMesh, size: int) -> None:
    run = failed_fan(mesh, size)
    completed = {task.name for task in run.view().tasks if task.state is State.COMPLETED}
    retry = run.retry()
    assert finish(retry) is State.COMPLETED
    assert ran(mesh) == Counter({f"part{index}" for index in range(5)} - completed | {"end"})
    assert last_line(retry) == expected(size)
    assert mesh.client().run(run.id).state is State.FAILED
    assert retry.record.retry_of == run.id
    assert retry.record.reused == len(completed)
    assert retry.record.total == retry.record.done == 7


def test_old_run_can_be_removed_while_retry_runs(mesh: RealMesh) -> None:
    run = failed_fan(mesh, 100_000, keep_data=True)
    retry = run.retry()
    assert mesh.client().ask(RemoveRun(run.id)) is True
    while not (isinstance(swept := mesh.client().ask(Sweep()), Swept) and swept.is_done):
        pass
    assert finish(retry) is State.COMPLETED
    assert last_line(retry) == expected(100_000)
    assert len(retry.result("begin")["value"]) == 100_000
    assert sorted(retry.store.get("pushed")) == ["begin", *(f"part{index}" for index in range(5))]


def test_retry_command_reports_original_run_and_reused_tasks(mesh: RealMesh) -> None:
    run = failed_fan(mesh)
    done = mesh.cli("retry", run.id[:12], "--wait", "-o", "json")
    assert done.returncode == 0, done.stderr
    told = json.loads(done.stdout)
    assert told["retry_of"] == run.id
    assert told["counts"]["total"] == 7
    shown = mesh.cli("status", told["id"])
    assert f"a retry of {run.id}; tasks reused: {told['counts']['reused']} of 7" in shown.stdout
    detail = json.loads(mesh.cli("status", told["id"], "-o", "json").stdout)
    tasks = {task["name"]: task["is_reused"] for task in detail["dags"][0]["tasks"]}
    assert (tasks["begin"], tasks["part3"], tasks["end"]) == (True, False, False)
    again = mesh.cli("retry", told["id"])
    assert again.returncode == 2
    assert "nothing to retry" in again.stderr


def test_reused_tasks_emit_no_events_in_retry(mesh: RealMesh) -> None:
    retry = failed_fan(mesh).retry()
    assert finish(retry) is State.COMPLETED
    told = events(retry)
    assert "begin" not in [event.name for event in told]
    assert f"a retry of {retry.record.retry_of}" in told[0].reason
    assert [event.word for event in told if event.name == "fan:1"] == ["queued", "started", "succeeded"]


def test_async_client_can_retry(mesh: RealMesh) -> None:
    run = failed_fan(mesh)

    async def retry() -> tuple[State, str | None]:
        async with AsyncClient(client=mesh.client()) as client:
            retry = await (await client.run(run.id)).retry()
            state = await retry.wait(PATIENCE_S)
            with pytest.raises(NotRetryable):
                await client.retry(retry.id)
            return state, (await retry.record()).retry_of

    assert asyncio.run(retry()) == (State.COMPLETED, run.id)
    assert ran(mesh)["part3"] == 1


def test_retry_reruns_failed_sub_dag_and_reuses_completed_ones(mesh: RealMesh) -> None:
    run = mesh.submit(mesh.write("nested.py", NESTED))
    eventually(
        lambda: sum(dag.state is State.COMPLETED for name, dag in run.view().dags.items() if name != "main:1") == 2,
        "two of three sub-dags complete",
    )
    (mesh.work / "others ended").touch()
    assert finish(run) is State.FAILED
    first = ran(mesh)
    assert (first["start"], first["work 1"]) == (1, 1)
    view = run.view()
    assert view.dags["sub:2"].state is State.FAILED
    (mesh.work / "mended").touch()
    retry = run.retry()
    assert finish(retry) is State.COMPLETED
    assert ran(mesh) == Counter({"start": 1, "work 1": 1})
    assert list(retry.view().dags) == ["main:1", "sub:1", "sub:2", "sub:3"]
    (records,) = mesh.client().mesh.perform([ListRuns(parent=retry.id)])
    assert isinstance(records, tuple)
    assert {record.state for record in records} == {State.COMPLETED}


def test_retry_reruns_only_incomplete_instances_of_mapped_task(mesh: RealMesh) -> None:
    run = mesh.submit(mesh.write("mapped.py", MAPPED), keep_data=True)
    assert finish(run) is State.FAILED
    ran(mesh)
    completed = {task.name for task in run.view().tasks if task.state is State.COMPLETED}
    (mesh.work / "mended").touch()
    retry = run.retry()
    assert finish(retry) is State.COMPLETED, retry.reason
    again = [f"double {number}" for number in range(10) if f"double[{number}]" not in completed]
    assert ran(mesh) == Counter([*again, "total"])
    assert "double 7" in again
    assert retry.result("total") == 90
    assert retry.result("double") == [2 * number for number in range(10)]


def test_retry_of_retry_resumes_from_previous_retry(mesh: RealMesh) -> None:
    run = mesh.submit(mesh.write("slow.py", SLOW))
    assert finish(run) is State.FAILED
    assert ran(mesh)["slow"] == 1
    second = run.retry()
    assert finish(second) is State.FAILED
    assert ran(mesh) == Counter({"slow": 1})
    (mesh.work / "mended").touch()
    third = second.retry()
    assert finish(third) is State.COMPLETED
    assert ran(mesh) == Counter({"slow": 1, "after": 1})
    assert (third.record.retry_of, third.record.reused) == (second.id, 20)


def test_a_run_that_was_cancelled_is_retried(mesh: RealMesh) -> None:
    (mesh.work / "mended").touch()
    (mesh.work / "held").touch()
    run = mesh.submit(mesh.write("slow.py", SLOW))
    eventually(lambda: "slow" in (mesh.work / "ran").read_text() if (mesh.work / "ran").exists() else "", "slow runs")
    with pytest.raises(NotRetryable, match="is running; wait for its end"):
        run.retry()
    run.cancel()
    assert finish(run) is State.CANCELLED
    (mesh.work / "held").unlink()
    ran(mesh)
    retry = run.retry()
    assert finish(retry) is State.COMPLETED
    assert ran(mesh) == Counter({"slow": 1, "after": 1})


MENDED = """
import os
from pathlib import Path

from meshflow import task, workflow

def note(name):
    with open(Path(os.environ["MESHFLOW_TEST_FOLDER"]) / "ran", "a") as ran:
        ran.write(name + "\\n")

@task
def measure(sample):
    note("measure")
    return {"counts": 7 * sample}

@task
def correct(measured, wavelength):
    note("correct")
    return measured["count"] * wavelength

@task
def tell(value):
    note("tell")
    return f"{value:.1f}"

@workflow
def mended(sample: int = 1, wavelength: float = 1.5):
    tell(correct(measure(sample), wavelength))
"""


def test_retry_with_fixed_script_reuses_still_valid_results(mesh: RealMesh) -> None:
    run = mesh.submit(path := mesh.write("mended.py", MENDED), {"sample": 2})
    assert finish(run) is State.FAILED
    assert ran(mesh) == Counter(("measure", "correct"))
    path.write_text(MENDED.replace('["count"]', '["counts"]'))
    planned = mesh.cli("retry", run.id, "--dry-run")
    assert "runs again: correct (changed); tell (depends on these). Tasks that keep their results: 1" in planned.stderr
    assert ran(mesh) == Counter()
    retry = run.retry()
    assert finish(retry) is State.COMPLETED, retry.reason
    assert (ran(mesh), retry.result()) == (Counter(("correct", "tell")), "21.0")
    again = mesh.cli("retry", retry.id, "wavelength=2", "--wait")
    assert again.returncode == 0, again.stderr
    changed = mesh.client().run(again.stdout.strip())
    assert (ran(mesh), changed.result()) == (Counter(("correct", "tell")), "28.0")
    assert (changed.record.arguments, changed.record.reused) == ({"sample": 2, "wavelength": 2.0}, 1)


def test_again_option_reruns_cached_task_of_completed_run(mesh: RealMesh) -> None:
    text = MENDED.replace('["count"]', '["counts"]').replace("@task", "@task(cache=True)")
    run = mesh.submit(mesh.write("forced.py", text))
    assert finish(run) is State.COMPLETED
    ran(mesh)
    done = mesh.cli("retry", run.id, "--same-code", "--again", "correct", "--wait")
    assert "runs again: correct (asked for); tell (depends on these)" in done.stderr
    assert (done.returncode, ran(mesh)) == (0, Counter(["correct"]))


KINDS = """
import enum
from pathlib import Path
from meshflow import task, workflow

class Kind(enum.Enum):
    DARK = 1

@task(cache=True)
def classify(kind):
    return kind

@task
def judge(kind):
    return kind is Kind.DARK

@workflow
def kinds():
    return judge(classify(Kind.DARK))
"""


def test_reused_result_is_instance_of_current_script_class(mesh: RealMesh) -> None:
    first = mesh.submit(path := mesh.write("kinds.py", KINDS))
    assert first.result() is True
    assert first.retry(again="judge").result() is True
    second = mesh.client().run(mesh.cli("submit", str(path), "--wait").stdout.split()[0])
    assert (second.result(), second.view().tasks[0].reason[:6]) == (True, "cached")


WEIGHTS = """
import functools
from pathlib import Path
from meshflow import task, workflow

HERE, OFFSET = Path(__file__).parent, Path("offset").read_text()

@functools.cache
def model():
    return (HERE / "weights").read_text()

@task
def score():
    return model() + OFFSET

@workflow(warm=True)
def weights():
    return score()
"""


def test_retry_uses_original_working_directory_and_no_stale_warm_cache(
    mesh: RealMesh, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mesh.write("weights", "1"), mesh.write("offset", "a"), (tmp_path / "offset").write_text("b")
    monkeypatch.chdir(mesh.work)
    run = mesh.submit(mesh.write("weights.py", WEIGHTS))
    assert run.result() == "1a"
    monkeypatch.chdir(tmp_path)
    for text in "234":
        mesh.write("weights", text)
        assert (run := run.retry()).result() == f"{text}a"


LISTED = """
from pathlib import Path
from meshflow import task, workflow

HERE = Path(__file__).parent

@task
def scans():
    return sorted((HERE / "scans").iterdir())

@task
def count(path):
    with open(HERE / "ran", "a") as ran:
        print(path.name, file=ran)
    return int(path.read_text())

@task
def double(number):
    with open(HERE / "ran", "a") as ran:
        print(number, file=ran)
    return 2 * number

@workflow
def listed():
    return double.map(count.map(scans()))
"""


def test_retry_reuses_unchanged_map_elements_when_list_is_recomputed(mesh: RealMesh) -> None:
    (mesh.work / "scans").mkdir()
    for name, text in (("b", "1"), ("c", "2"), ("d", "3")):
        mesh.write(f"scans/{name}", text)
    run = mesh.submit(mesh.write("listed.py", LISTED))
    assert finish(run) is State.COMPLETED
    ran(mesh)
    for name, text in (("a", "7"), ("c", "8")):
        mesh.write(f"scans/{name}", text)
    plan = run.plan_retry()
    assert f"scans ({mesh.work}/scans/a is new)" in str(plan)
    assert (plan.start().result(), ran(mesh)) == ([14, 2, 16, 6], Counter("ac78"))


def test_retry_reloads_submitted_function_from_file_with_new_defaults(mesh: RealMesh) -> None:
    path = mesh.write("program.py", MENDED)
    run = mesh.client().submit(Workflow.from_function(imported(path)))
    assert finish(run) is State.FAILED
    path.write_text(MENDED.replace('["count"]', '["counts"]').replace("= 1.5", "= 3.0"))
    assert str(run.plan_retry()).startswith("runs again: correct (changed: argument wavelength); tell (depends")
    retry = run.retry()
    assert finish(retry) is State.COMPLETED, retry.reason
    assert (ran(mesh), retry.result()) == (Counter({"measure": 1, "correct": 2, "tell": 1}), "21.0")


def imported(path: Path) -> WorkflowFunction[...]:
    """The workflow of a program, as that has it."""
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    spec.loader.exec_module(program := importlib.util.module_from_spec(spec))
    found: WorkflowFunction[...] = program.mended
    return found


def test_retry_uses_original_code_on_request_or_if_script_is_gone(mesh: RealMesh) -> None:
    run = mesh.submit(path := mesh.write("mended.py", MENDED))
    assert finish(run) is State.FAILED
    path.write_text("nonsense(")
    with pytest.raises(WorkflowImportError, match="was never closed"):
        run.retry()
    assert finish(run.retry(same_code=True)) is State.FAILED
    path.unlink()
    gone = mesh.cli("retry", run.id, "--wait")
    assert f"The code is that of the old run: {path} is gone" in gone.stderr
    assert gone.returncode == 3
    with pytest.raises(NotRetryable, match=r"cannot run with other arguments: .* is gone"):
        run.retry({"wavelength": 2})
    assert ran(mesh) == Counter({"measure": 1, "correct": 3})


def test_retry_completes_after_owner_is_killed(tmp_path: Path) -> None:
    mesh = RealMesh(tmp_path / "mesh")
    try:
        mesh.start("owner", ("workflow", "dag"))
        mesh.start("worker", ("task",), 3)
        mesh.await_ready()
        mesh.await_nodes(2)
        run = mesh.submit(mesh.write("slow.py", SLOW))
        assert finish(run) is State.FAILED
        ran(mesh)
        (mesh.work / "mended").touch()
        (mesh.work / "held").touch()
        retry = run.retry()
        eventually(lambda: (mesh.work / "ran").exists(), "the retry runs")
        mesh.start("heir", ("workflow", "dag"))
        mesh.await_ready("heir")
        mesh.kill("owner")
        (mesh.work / "held").unlink()
        assert finish(retry) is State.COMPLETED
        assert ran(mesh) == Counter({"slow": 1, "after": 1})
        assert mesh.owner(retry) == "heir"
    finally:
        mesh.close()


UNSTORED = """
import os
from meshflow import task, workflow

@task
def measure():
    return os.urandom(300_000)

@task
def first(scan):
    return scan[:8]

@task
def second(scan):
    return scan[:4 + 4]

@task
def same(a, b):
    return a == b

@workflow
def unstored():
    scan = measure()
    return same(first(scan), second(scan))
"""


def test_retry_plan_warns_about_reused_results_whose_input_is_recomputed(mesh: RealMesh) -> None:
    run = mesh.submit(path := mesh.write("unstored.py", UNSTORED))
    assert run.result() is True
    path.write_text(path.read_text().replace("4 + 4", "len('12345678')"))
    told = str(run.plan_retry())
    assert "measure (its result was not stored)" in told
    assert "first keeps a result that was made from the earlier result of measure" in told
    with pytest.warns(UserWarning, match="--again measure"):
        assert run.retry().result() is False
    assert run.retry(again="measure").result() is True


def test_retry_picks_up_changed_result_task(mesh: RealMesh) -> None:
    script = "from meshflow import task, workflow\n@task\ndef half(n): return n / 2\n@workflow\ndef halves():\n"
    run = mesh.submit(path := mesh.write("halves.py", script + "    both = half(2), half(4)\n    return both[0]"))
    assert run.result() == 1
    path.write_text(path.read_text().replace("both[0]", "both[1]"))
    assert run.plan_retry().kept_count == 2
    assert run.retry().result() == 2


COMMANDS = """
import os
import warnings

from meshflow import Client, task, workflow
from meshflow.tasks import ShellTask

warnings.filterwarnings("ignore", message="old")
first = ShellTask("first", "echo first >> WORK/ran")

@task
def last():
    assert os.path.exists("WORK/mended")
    return os.environ["BEAM"]

@workflow
def commands():
    return last(after=first())

if __name__ == "__main__":
    os.environ["BEAM"] = "on"
    with Client() as client:
        run = client.submit(commands)
        run.wait()
        print(run.id)
"""


def test_a_setting_does_not_repeat_a_command_and_python_keeps_the_variables_of_its_program(mesh: RealMesh) -> None:
    path = mesh.write("commands.py", COMMANDS.replace("WORK", str(mesh.work)))
    printed = subprocess.check_output([sys.executable, path], env=mesh.environment, cwd=mesh.work, timeout=PATIENCE_S)
    assert ran(mesh) == {"first": 1}
    path.write_text(path.read_text().replace('"old"', '"new"'))
    (mesh.work / "mended").touch()
    retry = mesh.client().run(printed.decode().strip()).retry()
    assert finish(retry) is State.COMPLETED, retry.reason
    assert (ran(mesh), retry.result()) == ({}, "on")


GAINS = """\
import os, sys
import model
from meshflow import Client, task, workflow

OFFSET = float(sys.argv[1]) if sys.argv[1:] else 0

@task
def scale(x):
    assert x < 2 or os.path.exists("WORK/mended")
    return x * model.GAIN + OFFSET

@workflow
def gains():
    return scale.map([1, 2])

if __name__ == "__main__":
    model.GAIN = 5
    with Client() as client:
        run = client.submit(gains, keep_going=True)
        run.wait()
        print(run.id)
"""


def test_values_that_only_the_program_has_set_are_kept_or_named(mesh: RealMesh) -> None:
    mesh.write("model.py", "GAIN = 1")
    path = mesh.write("gains.py", GAINS.replace("WORK", str(mesh.work)))
    command = [sys.executable, path, "100"]
    printed = subprocess.check_output(command, env=mesh.environment, cwd=mesh.work, timeout=PATIENCE_S)
    run = mesh.client().run(printed.decode().strip())
    (mesh.work / "mended").touch()
    with pytest.warns(UserWarning, match=r"GAIN in model\.py, OFFSET in gains\.py: the values of the run are used"):
        assert run.retry().result(timeout=PATIENCE_S) == [105, 110]

    path.write_text(path.read_text().replace("x * model", "-x * model"))
    (doubt,) = run.plan_retry().doubts
    assert doubt.startswith("GAIN in model.py, OFFSET in gains.py: not as in the run")
