"""Loads the workflow of a run again from its original place, for a retry and for the debugger.

If the record of a run does not contain the origin of its workflow, that is inferred from the stored code.
"""

import os
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import FunctionType
from typing import TYPE_CHECKING, Any

from meshflow.client.argument_sources import RetryArguments, with_sources
from meshflow.client.program_values import differing_values, variables_of
from meshflow.client.resolver import (
    Composition,
    Script,
    Template,
    find_registered,
    load_flow,
    load_script,
    resolve,
    with_path,
)
from meshflow.config.document import path_of
from meshflow.core.retry.changes import ARGUMENT, Revision
from meshflow.core.retry.retry import is_left_out, restart_advice
from meshflow.errors import PeerError, WorkflowImportError, WorkflowNotFound
from meshflow.ids import RunId
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.interpreter.variable_reads import replay_variables
from meshflow.models.datastore import decode
from meshflow.models.task import BaseTask
from meshflow.models.workflow import Workflow, resolve_arguments
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.packing import submission as submissions
from meshflow.packing.bundles import Bundle
from meshflow.packing.environments import Environments, packing_with
from meshflow.packing.relative_paths import rebase_for_retry, working_in
from meshflow.packing.submission import Submission, pack
from meshflow.pickling import pickler
from meshflow.pickling.run_data import fetched_by
from meshflow.protocol import wire
from meshflow.protocol.graph import DagDefinition, FlowOptions, Submitted, WorkflowSpec
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import CreateRun, GetBlob, GetField, LoadRun, PutBlob, Refused, Request
from meshflow.session.runs.creation import creation_requests
from meshflow.session.runs.data import fetcher
from meshflow.session.runs.durable import has_calls
from meshflow.session.runs.folders import copy_warning
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.placement import placed_like
from meshflow.session.runs.session import Session
from meshflow.sources.script import current_folder, find_script
from meshflow.tasks.calls_task import DAG_NAME

if TYPE_CHECKING:
    from meshflow.flows.flow import Flow
    from meshflow.flows.flow_of_flows import FlowOfFlows
    from meshflow.flows.flow_task import FlowTask

_MAX_LISTED = 8
"""The maximum number of names in one message."""


def flow_tasks(client: Session, run: RunRecord, current: Submission | None = None) -> "dict[str, FlowTask]":
    """The tasks of a run of flows by name, or those of its `current` version.

    Raises:
        CannotReload: they cannot be loaded here.
    """
    from meshflow.flows.flow_task import FlowTask

    try:
        if current is None:
            stored = [client.ask(GetBlob(run.run, f"dag/{name}")) for name in getattr(spec_of(client, run), "dags", ())]
            dags = [wire.decode(DagDefinition, data) for data in stored if isinstance(data, bytes)]
        else:
            dags = [*current.dags.values()]
        with fetched_by(fetcher(client, run.run) if current is None else lambda key, _: current.data[key]):
            return {task.name: task for dag in dags for task in tasks_of(dag) if isinstance(task, FlowTask)}
    except (PeerError, WorkflowImportError) as problem:
        raise CannotReload(str(problem)) from None


def spec_of(client: Session, run: RunRecord) -> WorkflowSpec | None:
    """The stored description of its workflow; None: it is gone or unreadable."""
    data = client.ask(GetBlob(run.run, "workflow"))
    try:
        return wire.decode(WorkflowSpec, data) if isinstance(data, bytes) else None
    except PeerError:
        return None  # The retry will report the error.


def _revision(
    client: Session,
    old: RunRecord,
    submission: Submission,
    run: RunId,
    changes: Iterable[str],
) -> Revision:
    """The submission as the new version of `old`. The arguments named in `changes` count as changed in any case."""
    record, requests = creation_requests(submission, run, time.time())
    *preceding, create = requests
    assert isinstance(create, CreateRun), create
    stored: list[Request] = [*preceding, *(PutBlob(run, key, data) for key, data in create.blobs.items())]
    before, overridden = old.arguments, [name.partition(".")[0] for name in changes]
    changed = {
        name: value
        for name, value in submission.arguments.items()
        if name not in before or before[name] != record.arguments[name] or name in overridden
    }
    is_gone = isinstance(client.ask(GetField(old.run, "meta", "")), Refused)
    return Revision(submission.spec, submission.dags, record, stored, submission.arguments, changed, is_gone)


