"""In a task process: the folder in which the calls of a program on another host start, by the rules for tasks
(`docs/internals/project-folder.md`). A whole batch is one attempt."""

import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Protocol

from meshflow.attempts.attempt import AttemptEnd
from meshflow.dependencies import calls as observed_calls
from meshflow.dependencies import frames
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import dependency_name
from meshflow.packing.calls import Result, remote_folder_of
from meshflow.processes.runner.calls import Callees, batch_end
from meshflow.processes.runner.folder_note import PATH_EVENTS, error_texts, may_name, missing_paths
from meshflow.processes.runner.own_files import configured_notes, disk_notes
from meshflow.processes.runner.project_guard import NeedsProject, ProjectGuard, roots_of
from meshflow.processes.runner.reset import ProcessState
from meshflow.processes.runner.start_folder import StartFolder, unseen_paths
from meshflow.protocol import wire
from meshflow.protocol.directives import Start
from meshflow.protocol.jobs import BatchJob
from meshflow.protocol.outcomes import PLAIN, Cause, ErrorInfo, Note, Outcome, Topic
from meshflow.protocol.project import Project
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.volumes.run_folders import FolderAccess, RunFolders

_REST_OF_PATH = rb"[\w./+-]+"


class _MakeCalls(Protocol):
    def __call__(self, is_in_project: bool) -> list[Result]: ...


class CallFolder:
    """Runs the batches that have a `project`. `access` leads to the file server of a project."""

    def __init__(self, start: StartFolder, state: ProcessState, callees: Callees, access: FolderAccess) -> None:
        self.is_spent = False
        """Whether the process must end, because its modules may remember what they have seen in a stand-in."""
        self._start = start
        self._state = state
        self._callees = callees
        self._access = access
        self._encoded = b""
        self._project: Project
        self._folders: RunFolders
        self._is_seen = False
        self._roots: tuple[str, ...] = ()
        """The beginnings of the project's paths that lead elsewhere on this host."""
        self._guard: ProjectGuard | None = None
        self._own_paths = _OwnPaths()

    def run(self, job: BatchJob, make_calls: _MakeCalls) -> AttemptEnd:
        """The end of a batch. It has the cause `NEEDS_PROJECT` if its calls must be made again. The process stays in
        their folder."""
        if job.project != self._encoded:
            self._look_at(job.project)
        start = job.directives.start
        if start is Start.NODE_FOLDER or (start is Start.ANYWHERE and not self._is_seen):
            return self._in_node_folder(job, make_calls)
        if self._is_seen:
            return self._in_project(job, make_calls)
        if start is Start.PROJECT_OR_STAND_IN and (guard := self._ready_guard()):
            return self._in_stand_in(job, make_calls, guard)
        return _returned()

    def _look_at(self, encoded: bytes) -> None:
        project = self._project = wire.decode(Project, encoded)
        self._encoded = encoded
        self._guard = None
        self._folders = RunFolders(project.bound_folders, self._access)
        self._is_seen = self._folders.sees_all and os.access(f"{project.path}/.", os.X_OK)
        self._roots = () if self._is_seen else roots_of(unseen_paths(project, self._folders))

    def _ready_guard(self) -> ProjectGuard | None:
        """None: this host cannot notice a use."""
        if self._guard is None or self._guard.stand_in.is_removed:
            self._guard = None
            with suppress(OSError):
                self._guard = self._start.guard_of(self._project, self._folders)
        return self._guard

    def _in_node_folder(self, job: BatchJob, make_calls: _MakeCalls) -> AttemptEnd:
        """The calls cannot move, so the user is told of the project's paths that they use here."""
        is_here = not remote_folder_of(job.payload)
        with self._own_paths.watching(self._roots) as used:
            ended = batch_end(job, make_calls(is_in_project=False))
        if is_here and f"{self._project.path}/" in self._roots and os.path.isdir(self._project.path):
            used = used or [self._project.path]
        if not used:
            return ended
        host = os.uname().nodename
        return replace(ended, outcome=PLAIN.with_notes([Note(Topic.OWN_COPY, f"{host} ({used[0]})", host)]))

    def _in_project(self, job: BatchJob, make_calls: _MakeCalls) -> AttemptEnd:
        self._state.move_to(self._project.path)
        results = make_calls(is_in_project=True)
        may_repeat = job.directives.start is not Start.PROJECT
        if may_repeat and self._misses_node_file(results, os.path.exists):
            return _returned(is_in_node_folder=True)
        return batch_end(job, results)

    def _in_stand_in(self, job: BatchJob, make_calls: _MakeCalls, guard: ProjectGuard) -> AttemptEnd:
        self._state.move_to(guard.stand_in.path)
        guard.is_step = False
        if named := guard.first_file(
            _paths_in_arguments(job, guard.path_starts)
        ):  # Compiled code could write to a copy.
            return _returned(named)
        with suppress(NeedsProject):
            results, record = self._guarded(job, make_calls, guard)
            if self._misses_node_file(results, lambda path: path.partition("/")[0] in guard.stand_in.names):
                self.is_spent = True
                return _returned(is_in_node_folder=True)
            for text in error_texts(results):
                guard.note_failure(text)
            ended = batch_end(job, results)
            guard.check_result(ended.value if isinstance(ended.value, bytes) else ended.earlier_results)
            return self._with_disk_notes(ended, record, guard) if may_name(record, "/") else ended
        self.is_spent = True
        return AttemptEnd(State.QUEUED, guard.outcome(), b"", None)

    def _guarded(self, job: BatchJob, make_calls: _MakeCalls, guard: ProjectGuard) -> tuple[list[Result], bytes]:
        """The results and their record. Raises NeedsProject."""
        observer.listen()
        observer.begin()
        observed_calls.check_record = guard.checked_record
        try:
            guard.begin()
            results = guard.call(partial(make_calls, is_in_project=True))
            if observer.is_recording:  # A cached call has ended the recording.
                observer.record_values(())
                observer.record_code(job.payload, [self._callees.function_of(job.payload)])
                observer.record_batch()
        finally:
            observed_calls.check_record = None
            record = observer.end()
        if record:
            guard.note_record(record)
        guard.check()
        return results, record

    def _with_disk_notes(self, ended: AttemptEnd, record: bytes, guard: ProjectGuard) -> AttemptEnd:
        folders = [os.fsdecode(each.path) for each in self._project.folders]
        submitter = self._project.folders[0].host
        notes = disk_notes(record, folders, submitter)
        if submitter != os.uname().nodename:
            notes += configured_notes(guard.configured_paths, folders, sees_project=False)
        return replace(ended, outcome=ended.outcome.with_notes(notes)) if ended.state is State.COMPLETED else ended

    def _misses_node_file(self, results: list[Result], is_in_project: Callable[[str], bool]) -> bool:
        """Whether a call has failed for a relative path that only the folder of the node has."""
        paths = (path for text in error_texts(results) for path in missing_paths(text))
        return any(os.path.exists(f"{self._start.node_folder}/{path}") and not is_in_project(path) for path in paths)


