"""The packed workflow of a flow. It is sent with the run of flows that will start it, and saved in the store.

Its dags are packed when the flows are combined, so nodes need none of its files. The dag of a decorated function
depends on the arguments, which may be known only after the end of earlier flows. So the function itself is sent, and
called in the task that starts the flow. It has with it what its script has set, as a packed dag has in its bundles.
"""

import copy
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Self

from meshflow.flows.flow_config import FlowConfig
from meshflow.flows.outline import Outline
from meshflow.interpreter import process_environment
from meshflow.interpreter.process_environment import package_variables
from meshflow.models.dag import Dag
from meshflow.models.datastore import encode
from meshflow.models.parameters import Option, Parameters
from meshflow.models.task import BaseTask
from meshflow.models.workflow import Workflow, require_arguments
from meshflow.models.workflow_function import ScriptState, WorkflowFunction
from meshflow.moved import former_names
from meshflow.packing.bundles import FOLDER, Bundle, pack_tasks
from meshflow.packing.relative_paths import relative_path_arguments
from meshflow.packing.submission import MAX_TASK_BYTES, CodeSource, Recipe, Submission, pack_dag
from meshflow.pickling import pickler
from meshflow.pickling.long_lived_objects import Reduced
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, DagSpec, TaskSpec, WorkflowSpec
from meshflow.sources import program
from meshflow.sources.script import current_folder

_DEFAULT_QUEUE = "task"
_DIGESTED_FIELDS = TaskSpec._fields.index("follows") + 1


@former_names(told="fingerprint_parts")
@dataclass(frozen=True, slots=True)
class ShippedFlow:
    """Everything that a run of the flow needs, except its arguments."""

    name: str
    dags: dict[str, DagDefinition | WorkflowFunction[...]]
    parameters: Parameters
    queue: str = _DEFAULT_QUEUE
    """The queue for tasks that name no other."""
    config: FlowConfig = field(default_factory=FlowConfig)
    """The configuration for all tasks of the flow."""

    @classmethod
    def of(cls, workflow: Workflow) -> Self:
        """The packed form of a loaded workflow.

        Raises: as `pack_dag`.
        """
        state = _script_state(workflow)
        dags = {
            name: _with_state(dag, state)
            if isinstance(dag, WorkflowFunction)
            else _pack_definition(workflow.name, dag, state)
            for name, dag in workflow.definitions.items()
        }
        return cls(workflow.name, dags, workflow.parameters)

    @classmethod
    def from_plain(cls, name: str, plain: tuple[Any, ...]) -> Self:
        """The flow with this name whose plain form is `plain`."""
        options, dags = plain
        found = {
            dag: wire.decode(DagDefinition, stored) if isinstance(stored, bytes) else stored
            for dag, stored in dags.items()
        }
        functions = [dag for dag in found.values() if isinstance(dag, WorkflowFunction)]
        own = {option.name: option for function in functions for option in function.parameters}  # They know more.
        return cls(name, found, Parameters(own.get(option[0]) or Option(*option) for option in options))

    def plain(self) -> tuple[Any, ...]:
        """The flow without its name, queue and config, in a form that later versions of MeshFlow can read."""
        options = [(option.name, option.default, option.help, option.type) for option in self.parameters]
        dags = {name: wire.encode(dag) if isinstance(dag, DagDefinition) else dag for name, dag in self.dags.items()}
        return options, dags

    def fingerprint_parts(self) -> Iterator[object]:
        """Everything that affects the results of the flow, for `digest_of`. Packed tasks are unpacked for this,
        because their bytes may differ between processes."""
        yield [(option.name, option.default, option.help, option.type) for option in self.parameters]
        for dag in self.dags.values():
            if isinstance(dag, WorkflowFunction):
                yield dag
                continue
            spec, tasks = dag.spec, tuple(map(_digested, dag.spec.tasks))
            yield Reduced((DagSpec, (spec.name, spec.autostart, spec.queue, tasks, spec.edges, spec.result)))
            for task in _unpack_tasks(dag):
                yield type(task), vars(task)
            variables, settings = _packed_state(dag)
            yield from sorted(variables.items())
            yield from ((name, pickler.loads(value)) for name, value in sorted(settings.items()))

    def outline(self) -> Outline:
        """The names of its parameters, tasks and queues. The tasks of a decorated function are known if it can be
        called with only its defaults."""
        tasks: dict[str, None] = {}
        queues: dict[str, None] = {}
        is_complete = True
        for dag in self.dags.values():
            if isinstance(dag, DagDefinition):
                named: Sequence[TaskSpec | BaseTask] = dag.spec.tasks
                queues[dag.spec.queue] = None
            else:
                try:
                    with process_environment.with_variables(dag._script_state[0]):
                        named = dag.make_dag({}).tasks
                except Exception:  # A function of the user may fail here, and work where it runs.
                    is_complete = False
                    continue
            tasks |= dict.fromkeys(task.name for task in named)
            queues |= dict.fromkeys(task.queue for task in named)
        return Outline(tuple(option.name for option in self.parameters), tuple(tasks), tuple(queues), is_complete)

    def pack(self, arguments: Mapping[str, Any], mapped: Mapping[str, Any] | None = None) -> Submission:
        """Prepare a run for submission. `arguments` are converted to the types of the parameters; `mapped` values,
        which come from other flows, are not changed.

        Raises:
            WorkflowArgumentError: an argument is missing or cannot be converted.
            DataStoreValueError, PickleFailed: a value cannot be pickled.
            Any exception of a decorated function.
        """
        require_arguments(self.name, self.parameters, {**arguments, **(mapped or {})})
        values = {**self.parameters.consolidate(arguments), **(mapped or {})}
        folder = current_folder() if relative_path_arguments(self.parameters, arguments) else ""
        dags = {name: self._definition(dag, values, folder) for name, dag in self.dags.items()}
        spec = WorkflowSpec(
            name=self.name,
            queue="workflow",
            dags=tuple(dags),
            autostart=tuple(name for name, dag in dags.items() if dag.spec.autostart),
            dag_queues=tuple(dag.spec.queue for dag in dags.values()),
            clear_data_store=False,
        )
        document = {**self.parameters.document(arguments), **(mapped or {})}
        native = {name: encode(value, name) for name, value in document.items()}
        has_functions = any(isinstance(dag, WorkflowFunction) for dag in self.dags.values())
        return Submission(spec, dags, native, recipe=Recipe(self, arguments) if has_functions else None)

    def _definition(
        self, dag: DagDefinition | WorkflowFunction[...], values: Mapping[str, Any], folder: str
    ) -> DagDefinition:
        if isinstance(dag, WorkflowFunction):
            make: Callable[..., Dag] = dag
            with process_environment.with_variables(dag._script_state[0]):
                made = make(**{each.name: values[each.name] for each in dag.parameters})
            dag = _pack_definition(self.name, made, dag._script_state)
        if self.config != FlowConfig() or folder:
            dag = self._configure(dag, folder)
        tasks = [task._replace(queue=self.queue) if task.queue == _DEFAULT_QUEUE else task for task in dag.spec.tasks]
        return replace(dag, spec=replace(dag.spec, tasks=tuple(tasks)))

    def _configure(self, dag: DagDefinition, folder: str) -> DagDefinition:
        """The dag with this configuration in its tasks, which start in `folder` unless it is empty. They are unpacked
        and packed again for this."""
        tasks = _unpack_tasks(dag)
        for task in tasks:
            self.config.apply_to(task)
        variables, settings = _packed_state(dag)
        if folder:
            variables[FOLDER] = folder
        digests, payloads = pack_tasks(
            tasks, max_bytes=MAX_TASK_BYTES, environment=variables, library_settings=settings
        )
        specs = [task._replace(payload=digest) for task, digest in zip(dag.spec.tasks, digests, strict=True)]
        return replace(dag, spec=replace(dag.spec, tasks=tuple(specs)), payloads=payloads)


