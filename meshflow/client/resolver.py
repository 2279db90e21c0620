"""Says what a reference to a workflow means (`resolve`), and packs it (`prepare`). `session/runs/creation.py` does the
next step.

Invariant: all errors in a workflow or its arguments are found before anything is sent.
"""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from meshflow.config.config import Config, workflow_folders
from meshflow.config.document import YamlFile, path_of, read_document
from meshflow.errors import UsageError, WorkflowError, WorkflowImportError, WorkflowNotFound
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.packing import environments
from meshflow.packing.submission import Submission, pack
from meshflow.protocol.structs import Struct
from meshflow.rare_collection import rarely_collected
from meshflow.sources.import_guard import check_not_importing, inspecting
from meshflow.sources.script import dotted_name, find_script, is_path, list_scripts

if TYPE_CHECKING:  # Most workflows are scripts, which need no flows.
    from meshflow.flows.flow import Flow
    from meshflow.flows.flow_of_flows import FlowOfFlows
    from meshflow.flows.registry import Registration
    from meshflow.session.runs.session import Session

Reference: TypeAlias = "str | Path | Workflow | WorkflowFunction[...]"
"""A workflow as a user gives it: `scan`, `scan@2`, `scan.py`, `survey.yaml`, or the object itself."""

Connect: TypeAlias = "Callable[[], AbstractContextManager[Session]]"

_WORKFLOW_MARKER = re.compile(r"@[\w.]*workflow\b|from_flowserv")


class Script(Struct):
    """A Python file."""

    path: Path
    dotted: str = ""
    """Its name with its packages, if it was given so."""


class Function(Struct):
    """A function with `@workflow`."""

    function: WorkflowFunction[...]


class Loaded(Struct):
    """A workflow that the program has loaded. It has its own queue, and says itself whether its data are kept."""

    workflow: Workflow


class Composition(Struct):
    """A YAML file with a flow of flows."""

    file: YamlFile


class Template(Struct):
    """A YAML file with a template of flowserv."""

    file: YamlFile


class Registered(Struct):
    """A name that no script has, so only the mesh can know it."""

    name: str
    version: int | None
    """None: the newest."""
    not_found_message: str
    """The message that says where a script was searched."""

    def not_a_file(self) -> WorkflowNotFound:
        """The error for a command that takes only files."""
        if self.version is None:
            return WorkflowNotFound(self.not_found_message)
        return WorkflowNotFound(
            f"'{self.name}@{self.version}' names a registered workflow, which only `meshflow submit`, `schedule add` "
            "and `workflows --registered` take"
        )


Resolved: TypeAlias = Script | Function | Loaded | Composition | Template | Registered


def resolve(reference: Reference, config: Config) -> Resolved:
    """What a reference means. This runs no code of the user, and needs no mesh.

    Raises:
        WorkflowNotFound: it names a file that does not exist.
        FlowInvalid: it names a YAML file that cannot be read.
    """
    if isinstance(reference, WorkflowFunction):
        return Function(reference)
    if isinstance(reference, Workflow):
        return Loaded(reference)
    name = str(reference)
    if (path := path_of(name)) is not None:
        return _resolve_yaml(path)
    try:
        path = find_script(name, workflow_folders(config.settings))
    except WorkflowNotFound as problem:
        if isinstance(reference, Path) or is_path(name):
            raise
        return Registered(*name_and_version(name), str(problem))
    return Script(path, dotted_name(name, path))


def _resolve_yaml(path: Path) -> Composition | Template:
    from meshflow.flows.errors import FlowFileNotFound, FlowInvalid

    try:
        document = read_document(file := YamlFile.read(path))
    except FileNotFoundError:
        raise FlowFileNotFound(f"there is no workflow file {str(path)!r}") from None
    except (UsageError, OSError) as problem:
        raise FlowInvalid(f"the flow of flows cannot be read: {problem}") from problem
    return Template(file) if "workflow" in document and "composing_flows" not in document else Composition(file)


def name_and_version(reference: str) -> tuple[str, int | None]:
    """The parts of `name@version`; the version is None if there is only a name."""
    name, _, version = reference.rpartition("@")
    return (name, int(version)) if name and version.isdecimal() else (reference, None)


