"""A workflow that is ready to be sent: plain descriptions, opaque payloads, native arguments.

After `pack`, the code and objects of the user are no longer needed, and all errors in them have been found: cycles,
duplicate names, dags without a schema, objects that cannot be pickled, and missing or wrong arguments.
"""

import dataclasses
import os
import re
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import filterfalse
from types import MappingProxyType
from typing import Any, NamedTuple

from meshflow.errors import InvalidGraph, WorkflowArgumentError, WorkflowDefinitionError
from meshflow.fingerprints import class_ids
from meshflow.fingerprints.fingerprint import Fingerprints, variables_context
from meshflow.fingerprints.reach import CURRENT_FOLDER
from meshflow.fingerprints.top_level import only_sets_values, side_effects_context
from meshflow.interpreter import process_environment, user_code
from meshflow.interpreter.loaded_modules import file_of
from meshflow.interpreter.python_version import PYTHON
from meshflow.models.dag import Dag
from meshflow.models.datastore import encode_argument, is_field_name
from meshflow.models.task import BaseTask
from meshflow.models.task_series import find_series
from meshflow.models.workflow import Workflow, require_arguments, resolve_arguments
from meshflow.packing import environments
from meshflow.packing.bundles import FOLDER, pack_tasks
from meshflow.packing.call_context import CallContext, callers_with_callees, prepare_calls
from meshflow.packing.environments import Environments, Setting
from meshflow.packing.folder_uses import ClientFiles, FolderUse, folder_uses
from meshflow.packing.relative_paths import rebase_arguments, relative_path_arguments, working_in
from meshflow.pickling import pickler, run_data
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.profile import Profile
from meshflow.protocol.software import Software
from meshflow.protocol.structs import replace
from meshflow.rare_collection import rarely_collected
from meshflow.sources import profiling, program
from meshflow.sources.importer import Origin
from meshflow.sources.project import project_folder, rooted_at
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.state import settings

MAX_TASK_BYTES = 32 * 1024 * 1024
"""The largest pickle of one task with its code, without the data that is left out. It is sent in one message
with the inputs of the task, see `OwnerSettings.max_inputs_bytes` and `TransportSettings.max_message_bytes`."""

_Pickles = tuple[dict[str, DagDefinition], dict[str, object]]
"""The `dags` and `arguments` of a submission."""


@dataclass(frozen=True, slots=True)
class Submission:
    """The data that a run of a workflow needs."""

    spec: WorkflowSpec
    dags: dict[str, DagDefinition]
    """By name, in the order of `spec.dags`."""
    arguments: dict[str, object]
    """Native values for the data section of the run's document, in which each argument has its own field."""
    has_parts: bool = False
    """Whether its tasks start runs that are part of it."""
    part_queues: tuple[str, ...] = ()
    """The queues that nodes must serve for these runs, or for the tasks that its tasks may call."""
    snapshot: Snapshot | None = None
    """The files from which the code of its tasks imports; None: they are installed."""
    source: str = ""
    """The script from which the workflow was loaded; empty: there is none."""
    recipe: "Recipe | None" = field(default=None, compare=False, repr=False)
    """What a schedule needs to pack it again; None: the result would always be the same."""
    origin: Origin | None = None
    """How task processes import from the snapshot."""
    import_context: Callable[[], AbstractContextManager[object]] = field(default=nullcontext, compare=False, repr=False)
    """Within its block, this process can import the modules of the script."""
    shared_output: str = ""
    """For a run of a watch: a merged file that the runs for other files write too; empty: there is none."""
    data: Mapping[str, pickler.Large] = field(default_factory=dict, compare=False, repr=False)
    """The large data that was left out of `dags` and `arguments`, by key (`pickling/run_data.py`)."""
    repickle: Callable[[], _Pickles] | None = field(default=None, compare=False, repr=False)
    """Makes these two again."""
    environments: Environments = field(default_factory=Environments, compare=False, repr=False)
    folder_uses: Collection[FolderUse] = field(default=(), compare=False, repr=False)
    readers: Mapping[str, Sequence[BaseTask]] = field(default_factory=dict, compare=False, repr=False)
    """The steps that declare or mention a file, by its absolute path."""
    client_files: ClientFiles = ClientFiles.IF_NEEDED

    def without_data(self) -> "Submission":
        """The same with all data in its pickles. Raises PickleFailed or DataStoreValueError if they are too large."""
        if not self.data or self.repickle is None:
            return self
        dags, arguments = self.repickle()
        return dataclasses.replace(self, dags=dags, arguments=arguments, data={})

    def with_spec(self, **changes: Any) -> "Submission":
        """The same with other values for these fields of its `spec`."""
        return dataclasses.replace(self, spec=replace(self.spec, **changes))

    @property
    def has_needs(self) -> bool:
        """Whether one of its tasks needs more than a slot, or may."""
        return any(dag.spec.has_needs for dag in self.dags.values())

    @property
    def has_waits(self) -> bool:
        """Whether a workflow function has called `wait_for`."""
        return any(shape.takes_value for dag in self.dags.values() for shape in dag.spec.kinds)


