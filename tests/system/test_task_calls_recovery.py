"""Tasks that call tasks give the results of plain Python, whichever nodes die."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

from meshflow.protocol.records import State
from tests.skips import LONG
from tests.system.real_mesh import eventually, finish, running

pytestmark = pytest.mark.system

SEARCH = """
import os, time
from meshflow import task, wait, workflow

@task
def trial(x):
    with open("trials", "a") as file:
        print(x, file=file)
    time.sleep(0.05 + abs(x) % 0.1)
    return (x - 2) ** 2

@task
def search(*, context):
    import optuna

    optuna.logging.set_verbosity(optuna.logging.ERROR)
    study, running = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=1)), {}
    for done in range(40):
        while len(running) < 4 and len(study.trials) < 40:
            asked = study.ask()
            running[trial(asked.suggest_float("x", -10, 10))] = asked
        if done == 30 and not os.path.lexists("victim"):
            os.symlink(context.worker_hostname, "victim")
            time.sleep(600)
        ended = wait(running)
        study.tell(running.pop(ended), ended.result())
    return [(each.params["x"], each.value) for each in study.trials]

@workflow
def main():
    return search()
"""


def test_a_search_of_optuna_repeats_only_the_trials_in_flight(tmp_path, monkeypatch):
    with running(tmp_path, "a", "b") as mesh:
        monkeypatch.chdir(mesh.work)
        run = mesh.submit(mesh.write("search.py", SEARCH))
        eventually((mesh.work / "victim").is_symlink, "30 trials")
        mesh.kill((mesh.work / "victim").readlink().name)
        assert finish(run) is State.COMPLETED, run.reason
        assert [value == (x - 2) ** 2 for x, value in run.result()] == [True] * 40
        assert len((mesh.work / "trials").read_text().split()) <= 44


LEAVES = """
class Odd(Exception):
    pass

@task
def mix(a, b):
    return (31 * a + b) % 1009

@task
def risky(x):
    if x % 3 == 0:
        raise Odd(x)
    return x + 1

@task
def total(values):
    return sum(values) % 1009
"""


def statements(draw, level):
    """Lines that change `x`. `BLOCK` stands for further statements."""
    number, function = draw.randrange(100), f"f{draw.randrange(3)}"
    simple = [
        f"x = mix(x, {number}).result()",
        "x = risky(x).result()",
        f"x = mix(risky(x), mix(x, {number})).result()",
        "x = total(mix.map([x, x, x + 1], b=mix(x, 1))).result()",
        f"if depth:\n x = {function}(x, depth - 1).result()",
        f"if depth and x % 4 == 0:\n return {function}(mix(x, 2), depth - 1)",
        "left = [mix(x, n) for n in range(3)]\nwhile left:\n left.remove(first := wait(left))\n x += first.result()",
    ]
    nested = [
        f"if mix(x, {number}).result() % 2:\nBLOCK\nelse:\nBLOCK",
        "for _ in range(1 + x % 2):\nBLOCK",
        "try:\nBLOCK\nexcept Odd as error:\n x = mix(error.args[0], 7).result()",
    ]
    for line in draw.choice(nested if draw.random() < 0.6 - 0.3 * level else simple).split("\n"):
        yield from block(draw, level + 1) if line == "BLOCK" else [line]


def block(draw, level):
    return [f" {line}" for _ in range(2) for line in statements(draw, level)]


def program(seed):
    draw = random.Random(seed)
    functions = [["@task", f"def f{number}(x, depth):", *block(draw, 0), " return x"] for number in range(3)]
    top = "@task\ndef top():\n found = []\n for x in range(4):\n  try:\n   found.append(f0(x, 2).result())"
    return "\n".join(
        [LEAVES, *map("\n".join, functions), top, "  except Odd as e:\n   found += [e.args]\n return found"]
    )


def plainly(source):
    """The result of a program whose calls are made at once, and the number of calls."""
    counts = Counter()

    def value(each):
        return each.result() if isinstance(each, SimpleNamespace) else each

    def task(function):
        def call(*arguments, **keywords):
            counts[function] += 1
            result = value(function(*map(value, arguments), **{name: value(each) for name, each in keywords.items()}))
            return SimpleNamespace(result=lambda: result)

        call.map = lambda values, **keywords: [call(each, **keywords).result() for each in values]
        return call

    exec(source, names := {"task": task, "wait": lambda handles: handles[-1]})
    return names["top"]().result(), counts.total()


@pytest.mark.parametrize("first_seed", [0, *(pytest.param(first, marks=LONG) for first in range(100, 1000, 100))])
def test_generated_programs_give_the_results_of_plain_python(tmp_path, first_seed):
    sources = [each for each in map(program, range(first_seed, first_seed + 100)) if 40 < plainly(each)[1] < 150][:6]
    script = "from meshflow import task, wait, workflow\n{}\n@workflow\ndef main():\n return top()\n"
    draw, names = random.Random(first_seed), ["a", "b", "c"]
    with running(tmp_path, *names, slots=1) as mesh:
        runs = [mesh.submit(mesh.write(f"p{at}.py", script.format(each))) for at, each in enumerate(sources)]

        def tasks():
            return [task for run in runs for dag in run.view().dags.values() for task in dag.tasks]

        for victim in draw.sample(names, 2):
            count = len(tasks()) + draw.randrange(20, 60)
            eventually(lambda count=count: len(tasks()) >= count or all(run.state.is_final for run in runs), "progress")
            mesh.kill(victim)
        for run, source in zip(runs, sources, strict=True):
            assert finish(run) is State.COMPLETED, f"{run.reason}\n{source}"
            assert run.result() == plainly(source)[0], source
        assert len(runs) == 6
        assert any(task.attempt > 1 for task in tasks())


APPROVAL = """
import asyncio, os
from meshflow import task, wait_for, workflow

@task
async def ask(*, context):
    try:
        await asyncio.wait_for(wait_for("hurry"), 0.01)
    except TimeoutError:
        approval = wait_for("ok")
        os.mkdir(f"asked on {context.worker_hostname}")
        return await approval

@workflow
def main():
    return ask()
"""


def test_a_cancelled_await_times_out_again_and_the_next_wait_stays_open(tmp_path, monkeypatch):
    with running(tmp_path, "a") as mesh:
        monkeypatch.chdir(mesh.work)
        run = mesh.submit(mesh.write("approval.py", APPROVAL))
        eventually((mesh.work / "asked on a").exists, "the first wait")
        mesh.kill("a")
        mesh.start("b")
        eventually((mesh.work / "asked on b").exists, "the second wait")
        (dag,) = run.view().dags.values()
        assert [task.name for task in dag.tasks if not task.state.is_final] == ["ask", "ok"]
        run.send("ok", 7)
        assert (finish(run), run.result()) == (State.COMPLETED, 7)
