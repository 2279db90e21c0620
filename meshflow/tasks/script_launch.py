"""Makes the commands of one attempt use the submitted versions of their scripts.

The working folder of a step with files simply gets the scripts. An absolute path, and any path in a step without files,
leads to the host's own disk instead. If the host has the submitted versions there, the scripts run in place, because
they may use files beside them. Otherwise the commands are redirected to a temporary copy.

Invariant: a command does not start if it is known to reach another version of a submitted script.
"""

import os
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, chdir, contextmanager, nullcontext
from functools import partial
from pathlib import Path

from meshflow.dependencies import states
from meshflow.dependencies.observer import observer
from meshflow.dependencies.scripts import NOWHERE, SUFFIXES, ScriptReader
from meshflow.errors import WorkflowError
from meshflow.models import task_notes
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.project import behind_stand_ins
from meshflow.sources.script import current_folder
from meshflow.system.shell_syntax import ShellText
from meshflow.tasks.client_links import ClientLinks
from meshflow.tasks.command_step import Command, CommandStep, Launch, arguments_of
from meshflow.volumes.keys import format_keys, is_scratch, trees_of
from meshflow.volumes.working_folder import retain_on_failure, working_folder


class UsedScripts:
    """The submitted scripts that the commands of an attempt use. Creating the object records the dependencies."""

    def __init__(self, step: CommandStep, commands: Sequence[Command]) -> None:
        scripts = self.scripts = step._submitted_scripts()
        self._step, self._commands, self._env = step, commands, step._env
        self._start = step._start_in(scripts.project, scripts.folder) or NOWHERE
        self.absolute: set[str] = set()
        """The keys of the scripts that are reached through an absolute path."""
        with observer.paused(), outside_stand_in():
            reader = ScriptReader(self._start, self._env, scripts.folder, scripts.project)
            self.keys = self.relative = reader.read(commands).intersection(scripts.keys)
            if reader.found.has_absolute_paths:
                self.relative = ScriptReader(self._start, self._env, scripts.folder).read(commands) & self.keys
                direct = ScriptReader(NOWHERE, self._env, scripts.folder, scripts.project).read(commands) & self.keys
                spelled = direct | (reader.keys_of(reader.found.of_project) & self.keys)
                indirect = self.keys - spelled - self.relative  # As modules that are found through `PYTHONPATH`.
                self.absolute = spelled | indirect
                self.relative |= indirect
            self._dependencies = {key: scripts.dependency(key) for key in sorted(self.keys)}
        is_isolated = step.has_files and not reader.found.has_absolute_paths
        observer.record_scripts(
            {f"{scripts.project}/{key}": each for key, each in self._dependencies.items()},
            are_all=is_isolated and not reader.found.imports_anything,
        )

    @contextmanager
    def on_host(self, cwd: str | os.PathLike[str]) -> Iterator[Launch]:
        """For commands that run directly on the host. Without files, they start in `cwd`.

        Raises:
            WorkflowError: the commands cannot be redirected, or have written files into the temporary copy.
        """
        staged = self.relative if self._step.has_files else ()
        places = {f"{self.scripts.project}/{key}": key for key in self.absolute}
        if not self._step.has_files:
            with observer.paused():
                cwd = os.path.abspath(cwd)
            places |= {os.path.normpath(f"{cwd}/{self.from_start(key)}"): key for key in self.relative}
        observer.record_scripts({path: self._dependencies[key] for path, key in places.items()})
        is_on_client = _stands_for_client(os.fspath(cwd))
        if outdated := sorted(places) if is_on_client else self._outdated(places):
            if not is_on_client:
                self._record_host_data({path: places[path] for path in outdated}, str(cwd))
            with self._temporary_copy(has_host_data=not is_on_client) as copy:
                with observer.paused(), outside_stand_in():
                    launch = self._redirected(copy, {places[path] for path in outdated})
                links = (
                    ClientLinks(self._step.name, self.scripts, self.keys, copy, os.fspath(cwd))
                    if is_on_client
                    else None
                )
                with nullcontext() if links is None else links.in_place():
                    yield launch._replace(scripts=staged)
            return
        yield Launch(self._commands, staged)
        if edited := self._outdated(places):
            task_notes.add(Note(Topic.OWN_PACKAGE, f"{places[edited[0]]}, which was edited while its task ran"))
            observer.add(Dependency(Kind.UNKNOWN, f"{edited[0]} was edited while the task ran"))

    def _record_host_data(self, outdated: Mapping[str, str], cwd: str) -> None:
        """The temporary copy has links to the data beside the scripts. `outdated` has their keys by their paths."""
        with observer.paused():
            for path in filter(os.path.exists, outdated):
                self.scripts.warn_of_version(outdated[path], "this host")
            is_host_copy = states.is_on_other_host and not states.is_in_project and os.path.isdir(self.scripts.project)
        if is_host_copy and not self._step.has_files:  # Another project with the same scripts would get this result.
            host = os.uname().nodename
            task_notes.add(Note(Topic.OWN_COPY, f"{self.scripts.project} on {host}"))
            observer.add(Dependency(Kind.UNKNOWN, f"it may have used the copy of the project on {host}"))
        for command in self._commands:
            observer.record_command(arguments_of(command), NOWHERE if self._step.has_files else cwd, self._env)
        for key in () if self._step.has_files else sorted(self.relative):
            observer.record_command([f"{self.scripts.project}/{key}"], self.scripts.project, self._env)

    def from_start(self, key: str) -> str:
        """The path of a script from the folder in which the commands start."""
        return os.path.relpath(f"{self.scripts.folder}/{key}", self._start)

    def copy_to(self, folder: Path) -> None:
        """Put all scripts into an empty folder."""
        with observer.paused():
            for key in self.keys:
                (folder / key).parent.mkdir(parents=True, exist_ok=True)
                self.scripts.copy(key, f"{folder}/{key}")

    def _outdated(self, places: Mapping[str, str]) -> list[str]:
        with observer.paused():
            return sorted(path for path, key in places.items() if not self.scripts.is_at(key, path))

    @contextmanager
    def _temporary_copy(self, *, has_host_data: bool) -> Iterator[str]:
        """A folder with the scripts, and possibly with links to the data that the host has beside the scripts."""
        given = {*self.keys}

        def is_needless(path: Path) -> bool:
            key = path.relative_to(copy).as_posix()
            return key in self.keys or (key in given and path.is_symlink()) or is_scratch(key, self._step._scratch)

        with observer.only_added(), working_folder() as copy, retain_on_failure(self._step.name, copy, is_needless):
            self.copy_to(copy)
            for tree in _trees(self.keys) if has_host_data else ():
                for entry in states.entries_of(f"{self.scripts.project}/{tree}"):
                    key = tree + entry.name
                    if not key.endswith((*SUFFIXES, "__pycache__")) and not (copy / key).exists():
                        (copy / key).symlink_to(entry.path)
                        given.add(key)
            with observer.resumed():
                yield str(copy)
            if any(not path.is_dir() and not is_needless(path) for path in copy.rglob("*")):
                raise WorkflowError(
                    f"task {self._step.name!r} has written files into the temporary copy of its scripts; write them "
                    "by relative paths, and declare them in outputs="
                )

    def _redirected(self, copy: str, outdated: set[str]) -> Launch:
        """The smallest change with which the commands reach no outdated script: other paths for the scripts, then
        also for the folders of the scripts, and last another folder to start in."""
        project, has_files = self.scripts.project, self._step.has_files
        files = {f"{project}/{key}": f"{copy}/{key}" for key in self.absolute}
        for key in () if has_files else self.relative:
            files |= dict.fromkeys([self.from_start(key), f"./{self.from_start(key)}"], f"{copy}/{key}")
        folders = {f"{project}/{tree}".rstrip("/"): f"{copy}/{tree}".rstrip("/") for tree in _trees(self.absolute)}
        in_copy = self._step._start_in(project, copy) or NOWHERE
        for start in [in_copy] if has_files else [self._start, in_copy]:
            for paths in (files, files | folders):
                change = partial(_replace_paths, paths)
                env = {name: new for name, text in self._env.items() if (new := change(text)) != text}
                commands = [_changed(command, change, env) for command in self._commands]
                reader = ScriptReader(start, self._env | env, self.scripts.folder, project, also=copy)
                if not (reached := reader.read(commands) & outdated):
                    return Launch(commands, folder=None if has_files or start == self._start else Path(start))
        raise WorkflowError(
            f"task {self._step.name!r} reaches {format_keys(reached, 3)} through the absolute path {project}, where "
            f"host {os.uname().nodename} does not have the submitted version; write the path relative to this folder"
        )


