"""Results that flows save in the store of the mesh, for other flows and for later use.

    ref = save_result(context.workflow_name, inputs={"count": 3}, outputs={"mean": [4.0, 5.0]})

A task returns the reference, which is small. A mapping of the type `db` selects a value from the record for the next
flow. Each result is an entry of `protocol/catalog.py`. It refers to the content, which is the document of another
entry. With MongoDB, any client can read it in the collection `workflow-data`.

Invariants:
1. The id of a result is computed from flow, inputs and outputs. So the same result exists only once, however often it
   is saved.
2. A result never changes, and no cleaning of runs removes it. Its `used_at` is the last time when it was saved.
3. The id of a content is never reused. So when the content of a removed result is deleted later, this cannot affect the
   same result if it was saved again in the meantime (`result_removal.py`).
"""

import logging
import random
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import blake2b
from typing import Any

from meshflow.errors import UsageError
from meshflow.flows.clients import check_blocking
from meshflow.flows.plain_values import from_plain, to_plain
from meshflow.ids import RunId, new_run_id
from meshflow.protocol import catalog, wire
from meshflow.protocol.catalog import CONTENTS, RESULTS
from meshflow.protocol.requests import GetField, Refused
from meshflow.protocol.structs import replace
from meshflow.session.runs.session import Session
from meshflow.views.references import NotFound
from meshflow.volumes import diversion

_ID_BYTES = 12

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ResultRef:
    """Represents a saved result in values that tasks and flows pass on."""

    flow: str
    id: str
    """The id is computed from the content of the result."""


@dataclass(frozen=True, slots=True)
class Result:
    """A saved result of a flow: its inputs and outputs."""

    flow: str
    inputs: dict[str, Any]
    outputs: dict[str, Any]
    saved_at: datetime
    """The time of the first saving, in UTC."""


def save_result(
    flow: str, *, inputs: Mapping[str, Any], outputs: Mapping[str, Any], client: Session | None = None
) -> ResultRef:
    """Permanently save a result in the store of the mesh. An existing result is not changed. `flow` is the name of the
    flow of the result; in a task, this is `context.workflow_name`. A task does not need to pass a `client`.

    Raises:
        UsageError: a value has a type that cannot be stored, or the store refuses it; the message names it.
        NoMesh, StoreUnavailable: the mesh or its store did not answer. Saving it again does no harm.
    """
    data = {"inputs": to_plain(inputs, "inputs"), "outputs": to_plain(outputs, "outputs")}
    encoded = wire.encode_value(_canonical({"flow": flow, **data}))
    run = RunId(blake2b(encoded, digest_size=_ID_BYTES).hexdigest())
    if diversion.volume is not None:
        _log.warning("save_result saves nothing while a task is debugged")
        return ResultRef(flow, run)
    now = time.time()
    with _session(client) as mesh:
        if mesh.ask(catalog.mark_used(run, now)) is not True:
            content_id = new_run_id(random.SystemRandom())
            content = CONTENTS.put(content_id, flow, None, now)
            answer = mesh.ask(replace(content, document={"meta": {"name": flow}, "data": data}))
            if isinstance(answer, Refused):
                raise UsageError(f"the result of flow {flow!r} cannot be saved: {answer.reason}")
            mesh.ask(RESULTS.put(run, flow, content_id, now))
            if any(each.value != content_id for each in RESULTS.read(mesh.ask(catalog.load(run)))):
                mesh.ask(catalog.remove(content_id))  # Another client has just saved the same result.
    return ResultRef(flow, run)


def load_result(ref: ResultRef, *, client: Session | None = None) -> Result:
    """The saved result for a reference. A task does not need to pass a `client`.

    Raises:
        NotFound: the store of this mesh does not have it.
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    with _session(client) as mesh:
        for entry in RESULTS.read(mesh.ask(catalog.load(RunId(ref.id)))):
            found = mesh.ask(GetField(entry.value, "data", ""))
            if isinstance(found, tuple):
                data, saved_at = from_plain(found[1]), datetime.fromtimestamp(entry.created_at, UTC)
                return Result(entry.name, data["inputs"], data["outputs"], saved_at)
    raise NotFound(f"the store of this mesh has no result {ref.id} of flow {ref.flow!r}; was it saved in another?")


def saved_results(flow: str | None = None, *, client: Session, limit: int | None = None) -> list[ResultRef]:
    """The results of a flow, starting with the last saved one; None: of all flows.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    check_blocking(client)
    return [ResultRef(each.name, each.id) for each in RESULTS.read(client.ask(RESULTS.all(flow, limit)))]


def _session(client: Session | None) -> AbstractContextManager[Session]:
    check_blocking(client)
    return Session() if client is None else nullcontext(client)


def _canonical(value: object) -> object:
    """The same form for all equal dictionaries, regardless of their order."""
    match value:
        case dict():
            return {name: _canonical(value[name]) for name in sorted(value)}
        case list():
            return [_canonical(each) for each in value]
    return value
