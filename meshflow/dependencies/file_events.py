"""What an event about a file or a program means for the recording of a task.

`observer.py` calls the handlers, with the frame that has caused the event and the arguments of the event.
"""

import glob
import importlib
import importlib.util
import os
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from pathlib import PurePath
from tempfile import gettempdir
from types import FrameType
from typing import Any

from meshflow.dependencies import commands, frames, modules, states
from meshflow.dependencies.deferred_paths import PathsByFolder, possibly_existing
from meshflow.dependencies.editable_installs import is_version_of_other_host
from meshflow.dependencies.named_files import CONFIGURATIONS, MAKEFILES, SCRIPTS, SETTINGS, WORD, NamedFiles
from meshflow.dependencies.notebook_cells import Cell
from meshflow.dependencies.package_copies import copy_events, leaving_packages, note_hidden_releases
from meshflow.dependencies.paths import (
    WORKING_FOLDER,
    CodeVersion,
    absolute_path,
    dependency_name,
    module_roots,
    possible_paths,
)
from meshflow.dependencies.recording import REFERENCED, Recording, ScriptUse
from meshflow.dependencies.tracing import is_launcher, variables_of
from meshflow.protocol import dependencies
from meshflow.protocol.dependencies import INCIDENTAL, MEASURED, POSSIBLE, Dependency, Kind
from meshflow.sources import importer
from meshflow.sources.source_files import top_of
from meshflow.system import lookup_watch
from meshflow.system.shell_syntax import HOLE, ShellText

_WITH_JOINED_PATHS = (".py", ".R", ".r", ".jl")
_CODE = re.compile(r"\w\(|\$\{?[A-Za-z(]")
"""The signs of code in a command: a call, as after `python -c`, or a variable of the shell."""
_OWN_MODULES = ("meshflow.volumes.", "meshflow.system.reaper")
_EXISTS = frozenset(("exists", "lexists", "isfile", "isdir", "is_file", "is_dir"))
_STAT_FUNCTIONS = frozenset(("getsize", "getmtime", "getctime"))
_INCIDENTAL_CALLERS = frozenset(("makedirs", "mkdir", "which", "_access_check"))
_GLOB_CALLERS = frozenset(("_select_from", "select_from"))
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR
MAX_PATH = 4096
_NOWHERE = "/proc/nowhere"
_MODEL_CACHE = "/models--"


def on_open(recording: Recording, frame: FrameType | None, path: object, mode: object, flags: int) -> None:
    """A file is opened."""
    if type(path) is int or (type(path) is str and path == os.devnull):  # As for each program that is started.
        return
    if frames.module_of(frame).startswith("importlib._bootstrap"):
        path = None if frames.is_importing(frame) else _module_source(path, flags)
    elif (
        not frames.is_observed(frame)
        or flags & (os.O_DIRECTORY | os.O_PATH)
        or (frames.module_of(frame) == "shutil" and not mode)
    ):
        return
    if recording.is_in_step:
        _note_step_lookup(recording, path, is_written=bool(flags & (os.O_WRONLY | os.O_CREAT)))
    if absolute := _absolute(recording, path):
        if flags & os.O_APPEND and not flags & os.O_RDWR:
            recording.add(Kind.APPENDED, absolute)
            return
        if not flags & (os.O_WRONLY | os.O_TRUNC | os.O_EXCL):
            recording.add_read(absolute)
        if flags & _WRITE_FLAGS:
            recording.add_write(absolute)


def on_change(recording: Recording, frame: FrameType | None, path: object, *others: object) -> None:
    """A file or folder is removed, made or truncated."""
    is_relative_to_fd = len(others) > 0 and others[-1] not in (None, -1) and not os.path.isabs(str(path))
    if recording.is_in_step and not is_relative_to_fd and frames.is_observed(frame):
        _note_step_lookup(recording, path, is_written=True)
    if not is_relative_to_fd and frames.is_observed(frame) and (absolute := _absolute(recording, path)):
        recording.add_write(absolute)


def on_removal(recording: Recording, frame: FrameType | None, path: object, folder: object = None) -> None:
    """A file or folder is removed."""
    on_missed_removal(recording, frame, path, folder)
    on_change(recording, frame, path, folder)


