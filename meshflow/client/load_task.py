"""The first task of a scheduled run. It makes the dags anew, as `submit` would now, and stores them in its run.

The dags start when it has completed (`WorkflowSpec.loader`). Stored schedules contain the names of the classes of this
module, and of their attributes.

Invariant: the definitions of a run never change once they are complete, although this task may run several times, even
at once if its node was suspended. They are written together with a record that can be created only once.
"""

import logging
import os
import sys
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import date
from pathlib import Path
from typing import Any, cast

from meshflow.client.load_checks import ReadCheck
from meshflow.client.schedule_files import outdated_parameters
from meshflow.core.upkeep.schedules import definitions_marker
from meshflow.core.upkeep.watches import SHARED
from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError, StoreUnavailable, UsageError, WorkflowError
from meshflow.ids import RunId
from meshflow.interpreter import library_settings, misfit
from meshflow.interpreter.installed_packages import software_for
from meshflow.interpreter.process_environment import REMOVED, is_package_importing
from meshflow.interpreter.variable_reads import replay_variables
from meshflow.models import task_notes
from meshflow.models.action import Action
from meshflow.models.dag import Dag
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.option_table import HERE, NODE
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.packing.environments import Environments, packing_with
from meshflow.packing.relative_paths import working_in
from meshflow.packing.submission import CodeSource, Recipe, Submission, pack, pack_dag
from meshflow.pickling import manager_proxies, pickler
from meshflow.processes.runner.import_log import ImportLog
from meshflow.protocol import catalog, wire
from meshflow.protocol.catalog import DEFINITIONS
from meshflow.protocol.graph import LOADER, WorkflowSpec
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.parts import DATA
from meshflow.protocol.profile import Profile, profile_of
from meshflow.protocol.requests import Answer, GetBlob, PutBlob, Refused, Request, SetFields
from meshflow.protocol.software import Role, Software
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.session.connection.task_slot import is_task_process
from meshflow.session.runs.data import save_data
from meshflow.session.runs.placement import placed_like
from meshflow.session.runs.saved_code import edited_files, file_names, saved_files
from meshflow.session.runs.session import Session
from meshflow.sources import importer, profiling
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.stored_script import StoredScript
from meshflow.tasks.script_selection import with_possible_scripts

_MAX_INLINE_BYTES = 32 * 1024 * 1024
"""Larger definitions are sent before their record, so that they fit into messages."""

_RETRY_DELAY_S = 1.0
_TODAY_DAYS = 1
"""A date that is this near to today was probably computed from the clock."""

_WARM_UP = "meshflow.client.load_warm_up"

_log = logging.getLogger(__name__)


def with_loader(
    submission: Submission, variables: Mapping[str, str | None], deferred: Sequence[str] = ()
) -> Submission:
    """A submission whose only definition is that of a dag which makes the others. It is unchanged if no code of the
    user makes them. `variables` are those that this code has read; None: it was not set. `deferred` are the
    arguments that it finds in the document of each run.

    Raises:
        PickleFailed: an argument or the workflow function cannot be sent to a node.
    """
    recipe, spec = submission.recipe, submission.spec
    if recipe is None or not submission.dags:
        return submission.without_data()
    if DATA.encode() in wire.encode_value(submission.arguments):  # A schedule passes no data on to its runs.
        submission = submission.without_data()
    if deferred and spec.environment:  # Its tasks are not known yet.
        submission.environments.setting(spec.environment, "", runs_functions=False)
        with suppress(UsageError):  # It may have another Python.
            submission.environments.setting(spec.environment, "", runs_functions=True)
    queues = [task.queue for dag in submission.dags.values() for task in dag.spec.tasks]
    queue = "task" if "task" in queues or not queues else queues[0]  # Its nodes have the packages of the workflow.
    if isinstance(recipe.workflow, Workflow) and recipe.code is not None:
        whole = with_possible_scripts(recipe.workflow, recipe.code)
        recipe = recipe._replace(code=whole)
        submission = replace(submission, snapshot=whole.snapshot, origin=whole.origin)
    code = None
    task: LoadTask
    if not isinstance(recipe.workflow, Workflow):
        task = LoadFlow(submission, recipe, variables, queue)
    elif recipe.workflow.script is not None:
        task = LoadScript(submission, recipe, variables, queue)
    else:
        task, code = LoadFunction(submission, recipe, variables, queue), recipe.code
        _warn_of_dates(recipe.workflow)
    if deferred:
        task.row = dict.fromkeys(deferred)
    # It imports the script, which needs the packages of the submitter, whatever those of the tasks are.
    with packing_with(submission.environments if spec.environment in (HERE, NODE) else Environments()):
        packed = pack_dag(spec.name, Dag(LOADER, queue=spec.dag_queues[0], schema={task: None}), code=code)
    (loader,), of_tasks = packed.dags.values(), profile_of(next(iter(submission.dags.values())).spec.profile)
    profile = profile_of(loader.spec.profile)
    is_flow = isinstance(task, LoadFlow)  # A flow has the packages with which it was registered.
    profile = replace(profile, software=of_tasks.software if is_flow else _software(profile, of_tasks))
    others = loader.spec.other_profiles
    if isinstance(task, LoadScript):
        profile = task.with_imports(profile, of_tasks)
        others = tuple((task.with_imports(profile_of(each), of_tasks).encoded(), codes) for each, codes in others)
    loader = replace(loader, spec=replace(loader.spec, result="", profile=profile.encoded(), other_profiles=others))
    spec = replace(spec, dags=(*spec.dags, LOADER), dag_queues=(*spec.dag_queues, spec.dag_queues[0]), loader=LOADER)
    return replace(
        submission,
        spec=spec,
        dags={LOADER: loader},
        data={},
    )