class CannotReload(Exception):
    """The workflow cannot be loaded again. The text contains the reason."""


class Reloader:
    """The current version of the workflow of an old run."""

    def __init__(self, client: Session, old: RunRecord, new: RunId) -> None:
        self._client = client
        self._old = old
        self._new = new
        self._keeps_data = False
        self._cwd = current_folder()
        self._old_spec: WorkflowSpec | None = None
        self.submission: Submission | None = None
        self.other_python = ""
        self.doubts: tuple[str, ...] = ()
        self.file_notes: Sequence[str] = ()

    def revision(self, changes: Mapping[str, Any], *, reads_files: bool = True, is_dry: bool = False) -> Revision:
        """The submission for the new run. `changes` are arguments that replace those of the old run.
        `reads_files`: the parameter files of the old run are read again. `is_dry`: no folder is marked.

        Raises:
            CannotReload: the origin of the workflow is unknown, or no longer exists.
            WorkflowError, WorkflowArgumentError: the current workflow or its arguments have an error.
        """
        spec = self._old_spec = spec_of(self._client, self._old)
        if spec and spec.dags == (DAG_NAME,) and not changes and has_calls(RunHandle(self._client, self._old).view()):
            return self.__revision_calls(spec)
        submitted = self._submitted()
        with fetched_by(fetcher(self._client, self._old.run)):
            sources = spec.argument_sources if spec and reads_files else ()
            arguments = RetryArguments(submitted, sources, self._argument, changes)
        self.file_notes = arguments.notes
        declared = Environments(self._old_spec.environment if self._old_spec else "")
        saved = {name: text for name, text in self._schedule_variables().items() if name not in os.environ}
        # A script may use relative paths.
        with working_in(submitted.loaded_in), packing_with(declared), replay_variables(saved):
            packed = with_sources(self._pack(submitted, arguments.given, arguments.new), arguments.layers)
        packed = placed_like(packed, self._old_spec, self._client.mesh, is_dry=is_dry)
        submission = self.submission = _with_old_dag_name(packed, self._old_spec)
        now = submission.spec.submitted or submitted
        self.other_python = submitted.python if submitted.python != now.python else ""
        if submitted.path and not self._old.source:
            self._compare_with_program(submission, arguments.changed)
        warning = copy_warning(self._client.mesh, spec, self._old.user) if spec and not is_dry else ""
        if warning:
            self.doubts += (warning,)
        return _revision(self._client, self._old, submission, self._new, arguments.changed)

    def _schedule_variables(self) -> Mapping[str, str]:
        """The variables that a schedule has saved for its script, if the run is a scheduled run or a retry of one."""
        run, spec = self._old, self._old_spec
        while spec is None or not spec.loader:
            earlier = self._client.ask(LoadRun(run.retry_of)) if run.retry_of else None
            if not isinstance(earlier, RunRecord):
                return {}
            run, spec = earlier, spec_of(self._client, earlier)
        from meshflow.client.load_task import LoadScript

        data = self._client.ask(GetBlob(run.run, f"dag/{spec.loader}"))
        with suppress(PeerError, WorkflowImportError):  # The plan then names the values that have changed.
            for task in tasks_of(wire.decode(DagDefinition, data)) if isinstance(data, bytes) else ():
                if isinstance(task, LoadScript):
                    return task.shell_variables
        return {}

    def __revision_calls(self, spec: WorkflowSpec) -> Revision:
        from meshflow.client.edited_calls import with_edited_modules

        self.submission = with_edited_modules(self._client, self._old, spec)
        if self.submission is None:
            raise CannotReload("no module of its calls has changed, and their program is not loaded again")
        self.doubts = ("The functions of the program itself, and computed values in modules, are those of the run.",)
        return replace(_revision(self._client, self._old, self.submission, self._new, ()), needs_old_data=True)

    def _compare_with_program(self, submission: Submission, changes: Sequence[str]) -> None:
        """Name the values that differ from those of the program that has submitted the old run.

        Raises:
            CannotReload: variables differ, and nobody has changed anything.
        """
        script = getattr(submission.recipe and submission.recipe.workflow, "script", None)
        if script is None or self.other_python:
            return
        labels, variables = set[str](), variables_of(script)
        for name, dag in submission.dags.items():
            if isinstance(data := self._client.ask(GetBlob(self._old.run, f"dag/{name}")), bytes):
                with suppress(PeerError):  # The retry will report the error.
                    labels |= differing_values(wire.decode(DagDefinition, data).spec, dag.spec, variables)
        of_modules = ", ".join(sorted(each for each in labels if not each.startswith(ARGUMENT))[:_MAX_LISTED])
        is_edited = submission.snapshot is None or submission.snapshot.name != self._old.snapshot
        if of_modules and not is_edited and not changes:
            self.doubts = (f"{of_modules}: the values of the run are used; for new ones, run its program again.",)
            raise CannotReload("its files are unchanged, and loading them gives other values than its program had")
        may_lose_arguments = not changes and b"__main__" in script.source
        if named := ", ".join(sorted(labels)[:_MAX_LISTED]) if may_lose_arguments else of_modules:
            self.doubts = (
                f"{named}: not as in the run. What its program has set below `if __name__`, or taken from its own "
                "arguments, is not repeated; --same-code keeps it.",
            )

    def _submitted(self) -> Submitted:
        spec = self._old_spec
        submitted = None if spec is None else spec.submitted or self._infer_submitted(spec)
        if spec is None or submitted is None:
            raise CannotReload("the run does not contain the place of its workflow file")
        self._keeps_data = not spec.clear_data_store
        return submitted

    def _infer_submitted(self, spec: WorkflowSpec) -> Submitted | None:
        """The origin of a run whose record does not contain it."""
        stored = [self._client.ask(GetBlob(self._old.run, f"dag/{name}")) for name in spec.dags]
        try:
            dags = [wire.decode(DagDefinition, data) for data in stored if isinstance(data, bytes)]
            if any(task.fingerprint for dag in dags for task in dag.spec.tasks):
                return None  # The run is from this version, and was created in another way.
            return infer_origin(spec, dags, self._old.arguments, self._client.config.workflows)
        except (PeerError, WorkflowImportError):
            return None

    def _argument(self, name: str) -> Any:
        """The original value of an argument. For large arguments, the record contains only the size. In this case the
        value from the document is used, which tasks may have changed."""
        summary: object = self._old.arguments
        for part in name.split("."):
            summary = summary.get(part) if isinstance(summary, dict) else None
        if is_left_out(summary):
            match self._client.ask(GetField(self._old.run, "data", name)):
                case (True, value):
                    return decode(value, name)
                case _:
                    raise CannotReload(f"its argument {name!r} is gone")
        return decode(summary, name)

    def _pack(self, submitted: Submitted, given: Mapping[str, Any], changes: Mapping[str, Any]) -> Submission:
        config, queue = self._client.config, self._old.queue
        if self._old_spec and (options := self._old_spec.flow) and not path_of(submitted.path):
            packed = self._pack_current_flow(options, submitted, given, changes)
            options = (packed.spec.flow or options)._replace(registered=options.registered)
            return packed.with_spec(name=self._old.name, queue=queue, flow=options)
        if not submitted.path:
            defined = [each for each in vars(sys.modules["__main__"]).values() if isinstance(each, WorkflowFunction)]
            found = [each for each in defined if each.name == submitted.function]
            if not found:
                raise CannotReload("the workflow is from a notebook or prompt, and can be loaded again only there")
            workflow = Workflow.from_function(found[-1], queue=queue, clear_data_store=not self._keeps_data)
            return self._repack(workflow, given, changes, submitted.folder)
        if not Path(submitted.path).is_file():
            raise CannotReload(f"{submitted.path} is gone")
        source = resolve(Path(submitted.path), config)
        if isinstance(source, Composition | Template):
            packed = self._repack_flow(load_flow(source, config), given, changes, submitted.folder)
            return with_path(packed, submitted.path).with_spec(queue=queue)
        workflow = self._load_script(submitted, given, changes)
        return self._repack(workflow, given, changes, submitted.folder, self._program_code())

    def _load_script(self, submitted: Submitted, given: Mapping[str, Any], changes: Mapping[str, Any]) -> Workflow:
        config, queue = self._client.config, self._old.queue
        script = Script(Path(submitted.path), submitted.module if "." in submitted.module else "")
        workflow = load_script(script, config, given, queue=queue, keep_data=self._keeps_data)
        if submitted.function:
            if submitted.function not in workflow.dag_names:
                raise CannotReload(f"{submitted.path} has no workflow {submitted.function!r} any more")
            workflow.narrow(submitted.function)
        new = [
            name for name in resolve_arguments(workflow.parameters, given, has_dags=True) if name not in submitted.given
        ]
        workflow.parameters.check_known(new, f"workflow {workflow.name!r}")
        return workflow

    def _pack_current_flow(
        self, options: FlowOptions, submitted: Submitted, given: Mapping[str, Any], changes: Mapping[str, Any]
    ) -> Submission:
        """The version of a flow that was registered since the old run, or else what its scripts define now."""
        from meshflow.flows.flow_workflow import FlowWorkflow

        if flow := self._registered_since(options) or self._reloaded_flows():
            return self._repack_flow(flow, given, changes, submitted.folder, options.queue)
        if Path(submitted.path).is_file():
            workflow = FlowWorkflow(self._load_script(submitted, given, changes), options)
            return self._repack(workflow, given, changes, submitted.folder)
        reason = f"{submitted.path} is gone" if submitted.path else "the files of its flow are unknown or gone"
        is_registered = options.registered and self._old.part_of is None
        advice = (
            f"register {options.registered!r} again, and then retry" if is_registered else restart_advice(self._old)
        )
        raise CannotReload(f"{reason}; to run other code, {advice}")

    def _registered_since(self, options: FlowOptions) -> "Flow | FlowOfFlows | None":
        from meshflow.flows.registry import registrations

        found = registrations(self._client, options.registered) if options.registered and not self._old.part_of else []
        if not found or found[-1].registered_at.timestamp() <= self._old.created_at:
            return None
        self.doubts = (f"The code is that of {found[-1]}, which was registered after the run.",)
        return find_registered(self._client, found[-1].name, found[-1].version)[1]

    def _reloaded_flows(self) -> "FlowOfFlows | None":
        from meshflow.flows.flow_of_flows import reload_flows

        if not self._old.has_parts or self._old_spec is None:
            return None
        tasks = flow_tasks(self._client, self._old)
        return reload_flows(self._old_spec.dags[0], [*tasks.values()], self._client.config)

    def _repack_flow(
        self,
        flow: "Flow | FlowOfFlows",
        given: Mapping[str, Any],
        changes: Mapping[str, Any],
        folder: str,
        queue: str = "task",
    ) -> Submission:
        """As `_repack`. `queue` is for the tasks of a flow without labels."""
        from meshflow.flows.running import FlowRunConfig

        with working_in(self._cwd):
            given, folder = rebase_for_retry(flow.parameters, given, changes, folder)
        with working_in(folder or self._cwd):
            return flow.pack(given, FlowRunConfig(labels=() if queue == "task" else (queue,)))

    def _program_code(self) -> submissions.CodeSource | None:
        """The variables and settings of the program that has submitted the old run. Loading its file does not repeat
        what it has done below `if __name__ == "__main__"`. None: the run was submitted as a script."""
        if self._old.source or self._old_spec is None or not self._old_spec.dags:
            return None
        with suppress(Exception):  # The code may be damaged, or a library missing. Then all tasks count as changed.
            data = self._client.ask(GetBlob(self._old.run, f"dag/{self._old_spec.dags[0]}"))
            dag = wire.decode(DagDefinition, data if isinstance(data, bytes) else b"")
            variables, pickled = Bundle(next(iter(dag.payloads.values()))).environment_and_settings()
            counted = next(iter((dag.spec.ingredients or {}).values()))
            variables = {name: text for name, text in variables.items() if f"variable {name}" in counted}
            library_settings = {name: pickler.loads(each) for name, each in pickled.items() if name in counted}
            return submissions.CodeSource(None, None, variables, settings=library_settings)
        return None

    def _repack(
        self,
        workflow: Workflow,
        given: Mapping[str, Any],
        changes: Mapping[str, Any],
        folder: str,
        program_code: submissions.CodeSource | None = None,
    ) -> Submission:
        """Of the arguments, `changes` were typed here, and the others in `folder`."""
        with working_in(self._cwd):
            given, folder = rebase_for_retry(workflow.parameters, given, changes, folder)
        return pack(workflow, given, base_folder=folder or self._cwd, program_code=program_code)


