"""Whatever a task passes to MeshFlow, at most that task fails: its run ends, and all nodes and views stay usable."""

import enum
import inspect
import math
import os
import sys
import time
import traceback
from contextlib import chdir
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial, reduce

import pytest

from meshflow import Client, Volume, task, wait_for, workflow
from meshflow.errors import AbortWorkflow, StopTask
from meshflow.models import Action, MultiTaskData, TaskData
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.option_table import OPTIONS, For, names_for
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.protocol.outcomes import Cause
from tests.system.real_mesh import PRELOAD, RealMesh, eventually, finish

pytestmark = pytest.mark.system

VALUES = {
    "inf": lambda: math.inf,
    "-inf": lambda: -math.inf,
    "nan": lambda: math.nan,
    "largest float": lambda: sys.float_info.max,
    "smallest float": lambda: 5e-324,
    "negative": lambda: -1,
    "largest int": lambda: 2**63 - 1,
    "64 bits": lambda: 2**63,
    "beyond floats": lambda: 10**400,
    "decimal": lambda: Decimal("Infinity"),
    "none": lambda: None,
    "empty": lambda: "",
    "surrogate": lambda: "a\udcff",
    "separators": lambda: "a\0\n /:.=@#^~[0]",
    "enumeration": lambda: enum.StrEnum("Word", "fit").fit,
    "bytes": lambda: b"\xff",
    "first date": lambda: datetime.min.replace(tzinfo=UTC),
    "odd keys": lambda: {1: 2, "$a.b": math.nan},
    "deep": lambda: reduce(lambda inner, _: [inner], range(99), []),
    "long key": lambda: "a." * 2000 + "a",
    "object": object,
}
# For a missing module without a dot, the `traceback` of Python 3.15 copies the name once for each file on `sys.path`.
LARGER_THAN_A_MESSAGE = {"huge": lambda: "x" * 68_000_000 + ".part"}


@task
def echo(value=0):
    return value


def throw(error):
    raise error


def look_and_cancel(handle):
    """The call may wait for ever, so the mesh is asked while the call is open."""
    echo().result()  # Meanwhile that call gets as far as it can.
    try:
        with Client() as client:
            check_views(client, client.run("@last"))
    except Exception:
        traceback.print_exc()
        os._exit(1)
    handle.cancel()


def check_views(client, run):
    assert [each.status is not None for each in client.nodes()] == [True, True]
    assert str(run.explain())
    assert [*run.events(follow=False)]


def with_option(name):
    def call(value, *_):
        options = {name: value}
        if name in ("inputs", "outputs", "log", "scratch"):  # The default volume is the folder of this file.
            options["volume"] = Volume("lab", os.getcwd())
        look_and_cancel(echo.options(**options)())

    return call


