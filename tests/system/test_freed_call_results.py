"""Large values that only pass between calls are removed when their run completes."""

import pytest

from meshflow import NotFound, State
from meshflow.protocol import wire
from meshflow.protocol.requests import ReadLog
from tests.system.real_mesh import eventually, finish

pytestmark = pytest.mark.system

SCRIPT = """
import os
from meshflow import task, workflow

@task
def step(weights):
    return os.urandom(100_000)

@task
def train(works):
    read = step(None).result()
    passed = step(read)
    persisted = step.options(persist=True)(passed)
    unrepeatable = step.options(at_most_once=True)(persisted)
    returned = step(unrepeatable)
    step(returned).result()
    assert works
    return returned

@workflow
def training(works: bool):
    return train(works)
"""


def test_only_a_completed_run_loses_only_its_intermediate_results(calm_pair):
    failed = calm_pair.submit(calm_pair.write("training.py", SCRIPT), {"works": False})
    assert finish(failed) is State.FAILED
    run = failed.retry({"works": True})
    assert finish(run) is State.COMPLETED, run.reason
    eventually(lambda: run.session.load(run.id).state.is_final, "the record is finished")
    assert run.result() == failed.result("step_5")
    for name in ("step_3", "step_4", "step_6"):
        assert run.result(name) == failed.result(name)
    for name in ("step", "step_2"):
        assert failed.result(name)
        with pytest.raises(NotFound, match="only passes between calls"):
            run.result(name)
    [dag] = run.view().dags.values()
    assert sum(len(wire.encode(batch)) for batch in run.session.ask(ReadLog(dag.run))) < 100_000
