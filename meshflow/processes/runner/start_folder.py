"""In a task process: the folder in which each task starts (`docs/internals/project-folder.md`)."""

import os
from collections.abc import Collection, Container
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from meshflow.attempts.attempt import AttemptEnd
from meshflow.attempts.run_client import RunClient
from meshflow.dependencies import states
from meshflow.dependencies.observer import observer
from meshflow.errors import MeshflowError
from meshflow.ids import RunId, workflow_of
from meshflow.interpreter import misfit
from meshflow.packing.bundles import Bundle
from meshflow.processes.runner import task_folders
from meshflow.processes.runner.folder_note import may_name, missing_paths
from meshflow.processes.runner.node_link import NodeLink
from meshflow.processes.runner.reset import ProcessState
from meshflow.protocol import wire
from meshflow.protocol.dependencies import Dependency, Kind, may_have
from meshflow.protocol.directives import Start
from meshflow.protocol.graph import WorkflowSpec
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.outcomes import Cause, ErrorInfo, Note, Outcome
from meshflow.protocol.profile import profile_of
from meshflow.protocol.project import READ_ON_IMPORT, Project, behind_stand_ins
from meshflow.protocol.records import State
from meshflow.protocol.requests import GetBlob
from meshflow.protocol.structs import replace
from meshflow.system.error_analysis import foreign_text
from meshflow.volumes import run_folders
from meshflow.volumes.run_folders import RunFolders

if TYPE_CHECKING:
    from meshflow.processes.runner.project_guard import ProjectGuard

_NOT_STARTED = AttemptEnd(State.QUEUED, Outcome(Cause.NEEDS_PROJECT), b"", None)


