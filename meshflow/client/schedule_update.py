"""Gives a schedule the current code of its workflow, in place. Its times, its runs and the files that it has seen stay.

Invariant: the revision in the record grows after the definitions were written. A watcher reads them again when it sees
another revision (`services/watcher.py`).
"""

import os
import time
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from meshflow.client.argument_sources import Layer, RetryArguments
from meshflow.client.load_task import LoadTask
from meshflow.client.reloading import tasks_of
from meshflow.core.upkeep.watches import REPORT_S, STATUS
from meshflow.errors import UsageError
from meshflow.models.datastore import decode
from meshflow.protocol import catalog, wire
from meshflow.protocol.catalog import SCHEDULES, Entry, Recurring
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.records import RunRecord, WatchStatus
from meshflow.protocol.requests import GetBlob, GetField, PutBlob, Refused, Request, SetFields, UpdateRun
from meshflow.protocol.structs import replace
from meshflow.session.runs.creation import save_code
from meshflow.session.runs.saved_code import note_saved_files
from meshflow.views.references import NotFound

if TYPE_CHECKING:
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.session import Session

_UPGRADE = "upgrade the nodes (meshflow up --restart), or remove the schedule and add it again"


class ScheduleUpdate:
    """What a schedule was added with, and the replacement of its code.

    Raises:
        NotFound: the schedule was removed.
        UsageError: a node of an earlier version watches its folder.
    """

    def __init__(self, client: "Session", entry: Entry[Recurring]) -> None:
        self._client = client
        self._entry = entry
        self.spec = wire.decode(WorkflowSpec, self._blob("workflow"))
        self._check_watcher()

    def _blob(self, key: str) -> bytes:
        blob = self._client.ask(GetBlob(self._entry.id, key))
        if not isinstance(blob, bytes):
            raise self._removed()
        return blob

    def _removed(self) -> NotFound:
        return NotFound(f"schedule {self._entry.id} was removed")

    def _check_watcher(self) -> None:
        blob = self._client.ask(GetBlob(self._entry.id, STATUS))
        if not isinstance(blob, bytes):
            return
        status = wire.decode(WatchStatus, blob)
        if not status.follows_updates and time.time() - status.at < 3 * REPORT_S:
            raise UsageError(f"node {status.node} has an earlier version, and would keep the old code; {_UPGRADE}")

    def script(self) -> str:
        """The reference to the script of the schedule.

        Raises:
            UsageError: it was not added from a script.
        """
        submitted = self.spec.submitted
        if not self._entry.value.source or submitted is None or submitted.function or self.spec.flow:
            raise UsageError(
                f"schedule {self._entry.id} was not added from a script; give the workflow too: meshflow schedule "
                "update SCHEDULE WORKFLOW, or client.schedules.update(schedule, workflow)"
            )
        return submitted.module if "." in submitted.module else self._entry.value.source

    def folder(self) -> str:
        """The folder in which the schedule was added; empty: it is unknown.

        Raises:
            UsageError: this host lacks it.
        """
        folder = self.spec.submitted.loaded_in if self.spec.submitted else ""
        folder = self.spec.placement.folder if self.spec.placement else folder
        if folder and not os.path.isdir(folder):
            raise UsageError(f"schedule {self._entry.id} was added in {folder}, which is not here; update it there")
        return folder

    def arguments(self, deferred: Collection[str]) -> tuple[dict[str, Any], Sequence[Layer]]:
        """The arguments with the current values of the parameter files, and their sources. Those that each run gets
        from its file are left out.

        Raises:
            UsageError: an argument is gone, or a parameter file cannot be read.
        """
        saved, submitted = self._saved_arguments(deferred), self.spec.submitted
        if submitted is None or not self.spec.argument_sources:
            return saved, ()
        current = RetryArguments(submitted._replace(given=tuple(saved)), self.spec.argument_sources, saved.get, {})
        return current.given, current.layers

    def _saved_arguments(self, deferred: Collection[str]) -> dict[str, Any]:
        given = self._entry.value.arguments if self.spec.submitted is None else self.spec.submitted.given
        arguments = {}
        for name in (each for each in given if each not in deferred):
            match self._client.ask(GetField(self._entry.id, "data", name)):
                case (True, value):
                    arguments[name] = decode(value, name)
                case _:
                    raise UsageError(f"the argument {name!r} of schedule {self._entry.id} is gone; add it again")
        return arguments

    def variables(self) -> Mapping[str, str]:
        """The variables that the code has read from the shell in which the schedule was added."""
        if not self.spec.loader:
            return {}
        (loader,) = tasks_of(wire.decode(DagDefinition, self._blob(f"dag/{self.spec.loader}")))
        assert isinstance(loader, LoadTask), loader
        return loader.shell_variables

    def store(self, submission: "Submission", record: RunRecord) -> None:
        """Replace the code. `record` is the one that a new schedule of the submission would have.

        Raises:
            UsageError: the store refuses it, or is of an earlier version. Nothing has changed in the second case.
        """
        id = self._entry.id
        schedule = self._entry.value.schedule
        save_code(self._client, submission)
        self._set_code(self._client.load(id))  # This only tests the store.
        requests: list[Request] = [SetFields(id, "data", submission.arguments)] if submission.arguments else []
        requests += [PutBlob(id, f"dag/{name}", wire.encode(dag)) for name, dag in submission.dags.items()]
        requests.append(PutBlob(id, "workflow", wire.encode(submission.spec)))
        for answer in self._client.mesh.perform(requests):
            if isinstance(answer, Refused):
                raise UsageError(f"schedule {id} cannot be updated: {answer.reason}; remove it, and add it again")
        self._set_code(replace(record, schedule=replace(schedule, dags=tuple(submission.dags))))
        self._client.ask(note_saved_files(id, submission.snapshot))  # After an interruption, it stays outdated.

    def _set_code(self, code: RunRecord) -> None:
        assert code.schedule is not None
        is_done = False
        while not is_done:  # unless a run was made in between
            entry = self._load()
            revision = entry.value.schedule.revision + 1
            revised = replace(code, schedule=replace(code.schedule, revision=revision))
            is_done = self._client.ask(UpdateRun(entry.id, entry.epoch, code=revised)) is True
        if self._load().value.schedule.revision < revision:
            raise UsageError(f"the store is reached through a node of an earlier version; {_UPGRADE}")

    def _load(self) -> Entry[Recurring]:
        for entry in SCHEDULES.read(self._client.ask(catalog.load(self._entry.id))):
            return entry
        raise self._removed()