def on_missed_removal(recording: Recording, frame: FrameType | None, path: object, folder: object = None) -> None:
    """Note a path that is to be removed, if it is absent here. The project or the client may have it."""
    if folder not in (None, -1) or not frames.is_observed(frame):
        return
    absolute = absolute_path(os.fsdecode(path)) if isinstance(path, str | bytes | os.PathLike) else ""
    if not absolute or states.status_of(absolute) is not None:
        return
    if WORKING_FOLDER in absolute:
        recording.add_missed_removal(absolute)
    elif states.has_client_project and os.path.isabs(os.fsdecode(path)):  # type: ignore[arg-type]
        recording.add(Kind.EXISTS, absolute, dependencies.ABSENT)
    else:
        recording.removed.add(glob.escape(absolute))


def on_rename(recording: Recording, frame: FrameType | None, source: object, target: object, *folders: object) -> None:
    """A file or folder is renamed."""
    on_missed_removal(recording, frame, source, folders[0])
    if frames.is_observed(frame):
        for path, folder in zip((source, target), folders, strict=True):
            on_change(recording, frame, path, folder)


def on_new_link(recording: Recording, frame: FrameType | None, target: Any, link: Any, *folders: object) -> None:
    """A link is made. Paths in a working folder do not count, so there its target does."""
    on_change(recording, frame, link, folders[-1])
    if not frames.is_observed(frame):
        return
    path = absolute_path(os.fsdecode(link))
    start = os.path.dirname(path) if len(folders) == 1 else ""  # That of a symbolic link, or of a hard one.
    target = os.path.join(start, os.fsdecode(target))
    if WORKING_FOLDER not in path:
        recording.add_new_link(path, absolute_path(target))
    elif absolute := _absolute(recording, target):
        if states.kind_of(states.status_of(absolute)) == dependencies.FOLDER:
            recording.watch_folder(absolute)
        else:
            recording.add_read(absolute)


def on_pattern(recording: Recording, frame: FrameType | None, *arguments: object) -> None:
    """A search by a pattern begins."""
    pattern = os.fsdecode(next(each for each in reversed(arguments) if isinstance(each, str | bytes | PurePath)))
    *folders, last = pattern.split("/")
    recording.patterns[last or "*"] = None
    if any(map(glob.has_magic, folders)) or (frame is not None and frame.f_code.co_name == "rglob"):
        recording.patterns[""] = None


def on_listing(recording: Recording, frame: FrameType | None, path: object) -> None:
    """A folder is listed."""
    if recording.is_in_step and frames.is_observed(frame):
        _note_step_lookup(recording, path)
    if frames.is_observed(frame) and (absolute := _absolute(recording, "." if path is None else path)):
        standard = [each for _, each in zip(range(8), frames.stack(frame), strict=False)]
        own = next((index for index, each in enumerate(standard) if not frames.is_standard(each)), len(standard))
        is_search = any(frames.module_of(each) == "glob" or "select" in each.f_code.co_name for each in standard[:own])
        patterns = "/".join(recording.patterns) if is_search else ""
        recording.add_listing(absolute, patterns)
        if frame is not None and "scandir" in frame.f_code.co_names and not frames.is_library(frame):
            for entry in states.entries_of(absolute):  # Nobody sees whether it asks them for their times.
                recording.add(Kind.READ, entry.path, states.file_state(entry.path, -1), MEASURED)


def on_status(recording: Recording, frame: FrameType | None, path: object) -> None:
    """The status of a path is read: its existence, size or times."""
    while frame is not None and frames.is_standard(frame) and frame.f_code.co_name in ("stat", "lstat"):
        frame = frame.f_back
    if frame is None:
        return
    function = frame.f_code.co_name
    if not frames.is_standard(frame) or function in _STAT_FUNCTIONS:
        if frames.is_library(frame.f_back if function in _STAT_FUNCTIONS else frame):
            on_path(recording, frame, path)
        elif absolute := _absolute(recording, path):
            recording.add(Kind.READ, absolute, states.file_state(absolute, -1), MEASURED)
    elif function in _EXISTS and frames.is_observed(frame):
        caller = next((each for each in frames.stack(frame) if each.f_code.co_name not in _EXISTS), frame)
        purpose = caller.f_code.co_name if frames.is_standard(caller) else ""
        if recording.is_in_step and purpose not in _INCIDENTAL_CALLERS:
            _note_step_lookup(recording, path)
        if purpose not in _INCIDENTAL_CALLERS and (absolute := _absolute(recording, path)):
            kind = states.kind_of(states.status_of(absolute))
            if purpose in _GLOB_CALLERS and kind == dependencies.FOLDER:  # The search in the folder is recorded.
                return
            recording.add(Kind.EXISTS, absolute, kind)
            if frames.is_library(caller):
                record_path(recording, absolute)