class StartFolder:
    """Moves the process, whose `state` is that of its node, to the folder of each task."""

    def __init__(self, state: ProcessState) -> None:
        self.guard: ProjectGuard | None = None
        """None: the running task is not in a stand-in."""
        self.project_path = ""
        """Empty: it is not in the project either."""
        self.settings: dict[str, str] = {}
        """The paths for `READ_ON_IMPORT` in the start folder, by package."""
        self.project: Project | None = None
        """That of the running task, wherever it has started."""
        self.is_on_other_host = False
        """Whether it has a project, which is of another host."""
        self.node_folder = state.folder
        self._state = state
        self._entered: tuple[object, ...] = ()
        self._may_fall_back = False
        self._own_guard: ProjectGuard | None = None
        self._guarded_run = ""
        self._named_run = ""
        self._names: frozenset[str] = frozenset()

    def enter(self, bundle: Bundle, job: SingleJob, node: NodeLink, client: RunClient) -> AttemptEnd | None:
        """Before the task of a job is loaded. Returns the end of its attempt if it cannot start on this host."""
        start = job.directives.start
        if self._entered == (bundle, start, job.attempt.run):
            return None
        self._entered = ()
        self.guard = None
        self.project_path = ""
        self.settings = {}
        states.unseen_names = frozenset()
        run_folders.check_outside_input = None
        self._may_fall_back = not bundle.folder
        project = bundle.project
        self.project = project
        self.is_on_other_host = project is not None and project.folders[0].host != os.uname().nodename
        folder = self.node_folder
        if project is not None and start is not Start.NODE_FOLDER:
            folders = RunFolders(project.bound_folders, task_folders.access_without_waiting(node))
            if folders.sees_all and os.access(f"{project.path}/.", os.X_OK):
                self.project_path = project.path
                self.settings = _settings_in(project.path, READ_ON_IMPORT)
                folder = project.path
            elif start is not Start.ANYWHERE:
                self.guard = None if start is Start.PROJECT else self._guard_for(job, folders, client)
                if self.guard is None:
                    return _NOT_STARTED
                folder = self.guard.stand_in.path
            elif not bundle.folder:
                states.unseen_names = self._names_of_project(job, client)
                self.settings = _settings_in(folder, states.unseen_names)
        states.is_in_project = self.guard is not None or bool(self.project_path)
        states.is_on_other_host = self.is_on_other_host
        states.seen_project = self.project_path
        bundle.enters_folder = self.guard is None and start is not Start.NODE_FOLDER
        self._state.move_to(folder)
        self._entered = bundle, start, job.attempt.run
        return None

    def _guard_for(self, job: SingleJob, folders: RunFolders, client: RunClient) -> "ProjectGuard | None":
        """None: this host cannot notice a use."""
        run = workflow_of(job.attempt.run)
        if self._own_guard is not None and self._guarded_run == run:
            return self._own_guard
        try:
            spec = _spec_of(run, client)
            if spec is None or spec.project is None:
                return None
            guard = self.guard_of(spec.project, folders)
        except (OSError, MeshflowError):
            return None
        if spec.loader:  # These names are as old as the schedule.
            guard.update_names()
        self._guarded_run = run
        return guard

    def _names_of_project(self, job: SingleJob, client: RunClient) -> frozenset[str]:
        run = workflow_of(job.attempt.run)
        if self._named_run != run:
            self._named_run = run
            self._names = frozenset()
            with suppress(MeshflowError):
                spec = _spec_of(run, client)
                self._names = frozenset(map(os.fsdecode, spec.project.names if spec and spec.project else ()))
        return self._names

    def guard_of(self, project: Project, folders: RunFolders) -> "ProjectGuard":
        """The guard of this process, for a project with these folders. Raises OSError: no use can be noticed."""
        from meshflow.processes.runner.project_guard import ProjectGuard  # Only other hosts need it.

        unseen = unseen_paths(project, folders)
        guard = self._own_guard
        if guard is None or (guard.project.host.place, guard.unseen) != (project.host.place, unseen):
            self.close()
            guard = self._own_guard = ProjectGuard(project, unseen)
            states.stand_ins[guard.stand_in.path] = project.path
        if project.is_on_client:
            guard.serve(project, partial(_names_on_client, project.path))
        else:
            guard.serve(project, partial(_names_on_server, folders, project.path))
        behind_stand_ins[guard.stand_in.path] = project
        self._guarded_run = ""
        return guard

    def use_after(self, error: BaseException) -> str:
        """What an attempt that has raised this has used of the project in a stand-in; empty: nothing."""
        if self.guard is None:
            return ""
        if not self.guard.use():
            self.guard.note_failure(foreign_text(error))
        used = self.guard.use()
        if used:
            self.guard.end()  # It would stop the clean-up too.
        return used

    def use_without_execution(self, ended: AttemptEnd) -> str:
        """The same for a split, a failure, or an earlier result, which may hold for an outdated copy only."""
        assert self.guard is not None
        if ended.dependencies:
            self.guard.note_record(ended.dependencies)
        used = self.guard.use()
        self.guard.end()
        return used

    def discarded(self, file: str) -> AttemptEnd:
        """The end of an attempt in a stand-in that has used this file."""
        assert self.guard is not None
        has_file = self._may_fall_back and os.path.lexists(os.path.join(self.node_folder, file))
        if has_file and self.guard.project.is_on_client:  # No attempt in the project will show whether it has the file.
            top = file.partition("/")[0]
            has_file = top not in ("", ".", "..") and top not in self.guard.stand_in.names
        error = ErrorInfo(is_in_node_folder=True) if has_file else None
        return AttemptEnd(State.QUEUED, replace(self.guard.outcome(), error=error), b"", None)

    def own_file_notes(self, ended: AttemptEnd, configured_paths: Collection[str], *, is_staged: bool) -> list[Note]:
        """The notes for a task that `is_on_other_host`, if it has used the own disk of that host."""
        record = ended.dependencies
        if self.project is None or not (configured_paths or may_name(record, "/") or _may_use_editable(record)):
            return []
        from meshflow.processes.runner import own_files  # Only other hosts need it.

        folders = [os.fsdecode(each.path) for each in self.project.folders]
        is_in_node_folder = self.guard is None and not self.project_path
        notes = own_files.copy_notes(record, folders) if is_in_node_folder else []
        if ended.state is State.FAILED:
            return notes
        notes += own_files.configured_notes(configured_paths, folders, sees_project=bool(self.project_path))
        if is_in_node_folder and not is_staged and may_have(record, Kind.CWD):  # Relative paths have their own note.
            folders.append(self.node_folder)
        submitter = self.project.folders[0].host
        return notes + own_files.disk_notes(record, folders, submitter) + own_files.package_notes(record, submitter)

    def is_missing_from_project(self, error_text: str) -> bool:
        """Whether a task that has failed in the project with this text would find its file in the node's folder."""
        return self._may_fall_back and any(
            os.path.exists(f"{self.node_folder}/{path}") and not os.path.exists(f"{self.project_path}/{path}")
            for path in missing_paths(error_text)
        )

    def close(self) -> None:
        """Remove the stand-in."""
        self._entered = ()
        if self._own_guard is not None:
            with observer.paused():
                self._own_guard.close()
            self._own_guard = None


def unseen_paths(project: Project, folders: RunFolders) -> list[str]:
    """The paths that lead to the project's files on its own host, but not on this one."""
    from meshflow.system.folder_identity import sees  # Only other hosts need it.

    aliases = [os.fsdecode(each.path) for each in project.aliases if not sees(each)]
    return [each.path for each in folders.folders if folders.link(each.path)] + aliases


def _spec_of(run: RunId, client: RunClient) -> WorkflowSpec | None:
    stored = client.ask(GetBlob(run, "workflow"))
    return wire.decode(WorkflowSpec, stored) if isinstance(stored, bytes) else None


def _settings_in(folder: str, names: Container[str]) -> dict[str, str]:
    return {package: f"{folder}/{name}" for name, package in READ_ON_IMPORT.items() if name in names}


def _names_on_server(folders: RunFolders, path: str) -> list[str]:
    link = folders.link(path)
    if link is None:  # This host only lacks the folder of the script.
        return os.listdir(path)
    try:
        return link.state_of(Dependency(Kind.LISTED, path)).splitlines()
    finally:
        link.close()  # A draining server waits for its connections.


def _names_on_client(path: str) -> list[str]:
    """A client serves only volumes. Without one, no task can add names to those of the submission."""
    listing = Dependency(Kind.LISTED, path)
    link = None if run_folders.active is None else run_folders.active.link_for(listing)
    return [] if link is None else link.state_of(listing).splitlines()


def _may_use_editable(record: bytes) -> bool:
    shell = profile_of(misfit.profile).shell
    return shell is not None and bool(shell.editable) and may_have(record, Kind.PACKAGE)
