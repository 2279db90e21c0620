"""The store of the user's mesh, as the private node of one command sees it.

Invariants:
1. Each run that the node creates is marked with the command, and each workflow run gets an entry of `HISTORY`.
2. The node finds no work but these runs: no other open runs, schedules, watches or pools.
3. The node learns of no other node, and stores no address. So no two nodes meet through the store.
4. The node finds no result that a command in another folder has cached. Copies of a project have the same code, and a
   library may read their files by relative paths without being observed.
"""

import os
import sys
import threading
from collections.abc import Sequence
from functools import partial

from meshflow.core.upkeep.result_generations import is_generation
from meshflow.ids import RunId, workflow_of
from meshflow.protocol.catalog import BLOCKED_TASKS, COMMAND_REPORTS, POOLS, SCHEDULES
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import (
    Answer,
    CopyBlob,
    CreateRun,
    FindFile,
    GetBlob,
    ListNodes,
    ListRuns,
    LoadRun,
    PutBlob,
    PutFile,
    RegisterNode,
    Request,
)
from meshflow.protocol.structs import replace
from meshflow.session.history import OPTIONS_BLOB
from meshflow.session.history.bound import run_entry
from meshflow.store.base import Asks, Store, perform_asks

_OTHER = "other"
"""Stands for the mesh in `RunRecord.foreground`, so that the private node leaves submitted runs alone."""


class CommandStore:
    """Passes requests on to `store`, for the command with this id, whose tasks start in `folder`. `options` is the
    content of `OPTIONS_BLOB`."""

    def __init__(self, store: Store, command: str, options: bytes, folder: str) -> None:
        self._folder = os.fsencode(folder)
        self._store, self._command, self._options = store, command, options
        self.cached: dict[tuple[RunId, str], None] = {}
        """The generations and keys of the blobs that the node has added to the cache."""
        self.used: set[tuple[RunId, str]] = set()
        """The same for the blobs that the node has looked for."""
        self.node_entries: set[RunId] = set()
        """The entries of the catalog that say what the node holds and wants."""
        self.in_use = threading.Lock()

    def perform(self, requests: Sequence[Request]) -> list[Answer]:
        """See `Store.perform`."""
        return self.perform_asks([(requests, ())])[0]

    def perform_asks(self, asks: Asks) -> list[list[Answer]]:
        """See `SqliteStore.perform_asks`."""
        added = [more for ask in asks for each in (*ask[0], *ask[1]) if (more := self._bookkeeping(each))]
        marked = [([*map(self._marked, requests)], [*map(self._marked, then)]) for requests, then in asks]
        with self.in_use:
            found, *answers = perform_asks(self._store, [(added, ()), *marked])
        foreign = {
            (each.run, each.key)
            for each, folder in zip(added, found, strict=True)
            if isinstance(each, GetBlob) and folder and folder != self._folder
        }
        visible = partial(self._visible, foreign)
        return [[*map(visible, (*ask[0], *ask[1]), each)] for ask, each in zip(asks, answers, strict=True)]

    def close(self) -> None:
        """The store stays open, because the history is completed after the node has stopped."""

    def _bookkeeping(self, request: Request) -> Request | None:
        """Note a use of the cache. Returns the request that must go before this one, if any."""
        match request:
            case CreateRun(record) if record.parent is None:
                return run_entry(record, self._command)
            case CreateRun(RunRecord(run, parent=COMMAND_REPORTS.parent | BLOCKED_TASKS.parent)):
                self.node_entries.add(run)
            case PutBlob(run, key) | PutFile(run, key) | CopyBlob(run, _, key) if is_generation(run):
                self.cached |= dict.fromkeys([(run, key), (run, _folder_key(key))])
                return PutBlob(run, _folder_key(key), self._folder)
            case GetBlob(run, key) | FindFile(run, key) if is_generation(run):
                self.used |= {(run, key), (run, _folder_key(key))}
                return GetBlob(run, _folder_key(key))
        return None

    def _marked(self, request: Request) -> Request:
        match request:
            case CreateRun(record) if record.parent is None:
                blobs = request.blobs | {OPTIONS_BLOB: self._options}
                return replace(request, record=replace(record, foreground=self._command), blobs=blobs)
            case CreateRun(record) if record.run != workflow_of(record.run):
                return replace(request, record=replace(record, foreground=self._command))
            case ListNodes():
                return ListNodes(since=sys.float_info.max)
            case RegisterNode():
                return replace(request, address="")
        return request

    def _visible(self, foreign: set[tuple[RunId, str]], request: Request, answer: Answer) -> Answer:
        match request, answer:
            case GetBlob(run, key) | FindFile(run, key), _ if foreign and (run, _folder_key(key)) in foreign:
                return None if isinstance(request, GetBlob) else False
            case ListRuns(parent=SCHEDULES.parent | POOLS.parent), tuple():
                return ()
            case ListRuns(), tuple(records):
                return tuple(
                    self._seen(each) for each in records if each.state.is_final or each.foreground == self._command
                )
            case LoadRun(), RunRecord() as record:
                return self._seen(record)
        return answer

    def _seen(self, record: RunRecord) -> RunRecord:
        if record.foreground == self._command:
            return replace(record, foreground="")
        return record if record.state.is_final else replace(record, foreground=_OTHER)


def _folder_key(key: str) -> str:
    """The key of the blob with the folder in which the result with this key was made."""
    return f"{key}.folder"
