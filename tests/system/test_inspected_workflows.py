"""In a task, the call of a workflow function gives its `Dag` as in 0.3.0, or starts it as in 0.4.0."""

import asyncio
import time
from operator import attrgetter
from types import SimpleNamespace

import numpy as np
import pytest

from meshflow import task, wait, workflow
from meshflow.errors import UsageError
from meshflow.models import Dag
from tests.system.real_mesh import eventually, local_mesh

pytestmark = pytest.mark.system

PLAN = SimpleNamespace(tasks=[1, 2])
"""Its attribute makes a task look as if it inspected a dag."""


@task
def purge(folder, options):
    (folder / str(options["days"])).touch(exist_ok=False)
    return options["days"]


@workflow
def nightly(folder, days=1, options=None):
    return purge(folder, options or {"days": days})


@workflow
def brightest(frame):
    return task(lambda frame: int(frame.max()), name="peak")(frame)


def describe(dag):
    assert isinstance(dag, Dag)
    return f"{dag} {dag.name} {len(dag.tasks)} {dag.queue}"


def name_of(dag):
    return dag.name


def naming_and_returning(folder):
    handles = [nightly(folder, days) for days in (1, 2)]
    print([*map(name_of, handles)])
    return handles


def polling_for_names(folder):
    handles = [nightly(folder, days) for days in (1, 2)]
    while {each.name for each in folder.iterdir()} != {"1", "2"}:
        time.sleep(0.01)
    return len(handles)


def through_variable(folder):
    dag = nightly(folder)
    return dag.name, type(dag), [each.name for each in dag.tasks]


def only_if_verbose(folder, verbose=False):
    dag = nightly(folder)
    return dag.edges if verbose else None


def one_of_several(folder):
    dags = [nightly(folder, days) for days in range(3)]
    return len(dags[1].tasks)


def changing_argument(folder):
    options = {}
    handles = []
    for options["days"] in PLAN.tasks:
        handles.append(nightly(folder, options=options))
    return handles


def refilling_array(folder):
    frame = np.empty(200_000)
    handles = []
    for frame[:] in PLAN.tasks:
        handles.append(brightest(frame))
    return handles


def polling(folder):
    nightly(folder, PLAN.tasks[0])
    handle = nightly(folder, 2)
    eventually(lambda: len([*folder.iterdir()]) == 2, "both calls have started at once")
    return handle.name, handle.result()


async def gathering(folder):
    return await asyncio.gather(*[nightly(folder, days) for days in PLAN.tasks])


def calling_while_inspecting(folder):
    dags = [nightly(folder, 1), nightly(folder, 2)]
    return [task(lambda count: -count, name="minus")(len(each.tasks)).result() for each in dags]


def both_meanings(folder):
    calls = [nightly(folder, 1), nightly(folder, 2)]
    describe(calls[0])
    with pytest.raises(UsageError, match="was inspected"):
        calls[0].result()
    days = calls[1].result()
    with pytest.raises(UsageError, match="has started"):
        len(calls[1].tasks)
    return days


@pytest.fixture(scope="module")
def submit():
    with local_mesh(2) as client:
        yield lambda function, folder: client.submit(
            workflow(name="main")(lambda: task(function, name="parent")(folder))
        )


@pytest.fixture
def run(submit):
    def run(function, folder):
        return submit(function, folder).result(), sorted(int(each.name) for each in folder.iterdir())

    return run


@pytest.mark.parametrize(
    "function",
    [
        lambda folder: len(nightly(folder).tasks),
        lambda folder: nightly(folder).name,
        lambda folder: isinstance(nightly(folder), Dag),
        lambda folder: describe(nightly(folder)),
        lambda folder: [*map(describe, map(nightly, [folder]))],
        lambda folder: [each.name for each in [nightly(folder, days) for days in range(2)]],
        lambda folder: name_of(nightly(folder)),
        lambda folder: [*map(attrgetter("name"), [nightly(folder)])],
        lambda folder: name_of(next(iter([nightly(folder, 1), nightly(folder, 2)]))),
        lambda folder: print(nightly(folder)),
        lambda folder: str(nightly(folder)),
        lambda folder: f"about {nightly(folder)}",
        through_variable,
        only_if_verbose,
        one_of_several,
    ],
)
def test_inspection_gives_what_plain_python_gives_and_runs_nothing(run, tmp_path, function):
    assert run(function, tmp_path) == (function(tmp_path), [])


@pytest.mark.parametrize(
    ("function", "result", "purged"),
    [
        (lambda folder: nightly(folder).result(), 1, [1]),
        (lambda folder: nightly(folder, PLAN.tasks[1]), 2, [2]),
        (lambda folder: len([nightly(folder, days) for days in PLAN.tasks]), 2, [1, 2]),
        (lambda folder: wait([nightly(folder, PLAN.tasks[0])]).result(), 1, [1]),
        (lambda folder: task(lambda days: -days, name="minus")(nightly(folder, PLAN.tasks[0])), -1, [1]),
        (lambda folder: nightly(folder, 1 + len(nightly(folder).tasks)), 2, [2]),
        (changing_argument, [1, 2], [1, 2]),
        (refilling_array, [1, 2], []),
        (polling, ("purge_2", 2), [1, 2]),
        (gathering, [1, 2], [1, 2]),
        (naming_and_returning, [1, 2], [1, 2]),
        (polling_for_names, 2, [1, 2]),
        (both_meanings, 2, [2]),
        (calling_while_inspecting, [-1, -1], []),
    ],
)
def test_other_calls_run_once(run, tmp_path, function, result, purged):
    assert run(function, tmp_path) == (result, purged)


@pytest.mark.parametrize(
    ("function", "warning"),
    [
        (lambda folder: name_of(nightly(folder)), "has not started"),
        (lambda folder: (name_of(nightly(folder)), time.sleep(0)), "has run a workflow"),
        (lambda folder: [(name_of(each), each.result()) for each in [nightly(folder)]], None),
    ],
)
def test_task_that_reads_only_a_name_is_told_what_has_happened(submit, tmp_path, function, warning):
    run = submit(function, tmp_path)
    run.result()
    printed = "".join(line.text for line in run.logs())
    assert warning in printed if warning else not printed
