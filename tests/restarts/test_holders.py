"""Callers with limits and instruments: their restarts, and their deadlocks."""

from pathlib import Path

import pytest

from meshflow.core.limits.instruments import Instruments
from meshflow.core.limits.node_entries import NodeEntries
from meshflow.core.worker.bookings import Capacity
from meshflow.protocol import catalog
from meshflow.protocol.limits import Limit
from meshflow.protocol.permits import BlockedTask, Resource, Use
from meshflow.protocol.records import State
from tests.skips import LONG

FLOW = """
import asyncio, os
from meshflow import sleep, task, workflow

def using(function, name):
    return function.options(concurrency=1) if name == "own" else function.options(needs={name: 1})

@task
def note(text):
    with open("../effects", "a") as file:
        print(text, file=file)

@task
def point(name, number):
    for action in "me":
        using(note, name)(f"{action}{number}").result()

@task
def scan(name):
    using(point, name)(name, 1).result()
    sleep(5)
    point(name, 2).result()
    note("plain").result()
    assert not os.path.exists("../broken")

@task
def nests(inner="", cleanup=""):
    if not inner:
        return
    try:
        sleep(10)
        using(nests, inner)().result()
    finally:
        (using(note, cleanup) if cleanup else note)("cleanup").result()

@task
async def awaits(inner, timeout):
    await pause()
    await asyncio.wait_for(using(nests, inner)(), timeout)

@task
def pause():
    sleep(10)

@task
def both():
    return using(nests, "a")("b"), using(nests, "b")("a")

@workflow
def main(case: str, outer: str = "", inner: str = ""):
    return {
        "scan": lambda: using(scan, outer)(outer),
        "nests": lambda: using(nests, outer).options(retries=1)(inner),
        "blocked cleanup": lambda: using(nests, outer)(inner, inner),
        "awaits": lambda: using(awaits, outer)(inner, None),
        "timer": lambda: using(awaits, outer)(inner, 1000),
        "long": lambda: using(task(lambda: sleep(60), name="long"), outer)(),
        "one run": lambda: [using(nests, outer)(inner), using(nests, inner)(outer)],
        "one task": both,
    }[case]()
"""
EFFECTS = ["m1", "e1", "m2", "e2", "plain"]


class Lab:
    """Two owners, and a worker whose host has two instruments."""

    def __init__(self, mesh, client):
        for name, count in {"a": 1, "b": 1, "c": 1, "pair": 2, "other_pair": 2}.items():
            mesh.perform(catalog.set_limit(Limit(count, 0, 0.0, name), 0.0))
        Path("flow.py").write_text(FLOW)
        self.mesh = mesh
        self._client = client
        self._instruments = Instruments()
        for _ in range(2):
            mesh.start("workflow", "dag")
        self.start_worker()

    def start_worker(self):
        self.worker = self.mesh.start("task")
        self.mesh.equip(self.worker, Capacity(offers=(("lamp", 1), ("stage", 1))), self._instruments)

    def submit(self, case, outer="", inner=""):
        return self._client.submit("flow.py", {"case": case, "outer": outer, "inner": inner})

    def finish(self, *runs):
        """Returns the effects."""
        self.mesh.work_until(lambda: all(map(self.mesh.has_ended, runs)))
        path = Path("../effects")
        path.touch()
        effects = path.read_text().split()
        path.unlink()
        return effects


@pytest.fixture
def lab(mesh, client):
    return Lab(mesh, client)


@pytest.mark.parametrize("steps", [(6, 15, 21), pytest.param(range(1, 32), marks=LONG)], ids=["some", "all"])
@pytest.mark.parametrize("interrupt", ["kill", "terminate", "drain"])
@pytest.mark.parametrize("name", ["pair", "stage"])
def test_a_restarted_holder_repeats_only_the_running_call(lab, name, interrupt, steps):
    mesh = lab.mesh
    for step in steps:
        run = lab.submit("scan", name)
        last = mesh.step_count + step
        mesh.interrupted.clear()
        mesh.work_until(lambda run=run, last=last: mesh.has_ended(run) or mesh.step_count >= last)
        getattr(mesh, interrupt)(lab.worker)
        lab.start_worker()
        effects = lab.finish(run)
        assert [*dict.fromkeys(effects)] == EFFECTS, step
        assert len(effects) <= len(EFFECTS) + any(each.startswith("note") for each in mesh.interrupted), step
        assert (run.state, run.view().outcome.notes) == (State.COMPLETED, ())


@pytest.mark.parametrize(("name", "repeated"), [("pair", []), ("stage", EFFECTS)])
def test_a_retry_keeps_the_calls_below_a_limit(lab, name, repeated):
    Path("../broken").touch()
    run = lab.submit("scan", name)
    assert lab.finish(run) == EFFECTS
    Path("../broken").unlink()
    plan = run.plan_retry()
    assert ("its caller's instrument" in str(plan)) == bool(repeated)
    assert lab.finish(plan.start()) == repeated


@pytest.mark.parametrize(
    ("case", "orders"),
    [
        ("nests", ["a b", "b c", "c a"]),
        ("nests", ["stage a", "a stage", "b a"]),
        ("nests", ["pair other_pair", "other_pair pair"] * 2),
        ("awaits", ["stage lamp", "lamp stage"]),
        ("blocked cleanup", ["a b", "b a"]),
        ("one run", ["own a"]),
        ("one task", ["a b"]),
    ],
)
def test_a_deadlock_fails_one_run_with_its_cycle(lab, case, orders):
    runs = [lab.submit(case, *order.split()) for order in orders]
    effects = lab.finish(*runs)
    (victim,) = [run for run in runs if run.state is not State.COMPLETED]
    assert (victim.state, "deadlock" in victim.reason) == (State.FAILED, True)
    assert all(repr(name) in victim.reason for name in orders[0].replace("own", "nests").split())
    assert len(effects) == {"nests": len(runs), "awaits": 0, "blocked cleanup": 1}.get(case, 2)


def test_a_cycle_is_no_deadlock_while_another_holder_can_end(lab):
    runs = [lab.submit("long", "pair"), lab.submit("nests", "pair", "a"), lab.submit("nests", "a", "pair")]
    lab.finish(*runs)
    assert [run.state for run in runs] == [State.COMPLETED] * 3


def test_a_cycle_is_no_deadlock_while_a_caller_has_a_timer(lab):
    runs = [lab.submit("timer", "a", "b"), lab.submit("nests", "b", "a")]
    lab.finish(lab.submit("long", "c"))
    assert not any(map(lab.mesh.has_ended, runs))


def test_the_entry_of_a_dead_owner_makes_no_deadlock(lab):
    held, wanted = [(Use("task", Resource(f"the limit {name!r}"), 1, 1),) for name in "ba"]
    outdated = BlockedTask("gone/main:1", 0, 0, held, (wanted,))
    lab.mesh.perform(NodeEntries(catalog.BLOCKED_TASKS, "dead").write((outdated,)))
    runs = [lab.submit("long", "b"), lab.submit("nests", "a", "b")]
    lab.finish(*runs)
    assert [run.state for run in runs] == [State.COMPLETED] * 2


def test_a_draining_owner_suspends_a_holder_whose_calls_no_other_node_can_run(lab):
    mesh = lab.mesh
    mesh.reset()
    node = mesh.start()
    mesh.equip(node, Capacity(offers=(("stage", 1),)), Instruments())
    mesh.start("other")
    run = lab.submit("scan", "stage")
    mesh.work_until(Path("../effects").exists)
    mesh.work_until(lambda: "m2" in Path("../effects").read_text())
    mesh.drain(node)
    assert not mesh.has_ended(run)
