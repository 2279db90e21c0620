"""Flows of flows: several workflows that run as one, and pass values to each other.

    survey = FlowOfFlows.from_yaml("survey.yaml")
    with meshflow.Client() as client:
        fit = survey.run_and_return({"acquire-count": 3}, client=client, task_name="fit")

The whole is a normal run: a dag with one task for each flow (`flow_task.py`). A node owns it, and it can be followed,
stopped, cancelled and retried. Each flow also has its own run, because it has its own dags, parameters and document.
Its task starts this run and waits for its end.

*Death of nodes.* The id of a flow's run is computed from the id of the whole run. So if the task runs again, it finds
the run that its previous attempt has started. These runs have owners like all others.

*Slots.* While a task waits for a run, other tasks can use its slot. So a mesh with one slot can run any number of flows
of flows. The process of the task remains, and a draining node waits for it, unless it is the last node.

*Values.* The result of a task is the id of its flow's run. Later tasks read the values that they need from this run
when they start their own flows. So nothing is copied, and large values stay in the store. For this reason, flows keep
their data.

*Failures.* If a flow fails, its task fails too, but only after all flows that do not depend on it have ended
(`flow_task.py`). Flows that depend on it never start. A retry runs the failed flow again, and those that depend on
it. Completed flows keep their results.

*Stopping.* If the whole run is stopped or cancelled, its flows are too (`RunHandle`). The task that waits for a flow
also does this, because it may have started the flow at the same moment.

*Saved data.* Flows can be registered (`registry.py`), and results can be saved (`saved_result.py`). The store of the
mesh keeps both as ended runs that no list of runs shows.

*Files.* A mapping of the type `file` passes on a reference to a file on a volume (`mapped_parameter.py`), never its
content.

*Modules.* `plan.py` makes all decisions about names and order, without files or workflows. `shipped_flow.py` sends the
code of a flow. `flow_results.py` reads the results of its tasks.
"""

from meshflow.flows.errors import (
    CompositionInvalid,
    EmptyResultError,
    FlowFailedError,
    FlowInvalid,
    FlowNotRegistered,
    ParameterNotInFlowError,
    ParentFlowNotInFlowsError,
    RegisteredFlowUnreadable,
    SelectionFailed,
    TaskNotInFlowError,
)
from meshflow.flows.flow import Flow
from meshflow.flows.flow_config import FlowConfig
from meshflow.flows.flow_of_flows import FlowOfFlows
from meshflow.flows.mapped_parameter import MappedParameter
from meshflow.flows.plan import Plan, Step
from meshflow.flows.registry import Registration, registrations, unregister
from meshflow.flows.result_removal import remove_results
from meshflow.flows.running import FlowRunConfig
from meshflow.flows.saved_result import Result, ResultRef, load_result, save_result, saved_results

__all__ = [
    "CompositionInvalid",
    "EmptyResultError",
    "Flow",
    "FlowConfig",
    "FlowFailedError",
    "FlowInvalid",
    "FlowNotRegistered",
    "FlowOfFlows",
    "FlowRunConfig",
    "MappedParameter",
    "ParameterNotInFlowError",
    "ParentFlowNotInFlowsError",
    "Plan",
    "RegisteredFlowUnreadable",
    "Registration",
    "Result",
    "ResultRef",
    "SelectionFailed",
    "Step",
    "TaskNotInFlowError",
    "load_result",
    "registrations",
    "remove_results",
    "save_result",
    "saved_results",
    "unregister",
]
