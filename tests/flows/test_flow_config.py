"""What a flow says for all of its tasks."""

from pathlib import Path

import pytest

from meshflow.config.config import Config
from meshflow.errors import WorkflowError
from meshflow.flows import Flow, FlowConfig, FlowInvalid, FlowOfFlows
from meshflow.models.task import BaseTask
from meshflow.packing.bundles import load_task
from meshflow.packing.submission import Submission
from meshflow.protocol.graph import DagDefinition

STEPS = """
from meshflow.containers import ContainerTask
from meshflow.models import Dag
from meshflow.tasks import ShellTask

main = Dag("main")
main.define({ContainerTask("fit", commands="fit"): ShellTask("say", "echo", env={"OWN": 1})})
"""


def tasks_of(submission: Submission) -> dict[str, BaseTask]:
    """Those of the only dag, as they arrive where they run."""
    dag: DagDefinition
    [dag] = submission.dags.values()
    return {task.name: load_task(dag.payloads[task.payload], task.name) for task in dag.spec.tasks}


def test_the_environment_may_be_a_list_or_a_mapping() -> None:
    listed = FlowConfig("base:1", ["A=1", "B=x=y"])  # type: ignore[arg-type]
    assert listed == FlowConfig("base:1", {"A": 1, "B": "x=y"})  # type: ignore[dict-item]
    assert listed.env == {"A": "1", "B": "x=y"}


@pytest.mark.parametrize(
    ("env", "words"),
    [
        ("A=1", "env is 'A=1', but must be a list of NAME=value"),
        (["A"], "must be a list of NAME=value"),
        (["A=1", "A=2"], "env has 'A' twice"),
        ({"A": 1.5}, "env has 'A': 1.5, but .* put it in quotes"),
        ({"A=B": ""}, "env has 'A=B', which is no name"),
    ],
)
def test_invalid_environment_is_rejected(env: object, words: str) -> None:
    with pytest.raises(FlowInvalid, match=words):
        FlowConfig(env=env)  # type: ignore[arg-type]
    with pytest.raises(FlowInvalid, match=f"flow: .*{words}"):
        Flow.read({"name": "a", "env": env})


def test_flow_env_and_image_apply_to_all_its_tasks(config: Config, tmp_path: Path) -> None:
    """Those of a decorated function, too; and the workflow by itself stays as it was."""
    (tmp_path / "steps.py").write_text(STEPS)
    for name in ("steps", "acquire"):
        flow = Flow(name, flow_config=FlowConfig("base:1", {"BEAM": "on"}))
        for task in tasks_of(flow.pack(config=config)).values():
            assert (task.flow_env, task.flow_image) == ({"BEAM": "on"}, "base:1")
        for task in tasks_of(Flow(name).pack(config=config)).values():
            assert (task.flow_env, task.flow_image) == ({}, None)


def test_flow_config_overrides_flow_of_flows_config(config: Config) -> None:
    """Variable by variable."""
    given = {
        **{"name": "both", "image": "base:1", "env": ["A=1", "B=1"]},
        "composing_flows": [{"name": "acquire", "env": {"B": 2}, "image": "own:1"}, {"name": "check"}],
    }
    flows = FlowOfFlows.from_yaml(given, config=config)
    assert FlowOfFlows.from_yaml(flows.as_dict(), config=config) == flows
    assert flows.as_dict()["env"] == {"A": "1", "B": "1"}
    assert {name: flow.config for name, flow in flows._shipped.items()} == {
        "acquire": FlowConfig("own:1", {"A": "1", "B": "2"}),
        "check": FlowConfig("base:1", {"A": "1", "B": "1"}),
    }


def test_container_task_without_image_raises(config: Config, tmp_path: Path) -> None:
    (tmp_path / "steps.py").write_text(STEPS)
    fit = tasks_of(Flow("steps").pack(config=config))["fit"]
    with pytest.raises(WorkflowError, match="'fit' names no image, and neither does its flow; give it image="):
        fit._executing(None, None).__enter__()  # type: ignore[attr-defined]
