"""Notices when a task uses a project that its host does not see (`docs/internals/project-folder.md`).

Invariants:
1. An attempt that has used the project is discarded, however it ends, and its process runs no further task.
2. From that use on, it sends no request to its run.
"""

import os
import posix
import re
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import PureWindowsPath
from types import FrameType
from typing import Any, TypeVar

from meshflow.dependencies import frames, interim, states
from meshflow.dependencies.observer import observer
from meshflow.dependencies.paths import absolute_path, dependency_name, encode_record
from meshflow.dependencies.recording import Recording
from meshflow.errors import MeshflowError
from meshflow.processes.runner import termination
from meshflow.processes.runner.folder_note import NO_RELATIVE_FILE, missing_paths
from meshflow.processes.runner.host_copy import HostCopy
from meshflow.processes.runner.own_files import is_common_folder, is_own_code, is_own_data, place_note
from meshflow.processes.runner.stand_in import StandIn
from meshflow.processes.runner.step_paths import CHANGES, is_provided, written_paths
from meshflow.protocol.dependencies import FOLDER, Dependency, Kind, decode
from meshflow.protocol.outcomes import Cause, Note, Outcome, Topic
from meshflow.protocol.project import READ_ON_IMPORT, Project
from meshflow.sources import importer
from meshflow.volumes import run_folders
from meshflow.volumes.errors import MissingFile

T = TypeVar("T")

_LISTINGS = frozenset(("os.listdir", "os.scandir"))
_READS = frozenset(("os.chdir", *_LISTINGS))
_WRITES = frozenset(("os.mkdir", "os.remove", "os.rmdir", "os.truncate", "sqlite3.connect", "shutil.rmtree"))
_MOVES = frozenset(("os.rename", "os.link", "os.symlink"))
_PROGRAMS = {"subprocess.Popen": 1, "os.posix_spawn": 1, "os.exec": 1, "os.system": 0}
"""Each with the place of the command among the arguments of its event."""
_EVENTS = frozenset(("open", "os.fork", *_READS, *_WRITES, *_MOVES, *_PROGRAMS))
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT
_WORD = re.compile(r"""[^\s'"=<>()|;&,]+""")
_PYTHON_IN_FOLDER = re.compile(r"python[\d.]*(?: -\w+)* -[cm] ")
_MAX_LINKS = 20_000
_POLL_S = 0.5
_UNNAMED = "a file that a program or compiled code opens"
_UNWATCHED = "a copy that cannot be watched"


class NeedsProject(BaseException):
    """Ends such an attempt early. `except Exception` does not catch it."""


