"""The plan of a flow of flows: the order of the flows, and the source of each value.

This module reads no files and knows no workflows, so all errors in names are found before anything starts.

Invariants:
1. The steps are in a possible order of execution. If several orders are possible, the one of the list is used.
2. Each parameter is either mapped or has one external name, which no other parameter has.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from meshflow.flows.errors import (
    CompositionInvalid,
    ParameterNotInFlowError,
    ParentFlowNotInFlowsError,
    TaskNotInFlowError,
)
from meshflow.flows.flow import Flow
from meshflow.flows.mapped_parameter import MappedParameter
from meshflow.flows.outline import Outline
from meshflow.models.datastore import is_field_name
from meshflow.protocol.graph import find_cycle


@dataclass(frozen=True, slots=True)
class Step:
    """One flow of a plan."""

    flow: str
    parents: tuple[str, ...]
    """The flows that must complete before this one."""
    mapped: Mapping[str, MappedParameter]
    """The parameters that parents fill."""
    exposed: Mapping[str, str]
    """The other parameters, each with its name in the flow of flows: `<flow>-<parameter>`."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The order of the flows."""

    steps: tuple[Step, ...]

    @property
    def exposed(self) -> tuple[str, ...]:
        """The parameters of the flow of flows."""
        return tuple(name for step in self.steps for name in step.exposed.values())

    def pending(self, ended: Collection[str], failed: Collection[str]) -> tuple[str, ...]:
        """The flows that run or will run. The flows in `failed` and all flows that depend on them will not run."""
        lost = dict.fromkeys(failed)
        pending = []
        for step in self.steps:
            if any(parent in lost for parent in step.parents):
                lost[step.flow] = None
            elif step.flow not in lost and step.flow not in ended:
                pending.append(step.flow)
        return tuple(pending)


def make_plan(flows: Sequence[Flow], outlines: Mapping[str, Outline]) -> Plan:
    """The plan for these flows. `outlines` contains their names.

    Raises:
        CompositionInvalid: a flow is listed twice, follows itself, is in a cycle, or has a name that cannot be part of
            the name of a parameter; or two parameters would have the same name.
        ParameterNotInFlowError, ParentFlowNotInFlowsError, TaskNotInFlowError: a name is wrong. The first wrong one is
            reported; flows and mappings are checked in their order, and of each mapping first the parameter, then the
            parent and the task.
    """
    counts = Counter(flow.name for flow in flows)
    for name, count in counts.items():
        if count > 1:
            raise CompositionInvalid(f"flow {name!r} is listed {count} times; each may be there once")
    for flow in flows:
        _check_names(flow, {each.name: each for each in flows}, outlines)
    for flow in flows:
        if "/" in flow.name or not is_field_name(flow.name):
            raise CompositionInvalid(
                f"a flow cannot be named {flow.name!r}: its parameters are data store keys, so write no '.' or '/'"
            )
    indices = {flow.name: index for index, flow in enumerate(flows)}
    parents = {flow.name: _parents(flow) for flow in flows}
    for flow in flows:
        if flow.name in parents[flow.name]:
            raise CompositionInvalid(f"flow {flow.name!r} would have to wait for itself: it is named as its own parent")
    edges = [(indices[parent], indices[name]) for name, above in parents.items() for parent in above]
    if cycle := find_cycle(len(flows), edges):
        path = " -> ".join(flows[index].name for index in [*cycle, cycle[0]])
        raise CompositionInvalid(f"flows wait for each other in a cycle: {path}")
    steps: dict[str, Step] = {}
    while waiting := [flow for flow in flows if flow.name not in steps]:
        first = next(flow for flow in waiting if all(parent in steps for parent in parents[flow.name]))
        steps[first.name] = _step(first, parents, outlines)
    plan = Plan(tuple(steps.values()))
    for name, count in Counter(plan.exposed).items():
        if count > 1:
            raise CompositionInvalid(f"two flows would have the parameter {name!r}; rename a flow or a parameter")
    return plan


def _check_names(flow: Flow, flows: Mapping[str, Flow], outlines: Mapping[str, Outline]) -> None:
    for parameter, mapping in flow.mapped_parameters.items():
        known = outlines[flow.name].parameters
        if parameter not in known:
            raise ParameterNotInFlowError(parameter, flow.name, known)
        parent = flows.get(mapping.parent_flow_name)
        if parent is None:
            raise ParentFlowNotInFlowsError(mapping.parent_flow_name, tuple(flows))
        if mapping.parent_project_name not in (None, parent.project_name):
            raise CompositionInvalid(
                f"parameter {parameter!r} of flow {flow.name!r} is to come from {parent.name!r} of project "
                f"{mapping.parent_project_name!r}, but the one that is listed is of {parent.project_name!r}"
            )
        outline = outlines[parent.name]
        if outline.is_complete and mapping.parent_task_name not in outline.tasks:
            raise TaskNotInFlowError(parent.name, parent.project_name, mapping.parent_task_name, outline.tasks)
    for name in flow.after:
        if name not in flows:
            raise ParentFlowNotInFlowsError(name, tuple(flows))


def _parents(flow: Flow) -> tuple[str, ...]:
    return tuple(dict.fromkeys([*(each.parent_flow_name for each in flow.mapped_parameters.values()), *flow.after]))


def _step(flow: Flow, parents: Mapping[str, tuple[str, ...]], outlines: Mapping[str, Outline]) -> Step:
    free = [name for name in outlines[flow.name].parameters if name not in flow.mapped_parameters]
    exposed = {name: f"{flow.name}-{name}" for name in free}
    return Step(flow.name, parents[flow.name], flow.mapped_parameters, exposed)
