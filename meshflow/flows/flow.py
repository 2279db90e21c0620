"""A flow as part of a flow of flows: a MeshFlow workflow, and the sources of its parameters."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Self

from meshflow.config.config import Config, workflow_folders
from meshflow.config.durations import Duration, wait_s
from meshflow.flows.clients import check_blocking
from meshflow.flows.errors import FlowInvalid, ParameterNotInFlowError
from meshflow.flows.fields import check_keys, optional_text, read_labels, text, texts
from meshflow.flows.flow_config import FlowConfig
from meshflow.flows.flow_results import all_values, task_value
from meshflow.flows.mapped_parameter import MappedParameter
from meshflow.flows.outline import check_task
from meshflow.flows.registry import Registration, find_registration, load_registered, register
from meshflow.flows.running import FlowRunConfig, await_success, run_arguments
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models.parameters import Parameters
from meshflow.models.workflow import Workflow, resolve_arguments
from meshflow.packing.submission import Submission
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.session import Session, given_config

_KEYS = ("name", "project_name", "mapped_parameters", "after", "labels", "image", "env")


@dataclass(frozen=True, slots=True)
class Flow:
    """One flow. Its workflow is loaded when it is needed."""

    name: str
    """The name of the workflow: its script without `.py`."""
    project_name: str | None = None
    """The folder below a workflow folder that is searched first for the script; None: only the workflow folders are
    searched."""
    mapped_parameters: Mapping[str, MappedParameter] = field(default_factory=dict)
    """The mappings, by the names of this flow's parameters."""
    after: tuple[str, ...] = ()
    """Flows that must complete before this one starts, in addition to the flows that provide its values."""
    labels: tuple[str, ...] = ()
    """The queue for the tasks that would otherwise wait on `task`: only nodes that serve this queue run them."""
    flow_config: FlowConfig = field(default_factory=FlowConfig)
    """The configuration for all tasks of the flow."""
    shipped: ShippedFlow | None = field(default=None, compare=False, repr=False)
    """The workflow of a registered flow; None: the flow uses a script, which is loaded when it is needed."""

    def __post_init__(self) -> None:
        """Raises:
        FlowInvalid: a field has an invalid value.
        """
        if not isinstance(self.flow_config, FlowConfig):
            raise FlowInvalid(f"flow_config is {self.flow_config!r:.80}, but must be a FlowConfig")
        given = {key: getattr(self, key) for key in _KEYS if key not in ("image", "env")}
        for key, value in _validate_fields(given, type(self).__name__).items():
            object.__setattr__(self, key, value)

    @classmethod
    def read(cls, given: object, place: str = "flow") -> Self:
        """The flow that a dictionary describes; a `Flow` is returned as it is. `place` is for error messages.

        Raises:
            FlowInvalid: a key is missing, unknown, or has a value of the wrong form.
        """
        if isinstance(given, cls):
            return given
        if not isinstance(given, Mapping):
            raise FlowInvalid(f"{place} is {given!r:.80}, but must be a mapping with a name")
        check_keys(given, _KEYS, place)
        return cls(**_validate_fields(given, place), flow_config=FlowConfig.read(given, place))

    def as_dict(self) -> dict[str, Any]:
        """The dictionary from which `read` creates this flow."""
        found: dict[str, Any] = {"name": self.name}
        if self.project_name is not None:
            found["project_name"] = self.project_name
        if self.mapped_parameters:
            found["mapped_parameters"] = {name: each.as_dict() for name, each in self.mapped_parameters.items()}
        found |= {key: list(value) for key, value in (("after", self.after), ("labels", self.labels)) if value}
        return found | self.flow_config.as_dict()

    def load(self, config: Config) -> Workflow:
        """Load the workflow. It is found in the same way as a name on the command line.

        Raises:
            WorkflowNotFound, WorkflowImportError, WorkflowDefinitionError: as `Workflow.load`.
        """
        folders = workflow_folders(config.settings)
        if self.project_name is not None:
            folders = [*(folder / self.project_name for folder in folders), *folders]
        workflow = Workflow(clear_data_store=False)
        workflow.load(
            self.name,
            validate_arguments=False,
            strict_dag=True,
            directories=folders,
            libraries=config.settings.libraries,
        )
        return workflow

    def ship(self, config: Config | None = None) -> ShippedFlow:
        """The packed workflow. `config` has the folders of workflows; None: as for the command line.

        Raises: as `load`, and:
            PickleFailed: a task cannot be pickled or is too large.
        """
        shipped = self.shipped or ShippedFlow.of(self.load(given_config(config)))
        return replace(shipped, config=self.flow_config)

    @property
    def parameters(self) -> Parameters:
        """The parameters of a run of this flow alone, with or without defaults. Raises the exceptions of `ship`."""
        return self.ship().parameters

    def register(self, *, client: Session) -> Registration:
        """Save the flow in the store of the mesh, so that it can run without its file. If the same content is already
        registered, it keeps its version.

        Raises: as `ship` and `registry.register`.
        """
        check_blocking(client)
        return register(client, self.as_dict(), {self.name: self.ship(client.config)})

    @classmethod
    def registered(cls, name: str, version: int | None = None, *, client: Session) -> Self:
        """The flow that was registered under this name. It can run alone, or as part of a `FlowOfFlows`. None: the
        newest version.

        Raises: as `find_registration` and `load_registered`, and:
            FlowInvalid: the name belongs to a flow of flows.
        """
        found = find_registration(client, name, version)
        if found.is_composed:
            raise FlowInvalid(f"{found} is a flow of flows; get it by FlowOfFlows.registered")
        description, flows = load_registered(client, found)
        return replace(cls.read(description), shipped=replace(flows[name], registered=name))

    def pack(
        self,
        parameters: Mapping[str, Any] | None = None,
        run_config: FlowRunConfig | None = None,
        *,
        config: Config | None = None,
    ) -> Submission:
        """Prepare a run of this flow alone for submission. All parameters are accepted, including those with a mapping.

        Raises: as `ship`, and:
            ParameterNotInFlowError: the flow does not have such a parameter.
            WorkflowArgumentError: an argument is missing, or cannot be converted.
        """
        run_options, given = run_arguments(parameters, run_config)
        shipped = self.ship(config)
        given = dict(resolve_arguments(shipped.parameters, given))
        known = [option.name for option in shipped.parameters]
        for name in given:
            if name not in known:
                raise ParameterNotInFlowError(name, self.name, known)
        queue = (self.labels or run_options.labels or ("task",))[0]
        submission = replace(shipped, queue=queue).pack(given)
        if run_options.run_name is None:
            return submission
        return submission.with_spec(name=run_options.run_name)

    def run(
        self,
        parameters: Mapping[str, Any] | None = None,
        *,
        client: Session,
        run_config: FlowRunConfig | None = None,
    ) -> RunHandle:
        """Submit this flow alone to the mesh.

        Raises: as `pack`, and:
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        check_blocking(client)
        submission = self.pack(parameters, run_config, config=client.config)
        return client.submit_packed(submission, at=run_config.scheduled_start_time if run_config else None)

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
        """Run this flow alone, wait for its end, and return the result of the task with exactly that name. None:
        `{task: value}` for all tasks.

        Raises: as `run`, `await_success` and `task_value`; TaskNotInFlowError before it starts, if that is known.
        """
        check_blocking(client)
        timeout_s = wait_s(timeout, timeout_s)
        check_task([self.ship(client.config).outline()], task_name, self.name)
        run = self.run(parameters, client=client, run_config=run_config)
        await_success(run, self.name, timeout_s, cancel_on_timeout=cancel_on_timeout)
        return all_values(run, self.name) if task_name is None else task_value(run, task_name, self.name)


def _validate_fields(given: Mapping[Any, Any], place: str) -> dict[str, Any]:
    mappings = given.get("mapped_parameters")
    if not isinstance(mappings, Mapping | None):
        raise FlowInvalid(f"{place}.mapped_parameters is {mappings!r:.80}, but must have a mapping per parameter")
    return {
        "name": text(given, "name", place),
        "project_name": optional_text(given, "project_name", place),
        "mapped_parameters": {
            str(name): MappedParameter.read(each, f"{place}.mapped_parameters.{name}")
            for name, each in (mappings or {}).items()
            if each is not None
        },
        "after": texts(given, "after", place),
        "labels": read_labels(given, place),
    }