def on_access(recording: Recording, frame: FrameType | None, path: object) -> None:
    """The task asks whether it may use a path."""
    is_users = not frames.is_library(frame) and not frames.module_of(frame).startswith("meshflow.")
    if is_users and (absolute := _absolute(recording, path)):
        recording.add(Kind.EXISTS, absolute, states.kind_of(states.status_of(absolute)))


def on_getcwd(recording: Recording, frame: FrameType | None) -> None:
    """The current folder is read."""
    if not frames.is_library(next((each for each in frames.stack(frame) if not frames.is_standard(each)), None)):
        recording.events += _current_folder(POSSIBLE)


def on_chdir(recording: Recording, frame: FrameType | None, path: object) -> None:
    """The current folder is changed."""
    recording.deferred.close_batch()
    if frames.is_observed(frame) and (absolute := _absolute(recording, path)):
        recording.add_links([absolute])


def on_link(recording: Recording, frame: FrameType | None, path: object) -> None:
    """A link is read."""
    if frames.is_observed(frame) and (absolute := _absolute(recording, path)):
        recording.add(Kind.LINK, absolute, states.link_state(absolute))


def on_path(recording: Recording, frame: FrameType | None, path: object) -> None:
    """A path is built, and may go to compiled code."""
    if builds_for_task(frame):
        record_path(recording, path)


def builds_for_task(frame: FrameType | None) -> bool:
    """Whether the paths that this frame builds count."""
    if frame is None or frames.is_standard(frame) or frames.module_of(frame).startswith("meshflow."):
        return False
    return frames.is_observed(frame)


def on_library_path(recording: Recording, frame: FrameType | None, path: object) -> None:
    """A library prepares a path for its compiled code. A dataset may be a whole folder."""
    if frame is None or frames.is_standard(frame) or frames.module_of(frame).startswith("meshflow."):
        return
    if not frames.is_library(frame) or frames.is_importing_library(frame):
        return on_path(recording, frame, path)
    if not isinstance(path, str | bytes | PurePath) or not frames.is_observed(frame):
        return
    record_path(recording, path)
    text = os.fsdecode(path)
    for absolute in possible_paths(text):
        _record_library_path(recording, text, absolute, is_reading=frames.is_reading(frame))


def _record_library_path(recording: Recording, path: str, absolute: str, *, is_reading: bool | None) -> None:
    kind = states.kind_of(states.status_of(absolute)) if dependency_name(absolute) else None
    enclosing = (os.getcwd(), gettempdir(), *(importer.active.origin.roots if importer.active else ()))
    if is_reading is False:
        recording.add_output(absolute)
    if kind == dependencies.FOLDER and not any(f"{each}/".startswith(f"{absolute}/") for each in enclosing):
        _absolute(recording, path)
        recording.watch_folder(absolute, is_input=bool(is_reading))
    elif kind == dependencies.FILE and is_reading and not absolute.endswith(".py"):
        recording.add_read(absolute)
    elif kind == dependencies.ABSENT and glob.has_magic(absolute):
        _absolute(recording, path)
        recording.watch_matches(absolute)
    elif kind == dependencies.ABSENT and "://" not in path and len(path) < MAX_PATH:
        recording.add_missing(absolute)
        if path[:1] != "/":
            recording.events += _current_folder("" if is_reading else INCIDENTAL)


def on_library(recording: Recording, frame: FrameType | None, path: object) -> None:
    """A shared library is loaded."""
    if path and not frames.is_importing_library(frame):
        recording.has_programs = True
        record_path(recording, path)


