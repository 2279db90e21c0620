"""The packed workflow of a flow. It is sent with the run of flows that will start it, and saved in the store.

Runs are made by `packing.submission.pack`, from the frozen script of the flow. A flow also has its dags *by value*,
with all their modules inside. Versions up to 0.3.0 stored only this form, a template has no other, and content keys are
computed from it.
"""

import copy
import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self

from meshflow.errors import PickleFailed, WorkflowImportError
from meshflow.fingerprints.digest import digest_of
from meshflow.flows.flow_config import FlowConfig
from meshflow.flows.flow_workflow import DEFAULT_QUEUE, FlowWorkflow
from meshflow.flows.outline import Outline
from meshflow.interpreter import process_environment
from meshflow.models.dag import Dag
from meshflow.models.parameters import Option, Parameters
from meshflow.models.task import BaseTask
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import ScriptState, WorkflowFunction
from meshflow.moved import former_names
from meshflow.packing import environments
from meshflow.packing.bundles import FOLDER, Bundle, pack_tasks
from meshflow.packing.frozen_script import FrozenScript, without_package_variables
from meshflow.packing.relative_paths import working_in
from meshflow.packing.submission import MAX_TASK_BYTES, CodeSource, Recipe, Submission, pack, pack_dag
from meshflow.pickling import pickler
from meshflow.pickling.long_lived_objects import Reduced
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, DagSpec, FlowOptions, Submitted, TaskSpec
from meshflow.protocol.older_fields import reads_older_fields
from meshflow.sources import program

_DIGESTED_FIELDS = TaskSpec._fields.index("follows") + 1

_log = logging.getLogger(__name__)


class DagDigest(str):
    """Stands for a dag whose modules cannot be pickled. Versions that would need the dag by value lack this class, and
    so cannot load the flow."""

    __slots__ = ()


