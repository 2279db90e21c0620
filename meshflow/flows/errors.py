"""The errors of flows of flows.

The three errors about names have the same fields as in LUME-services, and a message that contains the same information.
"""

from collections.abc import Sequence
from difflib import get_close_matches

from meshflow.errors import UsageError, WorkflowError, WorkflowNotFound


class FlowError(WorkflowError):
    """A flow, or a flow of flows, cannot be run as it is. Nothing was started."""


class FlowInvalid(FlowError):
    """The description of a flow of flows has a wrong form. The message names the place and the allowed values."""


class FlowFileNotFound(FlowInvalid, WorkflowNotFound):
    """There is no YAML file with this path."""


class CompositionInvalid(FlowError):
    """These flows cannot be combined: one is listed twice, follows itself, or is in a cycle, or two parameters would
    have the same name."""


class ParameterNotInFlowError(FlowError):
    """A mapping fills a parameter that its flow does not have."""

    def __init__(self, parameter_name: str, flow_name: str, known: Sequence[str] = ()) -> None:
        close = get_close_matches(parameter_name, known, 1)
        suggestion = f"did you mean {close[0]!r}? " if close else ""
        super().__init__(
            f"flow {flow_name!r} has no parameter {parameter_name!r}; {suggestion}it has {_format_names(known)}"
        )
        self.parameter_name = parameter_name
        self.flow_name = flow_name
        self.known = tuple(known)


class ParentFlowNotInFlowsError(FlowError):
    """A mapping takes a value from a flow that is not part of the flow of flows."""

    def __init__(self, flow_name: str, flows: Sequence[str]) -> None:
        super().__init__(
            f"another flow depends on flow {flow_name!r}, which is not listed; listed are {_format_names(flows)}"
        )
        self.flow_name = flow_name
        self.flows = tuple(flows)


class TaskNotInFlowError(FlowError):
    """A mapping or a call names a task that the flow does not have."""

    def __init__(self, flow_name: str, project_name: str | None, task_name: str, known: Sequence[str] = ()) -> None:
        where = f"flow {flow_name!r}" + (f" of project {project_name!r}" if project_name else "")
        super().__init__(f"{where} has no task {task_name!r}; it has {_format_names(known)}")
        self.flow_name = flow_name
        self.project_name = project_name
        self.task_name = task_name
        self.known = tuple(known)


class FlowNotRegistered(WorkflowNotFound):
    """The store has no flow with this name, or not this version."""


class RegisteredFlowUnreadable(FlowError):
    """A registered flow cannot be loaded by this program; others may be able to."""


class SelectionFailed(FlowError):
    """A value has nothing at the path that a mapping names."""


class EmptyResultError(UsageError):
    """The task has ended without a result: it was skipped or stopped, or its data are empty."""


class FlowFailedError(WorkflowError):
    """The run of a flow did not complete."""

    def __init__(self, flow_name: str, flow_run_id: str, state: str, reason: str = "") -> None:
        super().__init__(f"flow {flow_name!r} ended {state} (run {flow_run_id})" + (reason and f": {reason}"))
        self.flow_name = flow_name
        self.flow_run_id = flow_run_id
        self.state = state
        self.reason = reason


def _format_names(names: Sequence[str]) -> str:
    return ", ".join(map(repr, names)) or "none"
