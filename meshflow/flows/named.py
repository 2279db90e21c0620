"""Finds flows by the names that users type: `survey` or `survey@2` for a registered flow, `survey.yaml` or `fit.py` for
one in a file."""

import os
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from meshflow.config.config import Config
from meshflow.config.document import path_of, read_document
from meshflow.errors import UsageError, WorkflowNotFound
from meshflow.executors.pool import DEFAULT_VOLUME
from meshflow.flows.flow import Flow
from meshflow.flows.flow_of_flows import FlowOfFlows
from meshflow.flows.registry import Registration, find_registration
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models.workflow import Workflow
from meshflow.packing.relative_paths import retyped, with_relative_paths, working_in
from meshflow.packing.submission import Submission
from meshflow.protocol.graph import Submitted
from meshflow.session.runs.session import Session
from meshflow.sources.script import current_folder


def find_flow(config: Config, name: str) -> Flow | FlowOfFlows:
    """The flow of flows or the template in a YAML file of that name, which may use the files in the same folder;
    otherwise the workflow of that name or in that Python file.

    Raises: as `FlowOfFlows.from_yaml`, `from_flowserv` and `Flow.ship`.
    """
    if path_of(name) is not None:
        return _read_file(config, Path(name))
    workflow = Flow(name).load(config)
    return Flow(workflow.name, shipped=ShippedFlow.of(workflow))


def find_registered(client: Session, reference: str) -> tuple[Registration, Flow | FlowOfFlows]:
    """The flow that is registered as `name@version`, or the newest version of a name. Also returns the version.

    Raises: as `find_registration` and `load_registered`.
    """
    found = find_registration(client, *name_and_version(reference))
    kind = FlowOfFlows if found.is_composed else Flow
    return found, kind.registered(found.name, found.version, client=client)


def name_and_version(reference: str) -> tuple[str, int | None]:
    """The parts of `name@version`; the version is None if there is only a name."""
    name, _, version = reference.rpartition("@")
    return (name, int(version)) if name and version.isdecimal() else (reference, None)


def pack_file(
    config: Config,
    name: str | Path,
    arguments: Mapping[str, Any] | None,
    queue: str,
    *,
    typed_in: str = "",
    new: Collection[str] = (),
) -> Submission:
    """Prepare a run of the flow of flows or template in a YAML file. The run waits on `queue`. For a retry, `typed_in`
    is the folder in which the arguments were typed, except those named in `new`.

    Raises: as `find_flow` and `pack`.
    """
    flow, folder = _read_file(config, Path(name)), ""
    if typed_in:
        arguments, folder = retyped(flow.parameters, arguments or {}, new, typed_in)
    with working_in(folder):
        submission = _waiting_on(queue, flow.pack(arguments))
    folder = (folder or current_folder()) if with_relative_paths(flow.parameters, arguments or {}) else ""
    submitted = Submitted(os.path.abspath(name), given=tuple(arguments or ()), folder=folder)
    return replace(submission, spec=replace(submission.spec, submitted=submitted))


def _read_file(config: Config, path: Path) -> Flow | FlowOfFlows:
    try:
        document = read_document(path)
    except (UsageError, OSError):
        document = {}  # The error is reported below.
    if "workflow" not in document or "composing_flows" in document:
        return FlowOfFlows.from_yaml(path, config=config)
    from meshflow.flowserv import from_flowserv

    files = {"volumes": [{"name": DEFAULT_VOLUME, "url": str(path.resolve().parent)}]}
    template = Workflow.from_function(from_flowserv(path, executors=files))
    return Flow(template.name, shipped=ShippedFlow.of(template))


def pack_registered(
    client: Session, missing: WorkflowNotFound, reference: str, arguments: Mapping[str, Any] | None, queue: str
) -> Submission:
    """Prepare a run of the flow that is registered as `reference`, for which there is no script. `missing` lists the
    searched folders.

    Raises: as `find_registered` and `pack`, and:
        WorkflowNotFound: there is neither a script nor a registered flow.
    """
    if reference.endswith(".py") or "/" in reference:
        raise missing
    try:
        _, flow = find_registered(client, reference)
    except WorkflowNotFound as problem:
        raise WorkflowNotFound(f"{missing}; {problem}") from None
    return _waiting_on(queue, flow.pack(arguments))


def _waiting_on(queue: str, submission: Submission) -> Submission:
    return replace(submission, spec=replace(submission.spec, queue=queue))
