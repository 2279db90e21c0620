"""Callers that give up their processes on real nodes."""

import os
import signal
import time
from contextlib import suppress

import pytest

from meshflow.core.reasons import is_suspended
from meshflow.protocol.records import State
from meshflow.system.process_tree import tree_of
from tests.system.real_mesh import eventually, finish, printed, running, words

pytestmark = pytest.mark.system

BUSY = ("before_loop", "beside_thread", "beside_program")

TIMEOUT_S = 20
"""The imports of a caller count for its timeout, and take seconds on a busy machine."""

SHOP = """
import asyncio, subprocess, threading, time
from concurrent.futures import ThreadPoolExecutor
from meshflow import task, wait_for, workflow

@task
def note(style, word):
    with open(style, "a") as file:
        print(word, file=file)

def plain():
    wait_for("approval").result()

def in_pool():
    with ThreadPoolExecutor() as pool:
        pool.submit(plain).result()

async def ask():
    await asyncio.wait_for(wait_for("approval"), 3600)

def in_loop():
    asyncio.run(ask())

def before_loop():
    asyncio.run(asyncio.wait_for(wait_for("approval"), 3600))

def beside_thread():
    threading.Thread(target=lambda: time.sleep(3600), daemon=True).start()
    plain()

def beside_program():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE):
        plain()

STYLES = {each.__name__: each for each in (plain, in_pool, in_loop, before_loop, beside_thread, beside_program)}

@task
def order(style):
    note(style, "lock").result()
    try:
        print("asking", end="")
        STYLES[style]()
        note(style, "ship").result()
    finally:
        note(style, "unlock").result()

@workflow(timeout=TIMEOUT)
def main(style, suspend=True):
    return order.options(suspend=suspend)(style)
"""


def await_question(run):
    eventually(lambda: run.reason or any(task.wait for task in run.view().tasks), "the question")
    assert not run.reason


def approve(mesh, run, style):
    run.send("approval", True)
    assert finish(run) is State.COMPLETED, run.reason
    assert (mesh.work / style).read_text().split() == ["lock", "ship", "unlock"]
    assert not {"lost", "failed"} & {*words(run, "order")}
    assert run.view().tasks[0].attempt == 1


def test_only_idle_callers_suspend_and_a_default_timeout_excludes_waits(tmp_path, monkeypatch):
    with running(tmp_path, "a") as mesh:
        monkeypatch.chdir(mesh.work)
        script = mesh.write("shop.py", SHOP.replace("TIMEOUT", str(TIMEOUT_S)))
        busy = {style: mesh.submit(script, {"style": style}) for style in BUSY}
        for run in busy.values():
            await_question(run)
        idle = {style: mesh.submit(script, {"style": style}) for style in ("plain", "in_pool", "in_loop")}
        for run in idle.values():
            await_question(run)
        time.sleep(TIMEOUT_S)
        eventually(lambda: all(any(map(is_suspended, run.view().tasks)) for run in idle.values()), "the suspensions")
        assert "is suspended, and waits for its call 'approval'" in str(idle["plain"].explain("order"))
        for style, run in (busy | idle).items():
            approve(mesh, run, style)
            assert printed(run) == ["asking"] * (2 if style in idle else 1), style


@pytest.mark.parametrize("reaches_tasks", [False, True])
def test_a_restart_of_the_only_node_is_no_loss(tmp_path, reaches_tasks, monkeypatch):
    with running(tmp_path, "a") as mesh:
        monkeypatch.chdir(mesh.work)
        script = mesh.write("shop.py", SHOP.replace("TIMEOUT", "None"))
        runs = {style: mesh.submit(script, {"style": style, "suspend": False}) for style in ("plain", "beside_thread")}
        for run in runs.values():
            await_question(run)
        for pid in tree_of(mesh.pid("a")) if reaches_tasks else [mesh.pid("a")]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        mesh.await_exit("a")
        mesh.start("a")
        mesh.await_ready()
        with mesh.connect() as client:
            for style, run in runs.items():
                approve(mesh, client.run(run.id), style)