def _script_state(workflow: Workflow) -> ScriptState:
    """The variables and settings that the script or program has made. Those that packages set at their import are left
    out: they are set again, and would change the content key."""
    script = workflow.script
    variables = process_environment.program_variables() if script is None else script.environment
    of_packages = {(os.fsdecode(name), os.fsdecode(text)) for name, text in package_variables.items()}
    own = {name: text for name, text in variables.items() if (name, text) not in of_packages}
    if script is None:
        return own, program.library_settings()
    with script.import_context():
        return own, script.settings.values()


def _with_state(function: WorkflowFunction[...], state: ScriptState) -> WorkflowFunction[...]:
    if not any(state):  # The content key stays as it is.
        return function
    shipped = copy.copy(function)
    shipped._script_state = state
    return shipped


def _digested(task: TaskSpec) -> TaskSpec:
    """The fields for a content key, which must not change when `TaskSpec` gains some. The task has their values too."""
    return tuple.__new__(TaskSpec, task._replace(payload="")[:_DIGESTED_FIELDS])


def _unpack_tasks(dag: DagDefinition) -> list[BaseTask]:
    bundles = {digest: Bundle(data) for digest, data in dag.payloads.items()}
    return [bundles[spec.payload].task(spec.name) for spec in dag.spec.tasks]


def _packed_state(dag: DagDefinition) -> tuple[dict[str, str], dict[str, bytes]]:
    """All bundles of a dag have the same."""
    bundle = next(iter(dag.payloads.values()), None)
    return ({}, {}) if bundle is None else Bundle(bundle).environment_and_settings()


def _pack_definition(workflow_name: str, dag: Dag, state: ScriptState) -> DagDefinition:
    dag.workflow_name = workflow_name
    variables, settings = state
    return pack_dag(workflow_name, dag, code=CodeSource(None, None, variables, settings=settings)).dags[dag.name]