def prepare(
    config: Config,
    workflow: Reference,
    arguments: Mapping[str, Any] | None,
    *,
    queue: str = "workflow",
    keep_data: bool = False,
    warm: bool = False,
    deferred: Sequence[str] = (),
    on_load: Callable[[Workflow], None] = lambda _: None,
    connect: "Connect | None" = None,
    environment: str | Path | None = None,
) -> Submission:
    """A packed workflow, ready to be sent. A flow always keeps its data.

    Args:
        deferred: the placeholders of a watch; as in `pack`, if the workflow takes them.
        on_load: is called with the workflow of a script, before it is packed.
        connect: gives a connection, if the workflow can only be a registered one. None: it is not found.

    Raises: as `resolve`, `load_script`, `load_flow` and `packing.submission.pack`, and:
        UsageError: a warm run is asked of a YAML file or a registered flow, or an environment of a flow of flows.
    """
    declared = environments.for_run(environment)
    with environments.packing_with(declared):
        source = resolve(workflow, config)
        match source:
            case Script():
                loaded = load_script(source, config, arguments, queue=queue, keep_data=keep_data)
                on_load(loaded)
                packed = pack(loaded, warm=warm, deferred=_deferred_for(loaded, deferred))
            case Function(function):
                check_not_importing(function.function.__code__.co_filename)
                loaded = Workflow.from_function(function, queue=queue, clear_data_store=not keep_data)
                packed = pack(loaded, arguments, warm=warm, deferred=_deferred_for(loaded, deferred))
            case Loaded(loaded):
                packed = pack(loaded, arguments, warm=warm, deferred=_deferred_for(loaded, deferred))
            case _ if deferred:
                raise UsageError(
                    f"a watch needs a Python script or function, and {str(workflow)!r} is neither; a program can "
                    "submit it for each file, with --id"
                )
            case Composition() | Template():
                _refuse_warm(workflow, warm)
                packed = pack_file(source, config, arguments).with_spec(queue=queue)
            case Registered():
                flow = _fetch_registered(source, connect)
                _refuse_warm(workflow, warm)
                packed = flow.pack(arguments).with_spec(queue=queue)
    if declared.of_run and (packed.has_parts or packed.spec.environment != declared.of_run):
        raise UsageError(f"{str(workflow)!r} is made of flows, whose tasks must name their environments themselves")
    return packed


def find_and_pack(
    client: "Session", workflow: Reference, arguments: Mapping[str, Any] | None, **options: Any
) -> Submission:
    """`prepare` with the settings and the connection of a client."""
    return prepare(client.config, workflow, arguments, connect=lambda: nullcontext(client), **options)


def _deferred_for(workflow: Workflow, placeholders: Sequence[str]) -> Sequence[str]:
    if not placeholders:
        return ()
    from meshflow.client.placeholders import as_arguments  # Only watches need it.

    return as_arguments(workflow, placeholders)


def _refuse_warm(workflow: Reference, warm: bool) -> None:
    if warm:
        raise UsageError(f"only the run of a Python script or function can be warm, and {str(workflow)!r} is neither")


@rarely_collected
def load_script(
    script: Script,
    config: Config,
    arguments: Mapping[str, Any] | None = None,
    *,
    queue: str = "workflow",
    keep_data: bool = False,
) -> Workflow:
    """The workflow of a script, ready to be packed with `arguments`, which `pack` checks.

    Raises:
        WorkflowImportError: it cannot be imported; the text names file and line.
        WorkflowDefinitionError: a dag has a cycle, or two tasks of one name.
    """
    workflow = Workflow(queue=queue, clear_data_store=not keep_data)
    workflow.load_file(script.path, script.dotted, config.settings.libraries, arguments, validate_arguments=False)
    return workflow