@former_names(told="fingerprint_parts")
@reads_older_fields()
@dataclass(frozen=True, slots=True)
class ShippedFlow:
    """Everything that a run of the flow needs, except its arguments."""

    name: str
    dags: dict[str, DagDefinition | WorkflowFunction[...] | DagDigest]
    parameters: Parameters
    queue: str = DEFAULT_QUEUE
    """The queue for tasks that name no other."""
    config: FlowConfig = field(default_factory=FlowConfig)
    """The configuration for all tasks of the flow."""
    script: bytes = field(default=b"", repr=False)
    """The pickled `FrozenScript`; empty: there are only the dags by value."""
    registered: str = ""
    """As in `FlowOptions`."""

    @classmethod
    def of(cls, workflow: Workflow) -> Self:
        """The packed form of a loaded workflow.

        Raises: as `pack_dag`.
        """
        state, declared = _script_state(workflow), environments.chosen()
        with environments.packing_with(declared):
            dags = {name: _by_value(workflow, dag, state) for name, dag in workflow.definitions.items()}
        flow = cls(workflow.name, dags, workflow.parameters)
        if workflow.script is None:
            return flow
        from meshflow.tasks.script_selection import with_possible_scripts  # Only a registration needs it.

        frozen = FrozenScript.of(workflow, declared.locks, with_possible_scripts)
        if frozen.used_files and flow._runs_by_value:
            # A module that reads a relative path at its import would fail in the folder of a node.
            with TemporaryDirectory(prefix="meshflow-") as elsewhere, working_in(elsewhere):
                if flow._restore(frozen) is None:
                    return flow
        return replace(flow, script=pickler.dump_simple(frozen))

    @property
    def _runs_by_value(self) -> bool:
        return not any(isinstance(dag, DagDigest) for dag in self.dags.values())

    def _restore(self, frozen: FrozenScript) -> tuple[Workflow, CodeSource] | None:
        """As `FrozenScript.restore`; None: the dags by value must be used."""
        try:
            return frozen.restore()
        except WorkflowImportError as problem:
            if not self._runs_by_value:
                raise
            _log.warning("%s; flow %r runs with copies of them, and may draw other random numbers", problem, self.name)
            return None

    @property
    def frozen(self) -> FrozenScript | None:
        """The script of the flow; None: there are only the dags by value."""
        return pickler.loads(self.script) if self.script else None

    def reloaded(self, libraries: Sequence[str]) -> "ShippedFlow | None":
        """The flow as its script defines it now; None: there is no such file. Raises as `Workflow.load` and `of`."""
        frozen = self.frozen
        if frozen is None or not os.path.isfile(frozen.path):
            return None
        workflow = Workflow(clear_data_store=False)
        with working_in(frozen.loaded_in):
            workflow.load_file(Path(frozen.path), frozen.dotted, libraries, validate_arguments=False, strict_dag=True)
            return ShippedFlow.of(workflow)

    @classmethod
    def from_plain(cls, name: str, plain: tuple[Any, ...], script: bytes = b"") -> Self:
        """The flow with this name whose plain form is `plain`."""
        options, dags = plain
        found = {
            dag: wire.decode(DagDefinition, stored) if isinstance(stored, bytes) else stored
            for dag, stored in dags.items()
        }
        functions = [dag for dag in found.values() if isinstance(dag, WorkflowFunction)]
        own = {option.name: option for function in functions for option in function.parameters}  # They know more.
        return cls(name, found, Parameters(own.get(option[0]) or Option(*option) for option in options), script=script)

    def plain(self) -> tuple[Any, ...]:
        """The flow without its name, queue, config and script, in a form that later versions of MeshFlow can read."""
        options = [(option.name, option.default, option.help, option.type) for option in self.parameters]
        dags = {name: wire.encode(dag) if isinstance(dag, DagDefinition) else dag for name, dag in self.dags.items()}
        return options, dags

    def fingerprint_parts(self) -> Iterator[object]:
        """Everything that affects the results of the flow, for `digest_of`. Packed tasks are unpacked for this,
        because their bytes may differ between processes."""
        yield [(option.name, option.default, option.help, option.type) for option in self.parameters]
        if frozen := self.frozen:
            yield from frozen.fingerprint_parts()
        for dag in self.dags.values():
            if not isinstance(dag, DagDefinition):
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
            elif isinstance(dag, DagDigest):
                is_complete = False
                continue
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

        Raises: as `packing.submission.pack` and `FrozenScript.restore`.
        """
        given = {**arguments, **(mapped or {})}
        options = FlowOptions(
            self.queue, self.config.image, (*self.config.env.items(),), (*(mapped or ()),), self.registered
        )
        packed = self._pack_script(given, options) or self._pack_by_value(given, options)
        is_constant = all(isinstance(dag, DagDefinition) for dag in self.dags.values())
        return replace(packed, recipe=None if is_constant else Recipe(self, arguments))

    def _pack_script(self, given: Mapping[str, Any], options: FlowOptions) -> Submission | None:
        """None: the dags by value must be used."""
        if (frozen := self.frozen) is None or (restored := self._restore(frozen)) is None:
            return None
        workflow, code = restored
        declared = environments.chosen()
        with environments.packing_with(replace(declared, locks={**frozen.locks, **declared.locks})):
            packed = pack(FlowWorkflow(workflow, options), given, program_code=code, software=frozen.software)
        assert packed.spec.submitted is not None
        return packed.with_spec(submitted=packed.spec.submitted._replace(loaded_in=frozen.loaded_in))

    def _pack_by_value(self, given: Mapping[str, Any], options: FlowOptions) -> Submission:
        workflow, stored = Workflow(), dict[str, DagDefinition]()
        workflow._name, workflow._parameters = self.name, self.parameters
        code = CodeSource(None, None, {})
        for name, dag in self.dags.items():
            if isinstance(dag, DagDefinition):  # It is packed already, so an empty dag takes its place.
                stored[name] = dag
                workflow._dags[name] = Dag(name, autostart=dag.spec.autostart, queue=dag.spec.queue, schema={})
            elif isinstance(dag, WorkflowFunction):
                workflow._dags[name] = pickler.loads(pickler.dumps(dag))  # `FlowWorkflow` changes its tasks.
                variables, settings = dag._script_state
                code = CodeSource(None, None, variables, is_warm=workflow.is_warm, settings=settings)
        with process_environment.with_variables(code.environment):
            packed = pack(FlowWorkflow(workflow, options), given, code=code)
        assert packed.recipe is not None
        folder = packed.recipe.base_folder
        if stored:
            packed = packed.without_data().with_spec(environment="")
            packed = replace(
                packed, dags=packed.dags | {name: self._adapt(dag, folder) for name, dag in stored.items()}
            )
        return packed.with_spec(submitted=Submitted("", given=tuple(given), folder=folder))

    def _adapt(self, dag: DagDefinition, folder: str) -> DagDefinition:
        """Does for a packed dag what `FlowWorkflow` does for the others."""
        if self.config != FlowConfig() or folder:
            dag = self._configure(dag, folder)
        tasks = [task._replace(queue=self.queue) if task.queue == DEFAULT_QUEUE else task for task in dag.spec.tasks]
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
    own = without_package_variables(variables)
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


def _by_value(
    workflow: Workflow, dag: Dag | WorkflowFunction[...], state: ScriptState
) -> DagDefinition | WorkflowFunction[...] | DagDigest:
    variables, settings = state
    try:
        if isinstance(dag, Dag):
            return pack_dag(workflow.name, dag, code=CodeSource(None, None, variables, settings=settings)).dags[
                dag.name
            ]
        pickler.dumps(dag)
        return _with_state(dag, state)
    except PickleFailed:
        if workflow.script is None:
            raise
        with workflow.script.import_context():
            return DagDigest(digest_of((dag, state)))