def _software(*profiles: Profile) -> Software:
    """The packages of a loader. It makes all imports of the script, also those that no task needs."""
    packages = [package for each in profiles if each.software for package in each.software.packages]
    needed = [module for each in profiles for module in each.modules]
    needed += [each.module for each in packages if each.role is Role.NEEDED]
    return software_for(needed, [each.module for each in packages])


def _warn_of_dates(workflow: Workflow) -> None:
    for function in workflow.definitions.values():
        assert isinstance(function, WorkflowFunction)
        values = {**function.function.__globals__, **{each.name: each.default for each in function.parameters}}
        for name, value in values.items():
            if isinstance(value, date) and abs(value.toordinal() - date.today().toordinal()) <= _TODAY_DAYS:
                _log.warning(
                    "%s stays %s in all runs of this schedule; compute it in %s(), or schedule the file",
                    *(name, value, function.name),
                )


class LoadTask(BaseTask, ABC):
    """What all kinds of workflows share."""

    row: Mapping[str, object] = {}
    """The arguments that differ from run to run. They have their values while it runs."""
    _environments: Environments | None = None
    """Their files need not be on the nodes."""
    _encoded_spec = b""
    """That of the schedule, if it has parameter files."""

    def __init__(self, submission: Submission, recipe: Recipe, variables: Mapping[str, str | None], queue: str) -> None:
        super().__init__(LOADER, queue=queue)
        self._first_arguments = submission.arguments
        self._variables = dict(variables)
        self._folder = recipe.base_folder or current_folder()
        self._environments = submission.environments
        if submission.spec.argument_sources:
            self._encoded_spec = wire.encode(submission.spec)

    def run(
        self, data: MultiTaskData, store: DataStoreDocument, signal: TaskSignal, context: TaskContext, **kwargs: object
    ) -> Action | None:
        """Make and store the definitions.

        Raises:
            WorkflowError: the script or the workflow function has failed, or has made other dags than before.
            VolumeFailed: the script needs a folder that this host does not see.
        """
        if not os.path.isdir(self._folder):
            print(f"{self._folder}, where the schedule was added, is not on this host", file=sys.stderr)
        self.row = {name: store.get(name) for name in self.row}
        self._note_outdated_code()
        reads = ReadCheck(self._folder)
        with working_in(self._folder), replay_variables(self._variables), packing_with(self._environments):
            try:
                result = self._pack()
            finally:
                if reads.is_needed:
                    reads.check(observer.end())
        if result.shared_output:
            print(f"all runs of this watch write {result.shared_output}, so they run one at a time", file=sys.stderr)
        while True:
            try:
                with (
                    observer.paused(),
                    closing(_NodeClient(store._store) if is_task_process() else Session()) as client,
                ):
                    self._store(client, RunId(context.workflow_id), result)
                return None
            except (NoMesh, StoreUnavailable):
                if signal.is_stopped:
                    raise
                time.sleep(_RETRY_DELAY_S)

    @property
    def shell_variables(self) -> dict[str, str]:
        """The variables that the code has read from the shell of `schedule add`."""
        return {name: text for name, text in self._variables.items() if text is not None}

    def _note_outdated_code(self) -> None:
        with observer.paused():
            edited = edited_files(saved_files(self._saved_snapshot()))
            if self._encoded_spec:
                edited += outdated_parameters(wire.decode(WorkflowSpec, self._encoded_spec))
        for name in file_names(edited, self._folder):
            task_notes.add(Note(Topic.OUTDATED_CODE, name))

    def _saved_snapshot(self) -> Snapshot | None:
        """The files that the schedule has copied from its project."""
        return None

    @abstractmethod
    def _pack(self) -> Submission:
        """The workflow as it is now."""

    def _store(self, client: "Session | _NodeClient", run: RunId, result: Submission) -> None:
        marker = definitions_marker(run)
        exists, stored = client.ask(catalog.load(marker)), client.ask(GetBlob(run, "workflow"))
        if exists or not isinstance(stored, bytes):  # In the second case, the run was removed.
            return
        spec = wire.decode(WorkflowSpec, stored)
        _check_dags(spec, result.spec)
        result = placed_like(result, spec, client.mesh)
        save_data(client.mesh, run, result.data)
        defaults = {name: value for name, value in result.arguments.items() if value != self._first_arguments.get(name)}
        requests: list[Request] = [SetFields(run, "data", defaults)] if defaults else []
        requests += [PutBlob(run, SHARED, os.fsencode(result.shared_output))] if self.row else []
        blobs = {f"dag/{name}": wire.encode(definition) for name, definition in result.dags.items()}
        if sum(map(len, blobs.values())) > _MAX_INLINE_BYTES:
            requests, blobs = [*requests, *(PutBlob(run, key, data) for key, data in blobs.items())], {}
        creation = DEFINITIONS.put(marker, DEFINITIONS.parent, None, time.time(), blobs=blobs)
        for request in (*requests, creation):
            if isinstance(answer := client.ask(request), Refused):
                raise WorkflowError(f"workflow {result.spec.name!r} cannot be stored: {answer.reason}")