def load_flow(source: Resolved, config: Config) -> "Flow | FlowOfFlows":
    """The flow in a file. A YAML file may use the files in its folder.

    Raises: as `FlowOfFlows.from_yaml`, `from_flowserv` and `Flow.ship`, and:
        WorkflowNotFound: there is no such file.
    """
    from meshflow.flows.flow import Flow
    from meshflow.flows.flow_of_flows import FlowOfFlows
    from meshflow.flows.shipped_flow import ShippedFlow

    match source:
        case Composition(file):
            return FlowOfFlows.from_yaml(file, config=config)
        case Template(file):
            from meshflow.executors.pool import DEFAULT_VOLUME
            from meshflow.flowserv import from_flowserv
            from meshflow.flowserv.local_functions import with_local_functions

            volumes = {"volumes": [{"name": DEFAULT_VOLUME, "url": str(file.path.resolve().parent)}]}
            workflow = Workflow.from_function(from_flowserv(with_local_functions(file), executors=volumes))
        case Script(path, dotted):
            workflow = Workflow(clear_data_store=False)
            workflow.load_file(path, dotted, config.settings.libraries, validate_arguments=False, strict_dag=True)
        case Function(function):
            workflow = Workflow.from_function(function)
        case Loaded(loaded):
            workflow = loaded
        case Registered():
            raise source.not_a_file()
    return Flow(workflow.name, shipped=ShippedFlow.of(workflow))


def pack_file(source: Composition | Template, config: Config, arguments: Mapping[str, Any] | None) -> Submission:
    """Prepare a run of a YAML file.

    Raises: as `load_flow` and `pack`.
    """
    return with_path(load_flow(source, config).pack(arguments), os.path.abspath(source.file.path))


def with_path(submission: Submission, path: str) -> Submission:
    """The submission of a flow, which a retry loads again from this YAML file."""
    assert submission.spec.submitted is not None
    return submission.with_spec(submitted=submission.spec.submitted._replace(path=path))


def find_registered(client: "Session", name: str, version: int | None) -> "tuple[Registration, Flow | FlowOfFlows]":
    """A version of a registered flow, and the flow. None: the newest version.

    Raises: as `find_registration` and `load_registered`.
    """
    from meshflow.flows.flow import Flow
    from meshflow.flows.flow_of_flows import FlowOfFlows
    from meshflow.flows.registry import find_registration

    found = find_registration(client, name, version)
    kind = FlowOfFlows if found.is_composed else Flow
    return found, kind.registered(found.name, found.version, client=client)


def _fetch_registered(source: Registered, connect: "Connect | None") -> "Flow | FlowOfFlows":
    from meshflow.session.connection.mesh import NoMesh

    if connect is None:
        raise source.not_a_file()
    with ExitStack() as stack:
        try:
            client = stack.enter_context(connect())
        except NoMesh as problem:
            reason = f"whether one is registered cannot be asked: {problem}"
            raise WorkflowNotFound(f"{source.not_found_message}; {reason}") from None
        try:
            return find_registered(client, source.name, source.version)[1]
        except WorkflowNotFound as problem:
            raise WorkflowNotFound(f"{source.not_found_message}; {problem}") from None


def queues_of(submission: Submission) -> tuple[str, ...]:
    """All queues that nodes must serve so that the workflow can finish."""
    tasks = [task.queue for dag in submission.dags.values() for task in dag.spec.tasks]
    return tuple(dict.fromkeys([submission.spec.queue, *submission.spec.dag_queues, *tasks, *submission.part_queues]))


def find_workflows(config: Config) -> tuple[list[tuple[Workflow, Path]], list[WorkflowError]]:
    """Every workflow that can be submitted by name, with its file, and the errors of those that cannot be submitted.

    Scripts must be imported for this, but only if they mention one of the ways to create a workflow: the current folder
    may contain other programs, which a list must not run. If two scripts have the same name, the first is used.
    """
    paths = {path.stem: path for path in reversed([*list_scripts(workflow_folders(config.settings))])}
    found: list[tuple[Workflow, Path]] = []
    problems: list[WorkflowError] = []
    for _, path in sorted(paths.items()):
        try:
            text = path.read_bytes().replace(b"\0", b"").decode(errors="replace").lower()  # UTF-16 contains zeros.
            if "dag" in text or ("meshflow" in text and _WORKFLOW_MARKER.search(text)):
                with inspecting():
                    workflow = load_script(Script(path), config)
                found += [(workflow, path)] if workflow.dag_names else []
        except OSError as problem:
            problems.append(WorkflowImportError(f"workflow {path.stem!r} cannot be read: {problem}"))
        except WorkflowError as problem:
            problems.append(problem)
    return found, problems
