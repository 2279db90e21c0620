"""An answer belongs to one wait, and values arrive in the order in which they were sent."""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor

import pytest

from meshflow import NotFound, WaitClosed
from meshflow.errors import UsageError
from meshflow.protocol.inbox import SentValue
from meshflow.protocol.outcomes import Cause, Topic
from meshflow.protocol.requests import ReadLog
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.wait_lookup import WaitLookup
from tests.system.real_mesh import PATIENCE_S, eventually, finish

pytestmark = pytest.mark.system

SCRIPT = """
import asyncio, os, time
from meshflow import sleep, task, wait, wait_for, workflow

@task
def same(x):
    return x

@task
def invoices():
    return [wait_for("approval", about=same(amount), type=bool).result() for amount in (20, 90000)]

@task
def judge(sample):
    return wait_for("approval").result()

@task
def delegate(sample):
    return judge(sample).result()

@task
def impatient():
    wait_for("approval").cancel()
    try:
        wait_for("approval", timeout=0).result()
    except TimeoutError:
        return wait_for("approval", about="last").result()

@task
def cart():
    items = []
    checkout = wait_for("checkout")
    while wait([checkout, item := wait_for("item")]) is item:
        items.append(same(item.result()).result())
    return items

@task
def cancelling_cart():
    items = []
    while wait([checkout := wait_for("checkout"), item := wait_for("item")]) is item:
        items.append(same(item.result()).result())
        checkout.cancel()
    return items

@task
async def async_cart():
    items = []
    checkout = asyncio.ensure_future(wait_for("checkout"))
    expiry = asyncio.create_task(sleep("3d"))
    while True:
        item = asyncio.ensure_future(wait_for("item"))
        done, _ = await asyncio.wait([checkout, item, expiry], return_when=asyncio.FIRST_COMPLETED)
        if done != {item}:
            return items
        items.append(await same(item.result()))
        await sleep(0)

@task(suspend=True)
def patient(sample):
    return wait_for("approval").result()

@task
def occupy():
    print("busy")
    time.sleep(3600)

@task
async def hurried(flag):
    try:
        async with asyncio.timeout(None) as limit:
            approval = wait_for("go")
            busy = occupy()
            asyncio.create_task(expire(limit, flag))
            return await approval
    except TimeoutError:
        busy.cancel()
        return "late"

async def expire(limit, flag):
    while not os.path.exists(flag):
        await asyncio.sleep(0.02)
    limit.reschedule(0)

@workflow
def answers():
    return BODY
"""


def submit(mesh, body):
    return mesh.submit(mesh.write("answers.py", SCRIPT.replace("BODY", body)))


def asked(run, *subjects):
    eventually(lambda: [wait.about for wait in run.waits()] == [*subjects], "the run asks")
    return run.waits()


def test_of_racing_senders_one_answers_and_the_next_question_stays_open(calm_pair):
    run = submit(calm_pair, "invoices()")
    [first] = asked(run, "20")
    words = shlex.split(first.command.replace("VALUE", "yes"))[1:]
    with ThreadPoolExecutor(4) as pool:
        commands = [*pool.map(lambda _: calm_pair.cli(*words), range(4))]
    assert sorted("already answered" in each.stderr for each in commands) == [False, True, True, True]
    assert sum(each.returncode == 0 for each in commands) == 1
    [second] = asked(run, "90000")
    run.send("approval", False, id=second.id)
    assert run.result(timeout=PATIENCE_S) == [True, False]


def test_a_key_makes_a_repeat_harmless(calm_pair):
    run = submit(calm_pair, "invoices()")
    for value, key in ((True, "a"), (True, "a"), (False, "b")):
        run.send("approval", value, key=key)
    assert run.result(timeout=PATIENCE_S) == [True, False]
    run.send("approval", False, key="b")
    with pytest.raises(UsageError, match="needs another key"):
        run.send("approval", True, key="b")


def test_closed_waits_and_a_retry_refuse_an_id(calm_pair):
    run = submit(calm_pair, "impatient()")
    [last] = asked(run, "last")
    [dag] = run.view().dags.values()
    for task, why in zip(dag.tasks[1:3], ("was cancelled", "has timed out"), strict=True):
        with pytest.raises(WaitClosed, match=why):
            run.send("approval", 1, id=task.wait.id)
    run.pause()
    run.send("approval", 1, id=last.id)
    run.cancel()
    finish(run)
    with pytest.warns(UserWarning, match="its wait has closed"):
        again = run.retry()
    asked(again, "last")
    with pytest.raises(NotFound, match="no wait with the ID"):
        again.send("approval", 1, id=last.id)
    again.cancel()