CALLS = {
    "progress": lambda value, store, signal, context: context.progress(value, value),
    "get": lambda value, store, *_: store.get(value),
    "set": lambda value, store, *_: (store.set("key", value), store.get("key"), store.set(value, 1)),
    "set meta": lambda value, store, *_: [store.set(key, value, section="meta") for key in ("log", "name")],
    "push": lambda value, store, *_: (store.push("key", value), store.push(value, 1)),
    "extend": lambda value, store, *_: (store.extend("key", [value]), store.extend(value, [1])),
    "save_notebook": lambda value, store, *_: (
        store.save_notebook(value, value, b""),
        store.save_notebook("", "", value),
    ),
    "start_dag": lambda value, store, signal, _: signal.start_dag(value, data=MultiTaskData(dataset=TaskData({}))),
    "join_dags": lambda value, store, signal, _: signal.join_dags([value]),
    "is_completed": lambda value, store, signal, _: signal.is_completed(value),
    "stop_dag": lambda value, store, signal, _: signal.stop_dag(value),
    "return": lambda value, *_: value,
    "limit": lambda value, *_: Action.of(1, [value]),
    "print": lambda value, *_: print(value),
    "open": lambda value, *_: os.path.exists(f"{value}"),
    "getenv": lambda value, *_: os.environ.get(value),
    "raise": lambda value, *_: throw(ValueError(value)),
    "raise OSError": lambda value, *_: throw(OSError(value, value, value)),
    "missing file": lambda value, *_: throw(FileNotFoundError(2, value, value)),
    "missing module": lambda value, *_: throw(ModuleNotFoundError(value, name=value)),
    "StopTask": lambda value, *_: throw(StopTask(value)),
    "AbortWorkflow": lambda value, *_: throw(AbortWorkflow(value)),
    "mocked clock": lambda value, *_: setattr(time, "time", partial(float, float(value))),
    "name of an ended task": lambda value, *_: echo.options(name=value)().result(),
    "backoff": lambda value, *_: task(throw, retries=3, retry_delay=0, backoff=value)(0),
    "exit": lambda value, *_: sys.exit(value),
    "call": lambda value, *_: echo(value),
    "map": lambda value, *_: echo.map([value, {"column": value}]),
    "memory of a row": lambda value, *_: look_and_cancel(echo.options(memory=lambda row: row).map([value])),
    "amount": lambda value, *_: look_and_cancel(echo.options(needs={"camera": value})()),
    "resource": lambda value, *_: look_and_cancel(echo.options(needs={value: 1})()),
    "starts": lambda value, *_: look_and_cancel(echo.options(rate=f"{value}/s")()),
    "retry delay": lambda value, *_: look_and_cancel(task(throw, retries=9, retry_delay=value, backoff=value)(0)),
    "wait_for": lambda value, *_: look_and_cancel(wait_for(value)),
    "wait_for timeout": lambda value, *_: look_and_cancel(wait_for("answer", value)),
    **{f"option {name}": with_option(name) for name in names_for(For.STEPS) if OPTIONS[name].reader is not bool},
    "option name": with_option("name"),
}


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    """Owner and worker are two nodes, so that everything is encoded."""
    mesh = RealMesh(tmp_path_factory.mktemp("odd"), environment=PRELOAD)
    try:
        mesh.start("owner", ("workflow", "dag"))
        mesh.start("worker", ("task",))
        mesh.await_ready()
        mesh.await_nodes(2)
        with chdir(mesh.work):  # Some tasks write files.
            yield mesh.client()
    finally:
        mesh.close()
        print(mesh.logs())


def check(client, call, values):
    @task
    def odd(name, *, store, signal, context):
        return call(values[name](), store, signal, context)

    run = client.submit(workflow(name="main", warm=True)(lambda: odd.map([*values])), keep_going=True)
    finish(run)
    check_views(client, run)
    (dag,) = run.view().dags.values()
    assert len(dag.tasks) > len(values), run.reason
    crashed = [each.reason for each in dag.tasks if each.outcome.cause is Cause.CRASHED]
    assert not crashed, (crashed[0], [line.text for line in run.logs()][-6:])


@pytest.mark.parametrize("name", CALLS)
def test_odd_values(client, name):
    check(client, CALLS[name], VALUES)


@pytest.mark.parametrize("name", ["join_dags", "limit", "raise", "missing module"])
def test_value_that_fits_no_message(client, name):
    check(client, CALLS[name], LARGER_THAN_A_MESSAGE)


def test_every_method_that_takes_a_value_is_tried():
    for cls in (DataStoreDocument, TaskSignal, TaskContext):
        for name, method in inspect.getmembers(cls, inspect.isfunction):
            assert name in CALLS or name.startswith("_") or len(inspect.signature(method).parameters) == 1


def test_node_answers_while_a_task_reports_an_infinite_total(client, tmp_path):
    @task
    def search(*, context):
        context.progress(1, math.inf)
        (tmp_path / "begun").touch()
        eventually((tmp_path / "gate").exists, "the gate opens")

    run = client.submit(workflow(name="main")(lambda: search()))
    eventually((tmp_path / "begun").exists, "the task runs")
    eventually(lambda: "is at 1 and runs" in run.explain("search").text, "the progress is shown")
    (tmp_path / "gate").touch()
    assert run.result() is None