def on_database(recording: Recording, frame: FrameType | None, path: Any) -> None:
    """A database of SQLite is opened."""
    text = os.fsdecode(path)
    if text.startswith("file:"):
        from urllib.parse import unquote, urlsplit  # It would take half a megabyte in each task process.

        text = unquote(urlsplit(text).path)
    if text not in ("", ":memory:") and frames.is_observed(frame) and (absolute := _absolute(recording, text)):
        recording.has_databases = True
        recording.watch_file(absolute)
        if "mode=ro" in os.fsdecode(path):
            recording.add_reference(absolute)
        else:
            recording.add_output(absolute)
        recording.add_read(f"{absolute}-wal")  # Rows of a writer that is still open.


def on_command(
    recording: Recording, frame: FrameType | None, program: Any, arguments: Any, folder: Any, environment: Any
) -> None:
    """A program is started."""
    if not is_of_task(frame) or _is_called_by(frame, ("meshflow.notebooks.",)):  # See `record_notebook`.
        return
    listed = [arguments] if isinstance(arguments, str | bytes | PurePath) else list(arguments)
    words = [os.fsdecode(each) for each in (program or listed[0], *listed[1:])]
    if not (recording.is_traced and is_launcher(words)):
        variables = variables_of(environment)
        if environment is None and importer.active is not None:  # The importer sets it behind `os.environ`.
            roots = importer.active.python_path
        else:
            roots = variables.get("PYTHONPATH", "")
        record_command(recording, words, os.fsdecode(folder or "."), variables, roots)


def is_of_task(frame: FrameType | None) -> bool:
    """Whether a program that this frame starts is one of the task, and not one of MeshFlow or of an import."""
    return not frames.is_importing_library(frame) and not _is_called_by(frame, _OWN_MODULES)


def _is_called_by(frame: FrameType | None, modules: tuple[str, ...]) -> bool:
    return any(frames.module_of(each).startswith(modules) for each in frames.stack(frame))


def on_spawn(recording: Recording, frame: FrameType | None, arguments: Any) -> None:
    """`multiprocessing` and joblib start their workers without an audit event."""
    if frames.module_of(frame) != "subprocess" and not any(
        b"resource_tracker" in os.fsencode(each) for each in arguments
    ):
        record_command(recording, [sys.executable], "/", os.environ)
        recording.has_spawned_workers |= frames.module_of(frame).startswith("multiprocessing.")


def on_pickled_path(recording: Recording, frame: FrameType | None, path: PurePath) -> None:
    """A worker of a pool may read a path that this process never turns into text."""
    if not _is_called_by(frame, ("meshflow.pickling.", "meshflow.fingerprints.", "meshflow.packing.")):
        record_path(recording, path)


def on_exec(recording: Recording, frame: FrameType | None, program: Any, arguments: Any, environment: Any) -> None:
    """A program is started by a function of `os`."""
    on_command(recording, frame, program, arguments, None, environment)


def record_output(recording: Recording, path: str | PurePath) -> None:
    """Compiled code has created a file for the task."""
    record_path(recording, path)
    for absolute in possible_paths(os.fsdecode(path)):
        recording.add_output(absolute)


def record_path(recording: Recording, path: object) -> None:
    """The task names a path, which code that cannot be observed may use."""
    if isinstance(path, str | bytes | PurePath) and (text := os.fsdecode(path)) and len(text) < MAX_PATH:
        if not text.startswith("/") and states.kind_of(states.status_of(text)) == dependencies.FILE:
            _absolute(recording, text)
        for absolute in possible_paths(text):
            recording.add_reference(absolute)


def record_deferred(recording: Recording, deferred: PathsByFolder, *, may_be_opened: bool) -> None:
    """As `record_path` for each of these paths. `may_be_opened`: the process has compiled code or programs."""
    if recording.deferred.is_folder_unknown:
        recording.events.append(Dependency(Kind.UNKNOWN, "compiled code has changed the current folder"))
    for folder, paths in deferred.items():
        relative = [path for path in paths if path[0] != "/"]
        candidates = [f"{folder.rstrip('/')}/{path}" for path in possibly_existing(folder, relative)]
        if relative and dependency_name(folder):  # Even without a file: one may have been there earlier.
            has_file = any(states.kind_of(states.status_of(path)) == dependencies.FILE for path in candidates)
            recording.events.append(Dependency(Kind.CWD, folder, "", "" if has_file else INCIDENTAL))
        if not may_be_opened:
            continue
        if len(relative) < len(paths):
            candidates += possibly_existing("", [path for path in paths if path[0] == "/"])
        if recording.new_links:
            candidates += recording.behind_removed_links(absolute_path(os.path.join(folder, path)) for path in paths)
        for path in filter(states.status_of, chain.from_iterable(map(possible_paths, candidates))):
            recording.add_reference(path)


