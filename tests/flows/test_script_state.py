"""What the script of a flow sets reaches its tasks, as it does when the script is submitted."""

import os
from collections.abc import Iterator

import pytest

from meshflow.client.client import Client
from meshflow.config.config import Config
from meshflow.flows import Flow, FlowConfig, FlowOfFlows
from tests.patience import PATIENCE_S
from tests.system.real_mesh import local_mesh

pytestmark = pytest.mark.system

TOP = """
import decimal, os, random
from meshflow import task, workflow
from meshflow.models import Action, Dag
from meshflow.tasks import PythonTask

os.environ["GAIN"] = "{gain}"
random.seed(1)
decimal.getcontext().prec = 5

def look():
    return [os.environ.get("GAIN"), str(decimal.Decimal(1) / 3), random.random()]
"""
FUNCTION = """
@task
def probe(gain):
    return [*look(), gain]

@workflow
def scan():
    probe(os.environ.get("GAIN"))
"""
DAG = """
def probe(data, store, signal, context):
    data["seen"] = look()

main = Dag("main")
main.define({PythonTask("probe", probe): None})
"""


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with local_mesh(1) as client:
        yield client


@pytest.mark.parametrize("body", [FUNCTION, DAG], ids=["function", "dag"])
def test_tasks_get_variables_settings_and_seeds(client, tmp_path, body) -> None:
    config = Config()
    config.load_from_dict({"workflows": [str(tmp_path)]})

    def register(gain: int) -> int:
        (tmp_path / "scan.py").write_text(TOP.format(gain=gain) + body)
        return Flow("scan", shipped=Flow("scan").ship(config)).register(client=client).version

    def seen(flow) -> list:
        value = flow.run_and_return(client=client, task_name="probe", timeout_s=PATIENCE_S)
        return value if body is FUNCTION else value["seen"]

    version = register(7)
    flow = Flow.registered("scan", client=client)
    alone = seen(flow)
    assert alone[:2] == ["7", "0.33333"]
    assert alone[3:] == (["7"] if body is FUNCTION else [])
    assert "GAIN" not in os.environ

    configured = Flow("scan", shipped=flow.shipped, flow_config=FlowConfig(env={"BEAM": "on"}))
    assert seen(FlowOfFlows("whole", [configured])) == alone
    assert [register(7), register(8)] == [version, version + 1]
