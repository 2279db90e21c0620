"""Registered flows in the store of the mesh. Each has a name and a version, and runs without its files.

A version has a record like an ended run, and a blob with its content. No list of runs shows it, because its parent is
not a run. `core/upkeep/result_generations.py` stores results in the same way.

Invariants:
1. The versions of a name are 1, 2, 3 and so on. The id of a record is computed from name and version, and the store
   creates it only once. If two clients want the next version, one gets it, and the other tries again.
2. Each content has only one version, because a new version is created only after all existing ones were compared.
3. No cleaning removes a version: it has a record, and is not among the ended runs.
4. When a version is removed, its record stays with the state SKIPPED, so that its number is never used again. Its
   content is removed at once, like the values of a run.
"""

import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from difflib import get_close_matches
from hashlib import blake2b
from typing import Any

from meshflow.errors import UsageError
from meshflow.fingerprints.digest import digest_of
from meshflow.flows.clients import check_blocking
from meshflow.flows.errors import FlowNotRegistered, RegisteredFlowUnreadable
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.ids import FLOWS, RunId
from meshflow.pickling import pickler
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun, GetBlob, ListRuns, Refused, RemoveDocument, UpdateRun
from meshflow.session.runs.session import Session

_ID_BYTES = 12
_MAX_LISTED = 5
_PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"


@dataclass(frozen=True, slots=True)
class Registration:
    """One version of a registered flow."""

    name: str
    version: int
    """The number of the version, which starts at 1."""
    content: str
    """An identifier of the content of the flow: its code, options and mappings."""
    python: str
    """The version of Python that registered the flow, for example `3.11`. Its code needs this version."""
    is_composed: bool
    """Whether it is a flow of flows."""
    registered_at: datetime

    def __str__(self) -> str:
        return f"{self.name}@{self.version}"


def register(client: Session, description: Mapping[str, Any], flows: Mapping[str, ShippedFlow]) -> Registration:
    """Save a flow, or a flow of `flows`, as the next version of its name, unless the same one is already registered.
    `description` is its description as a dictionary.

    Raises:
        PickleFailed: a part of it cannot be pickled.
        UsageError: the store refuses it.
        NoMesh, StoreUnavailable: the mesh or its store did not answer. The version may have been saved; in this case,
            registering again returns it.
    """
    name = str(description["name"])
    key = digest_of([description, *(part for flow in flows.values() for part in flow.fingerprint_parts())])
    data = pickler.dumps((description, {flow: shipped.plain() for flow, shipped in flows.items()}))
    while True:
        records = _records(client, name)
        for record in records:
            if record.state is State.COMPLETED and record.arguments["content"] == key:
                return _registration(record)
        version = len(records) + 1
        now = time.time()
        record = RunRecord(
            run=_record_id(name, version),
            name=name,
            workflow=name,
            queue="",
            parent=FLOWS,
            state=State.COMPLETED,
            created_at=now,
            ended_at=now,
            arguments={
                **{"version": version, "content": key, "python": _PYTHON},
                "is_composed": "composing_flows" in description,
            },
        )
        # Each content has its own key, because MongoDB stores blobs before their record, perhaps for two clients at
        # once.
        answer = client.ask(CreateRun(record, {_blob_key(key): data}))
        if isinstance(answer, Refused):
            raise UsageError(f"flow {name!r} cannot be registered: {answer.reason}")


def registrations(client: Session, name: str | None = None) -> list[Registration]:
    """All versions of the flow `name`, starting with the first; None: of all flows, sorted by name.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    check_blocking(client)
    present = [_registration(record) for record in _records(client, name) if record.state is State.COMPLETED]
    return sorted(present, key=lambda each: (each.name, each.version))


def unregister(name: str, version: int | None = None, *, client: Session) -> list[Registration]:
    """Permanently remove this version of the flow `name`; None: all versions. Its runs and schedules continue. Returns
    the removed versions.

    Raises:
        FlowNotRegistered: there is no such flow or version.
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    found = [find_registration(client, name, version)] if version is not None else registrations(client, name)
    if not found:
        find_registration(client, name)
    for each in found:
        run = _record_id(name, each.version)
        client.mesh.perform([UpdateRun(run, 0, state=State.SKIPPED), RemoveDocument(run)])
    return found


def find_registration(client: Session, name: str, version: int | None = None) -> Registration:
    """This version of the flow `name`; None: the newest.

    Raises:
        FlowNotRegistered: there is no such flow or version; the message lists the existing ones.
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    present = registrations(client, name)
    for each in reversed(present):
        if version in (None, each.version):
            return each
    if present:
        versions = ", ".join(str(each.version) for each in present[-_MAX_LISTED:])
        raise FlowNotRegistered(f"flow {name!r} has no version {version}; its newest are {versions}")
    known = dict.fromkeys(each.name for each in registrations(client))
    close = get_close_matches(name, known, 1)
    suggestion = f"did you mean {close[0]!r}?" if close else f"registered are {', '.join(map(repr, known)) or 'none'}"
    raise FlowNotRegistered(f"no flow {name!r} is registered; {suggestion}")


def load_registered(client: Session, registration: Registration) -> tuple[Mapping[str, Any], Mapping[str, ShippedFlow]]:
    """The object that was passed to `register` for this version.

    Raises:
        RegisteredFlowUnreadable: this program cannot load it.
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    advice = f"register it again from Python {_PYTHON}"
    if registration.python != _PYTHON:
        raise RegisteredFlowUnreadable(
            f"flow {registration} was registered from Python {registration.python}, and this is {_PYTHON}; {advice}"
        )
    data = client.ask(GetBlob(_record_id(registration.name, registration.version), _blob_key(registration.content)))
    if not isinstance(data, bytes):
        raise RegisteredFlowUnreadable(f"the content of flow {registration} is gone from the store; {advice}")
    try:
        description, flows = pickler.loads(data)
        return description, {name: ShippedFlow.from_plain(name, plain) for name, plain in flows.items()}
    except Exception as exc:  # It may import missing modules.
        raise RegisteredFlowUnreadable(
            f"flow {registration} cannot be loaded here: {pickler.format_error(exc)}; "
            "install the packages that it imports"
        ) from exc


def _records(client: Session, name: str | None) -> list[RunRecord]:
    """The records of all existing and former versions."""
    found = client.ask(ListRuns(parent=FLOWS, workflow=name))
    assert isinstance(found, tuple)
    return list(found)


def _blob_key(content: str) -> str:
    return f"value/{content}"


def _record_id(name: str, version: int) -> RunId:
    return RunId(blake2b(f"flow/{name}/{version}".encode(), digest_size=_ID_BYTES).hexdigest())


def _registration(record: RunRecord) -> Registration:
    fields: dict[str, Any] = record.arguments
    at = datetime.fromtimestamp(record.created_at, UTC)
    return Registration(record.name, fields["version"], fields["content"], fields["python"], fields["is_composed"], at)