def deferred_events(recording: Recording) -> list[Dependency]:
    """The events for all deferred paths, whether their files exist or not, for later tasks that inherit them."""
    deferred = recording.deferred.take_all()
    inherited = Recording()
    record_deferred(inherited, deferred, may_be_opened=False)
    for folder, paths in deferred.items():
        for path in paths:
            for absolute in possible_paths(os.path.join(folder, path)):
                inherited.add(Kind.READ, absolute, REFERENCED)
    return inherited.events


def record_command(
    recording: Recording, words: Sequence[str], folder: str, environment: Any, python_path: str | None = None
) -> None:
    """The task runs this command in a folder. `python_path` is its real `PYTHONPATH`, if the variables lack that."""
    with lookup_watch.unwatched():  # Each word of the command is tried as a path.
        referenced = _record_command(recording, words, folder, environment)
        path = environment.get("PYTHONPATH", "") if python_path is None else python_path
        if path and not any(isinstance(word, Cell) for word in words):  # See `notebooks/module_path.py`.
            for root in [root for root in module_roots() if root in path.split(os.pathsep)]:
                recording.events += copy_events(leaving_packages(referenced.code, root))
                note_hidden_releases(referenced.outside_imports, root)


def _record_command(recording: Recording, words: Sequence[str], folder: str, environment: Any) -> NamedFiles:
    absolute = os.path.normpath(folder) if folder[:1] == "/" and "/.." not in folder else absolute_path(folder)
    referenced = commands.parse_command(words, absolute, environment)
    is_step = WORKING_FOLDER in absolute  # A step has got the files of its scripts as inputs.
    use = None if is_step else _script_use(referenced, words, absolute)
    if use is None:
        _record_configured_paths(recording, referenced, words, environment)
    else:
        _record_script_use(recording, referenced, use)
    recording.add_command(referenced, absolute)
    recording.add_versions(referenced, environment)
    for python, top in {(python, top_of(name)) for python, name in referenced.outside_imports}:
        if is_version_of_other_host(python, top):
            recording.events.append(Dependency(Kind.UNKNOWN, f"it has used another host's installation of {top}"))
    if recording.is_traced and referenced.code:
        recording.events.append(Dependency(Kind.UNKNOWN, "a program that subprocess has not started is not traced"))
    if not os.path.isabs(folder) and (current := _current_folder()):
        if states.is_in_project:
            recording.add_optional_files(referenced, absolute)
        is_used = partial(_has_relative_paths, referenced, words, dict(environment))
        if is_used():
            recording.events += current
        else:  # It may be about to write one, and a pattern may match in another folder.
            if referenced.patterns:
                recording.events += _current_folder(POSSIBLE)
            elif states.is_in_project:  # Another project may have a file that the program has looked for in vain.
                recording.events += _current_folder(INCIDENTAL)
            recording.conditions.append((is_used, current[0]))
    if referenced.has_dynamic_module or (referenced.imports_anything and not recording.has_known_modules):
        recording.events.extend(modules.snapshot_modules(CodeVersion.active()))
    return referenced


def _script_use(referenced: NamedFiles, words: Sequence[str], folder: str) -> ScriptUse | None:
    """None: the command has no code that may compute paths."""
    scripts = tuple([path for path in referenced.code if dependency_name(path).startswith("/")])
    texts = [text for word in words[1:] for text in _as_written(word)]
    inline_code = tuple([text for text in texts if _CODE.search(text)])
    may_use_any_file = bool(scripts) or referenced.has_unnamed_files
    if not (may_use_any_file or inline_code):
        return None
    arguments = [word for word in WORD.findall(" ".join(texts)) if word[0] != "-" and not word.endswith(SCRIPTS)]
    return ScriptUse(folder, scripts, inline_code, tuple(arguments), may_use_any_file)


