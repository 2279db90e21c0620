"""Registered flows in the store of the mesh. Each has a name and a version, and runs without its files.

A version is an entry of `protocol/catalog.py`, with one blob for its content and one for its frozen scripts.

Invariants:
1. The versions of a name are 1, 2, 3 and so on. The id of an entry is computed from name and version, and the store
   creates it only once. If two clients want the next version, one gets it, and the other tries again.
2. Each content has only one version, because a new version is created only after all existing ones were compared.
3. No cleaning removes a version.
4. When a version is removed, its entry stays, inactive, so that its number is never used again. Its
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
from meshflow.ids import RunId
from meshflow.pickling import pickler
from meshflow.protocol.catalog import FLOWS, Entry, FlowVersion, retire_flow
from meshflow.protocol.requests import GetBlob, Refused, RemoveDocument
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
    scripts = pickler.dump_simple({flow: shipped.script for flow, shipped in flows.items()})
    blobs = {_blob_key(key): data, _scripts_key(key): scripts}
    while True:
        versions = FLOWS.read(client.ask(FLOWS.all(name)))
        for each in versions:
            if each.is_active and each.value.content == key:
                return _registration(each)
        new = FlowVersion(len(versions) + 1, key, _PYTHON, "composing_flows" in description)
        # Each content has its own key, because MongoDB stores blobs before their record, perhaps for two clients at
        # once.
        answer = client.ask(FLOWS.put(_entry_id(name, new.version), name, new, time.time(), blobs=blobs))
        if isinstance(answer, Refused):
            raise UsageError(f"flow {name!r} cannot be registered: {answer.reason}")


def registrations(client: Session, name: str | None = None) -> list[Registration]:
    """All versions of the flow `name`, starting with the first; None: of all flows, sorted by name.

    Raises:
        NoMesh, StoreUnavailable: the mesh or its store did not answer.
    """
    check_blocking(client)
    present = [_registration(each) for each in FLOWS.read(client.ask(FLOWS.all(name))) if each.is_active]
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
        run = _entry_id(name, each.version)
        client.mesh.perform([retire_flow(run), RemoveDocument(run)])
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
    entry = _entry_id(registration.name, registration.version)
    scripts, data = (client.ask(GetBlob(entry, key(registration.content))) for key in (_scripts_key, _blob_key))
    if not isinstance(data, bytes):
        raise RegisteredFlowUnreadable(f"the content of flow {registration} is gone from the store; {advice}")
    try:
        description, flows = pickler.loads(data)
        frozen = pickler.loads(scripts) if isinstance(scripts, bytes) else {}
        return description, {
            name: ShippedFlow.from_plain(name, plain, frozen.get(name, b"")) for name, plain in flows.items()
        }
    except Exception as exc:  # It may import missing modules.
        raise RegisteredFlowUnreadable(
            f"flow {registration} cannot be loaded here: {pickler.format_error(exc)}; "
            "install the packages that it imports"
        ) from exc


def _blob_key(content: str) -> str:
    return f"value/{content}"


def _scripts_key(content: str) -> str:
    return f"value/{content}-scripts"


def _entry_id(name: str, version: int) -> RunId:
    return RunId(blake2b(f"flow/{name}/{version}".encode(), digest_size=_ID_BYTES).hexdigest())


def _registration(entry: Entry[FlowVersion]) -> Registration:
    return Registration(entry.name, *entry.value, datetime.fromtimestamp(entry.created_at, UTC))
