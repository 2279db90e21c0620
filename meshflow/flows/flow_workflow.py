"""What distinguishes the run of a flow from that of its script: a queue, a configuration, and mapped values."""

import copy
from collections.abc import Mapping
from typing import Any

from meshflow.flows.flow_config import FlowConfig
from meshflow.models.dag import Dag
from meshflow.models.parameters import Option, Parameters
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.protocol.graph import FlowOptions

DEFAULT_QUEUE = "task"


class FlowWorkflow(Workflow):
    """A workflow with the options of a flow, for `pack`. It changes the tasks of `workflow`."""

    def __init__(self, workflow: Workflow, options: FlowOptions) -> None:
        vars(self).update(vars(workflow))
        self._flow_options = self._options = options
        self._clear_data_store = False
        self._parameters = self._with_mapped(workflow.parameters)
        self._dags = workflow.definitions
        for name, dag in self._dags.items():
            if isinstance(dag, WorkflowFunction):
                self._dags[name] = function = copy.copy(dag)
                function.parameters = self._with_mapped(dag.parameters)

    def _with_mapped(self, parameters: Parameters) -> Parameters:
        mapped = self._options.mapped
        return Parameters(_MappedOption(each) if each.name in mapped else each for each in parameters)

    def make_dags(self, arguments: Mapping[str, Any]) -> dict[str, Dag]:
        """The dags, whose tasks have the queue and the configuration of the flow."""
        dags, config = super().make_dags(arguments), FlowConfig(self._options.image, dict(self._options.env))
        for task in (task for dag in dags.values() for task in dag.tasks):
            if config.image or config.env:
                config.apply_to(task)
            if task.queue == DEFAULT_QUEUE:
                task._queue = self._options.queue
        return dags


class _MappedOption(Option):
    """A parameter whose value comes from another flow, and is not converted."""

    def __init__(self, option: Option) -> None:
        super().__init__(option.name, option.default, option.help)

    def convert(self, value: Any) -> Any:
        return value

    def is_redacted_default(self, given: object) -> bool:
        return False
