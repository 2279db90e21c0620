"""What people write in the workflow functions of other systems, on a mesh of real processes."""

import asyncio
import itertools
import time
from contextlib import ExitStack, contextmanager
from fractions import Fraction
from functools import partial
from pathlib import Path

import numpy
import pytest

from meshflow import task, workflow
from meshflow.errors import UsageError
from meshflow.models import Action
from meshflow.protocol.records import State
from meshflow.tasks import ShellTask
from tests.system.real_mesh import RealMesh, finish


@pytest.fixture(scope="module")
def mesh(calm_pair: RealMesh) -> RealMesh:
    return calm_pair


@task
def give(value):
    return value


@task
def write(path, text, pause_s=0.0):
    time.sleep(pause_s)
    with open(path, "a") as file:
        file.write(text)


@task
def fail():
    raise ValueError("damaged")


@task
async def negate(number):
    await asyncio.sleep(0)
    return -number


@pytest.mark.system
def test_parts_of_results_and_several_results(mesh):
    @workflow
    def parts():
        first, (second, third) = give([1, (2, 3)])
        fit = give({"peak": 5, "rest": [6, 7, 8]})
        rest = negate.map(fit["rest"][1:])
        return {"sum": task(sum)([first, second, third]), "others": (fit["peak"], rest, negate.map(rest[:1]), "plain")}

    assert mesh.client().submit(parts).result() == {"sum": 6, "others": (5, [-7, -8], [7], "plain")}


@pytest.mark.system
def test_unpacking_to_the_wrong_number_of_names_fails(mesh):
    @workflow
    def too_few():
        first, _ = give([1, 2, 3])
        give(first)

    run = mesh.client().submit(too_few)
    assert finish(run) is State.FAILED
    assert "'give' has returned cannot be unpacked to 2 names" in run.reason


@pytest.mark.system
def test_arrays_and_generators_are_mapped_and_any_callable_is_a_task(mesh):
    @workflow
    def any_callable():
        return (
            task(numpy.sum).map(give(numpy.eye(2) * 3)),
            task(numpy.add).map(numpy.arange(2), (10 * each for each in range(2))),
            task(partial(pow, 2))(3),
            task(Fraction)(1, 3),
            task(max)(1, 2, after=task("a-b".split)("-")),
        )

    assert mesh.client().submit(any_callable).result() == ([3, 3], [0, 11], 8, Fraction(1, 3), 2)


@pytest.mark.system
def test_after_orders_without_data_and_follows_skips(mesh, tmp_path):
    path = tmp_path / "order"

    @task
    def decline():
        return Action.of(None, limit=[])

    @workflow
    def ordered():
        first = write(path, "a", 0.2)
        second = ShellTask("second", "printf b >> $path")(path=str(path), after=first)
        write.map([path], ["c"], after=[first, second])
        write(path, "never", after=decline())

    assert finish(mesh.client().submit(ordered)) is State.COMPLETED
    assert path.read_text() == "abc"


@pytest.mark.system
def test_tasks_in_finally_run_in_order_after_a_failure(mesh, tmp_path):
    path = tmp_path / "order"

    @contextmanager
    def scratch():
        try:
            yield write(path, "a")
        finally:
            write(path, "c")

    @workflow
    def cleaned():
        with scratch() as made:
            try:
                write(path, fail(after=made))
            finally:
                write(path, "b", 0.2)

    assert finish(mesh.client().submit(cleaned)) is State.FAILED
    assert path.read_text() == "abc"


@pytest.mark.system
def test_map_in_finally_runs_after_the_others_and_warns_that_a_failure_ends_it(mesh, tmp_path, capsys):
    path = tmp_path / "order"

    @workflow
    def cleaned():
        try:
            give(task(name="decline")(lambda _: Action.of(None, limit=[]))(write(path, "a", 0.2)))
        finally:
            write.map([path, path], ["b", "b"])

    assert finish(mesh.client().submit(cleaned)) is State.COMPLETED
    assert path.read_text() == "abb"
    assert "does not run after a failure" in capsys.readouterr().err