class _OwnPaths:
    """Notices the absolute paths that Python uses, at less cost than the observer."""

    def __init__(self) -> None:
        self._roots: tuple[str, ...] = ()
        self._used: list[str] = []
        self._is_listening = False

    @contextmanager
    def watching(self, roots: tuple[str, ...]) -> Iterator[list[str]]:
        """The list gets the first path with one of these beginnings that is used within the block."""
        if roots and not self._is_listening:
            self._is_listening = True
            sys.addaudithook(self._on_event)
        self._roots, self._used = roots, []
        try:
            yield self._used
        finally:
            self._roots = ()

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if self._roots and event in PATH_EVENTS and isinstance(arguments[0], str | bytes | os.PathLike):
            path = os.fsdecode(arguments[0])
            is_data = f"{path}/".startswith(self._roots) and not path.endswith(".py") and dependency_name(path)
            if is_data and frames.is_observed(sys._getframe(1)):
                self._used.append(path)
                self._roots = ()


def _paths_in_arguments(job: BatchJob, starts: tuple[str, ...]) -> Iterator[str]:
    for start in map(os.fsencode, starts):
        for data in [each for each in job.calls if start in each]:
            yield from map(os.fsdecode, re.findall(re.escape(start) + _REST_OF_PATH, data))


def _returned(file: str = "", *, is_in_node_folder: bool = False) -> AttemptEnd:
    error = ErrorInfo(is_in_node_folder=True) if is_in_node_folder else None
    return AttemptEnd(State.QUEUED, Outcome(Cause.NEEDS_PROJECT, file, error=error), b"", None)
