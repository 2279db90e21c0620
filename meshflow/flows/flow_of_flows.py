"""Several MeshFlow workflows that run as one, and pass values to each other.

All names are checked when a FlowOfFlows is created, so every existing one can run.
"""

from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import replace
from itertools import chain
from pathlib import Path
from typing import Any, Self

from meshflow.config.config import Config, workflow_folders
from meshflow.config.document import Source, errors_in_file, path_of, read_document
from meshflow.config.durations import Duration, wait_s
from meshflow.errors import UsageError, WorkflowArgumentError, WorkflowNotFound
from meshflow.flows.clients import check_blocking
from meshflow.flows.errors import FlowError, FlowInvalid, TaskNotInFlowError
from meshflow.flows.fields import check_keys, optional_text, read_labels, text
from meshflow.flows.flow import Flow
from meshflow.flows.flow_config import FlowConfig
from meshflow.flows.flow_results import all_values, task_names, task_value
from meshflow.flows.flow_task import FlowTask
from meshflow.flows.outline import check_task
from meshflow.flows.plan import Plan, make_plan
from meshflow.flows.registry import Registration, find_registration, load_registered, register
from meshflow.flows.running import FlowRunConfig, await_success, run_arguments
from meshflow.models.dag import Dag
from meshflow.models.datastore import encode
from meshflow.models.parameters import Parameters
from meshflow.models.task import BaseTask
from meshflow.models.workflow import require_arguments, resolve_arguments
from meshflow.packing.relative_paths import relative_path_arguments
from meshflow.packing.submission import Submission, pack_dag
from meshflow.protocol.graph import FlowOptions, Submitted
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.session import Session, given_config
from meshflow.sources.script import current_folder

_KEYS = ("name", "project_name", "composing_flows", "labels", "image", "env")


