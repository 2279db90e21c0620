"""`meshflow.sleep` in tasks and workflow functions. The time of the mesh is simulated."""

import asyncio

import pytest

import meshflow
from meshflow.errors import UsageError

SCRIPT = """\
import random
from pathlib import Path
from meshflow import sleep, task, workflow

@task
def step():
    return 1

@task
def plain():
    sleep("20s")
    step().result()
    sleep(-1).result()
    return sleep(1)

@task
async def forgetful():
    sleep(5)
    await step()

@task(retries=1)
def repeated():
    sleep(5 + random.SystemRandom().random())
    if not Path("seen").exists():
        sleep(1)
        Path("seen").touch()
        raise OSError
    sleep(20)

@workflow
def flow():
    return {}
"""


@pytest.mark.parametrize(
    ("body", "ends"),
    [
        ("plain()", "sleep step sleep_2 sleep_3 plain"),
        ("forgetful()", "sleep step forgetful"),
        ("repeated()", "sleep sleep_2 repeated sleep_3 repeated"),
        ("step(after=sleep(9, after=step()))", "step sleep step_2"),
    ],
)
def test_the_order_of_ends(project, mesh, client, body, ends):
    (project / "flow.py").write_text(SCRIPT.format(body))
    run = mesh.finish(client.submit("flow.py"))
    assert run.result() in (None, 1)
    [dag] = run.view().dags.values()
    assert [dag.tasks[each.report.attempt.task].name for each in mesh.ended] == ends.split()


def test_a_workflow_function_must_use_the_handle():
    @meshflow.workflow
    def flow():
        meshflow.sleep(5)

    with pytest.raises(UsageError, match="would delay nothing"):
        flow()


def test_a_forgotten_await_is_reported(caplog):
    async def forget():
        meshflow.sleep(0)
        _ = meshflow.sleep(7)

    asyncio.run(forget())
    assert "blocks all coroutines" in caplog.text
    assert "sleep(7) was never awaited" in caplog.text