def current_submission(client: Session, old: RunRecord) -> tuple[Submission | None, str]:
    """The current workflow of a run, with its arguments; or None, and the reason. Raises as `Reloader.revision`."""
    reloader = Reloader(client, old, old.run)
    try:
        reloader.revision({}, reads_files=False, is_dry=True)
    except CannotReload as problem:
        return None, str(problem)
    return reloader.submission, ""


def tasks_of(definition: DagDefinition) -> list[BaseTask]:
    """The tasks of a dag as they were submitted.

    Raises:
        WorkflowImportError: they cannot be made here.
    """
    spec = definition.spec
    try:
        bundles = {digest: Bundle(data) for digest, data in definition.payloads.items()}
    except Exception as problem:  # Bytes that are not a pickle may cause any error.
        raise WorkflowImportError(f"the code of dag {spec.name!r} is damaged: {problem}") from problem
    return [bundles[task.payload].task(task.name) for task in spec.tasks]


def infer_origin(
    spec: WorkflowSpec, dags: Iterable[DagDefinition], given: Iterable[str], folders: Sequence[str | Path]
) -> Submitted | None:
    """The origin of a workflow: the functions of its tasks or, if it has none, its name in the folders of workflows.
    None if both are unknown. Its arguments are known, but not which of them the user gave, so all count as given."""
    files: dict[str, None] = {}
    for dag in dags:
        for task in tasks_of(dag):
            files |= dict.fromkeys(_files(task))
    if not files:
        with suppress(WorkflowNotFound):
            files = {str(find_script(spec.name, folders).resolve()): None}
    named = [file for file in files if Path(file).stem == spec.name]
    if not named and len(files) != 1:
        return None
    return Submitted(*((named[0], "") if named else (next(iter(files)), spec.name)), given=tuple(given))


def _files(task: BaseTask) -> Iterator[str]:
    """The files of the functions of a task."""
    for value in vars(task).values():
        if isinstance(value, FunctionType) and not is_installed(value.__code__.co_filename):
            yield value.__code__.co_filename


def _with_old_dag_name(new: Submission, old: WorkflowSpec | None) -> Submission:
    """The workflow with the dag name of the old one, if the dag name is the only difference. A workflow stays the same
    if only its function gets a new name."""
    removed = [] if old is None else [name for name in old.dags if name not in (*new.dags, old.loader)]
    added = [name for name in new.dags if old is not None and name not in old.dags]
    if len(removed) != 1 or len(added) != 1:
        return new
    names = {name: removed[0] if name in added else name for name in new.dags}
    dags = {names[name]: replace(dag, spec=replace(dag.spec, name=names[name])) for name, dag in new.dags.items()}
    autostart = tuple(names[name] for name in new.spec.autostart)
    return replace(new, spec=replace(new.spec, dags=tuple(dags), autostart=autostart), dags=dags)