def _stands_for_client(folder: str) -> bool:
    """A look at a script in such a stand-in would count as a use of the project, and fail the task."""
    return folder in behind_stand_ins and behind_stand_ins[folder].is_on_client


def outside_stand_in() -> AbstractContextManager[None]:
    """Readers of commands look for `./run.sh` in the current folder."""
    return chdir("/") if behind_stand_ins and _stands_for_client(current_folder()) else nullcontext()


def _trees(keys: Collection[str]) -> set[str]:
    return {tree for key in keys for tree in ("", *trees_of(key))}


def _replace_paths(paths: Mapping[str, str], text: str) -> str:
    """Replace the paths that are whole words of the text."""
    pattern = rf"""(?<![^\s"'=:;&|(<`])(?:{"|".join(map(re.escape, paths))})(?![^\s"':;&|)<>`])"""
    return re.sub(pattern, lambda found: paths[found[0]], text)


def _changed(command: Command, change: Callable[[str], str], env: Mapping[str, str]) -> Command:
    """The command with changed texts, and with further environment variables."""
    assignments = [f"{name}={text}" for name, text in env.items()]
    prefix = ("env", *assignments) if env else ()
    if not isinstance(command, ShellText):
        return *prefix, *map(change, command)
    export = f"export {shlex.join(assignments)}; " if env else ""
    values = [[*map(change, texts)] for texts in command.values]
    words = [*prefix, *map(change, command.words)] if command.words else ()
    return ShellText.of(export + change(command), export + change(command.source), values, words)
