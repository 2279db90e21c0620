"""Finds the workflow that a user names or provides, and packs it (`session/runs/creation.py` does the next step).

Invariant: all errors in a workflow or its arguments are found before anything is sent.
"""

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from meshflow.config.config import Config, workflow_folders
from meshflow.config.document import path_of
from meshflow.errors import UsageError, WorkflowError, WorkflowNotFound
from meshflow.models.workflow import Workflow
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.packing.submission import Submission, pack
from meshflow.rare_collection import rarely_collected
from meshflow.sources.import_guard import check_own, looking
from meshflow.sources.script import list_scripts

if TYPE_CHECKING:
    from meshflow.client.client import Client

_MAKES_WORKFLOW = re.compile(r"@[\w.]*workflow\b|from_flowserv")


@rarely_collected
def load_workflow(
    config: Config,
    name: str | Path,
    arguments: Mapping[str, Any] | None = None,
    *,
    queue: str = "workflow",
    keep_data: bool = False,
) -> Workflow:
    """The workflow with this name, or in this file, ready to be packed with `arguments`, which `pack` checks.

    Raises:
        WorkflowNotFound: there is no such script.
        WorkflowImportError: it cannot be imported; the text names file and line.
        WorkflowDefinitionError: a dag has a cycle, or two tasks of one name.
    """
    workflow = Workflow(queue=queue, clear_data_store=not keep_data)
    folders = workflow_folders(config.settings)
    libraries = config.settings.libraries
    workflow.load(str(name), arguments=arguments, validate_arguments=False, directories=folders, libraries=libraries)
    return workflow


def prepare(
    config: Config,
    workflow: "str | Path | Workflow | WorkflowFunction[...]",
    arguments: Mapping[str, Any] | None,
    *,
    queue: str = "workflow",
    keep_data: bool = False,
    look: Callable[[Workflow], None] | None = None,
    warm: bool = False,
) -> Submission:
    """A packed workflow, ready to be sent. `workflow` is a name, a file, a decorated function or a loaded workflow. A
    loaded workflow has its own `queue` and `keep_data`. A YAML file becomes a workflow with a flow of flows, which
    always keeps its data. `look` is called with a workflow that was loaded by name or file, before it is packed.

    Raises: as `load_workflow` and `models.submission.pack`, or as `flows.named.pack_file`.
    """
    if isinstance(workflow, str | Path):
        if path_of(str(workflow)) is not None:
            from meshflow.flows.named import pack_file

            check_not_warm(workflow, warm)
            return pack_file(config, workflow, arguments, queue)
        loaded = load_workflow(config, workflow, arguments, queue=queue, keep_data=keep_data)
        if look is not None:
            look(loaded)
        return pack(loaded, warm=warm)
    if isinstance(workflow, WorkflowFunction):
        check_own(workflow.function.__code__.co_filename)
        workflow.check_known(arguments or {})
        workflow = Workflow.from_function(workflow, queue=queue, clear_data_store=not keep_data)
    return pack(workflow, arguments, warm=warm)


def check_not_warm(name: str | Path, warm: bool) -> None:
    """Raises:
    UsageError: a warm run is asked of a YAML file or a registered flow.
    """
    if warm:
        raise UsageError(f"only the run of a Python script or function can be warm, and {str(name)!r} is neither")


def find_and_pack(
    client: "Client",
    workflow: "str | Path | Workflow | WorkflowFunction[...]",
    arguments: Mapping[str, Any] | None,
    *,
    queue: str = "workflow",
    keep_data: bool = False,
    warm: bool = False,
) -> Submission:
    """The same; if there is no script with this name, use the workflow that is registered under it in the mesh.

    Raises: as `prepare` and `flows.named.pack_registered`.
    """
    try:
        return prepare(client.config, workflow, arguments, queue=queue, keep_data=keep_data, warm=warm)
    except WorkflowNotFound as missing:
        if not isinstance(workflow, str):
            raise
        from meshflow.flows.named import pack_registered

        registered = pack_registered(client, missing, workflow, arguments, queue)
        check_not_warm(workflow, warm)
        return registered


def queues_of(submission: Submission) -> tuple[str, ...]:
    """All queues that nodes must serve so that the workflow can finish."""
    tasks = [task.queue for dag in submission.dags.values() for task in dag.spec.tasks]
    return tuple(dict.fromkeys([submission.spec.queue, *submission.spec.dag_queues, *tasks, *submission.part_queues]))


def find_workflows(config: Config) -> tuple[list[tuple[Workflow, Path]], list[WorkflowError]]:
    """Every workflow that can be submitted by name, with its file, and the errors of those that cannot be submitted.

    Scripts must be imported for this, but only if they mention one of the ways to create a workflow: the current folder
    may contain other programs, which a list must not run. If two scripts have the same name, the first is used.
    """
    found: dict[str, tuple[Workflow, Path]] = {}
    problems: list[WorkflowError] = []
    for path in list_scripts(workflow_folders(config.settings)):
        text = path.read_bytes().replace(b"\0", b"").decode(errors="replace").lower()  # UTF-16 contains zeros.
        is_workflow = "dag" in text or ("meshflow" in text and _MAKES_WORKFLOW.search(text))
        if path.stem in found or not is_workflow:
            continue
        workflow = Workflow()
        try:
            with looking():
                workflow.load(str(path), validate_arguments=False)
        except WorkflowError as problem:
            problems.append(problem)
        else:
            if workflow.dag_names:
                found[path.stem] = (workflow, path)
    return [found[name] for name in sorted(found)], problems
