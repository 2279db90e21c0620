"""A flow that is packed where flows are put together, and gets its arguments later."""

from dataclasses import replace

import pytest

from meshflow.config.config import Config
from meshflow.errors import WorkflowArgumentError
from meshflow.flows import Flow
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.pickling import pickler


def shipped(config: Config, name: str, queue: str = "task") -> ShippedFlow:
    """As it arrives in a task."""
    flow = pickler.loads(pickler.dumps(replace(Flow(name).ship(config), queue=queue)))
    assert isinstance(flow, ShippedFlow)
    return flow


def test_given_arguments_are_converted_and_mapped_values_are_not(config: Config) -> None:
    packed = shipped(config, "reduce").pack({"scale": "4"}, {"image": [1, 2]})
    assert packed.arguments == {"scale": 4, "image": [1, 2], "note": "-"}
    assert shipped(config, "reduce").pack({}, {"image": 1, "scale": 2.5}).arguments["scale"] == 2.5


def test_the_dag_of_a_function_is_made_for_the_arguments(config: Config) -> None:
    packed = shipped(config, "acquire").pack({"count": "4"})
    assert [task.name for task in packed.dags["acquire"].spec.tasks] == ["frame", "nothing"]
    assert packed.spec.autostart == ("acquire",)


def test_a_label_is_the_queue_of_the_tasks(config: Config) -> None:
    [dag] = shipped(config, "reduce", "gpu").pack({"image": 1}).dags.values()
    assert {task.queue for task in dag.spec.tasks} == {"gpu"}


def test_missing_argument_error_names_argument(config: Config) -> None:
    with pytest.raises(WorkflowArgumentError, match="'image'"):
        shipped(config, "reduce").pack({})