def _record_script_use(recording: Recording, referenced: NamedFiles, use: ScriptUse) -> None:
    for script in [path for path in use.scripts if path.endswith(_WITH_JOINED_PATHS)]:
        from meshflow.dependencies.joined_paths import add_joined_paths  # Few commands need it.

        add_joined_paths(referenced, script, use.folder)
    recording.script_uses[use] = None
    if recording.is_row:
        from meshflow.dependencies.row_files import narrow_to_row  # Few commands need it.

        recording.possible_paths |= dict.fromkeys(narrow_to_row(referenced, use.arguments))


def _record_configured_paths(
    recording: Recording, referenced: NamedFiles, words: Sequence[str], environment: Any
) -> None:
    scripts = [path for path in referenced.code if commands.is_own(path)]
    named = [path for path in referenced.paths if path.endswith(SETTINGS if scripts else CONFIGURATIONS)]
    staged = [path for path in recording.step_paths.given if path.endswith((*CONFIGURATIONS, *MAKEFILES))]
    settings = [*filter(commands.is_own, dict.fromkeys([*named, *staged]))]
    if scripts or settings:
        from meshflow.dependencies.configured_paths import record_paths, record_variables  # Few commands need it.

        inline_code = [text for word in words[1:] for text in _as_written(word) if _CODE.search(text)]
        record_paths(recording, referenced, scripts, inline_code, settings)
        record_variables(recording, scripts, environment)


def _as_written(word: str) -> list[str]:
    """The text of a `ShellTask` gets its values through variables, whose names would mean nothing."""
    if not isinstance(word, ShellText):
        return [word]
    return [word.source.replace(HOLE, " "), *chain.from_iterable(word.values)]


def _has_relative_paths(referenced: NamedFiles, words: Sequence[str], environment: Any) -> bool:
    """Whether a command names something that exists, and that it would not name in another folder."""
    named = filter(dependency_name, (*referenced.paths, *referenced.code, *referenced.logs))
    relative = (path for path in named if path not in referenced.absolute)
    found = {
        # Scripts are full of what looks like a pattern, such as `sys.argv[0]`.
        *(each for each in referenced.patterns if os.path.basename(each) in " ".join(words) or any(glob.iglob(each))),
        *(path for path in relative if states.status_of(path) or _is_unseen(path)),
    }
    if not found:
        return False
    elsewhere = commands.parse_command(words, _NOWHERE, environment)
    return bool(found.difference(elsewhere.paths, elsewhere.code, elsewhere.logs, elsewhere.patterns))


def _is_unseen(path: str) -> bool:
    """Whether the project has what this path in the node's folder would mean there."""
    return bool(states.unseen_names) and os.path.relpath(path).partition("/")[0] in states.unseen_names


def _current_folder(detail: str = "") -> list[Dependency]:
    return [Dependency(Kind.CWD, folder, "", detail)] if dependency_name(folder := os.getcwd()) else []


def _note_step_lookup(recording: Recording, path: object, *, is_written: bool = False) -> None:
    if isinstance(path, str | bytes | os.PathLike):
        absolute = absolute_path(os.fsdecode(path))
        if WORKING_FOLDER in absolute and (is_written or states.status_of(absolute) is None):
            recording.add_step_lookup(absolute, is_written=is_written)


def _absolute(recording: Recording, path: object) -> str:
    """The absolute form of a path that counts; empty for all others, and for descriptors."""
    if not isinstance(path, str | bytes | os.PathLike):
        return ""
    text = os.fsdecode(path)
    absolute = absolute_path(text)
    if not dependency_name(absolute):
        if _MODEL_CACHE in absolute:
            from meshflow.dependencies.named_models import versions_at  # Few tasks need it.

            recording.events += versions_at(absolute)
        return ""
    if not text.startswith("/"):  # Each import of matplotlib looks for its file.
        is_incidental = text == "matplotlibrc" and states.status_of(absolute) is None
        recording.events += _current_folder(INCIDENTAL if is_incidental else "")
    return absolute


def _module_source(path: object, flags: int) -> str | None:
    """The file of a module that `importlib` opens. None for those of the snapshot, which count as modules."""
    if flags & _WRITE_FLAGS or not isinstance(path, str):
        return None
    with suppress(ValueError):
        path = importlib.util.source_from_cache(path)
    return path if dependency_name(path).startswith("/") else None