class CodeSource(NamedTuple):
    """Where the code of tasks comes from."""

    snapshot: Snapshot | None
    origin: Origin | None
    environment: Mapping[str, str]
    """The variables that its script or program has set, and the folder to which the script has changed."""
    script: str = ""
    """The file from which the workflow was loaded; empty: a program has made it."""
    is_warm: bool = False
    settings: Mapping[str, object] = MappingProxyType({})
    """The settings of libraries and the seeds that its script or program has made (`sources/state/settings.py`)."""


class Recipe(NamedTuple):
    """What a submission was packed from."""

    workflow: Any
    """A `Workflow`, or a `ShippedFlow`."""
    arguments: Mapping[str, Any]
    base_folder: str = ""
    code: CodeSource | None = None


@rarely_collected
def pack(
    workflow: Workflow,
    arguments: Mapping[str, Any] | None = None,
    *,
    max_bytes: int = MAX_TASK_BYTES,
    warm: bool = False,
    base_folder: str = "",
    program_code: CodeSource | None = None,
    code: CodeSource | None = None,
    deferred: Sequence[str] = (),
    row: Mapping[str, object] = MappingProxyType({}),
    software: Software | None = None,
) -> Submission:
    """Prepare `workflow` for a run with `arguments` (None: the arguments with which it was loaded).

    `max_bytes` limits the payload of each task. `warm`: the run is warm even if the workflow does not say so.
    The variables and settings in `program_code` hold unless the script makes others.
    `base_folder` is the folder at which relative paths in the arguments start; empty: the current one. `code` is from
    the `Recipe` of a function that another process has packed; None: it is a function or script of this process.
    `deferred` names arguments that each run of a schedule gets later. Then workflow functions are not called.
    `row` has these arguments in such a run. `software` has the packages for the tasks; None: those of this process.

    Raises:
        WorkflowArgumentError: an argument is missing, cannot be converted, or is none of those that functions take.
        WorkflowDefinitionError: a dag has a cycle, two tasks of one name, or a step that reads a file too early.
        DirectedAcyclicGraphUndefined: a dag has no schema.
        PickleFailed: a task cannot be pickled or is too large.
        WorkflowError: a decorated workflow function has failed.
        DataStoreValueError: an argument cannot be pickled.
    """
    class_ids.reset()
    given = workflow.provided_arguments if arguments is None else arguments
    given = resolve_arguments(workflow.parameters, given, has_dags=bool(workflow.dags))
    _check_arguments(workflow, given, deferred)
    script = workflow.script
    base_folder = (base_folder or current_folder()) if relative_path_arguments(workflow.parameters, given) else ""
    if base_folder and script is not None and script.working_folder:
        given = rebase_arguments(workflow.parameters, given, base_folder, script.working_folder)
    document, data = workflow.parameters.document(given), run_data.RunData()
    with run_data.collected(data):
        native = {name: encode_argument(value, name) for name, value in document.items()}
    persist, declared = not workflow.clear_data_store, environments.chosen()
    import_context = nullcontext if script is None else script.import_context
    readers: dict[str, list[BaseTask]] = {}
    with working_in(base_folder), import_context(), ExitStack() as stack:
        dags = workflow.outline_dags() if deferred else _make_dags(workflow, given, stack)
        callees, call_context = prepare_calls(workflow, [*dags.values()], declared)
        values = workflow.parameters.document(given)
        code = _complete(workflow, [*dags.values()], callees, values, code, warm, readers, declared)
        uses = dict.fromkeys(folder_uses(callees))
        if program_code is not None:
            code = _with_defaults_of(program_code, code)
        functions = workflow.functions if script is None else ()
        define = partial(_definition, workflow.name, declared, max_bytes=max_bytes, persist=persist, code=code)
        define = partial(define, folder=base_folder, software=software, functions=functions, uses=uses)
        define = partial(define, call_context=call_context)
        with run_data.collected(data):
            definitions = {name: define(dag) for name, dag in dags.items()}

    def repickle() -> _Pickles:
        plain = {name: encode_argument(value, name) for name, value in document.items()}
        with working_in(base_folder), import_context():
            return {name: define(dag) for name, dag in dags.items()}, plain

    spec = replace(_spec(workflow, dags, [*given, *deferred], code, base_folder), environment=declared.of_run)
    shared = _shared_output([*dags.values()], workflow.parameters.document(given), row) if row else ""
    source = code.snapshot, code.script, Recipe(workflow, given, base_folder, code), code.origin, import_context
    queues = tuple(dict.fromkeys(each.queue for each in callees))
    unsent = data.blobs, repickle, declared, uses, readers
    return Submission(spec, definitions, native, False, queues, *source, shared, *unsent)


