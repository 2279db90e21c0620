"""A task that calls tasks runs in a unit test, without a mesh."""

import asyncio
import contextlib

import pytest

import meshflow
from meshflow import task, wait, wait_for, workflow
from meshflow.errors import TaskFailed, UsageError
from tests.restarts.programs import HEADER, LEAVES, Behaviour, Ledger, in_plain_python, program


@task
def invert(x):
    return 1 / x


@task
def refine(x):
    try:
        return invert(invert(x)).result()
    except ZeroDivisionError:
        return wait([invert.map([1, 2]), invert(4)]).result()


@task
async def both():
    async def twice(x):
        return await invert(await invert(x))

    return await asyncio.gather(twice(2), invert(2))


@task
def order():
    meshflow.sleep("3d")
    try:
        return wait_for("ok", timeout="3d", type=bool, after=invert(1)).result()
    except TimeoutError:
        return "expired"


@workflow
def main():
    return {"order": order(), "both": both()[1]}


def test_the_function_of_a_caller_runs_as_plain_python():
    assert [refine.function(2), refine.function(0), asyncio.run(both.function())] == [2, [1, 0.5], [2, 0.5]]
    with pytest.raises(UsageError, match=r"meshflow\.inline\(answers="):
        order.function()
    with pytest.raises(UsageError, match="outside of a workflow"):
        refine(2)


def test_waits_get_their_answers_and_then_time_out():
    with meshflow.inline(answers={"ok": [True, False]}):
        assert main().result() == {"order": True, "both": 0.5}
        assert [order.function(), order().result()] == [False, "expired"]
    assert len(main().tasks) == 3


def test_a_step_is_refused():
    with meshflow.inline(), pytest.raises(UsageError, match="needs a mesh"):
        meshflow.ShellTask("greet", "echo hello > out", outputs=["out"])()


def test_generated_programs_have_the_effects_of_plain_python(tmp_path):
    unsuited = ("please", "glitch_once", "fulfil")
    sources = [each for each in map(program, range(150)) if not any(map(each.removeprefix(LEAVES).count, unsuited))]
    assert len(sources) > 10
    for source in sources:
        expected = in_plain_python(source, tmp_path)
        ledger = Ledger(tmp_path)
        exec(HEADER + source, names := {})
        with meshflow.inline(answers={"nobody": []}):
            handle = names["root"](str(tmp_path), 0)
        assert Behaviour(ledger.effects(), expected.result and handle.result()) == expected


def test_retries_count():
    errors = [KeyError(), OSError(), OSError()]

    @task(retries=5, retry_on=OSError)
    def flaky():
        raise errors.pop()

    with meshflow.inline(), pytest.raises(KeyError):
        flaky().result()


@pytest.mark.parametrize("use", [None, "cancel", "result"])
def test_a_failure_that_its_caller_has_not_read_fails_it_as_on_a_mesh(use):
    @task
    def fail():
        raise ValueError("declined")

    @task
    def caller():
        call = fail()
        if use:
            with contextlib.suppress(ValueError):
                getattr(call, use)()
        return 1

    with meshflow.inline(), contextlib.nullcontext() if use else pytest.raises(TaskFailed, match="'fail' has failed"):
        assert caller().result() == 1


def test_the_top_of_a_script_may_call_inline():
    script = """
import meshflow

@meshflow.task
def double(x):
    return 2 * x

@meshflow.workflow
def main(x: int):
    return double(x)

with meshflow.inline():
    results = double(1).result(), main(2).result()
"""
    names = {"__name__": "script"}
    exec(script, names)
    assert names["results"] == (2, 4)