class _LazyMesh:
    """Has the attributes of a `Mesh`, and connects when the first one is used."""

    session: Session | None = None

    def __getattr__(self, name: str) -> Any:
        self.session = self.session or Session()
        return getattr(self.session.mesh, name)


class _NodeClient:
    """Reaches the store through the task's node. A connection to the mesh costs as much as packing a small workflow,
    and is needed only for folders, pools and large data."""

    def __init__(self, ask: Callable[[Request], Answer]) -> None:
        self.ask, self._mesh = ask, _LazyMesh()
        self.mesh = cast(Mesh, self._mesh)

    def close(self) -> None:
        if self._mesh.session is not None:
            self._mesh.session.close()


def _check_dags(stored: WorkflowSpec, now: WorkflowSpec) -> None:
    def outline(spec: WorkflowSpec) -> list[tuple[str, str, bool]]:
        queues = dict(zip(spec.dags, spec.dag_queues, strict=True))
        return sorted((name, queue, name in spec.autostart) for name, queue in queues.items() if name != spec.loader)

    if outline(stored) != outline(now):
        raise WorkflowError(
            f"workflow {now.name!r} now has the dags {outline(now)} (name, queue, autostart), and had "
            f"{outline(stored)} when its schedule was added; only their tasks may differ from one time to the next"
        )


class LoadFlow(LoadTask):
    """Calls the functions of a registered flow."""

    def __init__(self, submission: Submission, recipe: Recipe, variables: Mapping[str, str | None], queue: str) -> None:
        super().__init__(submission, recipe, variables, queue)
        self._flow, self._arguments = recipe.workflow, dict(recipe.arguments)

    def _pack(self) -> Submission:
        result: Submission = self._flow.pack(self._arguments)
        return result


class LoadFunction(LoadTask):
    """Calls a workflow function that a program has given. The program does not run again, so the function has the
    globals that it had then."""

    def __init__(self, submission: Submission, recipe: Recipe, variables: Mapping[str, str | None], queue: str) -> None:
        super().__init__(submission, recipe, variables, queue)
        assert recipe.code is not None
        (self._function,) = recipe.workflow.definitions.values()
        self._arguments, self._clears = dict(recipe.arguments), submission.spec.clear_data_store
        snapshot = recipe.code.snapshot and replace(recipe.code.snapshot, pinned=None)
        self._code = pickler.dumps(tuple(recipe.code._replace(snapshot=snapshot, settings=dict(recipe.code.settings))))

    def _saved_snapshot(self) -> Snapshot | None:
        return CodeSource(*pickler.loads(self._code)).snapshot

    def _pack(self) -> Submission:
        workflow = Workflow.from_function(self._function, clear_data_store=self._clears)
        code = CodeSource(*pickler.loads(self._code))
        return pack(workflow, {**self._arguments, **self.row}, base_folder=self._folder, code=code, row=self.row)