def _with_defaults_of(program: CodeSource, code: CodeSource) -> CodeSource:
    environment = {**program.environment, **code.environment}
    return code._replace(environment=environment, settings={**program.settings, **code.settings})


def _make_dags(workflow: Workflow, given: Mapping[str, Any], stack: ExitStack) -> dict[str, Dag]:
    """If the project folder turns out to be above the script, it stays so until the stack is closed."""
    dags = workflow.make_dags(given)
    searched = [*dags.values()]
    folder = project_folder(next(iter(workflow.functions), None))
    if folder != current_folder() and (groups := callers_with_callees(searched, folder)):
        searched.append(Dag("callees", schema=dict.fromkeys(callee for _, own in groups for callee in own)))
    step = _first_step(searched)
    root = "" if step is None else step._root_above(workflow, searched, workflow.parameters.document(given))
    if not root:
        return dags
    stack.enter_context(rooted_at(root))
    return workflow.make_dags(given)  # The steps have got their volume when they were called.


def _complete(
    workflow: Workflow,
    dags: list[Dag],
    callees: list[BaseTask],
    values: Mapping[str, Any],
    stored: CodeSource | None,
    warm: bool,
    readers: dict[str, list[BaseTask]],
    declared: Environments,
) -> CodeSource:
    """Check the dags, give their steps the default volume and their scripts, and fill `Submission.readers`. Returns the
    code of the run."""
    step = _first_step(dags)
    if step is not None:
        step._set_default_volumes(workflow, dags, values)
    _check_dags(workflow.name, dags, values)
    code = stored or code_of(workflow, warm)
    is_stored = stored is not None or (workflow.script is not None and workflow.script.stored_in)
    if callees and (callee := _first_step(examples := [Dag("callees", schema=dict.fromkeys(callees))])) is not None:
        callee._set_default_volumes(workflow, examples, values)
        code = code if is_stored else callee._add_possible_scripts(workflow, code)
    if step is not None:
        code = step._select_scripts(
            workflow, dags, values, code, is_stored=stored is not None, callees=callees, readers=readers
        )
    return code if is_stored else _with_local_packages(code, dags, declared)


def _with_local_packages(code: CodeSource, dags: Sequence[Dag], declared: Environments) -> CodeSource:
    for dag in dags:
        declared.lock_all(dag.tasks, program.folder_of(code.script))
    if not declared.locks or code.origin is None:
        return code
    from meshflow.packing.local_packages import with_local_packages  # Most work declares no environment.

    snapshot, origin = with_local_packages(code.snapshot, code.origin, declared.locks.values())
    return code._replace(snapshot=snapshot, origin=origin)


def _first_step(dags: Sequence[Dag]) -> Any:
    """Any `Step` of the dags, which acts for all steps, because this layer cannot import them; None: there is none."""
    for dag in dags:
        for task in dict(zip(map(type, tasks := dag.tasks), tasks, strict=True)).values():
            if hasattr(task, "_select_scripts"):
                return task
    return None


def _spec(
    workflow: Workflow, dags: Mapping[str, Dag], given: list[str], code: CodeSource, base_folder: str
) -> WorkflowSpec:
    submitted = workflow.submitted_as(given)
    if submitted is not None:
        installed = () if code.snapshot is None else code.snapshot.installed
        submitted = submitted._replace(
            python=PYTHON, installed=installed, folder=base_folder, loaded_in=current_folder()
        )
    return WorkflowSpec(
        name=workflow.name,
        queue=workflow.queue,
        dags=tuple(dags),
        autostart=tuple(name for name, dag in dags.items() if dag.autostart),
        dag_queues=tuple(dag.queue for dag in dags.values()),
        clear_data_store=workflow.clear_data_store,
        submitted=submitted,
        imported=_imported_paths(code),
        flow=workflow._flow_options,
    )