def test_the_waits_of_a_map_can_be_chosen(calm_pair, caplog):
    run = submit(calm_pair, "judge.map(['a', 'b', 'c'])")
    waits = asked(run, "", "", "")
    assert all(wait.command in "".join(run.explain().lines()) for wait in waits)
    run.send("approval", waits[2].label, id=waits[2].id)
    run.send("approval", waits[0].label)
    assert "2 waits for 'approval' are open" in caplog.text
    with pytest.raises(WaitClosed):
        run.send("approval", "late", id=waits[0].id)
    run.send("approval", waits[1].label, id=waits[1].id)
    assert run.result(timeout=PATIENCE_S) == ["sample=a", "sample=b", "sample=c"]


def test_answers_and_refusals_read_no_log_and_agree_with_it(calm_pair, monkeypatch):
    run = submit(calm_pair, "[judge.map(['a', 'b']), wait_for('count', type=int), delegate('c')]")
    waits = asked(run, "", "", "", "")
    count = next(wait for wait in waits if wait.name == "count")
    reads = []
    perform = Mesh.perform

    def counted(mesh, requests):
        reads.extend(each for each in requests if isinstance(each, ReadLog) and each.run.startswith(run.id))
        return perform(mesh, requests)

    for sent in (SentValue("approval", "", False), *(SentValue(each.name, "", False, each.id) for each in waits)):
        assert WaitLookup(run, sent)._ask_owners() == WaitLookup(run, sent)._read_logs()
    monkeypatch.setattr(Mesh, "perform", counted)
    with pytest.raises(UsageError, match="a whole number"):
        run.send("count", "many")
    with pytest.raises(UsageError, match="not for 'approval'"):
        run.send("approval", 1, id=count.id)
    for _ in range(2):
        run.send("count", 1, id=count.id, key="k")
        run.send("approval", True)
    with pytest.raises(WaitClosed, match="already answered"):
        run.send("count", 2, id=count.id)
    with pytest.raises(UsageError, match="needs another key"):
        run.send("count", 2, id=count.id, key="k")
    assert {(each.run, each.max_bytes) for each in reads} == {(f"{run.id}/inbox", 1)}
    asked(run, "")
    run.cancel()


def test_a_handle_as_the_subject_orders_the_wait(calm_pair):
    run = submit(calm_pair, "wait_for('second', about=wait_for('first'))")
    asked(run, "")
    run.send("first", 1)
    asked(run, "the result of first")
    run.cancel()


@pytest.mark.parametrize("cart", ["cart", "cancelling_cart", "async_cart"])
def test_a_checkout_stays_behind_the_items(calm_pair, cart):
    run = submit(calm_pair, f"{cart}()")
    run.pause()
    for name, value in (*(("item", each) for each in range(5)), ("checkout", True), ("item", "late")):
        run.send(name, value)
    run.resume()
    assert run.result(timeout=PATIENCE_S) == [*range(5)]


def test_people_see_waits_sleeps_and_suspended_callers_as_waiting(calm_pair):
    run = submit(calm_pair, "[patient.map(['a']), sleep('3d')]")
    eventually(lambda: any(task.outcome.cause is Cause.SUSPENDED for task in run.view().tasks), "it is suspended")
    text = calm_pair.cli("status", run.id).stdout
    states = dict(line.split()[:2] for line in text.splitlines() if len(line.split()) > 1)
    names = ("patient", "patient[0]", "sleep", "approval")
    assert {states[name] for name in names} == {"waiting"}
    [dag] = json.loads(calm_pair.cli("status", run.id, "-o", "json").stdout)["dags"]
    assert {task["state"] for task in dag["tasks"] if task["name"] in names} == {"queued"}
    run.cancel()


def test_a_timeout_warns_of_a_value_that_has_found_no_slot(mesh, tmp_path):
    mesh.start("a", slots=1)
    mesh.await_ready()
    flag = tmp_path / "expired"
    run = submit(mesh, f"hurried({str(flag)!r})")
    eventually(lambda: [*run.logs()], "the slot is busy")
    run.send("go", True)
    eventually(lambda: any(task.wait and task.wait.is_over for task in run.view().tasks), "the wait has its value")
    flag.touch()
    assert run.result(timeout=PATIENCE_S) == "late"
    assert Topic.IGNORED_VALUE in [note.topic for note in run.view().task_notes]
    assert "whose value had already arrived: 'go'" in mesh.cli("status", run.id).stdout