class FlowOfFlows:
    """Several flows, and the values that they pass to each other."""

    _registered = ""
    """As in `FlowOptions`."""

    def __init__(
        self,
        name: str,
        composing_flows: Sequence[Flow | Mapping[str, Any]],
        *,
        project_name: str | None = None,
        labels: Sequence[str] = (),
        flow_config: FlowConfig | None = None,
        config: Config | None = None,
    ) -> None:
        """`project_name` and `labels` apply to flows without their own; so does each value and each variable of
        `flow_config`. `config` has the folders of workflows; None: as for the command line.

        Raises:
            FlowInvalid: a flow or a mapping has an invalid form.
            WorkflowNotFound, WorkflowImportError, WorkflowDefinitionError, PickleFailed: a flow is no workflow that can
                be run.
            CompositionInvalid, ParameterNotInFlowError, ParentFlowNotInFlowsError, TaskNotInFlowError: as `make_plan`.
        """
        if not isinstance(composing_flows, list | tuple) or not composing_flows:
            raise FlowInvalid(f"composing_flows is {composing_flows!r:.80}, but must be a list of flows")
        self.name = text({"name": name}, "name", "the flow of flows")
        self.project_name = project_name
        self.labels = read_labels({"labels": labels}, "the flow of flows")
        self.flow_config = flow_config or FlowConfig()
        self.flows = tuple(Flow.read(flow, f"composing_flows[{index}]") for index, flow in enumerate(composing_flows))
        configured = [
            replace(
                flow,
                project_name=flow.project_name or project_name,
                flow_config=flow.flow_config.over(self.flow_config),
            )
            for flow in self.flows
        ]
        config = given_config(config)
        self._shipped = {flow.name: flow.ship(config) for flow in configured}
        self._outlines = {name: shipped.outline() for name, shipped in self._shipped.items()}
        self._plan = make_plan(configured, self._outlines)
        named = [("workflow", "dag", "task"), self.labels, *(flow.labels for flow in self.flows)]
        named += [outline.queues for outline in self._outlines.values()]
        self.queues = tuple(dict.fromkeys(chain.from_iterable(named)))
        """All queues that the mesh must serve for this run, as far as they are known in advance."""

    @classmethod
    def from_yaml(cls, source: Source, *, config: Config | None = None) -> Self:
        """The flow of flows in a YAML file, a YAML text, or a dictionary with the same content. Scripts in the folder
        of the file take precedence over others.

        Raises:
            FlowInvalid: the source cannot be read, or a key is missing, unknown or has a value of the wrong form.
            Others: as for `FlowOfFlows`.
        """
        try:
            given = read_document(source, spelled=("env",))
        except (UsageError, OSError, TypeError) as problem:
            raise FlowInvalid(f"the flow of flows cannot be read: {problem}") from problem
        if (path := path_of(source)) is not None:
            config = _with_search_folder(path.parent, given_config(config))
        place = "the flow of flows"
        flows: Any = given.get("composing_flows")
        with errors_in_file(path, (FlowError, WorkflowNotFound), is_yaml=True):
            check_keys(given, _KEYS, place)
            return cls(
                text(given, "name", place),
                flows,
                project_name=optional_text(given, "project_name", place),
                labels=given.get("labels") or (),
                flow_config=FlowConfig.read(given, place),
                config=config,
            )

    def as_dict(self) -> dict[str, Any]:
        """The dictionary from which `from_yaml` creates this object, mappings included."""
        found: dict[str, Any] = {"name": self.name}
        if self.project_name is not None:
            found["project_name"] = self.project_name
        if self.labels:
            found["labels"] = list(self.labels)
        found |= self.flow_config.as_dict()
        return {**found, "composing_flows": [flow.as_dict() for flow in self.flows]}

    def register(self, *, client: Session) -> Registration:
        """Save the flow of flows in the store of the mesh, with its mappings and the code of its flows, so that it can
        run without any of its files. If the same content is already registered, it keeps its version.

        Raises: as `registry.register`.
        """
        check_blocking(client)
        return register(client, self.as_dict(), self._shipped)

    @classmethod
    def registered(cls, name: str, version: int | None = None, *, client: Session) -> Self:
        """The flow of flows that was registered under this name, equal to the original. None: the newest version.

        Raises: as `find_registration` and `load_registered`, and:
            FlowInvalid: the name belongs to a single flow.
        """
        found = find_registration(client, name, version)
        if not found.is_composed:
            raise FlowInvalid(f"{found} is a single flow; get it by Flow.registered")
        description, shipped = load_registered(client, found)
        flows = [replace(Flow.read(each), shipped=shipped[each["name"]]) for each in description["composing_flows"]]
        composed = cls.from_yaml({**description, "composing_flows": flows}, config=client.config)
        composed._registered = name
        return composed

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FlowOfFlows) and self.as_dict() == other.as_dict()

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r}, {[flow.name for flow in self.flows]})"

    def compose(self) -> Plan:
        """The plan: the order of the flows, and the sources of their values."""
        return self._plan

    @property
    def parameters(self) -> Parameters:
        """The parameters of a run that no mapping fills, with names `<flow>-<parameter>`."""
        found = Parameters()
        for step in self._plan.steps:
            for option in self._shipped[step.flow].parameters:
                if option.name in step.exposed:
                    found.append(option.renamed(step.exposed[option.name]))
        return found

    def pack(self, parameters: Mapping[str, Any] | None = None, run_config: FlowRunConfig | None = None) -> Submission:
        """Prepare a run for submission.

        Raises:
            WorkflowArgumentError: a parameter is unknown, mapped, missing, or cannot be converted.
            PickleFailed: a flow is too large to be sent with the run.
        """
        run_options, given = run_arguments(parameters, run_config)
        options = self.parameters
        given = dict(resolve_arguments(options, given))
        self._check_known(given, options)
        require_arguments(self.name, options, given)
        native = {name: encode(value, name) for name, value in options.document(given).items()}
        labels = {flow.name: flow.labels or run_options.labels or self.labels or ("task",) for flow in self.flows}
        tasks = {
            step.flow: FlowTask(self._plan, step, replace(self._shipped[step.flow], queue=labels[step.flow][0]))
            for step in self._plan.steps
        }
        successors: dict[BaseTask, list[BaseTask]] = {task: [] for task in tasks.values()}
        for step in self._plan.steps:
            for parent in step.parents:
                successors[tasks[parent]].append(tasks[step.flow])
        dag = Dag(self.name)
        dag.define(successors)
        folder = current_folder() if relative_path_arguments(options, given) else ""  # Its tasks pack the flows there.
        packed = pack_dag(run_options.run_name or self.name, dag, folder=folder, arguments=native)
        submitted = Submitted("", given=tuple(given), folder=folder)
        packed = packed.with_spec(submitted=submitted, flow=FlowOptions(registered=self._registered))
        return replace(packed, has_parts=True, part_queues=self.queues)

    def _check_known(self, given: Mapping[str, Any], options: Parameters) -> None:
        known = [option.name for option in options]
        mapped = {f"{step.flow}-{name}": each for step in self._plan.steps for name, each in step.mapped.items()}
        for name in given:
            if name in mapped and name not in known:
                source = mapped[name]
                raise WorkflowArgumentError(
                    f"parameter {name!r} of {self.name!r} cannot be given: it comes from task "
                    f"{source.parent_task_name!r} of flow {source.parent_flow_name!r}"
                )
        options.check_known(given, repr(self.name))

    def run(
        self,
        parameters: Mapping[str, Any] | None = None,
        *,
        client: Session,
        run_config: FlowRunConfig | None = None,
    ) -> RunHandle:
        """Submit the flow of flows to the mesh. For each flow there is a task with the same name, whose result is the
        id of the run of that flow.

        Raises: as `pack`, and:
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        check_blocking(client)
        start = None if run_config is None else run_config.scheduled_start_time
        return client.submit_packed(self.pack(parameters, run_config), at=start)

    def run_and_return(
        self,
        parameters: Mapping[str, Any] | None = None,
        *,
        client: Session,
        task_name: str | None = None,
        run_config: FlowRunConfig | None = None,
        timeout: Duration | None = None,
        cancel_on_timeout: bool = True,
        timeout_s: Duration | None = None,
    ) -> Any:
        """Run the flow of flows, wait for its end, and return the result of the task with exactly that name. If several
        flows have such a task, return the list of their results. None: `{flow: {task: value}}` for all tasks.

        Raises: as `run` and `await_success`, and:
            TaskNotInFlowError: no flow has such a task. If this is known before, nothing is started.
            EmptyResultError: the task has returned nothing.
        """
        check_blocking(client)
        timeout_s = wait_s(timeout, timeout_s)
        check_task([*self._outlines.values()], task_name, self.name, self.project_name)
        run = self.run(parameters, client=client, run_config=run_config)
        await_success(run, self.name, timeout_s, cancel_on_timeout=cancel_on_timeout)
        flows = {step.flow: client.run(run.result(step.flow)) for step in self._plan.steps}
        if task_name is None:
            return {name: all_values(flow, name) for name, flow in flows.items()}
        values = []
        for name, flow in flows.items():
            if any(task.name == task_name for task in flow.view().tasks):
                values.append(task_value(flow, task_name, name))
        if not values:
            names = dict.fromkeys(name for flow in flows.values() for name in task_names(flow.view()))
            raise TaskNotInFlowError(self.name, self.project_name, task_name, tuple(names))
        return values[0] if len(values) == 1 else values


def reload_flows(name: str, tasks: Sequence[FlowTask], config: Config) -> FlowOfFlows | None:
    """The flow of flows that has these tasks, with the current versions of the scripts that still exist; None: no
    script exists. Raises as `FlowOfFlows`."""
    parts = [(task._step, task._flow) for task in tasks]
    current = {step.flow: old.reloaded(config.settings.libraries) for step, old in parts}
    if not any(current.values()):
        return None
    mappings = [each for step, _ in parts for each in step.mapped.values() if each.parent_project_name]
    projects = {each.parent_flow_name: each.parent_project_name for each in mappings}
    flows = [
        Flow(
            step.flow,
            projects.get(step.flow),
            step.mapped,
            step.parents,
            (old.queue,),
            old.config,
            current[step.flow] or old,
        )
        for step, old in parts
    ]
    return FlowOfFlows(name, flows, config=config)


def _with_search_folder(folder: Path, config: Config) -> Config:
    """The same configuration, but workflows are searched in this folder first."""
    configured = copy(config)
    folders = dict.fromkeys([str(folder.absolute()), *map(str, workflow_folders(config.settings)[:-1])])
    configured.settings = replace(config.settings, workflows=tuple(folders))
    return configured