def _shared_output(dags: Sequence[Dag], arguments: Mapping[str, Any], row: Mapping[str, object]) -> str:
    """A merged file whose name has no value of the row as a word or a number of its own."""
    texts = {str(value) for name in row for value in (row[name], arguments.get(name, row[name]))}
    ends = {text: r"\d" if text.isdigit() else r"[^\W_]" for text in texts}
    own = re.compile("|".join(f"(?<!{end})0*{re.escape(text)}(?!{end})" for text, end in ends.items()))
    for dag in dags:
        tasks = dag.tasks
        behind_maps = {edge.child for edge in dag.edges if tasks[edge.parent].splits is not None}
        for index, task in enumerate(tasks):
            for key in filterfalse(own.search, task.merged_outputs(arguments, follows_map=index in behind_maps)):
                return key
    return ""


def _check_arguments(workflow: Workflow, given: Mapping[str, Any], deferred: Sequence[str]) -> None:
    what = f"workflow {workflow.name!r}"
    if workflow.dag_names and not workflow.dags:  # Other dags may look for any argument in the data store.
        workflow.parameters.check_known(given, what)
    if workflow.parameters or not workflow.dags:
        workflow.parameters.check_known(deferred, what)
    require_arguments(workflow.name, workflow.parameters, {**given, **dict.fromkeys(deferred)})
    for name in given:
        if not all(map(is_field_name, name.split("."))):
            raise WorkflowArgumentError(f"{name!r} is no name for an argument: it becomes a field of the data store")


def code_of(workflow: Workflow, warm: bool = False) -> CodeSource:
    """The source of a workflow's code. For a script, this must be called within its `import_context`."""
    script = workflow.script
    functions = [] if script is not None else workflow.functions
    environment = process_environment.program_variables() if script is None else script.environment
    if script is not None and script.working_folder:
        environment = {**environment, FOLDER: script.working_folder}
    snapshot, origin = program.snapshot(functions) if script is None else script.snapshot()
    source = "" if script is None else str(script.path)
    own = program.library_settings() if script is None else script.settings.values()
    return CodeSource(snapshot, origin, environment, source, warm or workflow.is_warm, own)


@rarely_collected
def pack_dag(
    name: str,
    dag: Dag,
    *,
    queue: str = "workflow",
    max_bytes: int = MAX_TASK_BYTES,
    function: Callable[..., object] | None = None,
    folder: str = "",
    code: CodeSource | None = None,
    arguments: dict[str, object] | None = None,
) -> Submission:
    """A workflow with the name `name`, ready to be sent. It contains only this dag, and keeps its data after its end.
    `function` is the function of the program that is called in it; None: there is none. Its tasks start in `folder`;
    empty: in that of their node. `code`: as in `pack`. `arguments` are native values for its document. Only with
    a `function` or `arguments` is large data left out.

    Raises: as `pack`.
    """
    if function is not None:
        snapshot, origin = program.snapshot([function], pickler.referenced_modules)
        code = CodeSource(
            snapshot, origin, process_environment.program_variables(), settings=program.library_settings()
        )
    code = code or CodeSource(None, None, {})
    _check_dags(name, [dag], {})
    data, declared = run_data.RunData(), environments.chosen()
    if function is not None:
        code = _with_local_packages(code, [dag], declared)

    def pickles() -> _Pickles:
        return {dag.name: _definition(name, declared, dag, max_bytes, True, code, folder)}, arguments or {}

    with run_data.collected(None if function is None and arguments is None else data):
        dags, native = pickles()
    imported = _imported_paths(code)
    spec = WorkflowSpec(name, queue, (dag.name,), (dag.name,), (dag.queue,), clear_data_store=False, imported=imported)
    spec = replace(spec, environment=declared.of_run)
    return Submission(
        spec, dags, native, snapshot=code.snapshot, data=data.blobs, repickle=pickles, environments=declared
    )


def _imported_paths(code: CodeSource) -> tuple[str, ...] | None:
    return None if code.snapshot is None else code.snapshot.imported


def _check_dags(workflow_name: str, dags: list[Dag], arguments: Mapping[str, Any]) -> None:
    try:
        for dag in dags:
            dag.check()
    except InvalidGraph as exc:
        raise WorkflowDefinitionError(workflow_name, exc.graph_name, exc.reason) from exc
    reader = next((task for dag in dags for task in dag.tasks if task.declared_inputs), None)
    if reader is not None:
        reader.check_order(workflow_name, dags, arguments)


