"""In a restarted caller: where its own use of files conflicts with the calls that it only replays.

Changes by others do not count, because they would have repeated no call without the restart either.
"""

import os
import time
from collections.abc import Iterator
from typing import NamedTuple

from meshflow.dependencies import states
from meshflow.dependencies.check import ON_VOLUMES, first_change, own_view
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import CodeVersion, with_parents
from meshflow.dependencies.recording import REFERENCED
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.task_calls import WRITTEN_KINDS, CallEnd
from meshflow.system import file_systems
from meshflow.system.file_times import is_since
from meshflow.volumes import run_folders
from meshflow.volumes.recorded_files import Volumes, path_of

_OUTPUTS = (*WRITTEN_KINDS, Kind.SAVED)
_FOLDERS = (Kind.LISTED, Kind.TREE, Kind.INPUTS)


class FileChange(NamedTuple):
    """The caller has changed a file of a past call, or will read an output that was replaced since."""

    text: str
    is_declared: bool
    """Whether it is among the inputs or outputs of a step, which is made to run again after such a change."""
    is_repairable: bool
    """Whether the call has only read the file, or the file is gone. Otherwise it may be a counter or a database."""


class ChangedFiles:
    """For the running attempt. `CallEnd.files` comes from `core/run/call_files.py`. Earlier attempts have read
    the files `reads` themselves."""

    def __init__(self, reads: set[str]) -> None:
        self._reads = reads
        self._recording = observer.recording
        self._started_ns = time.time_ns()
        self._event_count = 0
        self._written: set[str] = set()
        """By this attempt, and by the calls that it has repeated."""
        self._written_folders: set[str] = set()
        self._replaced: set[str] = set()
        """Those to which this attempt has not only appended."""
        self._waited_since: dict[str, float] = {}
        """For each of those, when the first wait after its last write has begun."""
        self._before_wait: list[str] = []
        self._referenced: set[str] = set()
        """The paths that this attempt may have given to compiled code."""
        self._outdated: set[str] = set()
        """The outputs of replayed calls that are not as these calls have left them."""
        self._outdated_reads: list[str] = []

    @property
    def has_written(self) -> bool:
        """Whether this attempt has changed any file."""
        return bool(self._written)

    @staticmethod
    def is_dropped(end: CallEnd) -> bool:
        """Whether the owner says that no attempt may use this end."""
        return any(each.kind is Kind.UNKNOWN for each in dependencies.decode(end.files[0]).dependencies)

    def check(self, end: CallEnd) -> FileChange | None:
        """The caller gets the end of a past call."""
        self._read_events()
        used = [*self._files_of(end)]
        outputs = {path for each, path in used if each.kind in _OUTPUTS}
        output_folders = {parent for path in outputs if os.path.isabs(path) for parent in with_parents(path)}
        inputs = {path for each, path in used if each.kind not in _OUTPUTS}
        changes: list[FileChange] = []
        for each, path in used:
            if each.kind in _OUTPUTS:
                changes += self._check_output(each, path, is_input=path in inputs)
            elif path not in output_folders:
                changes += self._check_input(each, path)
        return max(changes, key=lambda change: (change.is_declared, change.is_repairable), default=None)

    def _check_input(self, used: Dependency, path: str) -> Iterator[FileChange]:
        is_own = self._is_written(path) or (used.kind in _FOLDERS and path.rstrip("/") in self._written_folders)
        if is_own or self._may_be_written(path):
            text = _change_of(used)
            if text:
                yield FileChange(text, is_own and used.kind in ON_VOLUMES and used.kind not in _FOLDERS, True)

    def _check_output(self, used: Dependency, path: str, *, is_input: bool) -> Iterator[FileChange]:
        is_gone = states.status_of(path) is None
        if used.kind is Kind.APPENDED:
            text = f"{path} was written anew" if path in self._replaced else ""
            text = f"{path} is gone" if is_gone else text
        else:
            is_temporary = used.kind is Kind.WROTE and bool(used.detail)
            text = "" if is_temporary or not os.path.isabs(path) else _change_of(used)
        is_needed = used.kind is Kind.SAVED and path in self._reads and not is_input
        if text and (is_needed or self._is_written(path)):
            yield FileChange(text, used.kind is Kind.SAVED, is_gone)
        elif text and (used.state or is_gone):
            self._outdated.add(path)
        else:
            self._outdated.discard(path)

    def note_repeated(self, end: CallEnd) -> None:
        """The call runs again, so the calls that have used its outputs may have to follow."""
        for each, path in self._files_of(end):
            if each.kind in (Kind.WROTE, Kind.SAVED):
                self._note_write(path)

    def outdated_reads(self) -> list[str]:
        """The outputs that the caller has read in a later state than the first time. Each is returned once."""
        self._read_events()
        paths = self._outdated_reads
        self._outdated_reads = []
        return paths

    def note_wait(self, started_at: float) -> None:
        """The caller makes a past call again that waits for a person, who may have edited its files since."""
        self._read_events()
        self._waited_since.update(dict.fromkeys(self._before_wait, started_at))
        self._before_wait.clear()

    def note_rewrite(self) -> None:
        """The replay comes to the calls of the next attempt, which had written the files again too."""
        self._before_wait += self._waited_since
        self._waited_since.clear()

    def lost_edits(self) -> list[str]:
        """At the end of the replay: the files that the caller has written again, although they had changed later."""
        self._read_events()
        times_ns = self._recording.replaced_times_ns
        paths = [path for path, since in self._waited_since.items() if times_ns.get(path, 0) > since * 1e9]
        self._waited_since.clear()
        return paths

    def lost_outputs(self) -> list[str]:
        """At the end of the replay: the outputs that are gone, although neither the caller nor a call removes them."""
        self._read_events()
        lost = [path for path in sorted(self._outdated) if states.status_of(path) is None]
        self._outdated.clear()
        return lost

    def _read_events(self) -> None:
        events = self._recording.events[self._event_count :]
        self._event_count += len(events)
        for event in events:
            if event.kind in WRITTEN_KINDS and not _is_existing_folder(event):
                self._note_write(event.name)
                if event.kind is Kind.WROTE:
                    self._replaced.add(event.name)
                    self._waited_since.pop(event.name, None)
                    self._before_wait.append(event.name)
            elif event.kind is Kind.READ:
                if event.state == REFERENCED:
                    self._referenced.add(event.name)
                if event.name in self._outdated and states.status_of(event.name) is not None:
                    self._outdated_reads.append(event.name)

    def _files_of(self, end: CallEnd) -> Iterator[tuple[Dependency, str]]:
        """Those that this host can see, or that this attempt may have removed, with their paths."""
        for host, used in map(dependencies.decode, end.files):
            for each in used:
                path = _path(each)
                if not _is_on_other_host(host, each, path) or self._is_written(path):
                    yield each, path

    def _note_write(self, path: str) -> None:
        self._outdated.discard(path)
        self._written.add(path)
        self._written_folders.add(os.path.dirname(path))

    def _is_written(self, path: str) -> bool:
        """Whether the attempt has written the file, or has removed or replaced a folder above it."""
        return os.path.isabs(path) and not self._written.isdisjoint(with_parents(path))

    def _may_be_written(self, path: str) -> bool:
        """The writes of programs and compiled code are not observed."""
        if not self._recording.has_programs and path not in self._referenced:
            return False
        status = states.status_of(path)
        return status is not None and is_since(status.st_ctime_ns, self._started_ns)


def _is_existing_folder(event: Dependency) -> bool:
    """Whether the event is a `mkdir` that has changed nothing."""
    return event.state == dependencies.FOLDER == states.kind_of(states.status_of(event.name))


def _change_of(used: Dependency) -> str:
    look = Volumes().state_of
    view = own_view(CodeVersion.active())._replace(inputs=look, saved=look)
    return first_change([used], run_folders.active.view(view) if run_folders.active else view)


def _path(dependency: Dependency) -> str:
    """The key of a file whose volume is no folder. A temporary output is `WROTE`, with its volume."""
    if dependency.kind in ON_VOLUMES or (dependency.kind is Kind.WROTE and dependency.detail):
        return os.path.join(path_of(dependency._replace(kind=Kind.SAVED)), dependency.name)
    return dependency.name


def _is_on_other_host(host: str, dependency: Dependency, path: str) -> bool:
    """Whether this host cannot see a file that a task has used on `host`."""
    if host == os.uname().nodename or not os.path.isabs(path):
        return False
    if run_folders.active and run_folders.active.link_for(Dependency(Kind.READ, path)):
        return False
    place = path_of(dependency) if dependency.kind is Kind.INPUTS else path
    return not os.path.lexists(place) and file_systems.is_local(path)