class ProjectGuard:
    """For the tasks of one process. `unseen` are the project's folders and aliases that this host does not see.
    Creating the object raises as `StandIn`."""

    def __init__(self, project: Project, unseen: list[str]) -> None:
        self.project = project
        self.unseen = unseen
        self.stand_in = StandIn(os.path.basename(project.path), (), ())
        self._list_project: Callable[[], Iterable[str]] = list
        self._settings: dict[str, str] = {}
        self._roots = roots_of(unseen)
        self._parents = _parents_of(project.path, unseen)
        self._parent_names: set[str] = set()
        self._root_bytes = os.fsencode(self.stand_in.root)
        self._copy = HostCopy(root.removesuffix("/") for root in self._roots)
        self._used_in_copy = ""
        """As `_found`, but another process may be the cause."""
        self._changed_in_copy: dict[str, None] = {}
        self._found = ""
        self._listed: set[str] = set()
        self._is_watching = False
        self._is_loading = False
        self._has_listed = False
        self._has_other_program = False
        """Whether the attempt has started anything but `python -c` and `python -m`. These list their folder for their
        imports, and get the right names. A task that cannot move must not fail for that."""
        self._event_count = 0
        self._recording = Recording()
        self._search_path: list[str] = []
        self._pid = os.getpid()
        self.is_step = False
        """Whether the loaded task works in a folder of its own, so that only absolute paths matter."""
        sys.addaudithook(self._on_event)
        threading.Thread(target=self._poll, name="meshflow-project", daemon=True).start()

    def serve(self, project: Project, list_project: Callable[[], Iterable[str]]) -> None:
        """The next attempts have this state of the project, because a warm process serves several runs. `list_project`
        asks the project's host for its present names, and raises MeshflowError if that is impossible."""
        names = [*map(os.fsdecode, project.names)]
        self.stand_in.add(names)
        self._parent_names = {*map(os.fsdecode, project.parent_names)}
        self.stand_in.add_to_parent(self._parent_names)
        self.stand_in.add_above(map(os.fsdecode, names) for names in project.outer_names)
        self._list_project = list_project
        self._settings = {name: package for name, package in READ_ON_IMPORT.items() if name in names}

    def begin(self) -> None:
        """An attempt is about to be loaded, and the observer records it."""
        self.stand_in.forget_lookups()
        with observer.paused():
            self._copy.begin()
        self.is_step = False
        self._is_watching = True
        self._has_listed = False
        self._has_other_program = False
        self._event_count = 0
        self._recording = observer.recording
        run_folders.check_outside_input = self._check_input if self.project.is_on_client else None
        states.has_client_project = self.project.is_on_client
        states.is_hidden = self.stand_in.is_link if self.project.is_on_client else None
        self._is_loading = True

    def end_loading(self) -> None:
        """The task and its modules are loaded."""
        self._is_loading = bool(self._found)

    def end(self) -> None:
        """The attempt has ended."""
        self._is_watching = False

    @property
    def path_starts(self) -> tuple[str, ...]:
        """Those of the absolute paths in and beside the project."""
        return self._roots + self._parents

    @property
    def configured_paths(self) -> Iterable[str]:
        """Those of the latest attempt."""
        return self._recording.configured_paths

    def close(self) -> None:
        """No further attempt follows."""
        self._copy.close()
        self.stand_in.remove()

    def check(self) -> None:
        """Raises NeedsProject if the running attempt has used the project."""
        if self.use():
            raise NeedsProject

    def use(self) -> str:
        """What the attempt has used of the project, for people; empty: nothing."""
        if self._found or self.is_step or not self._is_watching:
            return self._found
        self._is_watching = False
        with observer.paused():
            events = self._recording.events[self._event_count :]
            self._event_count += len(events)
            if self.project.is_on_client and not self._has_other_program:
                self.stand_in.forget_listing()
            in_stand_in = self.stand_in.use()
            named = next(self._project_files(events), "") if events else ""
            unnamed = "" if in_stand_in is None else self._loaded_setting() or _UNNAMED
            self._found = self._found or named or in_stand_in or unnamed
            self._look_at_copy(is_cause=not self._found)
        self._is_watching = True
        self._found = self._found or self._loaded_setting()
        return self._found

    def _loaded_setting(self) -> str:
        """The file of a package that is loaded. It may have been imported in advance, in another folder."""
        return next((name for name, package in self._settings.items() if package in sys.modules), "")

    def call(self, body: Callable[[], T]) -> T:
        """Run the task. The observer looks at the task's constants afterwards, which is no use of the stand-in."""
        self._is_loading = False
        if self._copy.is_blind:
            self._found = _UNWATCHED
            raise NeedsProject
        self._search_path = sys.path.copy()
        try:
            return body()
        finally:
            self._note_search_path()
            self.use()
            self.end()

    def call_step(self, body: Callable[[], T]) -> T:
        """Run a task that `is_step`. It publishes no output after a use."""
        self._search_path = sys.path.copy()
        self._is_watching = True
        run_folders.check_own_disk = self._check_step
        run_folders.names_beside_project = self._parent_names
        try:
            return body()
        except (Exception, NeedsProject):
            self._note_step(interim.dependencies_so_far())
            raise
        finally:
            run_folders.check_own_disk = None
            run_folders.names_beside_project = ()
            self.end()

    def _check_input(self, path: str) -> None:
        """The server of the step's volume would give its own copy."""
        with observer.paused():
            is_of_client = path.startswith(self._roots) and self._is_in_project(_as_event(path))
        if is_of_client:
            raise MissingFile(
                f"the input {os.path.relpath(path, self.project.path)!r} is in the project folder "
                f"{self.project.host.place}, but the step has another volume; copy the file to an output in a step "
                "without volume=, and pass the result of that step",
                is_host_fault=False,
            )

    def _check_step(self, used: Sequence[Dependency]) -> None:
        self._note_step(used)
        self.check()

    def _note_step(self, used: Sequence[Dependency]) -> None:
        self._note_search_path()
        with observer.paused():
            paths = [*filter(run_folders.is_used_path, used)]
            own = [each for each in paths if self._is_of_project(each)]
            self._changed_in_copy |= dict.fromkeys(written_paths(own))
            written = [Dependency(Kind.WROTE, path) for path in self._changed_in_copy]
            self._found = self._found or next(self._project_files([*written, *paths]), "") or self._possible_path()
            if self.project.is_on_client and not self._found:
                self._note_copy_of_client()

    def _note_copy_of_client(self) -> None:
        """A program may compute the path of a file in the host's copy, which then is in no record."""
        uses = (each for each in self._copy.take() if self._is_in_project(each) and not run_folders.sees(each.name))
        self._used_in_copy = next((f"the absolute path {each.name}" for each in uses), "")
        self._found = self._used_in_copy

    def _note_search_path(self) -> None:
        """An import leaves no event if the host lacks the module."""
        if sys.path != self._search_path:
            added = [each for each in sys.path if isinstance(each, str) and each not in self._search_path]
            with observer.paused():
                events = [_as_event(os.path.normpath(each)) for each in added]
                beside = [each for each in events if self._is_outside(each) and not _is_submitted(each.name)]
                self._found = self._found or next(self._project_files(beside), "")

    def note_environment(self, key: str) -> None:
        """A step is about to use this part of the project, which no server can send."""
        with observer.paused():
            if self._has_name(key):
                self._found = self._found or key

    def note_record(self, record: bytes) -> None:
        """The attempt has this record, or has found an earlier result with it."""
        with observer.paused():
            self._found = self._found or next(self._project_files(decode(record).dependencies), "")
            self._found = self._found or self._possible_path()

    def note_failure(self, text: str) -> None:
        """The attempt has failed with this `foreign_text`. Compiled code may have missed a file that is newer than
        the submission, or that it has got by an absolute path."""
        words = [] if self.is_step else missing_paths(text)
        paths = [os.path.normpath(f"{self.stand_in.path}/{word}") for word in words]
        absolute = [word.rstrip(".:") for word in _WORD.findall(text) if word.startswith(self._roots + self._parents)]
        with observer.paused():
            new = (os.path.relpath(path, self.project.path) for path in absolute if self._may_be_new(path))
            self._found = self._found or self.first_file([*absolute, *paths]) or next(new, "")
        if self.project.is_on_client:  # Not even a declared input is at its absolute path, on any host.
            in_project = (f"the absolute path {path}" for path in absolute if path.startswith(self._roots))
            self._found = self._found or next((each for each in in_project if not each.endswith(".py")), "")
        if NO_RELATIVE_FILE.match(text) and not self.is_step:  # The project's host has the last word on the error.
            self._found = self._found or next(iter(words), _UNNAMED)

    def first_file(self, paths: Iterable[str]) -> str:
        """The first of these absolute paths that leads into the project, for people; empty: there is none."""
        return next(self._project_files(map(_as_event, paths)), "")

    def check_result(self, pickled: bytes) -> None:
        """The path of the stand-in must not reach another task. Raises as `check`."""
        if self._root_bytes in pickled:
            self._found = self._found or "the path of the current folder"
        if self._found:
            raise NeedsProject

    def checked_record(self, record: bytes) -> bytes:
        """The record that the attempt would have had in the project. Raises as `check`."""
        self.note_record(record)
        if self._found:
            raise NeedsProject
        found = decode(record).dependencies
        start = self.stand_in.path
        moved = [
            each._replace(name=self.project.path + each.name.removeprefix(start))
            if f"{each.name}/".startswith(f"{start}/")
            else each
            for each in found
        ]
        return record if moved == [*found] else encode_record(moved)

    def outcome(self) -> Outcome:
        """That of the attempt, which is discarded."""
        self.end()
        with observer.paused():
            self._look_at_copy(is_cause=False)
        host = os.uname().nodename
        if self._copy.is_blind and self._found == _UNWATCHED:
            return Outcome(Cause.NEEDS_PROJECT, notes=(Note(Topic.PROJECT_COPY, host),))
        notes = [Note(Topic.PROJECT_COPY, host)] if self._used_in_copy else []
        if self._changed_in_copy:
            notes.append(place_note(Topic.CHANGED_COPY, host, [*self._changed_in_copy]))
        is_of_import = self._found and self._is_loading and self.project.is_on_client
        used = f"{self._found} during an import" if is_of_import else self._found
        return Outcome(Cause.NEEDS_PROJECT, used, notes=tuple(notes))

    def _look_at_copy(self, *, is_cause: bool) -> None:
        uses = self._copy.take()
        changed = [each.name for each in uses if each.kind is Kind.WROTE and self._is_in_project(each)]
        self._changed_in_copy |= dict.fromkeys(changed)
        if uses and is_cause:
            self._used_in_copy = next(self._project_files(uses), "")
            self._found = self._found or self._used_in_copy

    # --- names ---

    def _project_files(self, events: Iterable[Dependency]) -> Iterator[str]:
        """Those among the paths of these events, relative to the project. Other paths in the stand-in are scratch
        files, or are missing in the project too."""
        start = f"{self.stand_in.path}/"
        above = f"{os.path.dirname(self.stand_in.path)}/"
        for each in filter(self._moves_step, events) if self.is_step else events:
            if each.name == self.stand_in.path:
                if each.kind is Kind.LISTED:
                    yield "the list of its files"
            elif each.name.startswith(start):
                name = each.name.removeprefix(start)
                if (name not in READ_ON_IMPORT and self._has_name(name)) or self._is_path_of_windows(name):
                    yield name
            elif each.name.startswith(above):
                if each.name.removeprefix(above).partition("/")[0] in self._parent_names:
                    yield os.path.relpath(each.name, self.stand_in.path)
            elif self._is_of_project(each):
                yield each.name if each.name == self.project.path else os.path.relpath(each.name, self.project.path)

    def _is_path_of_windows(self, name: str) -> bool:
        """Whether a name in the stand-in means a file of the client on Windows."""
        path = PureWindowsPath(name)
        has_own_name = "\\" in name and path.parts[0] in ("..", *self.stand_in.names)
        return self.project.is_on_client and (path.is_absolute() or has_own_name)

    def _is_of_project(self, event: Dependency) -> bool:
        """Whether an absolute path is in or beside the project."""
        return self._is_beside(event) if self._is_outside(event) else self._is_in_project(event)

    def _is_outside(self, event: Dependency) -> bool:
        return not f"{event.name}/".startswith(self._roots)

    def _moves_step(self, event: Dependency) -> bool:
        if not f"{event.name}/".startswith(self._roots + self._parents) or not run_folders.is_used_path(event):
            return False
        if event.kind is Kind.LINK or (event.state == FOLDER and event.kind is not Kind.WROTE):
            return False
        return event.kind in CHANGES or not is_provided(event, self._recording)

    def _is_beside(self, event: Dependency) -> bool:
        """Whether an absolute path is the same as `../name`, and leads to other data than on the project's host."""
        path = event.name
        if not path.startswith(self._parents) or event.kind in (Kind.CWD, Kind.LINK):
            return False
        parent, name = self._split(path)
        if name in self._parent_names:
            return self._is_own(path, parent)
        if event.kind not in CHANGES:
            return False
        is_at_top = path == f"{parent}/{name}" and not is_common_folder(parent)
        return self._is_own(path, parent) if is_at_top else self._may_be_new(path)

    def _may_be_new(self, path: str) -> bool:
        """Whether it is below a name beside the project that this host lacks, and that a task may have created."""
        if not path.startswith(self._parents) or f"{path}/".startswith(self._roots):
            return False
        parent, name = self._split(path)
        if name in self._parent_names or is_common_folder(parent) or posix.access(f"{parent}/{name}", os.F_OK):
            return False
        return self._is_own(path, parent)

    def _split(self, path: str) -> tuple[str, str]:
        """The parent of the project with which a path begins, and the next name."""
        start = next(each for each in self._parents if path.startswith(each))
        return start.removesuffix("/"), path.removeprefix(start).partition("/")[0]

    def _is_own(self, path: str, parent: str) -> bool:
        is_own = is_own_data(path, parent) or (is_own_code(path, parent) and not _is_submitted(path))
        return is_own and not self._sees(path)

    def _sees(self, path: str) -> bool:
        """Whether it is in a folder of the project that this host sees."""
        folders = (os.fsdecode(each.path) for each in (*self.project.folders, *self.project.aliases))
        return any(f"{path}/".startswith(f"{folder}/") for folder in folders if folder not in self.unseen)

    def _is_in_project(self, event: Dependency) -> bool:
        """For an absolute path below one of the roots. A host may have files of its own there, as in a home folder.
        Code comes from the snapshot."""
        path = event.name
        if event.kind is Kind.CWD or not dependency_name(path).startswith("/") or path.endswith(".py"):
            return False
        if self.project.is_on_client and path in self._recording.scripts:
            return False
        if event.kind in (Kind.WROTE, Kind.APPENDED, Kind.LISTED):
            return True
        name = path.removeprefix(f"{self.project.path}/")
        return name == path or self._has_name(name)

    def _has_name(self, path: str) -> bool:
        top = path.partition("/")[0]
        return top in self.stand_in.names or top in self.update_names()

    def update_names(self) -> set[str]:
        """The present names, because earlier tasks may have created files. Asked at most once in an attempt."""
        if not self._has_listed:
            self._has_listed = True
            with suppress(MeshflowError):
                self._listed = {*self._list_project()}
            if len(self._listed) > _MAX_LINKS:
                self._found = self._found or "one of its many files"
            else:
                self.stand_in.add(self._listed)
        return self._listed

    # --- stopping an attempt early ---

    def _poll(self) -> None:
        """A task may wait for a file, or compute for hours after it has missed one."""
        while not self.stand_in.is_removed:
            time.sleep(_POLL_S)
            if not self._is_watching or self.is_step:
                continue
            if self._found or self.stand_in.has_lookups() or self._copy.has_uses():
                termination.run_in_main_thread(self._interrupt)

    def _interrupt(self) -> None:
        if self._is_watching:
            self.check()

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not self._is_watching or event not in _EVENTS or not (observer.is_recording or event in _PROGRAMS):
            return
        self._is_watching = False
        try:
            with observer.paused():
                self._found = self._found or self._use_by(event, arguments, sys._getframe(1))
        finally:
            self._is_watching = True
        if not self._found or not (event in _PROGRAMS or frames.is_observed(sys._getframe(1))):
            return
        if os.getpid() == self._pid and threading.current_thread() is threading.main_thread():
            raise NeedsProject
        self.stand_in.note_lookup()
        raise OSError(f"this host does not see the folder {self.project.path}")  # A pool passes only such errors on.

    def _use_by(self, event: str, arguments: tuple[Any, ...], frame: FrameType) -> str:
        if event in _PROGRAMS or event == "os.fork":
            if not self.is_step:
                self.update_names()
            command = _text_of(arguments[_PROGRAMS[event] :][:2]) if arguments else ""
            words = _WORD.findall(command)
            self._has_other_program |= bool(command) and not _PYTHON_IN_FOLDER.search(command)
            if possible := self._possible_path():
                return possible
            events = self._of_program([_as_event(word) for word in words if word.startswith("/")])
        elif frames.is_observed(frame):
            is_write = event not in _READS and (event != "open" or bool(arguments[2] & _WRITE_FLAGS))
            paths = [each for each in arguments[: 2 if event in _MOVES else 1] if not isinstance(each, int | None)]
            kind = Kind.WROTE if is_write else Kind.LISTED if event in _LISTINGS else Kind.READ
            is_below_descriptor = frames.module_of(frame) == "shutil" and event != "shutil.rmtree"
            texts = [text for text in map(os.fsdecode, paths) if text[:1] == "/" or not is_below_descriptor]
            events = [Dependency(kind, absolute_path(text)) for text in texts]
        else:
            return ""
        return next(self._project_files(events), "")

    def _possible_path(self) -> str:
        """One in or beside the project, such as a folder in a step's settings. No server could compare its files."""
        candidates = (*self._recording.configured_paths, *self._recording.possible_paths)
        paths = (path for path in candidates if self._is_of_project(Dependency(Kind.WROTE, path)))
        return next((os.path.relpath(path, self.project.path) for path in paths), "")

    def _of_program(self, words: list[Dependency]) -> list[Dependency]:
        """The events for a program with these paths in its command. It may create those that no host has. A step
        may read the project, because its server compares such files."""
        beside = [*filter(self._is_outside, [*words, *map(_as_event, self._recording.named_paths)])]
        new = [each for each in beside if self._may_be_new(each.name) and not is_provided(each, self._recording)]
        return [*(() if self.is_step else words), *beside, *(each._replace(kind=Kind.WROTE) for each in new)]


def _is_submitted(path: str) -> bool:
    """Whether the code at this path comes from the snapshot."""
    roots = () if importer.active is None else importer.active.origin.roots
    return any(f"{path}/".startswith(f"{root}/") for root in roots)


def roots_of(unseen: Iterable[str]) -> tuple[str, ...]:
    """The beginnings of the absolute paths in these folders of a project."""
    return tuple([f"{path}/" for path in unseen if _is_specific(path)])


def _parents_of(path: str, unseen: Iterable[str]) -> tuple[str, ...]:
    """The beginnings of the absolute paths beside a project, also through those aliases that keep its name."""
    return roots_of(os.path.dirname(each) for each in unseen if os.path.basename(each) == os.path.basename(path))


def _as_event(path: str) -> Dependency:
    return Dependency(Kind.READ, path)


def _text_of(value: object) -> str:
    """The words of a command, and its folder."""
    if isinstance(value, list | tuple):
        return " ".join(map(_text_of, value))
    return os.fsdecode(value) if isinstance(value, str | bytes | os.PathLike) else ""


def _is_specific(folder: str) -> bool:
    """Paths below the root or a temporary folder are not taken for those of a project."""
    return not f"{tempfile.gettempdir()}/".startswith(os.path.join(folder, ""))