def _definition(
    workflow_name: str,
    declared: Environments,
    dag: Dag,
    max_bytes: int,
    persist: bool,
    code: CodeSource,
    folder: str,
    software: Software | None = None,
    functions: Sequence[object] = (),
    uses: dict[FolderUse, None] | None = None,
    call_context: CallContext | None = None,
) -> DagDefinition:
    """The tasks start in `folder`, unless the script has changed to another one. `uses` gets their folder volumes."""
    imported_in = os.fsencode(code.environment.get(FOLDER, ""))
    if folder and not imported_in:
        code = code._replace(environment={**code.environment, FOLDER: folder})
    references, tasks = profiling.References(is_warm=code.is_warm), dag.tasks
    series = find_series(tasks, [task.name for task in tasks])
    if uses is not None:
        uses.update(dict.fromkeys(folder_uses([tasks[each[0]] for each in series])))
    setting_of = declared.settings_of([tasks[each[0]] for each in series], program.folder_of(code.script))
    fingerprints = Fingerprints(_context(code, functions), lambda task: setting_of(task).digest)
    digests, payloads = pack_tasks(
        tasks,
        max_bytes=max_bytes,
        origin=code.origin,
        environment=code.environment,
        library_settings=settings.dump(code.settings),
        references=references,
        fingerprints={each.name: fingerprints.for_cache(each) for each in tasks if each.job_options.cache},
        series=series,
        setting_of=setting_of,
        call_context=(call_context or CallContext()).for_dag(tasks, fingerprints, code.script).encoded(),
    )
    is_complete = code.snapshot is not None and not code.snapshot.left_out
    spec = dag.spec(digests, persist=persist, is_complete=is_complete, fingerprints=fingerprints, series=series)
    profile = _profile(workflow_name, references, code, imported_in)
    if software is not None:
        profile = replace(profile, software=software)
    others: dict[Setting, dict[str, None]] = {}
    for each in series:
        if (setting := setting_of(tasks[each[0]])) != Setting():
            others.setdefault(setting, {}).update(dict.fromkeys(digests[each.start : each.stop]))
    own = [(setting.applied(profile), codes) for setting, codes in others.items()]
    other_profiles = tuple([(each.encoded(), (*codes,)) for each, codes in own if each != profile])
    return DagDefinition(replace(spec, profile=profile.encoded(), other_profiles=other_profiles), payloads)


def _context(code: CodeSource, functions: Sequence[object]) -> dict[str, object]:
    """What the script or program has set for all its tasks. If possible, the modules of the workflow `functions` count
    as scripts do, so that a program which imports a script shares the cache with `submit`."""
    variables = dict(code.environment)
    context = {CURRENT_FOLDER: folder} if (folder := variables.pop(FOLDER, "")) else {}
    # pytest seeds and imports for its own ends. Its parallel workers have no file.
    is_launched = not code.script and (program.is_launched() or "xdist" in sys.modules)
    built = {name: value for name, value in code.settings.items() if not (is_launched and settings.is_seed(name))}
    files = {} if code.snapshot is None or is_launched else dict.fromkeys(code.snapshot.paths.values())
    files.pop(code.script or program.name(), None)
    main = sys.modules["__main__"]  # No node imports the program that submits a script.
    modules = [each for each in user_code.modules() if file_of(each) in files and each is not main] if files else []
    scripts = [each.__module__ for each in functions]
    modules = [each for each in modules if not (each.__name__ in scripts and only_sets_values(each))]
    return {**context, **variables_context(variables), **built, **side_effects_context(modules)}


def _profile(workflow_name: str, references: profiling.References, code: CodeSource, imported_in: bytes) -> Profile:
    variables = {os.fsencode(name): os.fsencode(text) for name, text in code.environment.items()}
    folder = variables.pop(FOLDER.encode(), b"")
    removed = dict.fromkeys(filter(None, variables.pop(process_environment.REMOVED.encode(), b"").split(b"=")))
    # A package sets its variables only at its first import, which the next submission of this program does not see.
    own = removed | {
        name: text for name, text in variables.items() if process_environment.package_variables.get(name) != text
    }
    name = f"{code.script or program.name()} {workflow_name}"
    found = profiling.profile(references, name, own, snapshot=code.snapshot, script=code.script)
    warm = ""
    if code.is_warm:
        has_file = code.origin is not None and code.origin.file
        sent = settings.dump(code.settings)
        warm = profiling.digest(code.origin, own, folder, sent, () if has_file else references.pickles)
    return replace(found, folder=imported_in, warm=warm)