class LoadScript(LoadTask):
    """Runs a script from its beginning. The task process is new, because this is the first task of its run, and runs
    no further task, because nothing that the script does may stay for the tasks."""

    def __init__(self, submission: Submission, recipe: Recipe, variables: Mapping[str, str | None], queue: str) -> None:
        super().__init__(submission, recipe, variables, queue)
        script, submitted = recipe.workflow.script, submission.spec.submitted
        assert recipe.code is not None
        assert submitted is not None
        self._path, self._dotted, self._source = str(script.path), submitted.module, script.source
        self._snapshot: Snapshot | None = submission.snapshot and replace(submission.snapshot, pinned=None)
        self._clears, self._is_warm = submission.spec.clear_data_store, recipe.code.is_warm
        self._environment: dict[str, str] = script.environment
        """The variables that the script had set. They may be from a file `.env` that is not on the node."""
        self._variables = {**self._environment, **variables}
        self._variables.pop(REMOVED, None)
        with script.import_context():  # They may be objects of its modules.
            self._arguments = pickler.dumps(dict(recipe.arguments))

    @property
    def shell_variables(self) -> dict[str, str]:
        """The variables that the script has read from the shell of `schedule add`."""
        saved = self._variables.items()
        return {name: text for name, text in saved if text is not None and text != self._environment.get(name)}

    def with_imports(self, profile: Profile, of_tasks: Profile) -> Profile:
        """The profile with which a fork server imports the script's packages in advance. A package may read variables
        when it is imported. So if the script computes a variable, each run must make the later imports itself."""
        if of_tasks.kind and profiling.sets_only_constants(self._path, self._snapshot, of_tasks):
            modules, kind = of_tasks.modules, profiling.digest(LOADER, of_tasks.kind)
        else:
            modules, kind = profiling.leading_imports(self._path, of_tasks.modules), ""
        variables = {
            os.fsencode(name): None if text is None else os.fsencode(text) for name, text in self._variables.items()
        }
        variables |= of_tasks.variables
        return replace(
            profile, modules=(*modules, _WARM_UP), variables=variables, folder=os.fsencode(self._folder), kind=kind
        )

    def _saved_snapshot(self) -> Snapshot | None:
        return self._snapshot

    def _pack(self) -> Submission:
        observer.end()  # A retry needs no record, because it either keeps the definitions or makes them itself.
        provider = importer.provider
        folder = str(importer.unpack(self._snapshot.name, provider)) if self._snapshot and provider else ""
        _remove_task_settings()
        module_path = [*sys.path]
        reads = ReadCheck(self._folder, os.path.dirname(self._path))
        if reads.is_needed:
            observer.begin()
        try:
            return self.pack_in_process(folder)
        except MeshflowError as problem:
            if (cause := problem.__cause__) is not None:
                traceback.print_exception(cause)
            # With a missing package as the cause, the task goes to another node.
            raise WorkflowError(str(problem)) from (problem if misfit.misses_package(problem) else None)
        finally:
            sys.path[:] = module_path
            observer.forget_imports()  # They have their original paths, but come from the snapshot.
            record = observer.end()
            observer.is_full = True  # The tasks of the run get another process.
            reads.check(record)

    def pack_in_process(self, folder: str) -> Submission:
        """Load and pack the script in this process. Its snapshot is unpacked in `folder`."""
        script = StoredScript(Path(self._path), self._dotted, self._source, self._snapshot, folder)
        script.environment = self._environment | script.environment
        with script.import_context():
            arguments = pickler.loads(self._arguments)
        workflow = Workflow(clear_data_store=self._clears)
        workflow.load_script(script, {**arguments, **self.row})
        with packing_with(self._environments):
            return pack(workflow, warm=self._is_warm, base_folder=self._folder, row=self.row)


def _remove_task_settings() -> None:
    """Let a script find this task process as it would find the process of `submit`."""
    if is_task_process():
        logging.root.handlers.clear()  # Otherwise `logging.basicConfig` would do nothing.
        logging.root.setLevel(logging.WARNING)
        library_settings.is_import = is_package_importing
        manager_proxies.runs_tasks = False
        if _WARM_UP not in profile_of(misfit.profile).modules:
            # Earlier versions have not checked whether the script prepares its imports, so the node must learn none.
            sys.meta_path[:] = [each for each in sys.meta_path if not isinstance(each, ImportLog)]