TABLE = {"peaks": {1: "one"}}


@pytest.mark.parametrize(
    "use",
    [
        lambda key: TABLE.get(key),
        lambda key: TABLE["peaks"].get(key, "none"),
        lambda key: key in TABLE,
        lambda key: (key, 1) not in {(1, 1), (2, 2)},
        lambda key: {1: "one"}[key],
        lambda key, names=frozenset("ab"): key["name"] in names,
    ],
)
def test_handle_is_no_key_for_a_table_of_values(use):
    with pytest.raises(UsageError, match="what task 'give' returns cannot be looked up"):
        workflow(lambda: use(give(1)))()


def test_handles_are_keys_among_handles():
    @workflow
    def labelled():
        first, second, labels = give(1), give(2), {}
        for each in (first, second, first):
            if each not in labels:
                labels[each] = len(labels)
        assert (labels.get(first), labels[second], {(first, 1): 5}[first, 1]) == (0, 1, 5)

    labelled()


def test_task_at_the_end_of_a_with_block_is_a_cleanup_and_has_no_cache():
    @workflow(cache=True)
    def stacked():
        with ExitStack() as stack:
            stack.callback(write, "log", "closed")
            give(1)

    work, cleanup = stacked().tasks
    assert [(each.runs_always, each.cache) for each in (work, cleanup)] == [(False, True), (True, False)]
    assert [(edge.parent, edge.child) for edge in stacked().spec().edges] == [(0, 1)]


def test_arguments_callables_and_generated_elements_have_the_state_of_their_call():
    def frames():
        frame = numpy.zeros(1)
        for frame[0] in range(3):
            yield frame

    @workflow
    def reused():
        settings = {}
        for settings["gain"] in range(3):
            task(partial(dict.get, settings))("gain")
            task(lambda key: settings[key])("gain")
        for frame in frames():
            give(value=frame)
        give.map(frames())

    *calls, first, second, third, mapped = reused().tasks
    assert [each._function("gain") for each in calls] == [0, 0, 1, 1, 2, 2]
    assert [each._arguments[0][0] for each in (first, second, third)] == [0, 1, 2]
    assert [each[0] for each in mapped._lists[0]] == [0, 1, 2]


def test_function_with_a_parameter_after_gets_it():
    @task
    def scans(after):
        return after

    assert workflow(lambda: scans(after=3))().tasks[0]._arguments == (3,)


def test_parts_have_their_own_fingerprints():
    def fingerprint(key):
        return workflow(lambda: give(give({})[key]))().spec(["a", "b"]).tasks[1].fingerprint

    assert fingerprint("a") == fingerprint("a") != fingerprint("b")


def test_except_around_a_task_is_warned_of(capsys):
    @workflow
    def guarded():
        try:
            fail()
        except ValueError:
            give(Path())

    guarded()
    assert "`except` and `else` do not see whether task 'fail' fails" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("written", "spelling"),
    [
        (lambda: give(1) >> give(2), "after="),
        (lambda: give(1, wait_for=[give(2)]), "after="),
        (lambda: give(1, after=fail), "what the call of a task returns"),
        (lambda: give("%s.txt" % give(1)), "put into a text"),  # noqa: UP031
        (lambda: [*give([1])], r"\.map\("),
        (lambda: give({})[give("key")], "pass both"),
        (lambda: give.map({1, 2}), "sorted"),
        (lambda: give.map({"a": 1}), r"\.values\(\)"),
        (lambda: give.map(itertools.count()), "more than 100000"),
        (lambda: give.map(numpy.float64(1)), "keyword argument"),
    ],
)
def test_what_cannot_work_is_refused_with_the_spelling_that_does(written, spelling):
    with pytest.raises(UsageError, match=spelling):
        workflow(written)()


def test_method_of_another_system_names_its_counterpart():
    with pytest.raises(AttributeError, match=r"write give\.map\("):
        give.expand(value=[1])
