"""The names that this host has had, and the folders that users have bound to it. They are kept in the state folder,
with one file for each name.

Invariants:
1. A name counts as a former name only if the state folder is on a local disk. Hosts share a home on a network disk.
2. A name never counts again after another host with that name was seen running. The state folder is then a copy, or
   is shared by containers.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, unquote

from meshflow.errors import MeshflowError
from meshflow.protocol.member import HostPath
from meshflow.protocol.structs import Struct, from_line, to_line
from meshflow.store.host_file import former_mark_of, mark_of
from meshflow.store.location import EMBEDDED_FILE
from meshflow.system.durable_files import replace_file
from meshflow.system.file_systems import network_file_system

_FOLDER = "host-names"

_KEPT_NAMES = 32
"""So many of the first and of the last names are gossiped. A container may get a new name each day."""


class _Record(Struct):
    is_local: bool
    shared_names: frozenset[str]
    rebound: tuple[HostPath, ...]


class HostHistory:
    """What the state folder knows of this host. `create_state` makes that folder; None: nothing is saved."""

    def __init__(self, state: Path, create_state: Callable[[], Path] | None, name: str) -> None:
        self.name = name
        self.shared_names: set[str] = set()
        """See invariant 2."""
        self.rebound: tuple[HostPath, ...] = ()
        self._create_state = create_state
        self._folder = state / _FOLDER
        self._is_local = not network_file_system(state)
        self._names: list[str] = []
        if self._is_local:
            with suppress(OSError):  # After `down`, and after version 0.4.0, only the store has the names.
                self._names += former_mark_of(state / EMBEDDED_FILE).read_text("utf-8", "replace").split()
        records = _read_records(self._folder)
        self._load(records)
        self._names.append(name)
        if records or not self._is_local or _host_of_store(state) != name:  # Otherwise the store keeps the name.
            self.save()

    def _load(self, records: dict[str, _Record]) -> None:
        for name, record in records.items():
            if name == self.name or (self._is_local and record.is_local):
                self._names.append(name)
                self.shared_names |= record.shared_names
        for name, record in records.items():
            if name == self.name or name in self.own_names:
                self.rebound = record.rebound

    @property
    def own_names(self) -> tuple[str, ...]:
        """The present and former names that no other host has."""
        names = dict.fromkeys((*self._names[:_KEPT_NAMES], *self._names[-_KEPT_NAMES:]))
        return tuple(name for name in names if name not in self.shared_names)

    def has_record_of(self, name: str) -> bool:
        """Whether a host with this name has used the local state folder, also after this one has started."""
        return self._is_local and os.path.exists(self._folder / _file_name(name))

    def rename(self, name: str) -> None:
        """This is the name of the host from now on."""
        self.name = name
        self._names.append(name)
        self.save()

    def save(self) -> str:
        """Returns the reason if the state folder cannot be written; otherwise an empty text."""
        if self._create_state is None:
            return ""
        record = _Record(self._is_local, frozenset(self.shared_names), self.rebound)
        try:
            folder = self._create_state() / _FOLDER
            folder.mkdir(exist_ok=True)
            replace_file(folder / _file_name(self.name), to_line(record).encode())
        except (OSError, MeshflowError) as problem:
            return str(problem)
        return ""


def _file_name(host: str) -> str:
    return f"{quote(host, safe='')}.json"


def _host_of_store(state: Path) -> str:
    with suppress(OSError):
        return mark_of(state / EMBEDDED_FILE).read_text("utf-8", "replace").strip()
    return ""


def _read_records(folder: Path) -> dict[str, _Record]:
    """By the name of the host, from the oldest."""
    records = {}
    with suppress(OSError):
        for path in sorted(folder.glob("*.json"), key=lambda each: each.stat().st_mtime_ns):
            with suppress(ValueError):
                records[unquote(path.stem)] = from_line(path.read_bytes(), _Record)
    return records
