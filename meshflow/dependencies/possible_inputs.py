"""The folders from which the scripts of a cached command may read, although no known path leads into them.

A computed path still begins with a name that the script or its settings spell out. Such a word may also mean something
else, so the files count as a version of the result (`versions.py`): a change gives a note, and repeats nothing.

Invariant: a folder that has changed during the attempt holds outputs, and only its unchanged parts are recorded.
"""

import os
import re
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice
from pathlib import PurePath

from meshflow.dependencies import states
from meshflow.dependencies.joined_paths import LEVELS
from meshflow.dependencies.named_files import SCRIPTS, WORD, NamedFiles, names_in, read_text
from meshflow.dependencies.paths import dependency_name
from meshflow.dependencies.recording import Recording, ScriptUse
from meshflow.hashes import blake2b
from meshflow.protocol.dependencies import DIGITS, POSSIBLE_INPUTS, Dependency, Kind

_ALL = ""
"""In place of a suffix: all files below the folder."""

_MAX_ENTRIES = 20_000
_MAX_WORDS = 5000
_MAX_DEPTH = 3
_SHARED_S = 2.0
_HASHED_BYTES = 16 * 1024 * 1024
"""After so much, files are known by their size and time."""
_ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")

_QUOTED = re.compile(r""""([^"\n]+)"|'([^'\n]+)'""")
_JOIN = re.compile(r"""(["'][\w/ -]+)["']\)?\s*[/,]\s*f?["']""")
"""The gap between the first two parts of a path, as in `"data" / "x.csv"`."""
_SUFFIX = re.compile(r"\.\]?([A-Za-z]\w*)\$?$")
"""The end of a name, also in a regular expression."""
_LISTING = re.compile(r"""\b(?:walk|listdir|scandir|iterdir|rglob|list[.](?:files|dirs)|readdir)\(|["']\*\*?/""")
_START_FOLDER = re.compile(r"""["']\./?["']|\b(?:cwd|getcwd|getwd|pwd|Path|listdir|files|dirs)\(\)|["']\*\*?/""")


@dataclass(slots=True)
class _Words:
    """What the texts of a command say about the paths that it may compute."""

    names: set[str] = field(default_factory=set)
    suffixes: set[str] = field(default_factory=set)
    absolute: set[str] = field(default_factory=set)

    def add(self, texts: Iterable[str], known: NamedFiles) -> None:
        """A text that names an existing file is a dependency already."""
        for text in islice(dict.fromkeys(texts), _MAX_WORDS):
            if known.files(text):
                continue
            self.names.update(text.split("/"))
            if suffix := _SUFFIX.search(text):
                self.suffixes.add(f".{suffix[1]}")
            if text.startswith(("/", "~/")) and text.strip("/").count("/"):
                self.absolute.update(known.resolve(text))


class _Search:
    """Finds the possible inputs of one command that has ended."""

    def __init__(self, use: ScriptUse, recording: Recording, run: str) -> None:
        self._use = use
        self._recording = recording
        self._states = _shared_states(run, use.scripts, time.monotonic() // _SHARED_S)
        self._starts = _start_folders(use)
        self._code = [*map(read_text, use.scripts), *use.inline_code]
        self._words = _Words()
        known = NamedFiles(dict.fromkeys(self._starts))
        for text in self._code:
            self._words.add(_strings_in(text), known)
        for path in use.settings:
            self._words.add(WORD.findall(read_text(path)), known)

    def versions(self) -> Iterator[Dependency]:
        searches_start = any(_LISTING.search(text) and _START_FOLDER.search(text) for text in self._code)
        for folder in self._starts:
            yield from self._parts_of(folder, is_searched=searches_start and folder == self._use.folder)
        for folder in filter(_is_data_folder, sorted(self._words.absolute)):
            yield from self._unchanged(folder, _ALL) or self._parts_of(folder)

    def _parts_of(self, folder: str, depth: int = 0, *, is_searched: bool = False) -> Iterator[Dependency]:
        for suffix in sorted(self._words.suffixes):
            yield from self._unchanged(folder, suffix)
        for name in names_in(folder) if depth < _MAX_DEPTH else ():
            path = f"{folder}/{name}"
            if (is_searched or name in self._words.names) and _is_data_folder(path):
                yield from self._unchanged(path, _ALL) or self._parts_of(path, depth + 1)

    def _unchanged(self, folder: str, suffix: str) -> list[Dependency]:
        if (folder, suffix) not in self._states:
            files = _files_in(folder, suffix)
            is_input = (files or suffix == _ALL) and all(map(self._recording.is_older, files))
            self._states[folder, suffix] = _digest_of(files) if is_input else ""
        state = self._states[folder, suffix]
        return [Dependency(Kind.PACKAGE, folder, state, POSSIBLE_INPUTS + suffix)] if state else []


@lru_cache(maxsize=16)
def _shared_states(_run: str, _scripts: tuple[str, ...], _period: float) -> dict[tuple[str, str], str]:
    """Rows and calls that end together share each look at a folder. The state of a changed folder is empty."""
    return {}


def versions_of(recording: Recording, run: str) -> list[Dependency]:
    """Those for an attempt whose commands have ended."""
    return [each for use in recording.script_uses for each in _Search(use, recording, run).versions()]


def state_of(folder: str, detail: str) -> str:
    """The present state of a version that `versions_of` has recorded; empty: this host lacks the folder."""
    if states.status_of(folder) is None:
        return ""
    return _digest_of(_files_in(folder, detail.removeprefix(POSSIBLE_INPUTS)))


def change_of(old: Dependency) -> str:
    """For people."""
    suffix = old.detail.removeprefix(POSSIBLE_INPUTS)
    files = f"{suffix} files" if suffix else "files"
    return f"other {files} in {old.name} (which their scripts may read: to be sure, use inputs= or trace=True)"


def _start_folders(use: ScriptUse) -> list[str]:
    """The working directory, and the folders at which a script may start from its own path."""
    folders = [use.folder]
    for script in use.scripts:
        parents = [*map(str, islice(PurePath(script).parents, LEVELS + 1))]
        is_inside = script.startswith(f"{use.folder}/")
        folders += [each for each in parents if each.startswith(f"{use.folder}/")] if is_inside else parents[:LEVELS]
    return [*filter(dependency_name, dict.fromkeys(folders))] or [use.folder]


def _strings_in(code: str) -> list[str]:
    join_count = 1
    while join_count:
        code, join_count = _JOIN.subn(r"\1/", code)
    return [double or single for double, single in _QUOTED.findall(code)]


def _is_data_folder(path: str) -> bool:
    name = os.path.basename(path)
    if name.startswith((".", "__")) or not dependency_name(path) or not states.access(f"{path}/", os.F_OK):
        return False
    return not any(states.status_of(f"{path}/{mark}") for mark in _ENVIRONMENT_MARKS)


def _files_in(folder: str, suffix: str) -> list[str]:
    """Scripts are left out, because the ones that a command uses are dependencies."""
    if suffix == _ALL:
        entries = states.walk(folder)
    else:
        entries = (each for each in states.entries_of(folder) if each.name.endswith(suffix))
    data = (each for each in islice(entries, _MAX_ENTRIES) if not each.name.endswith(SCRIPTS))
    return [each.path for each in data if not each.name.startswith(".") and not each.is_dir()]


def _digest_of(files: Iterable[str]) -> str:
    digest = blake2b(digest_size=DIGITS // 2)
    budget_bytes = _HASHED_BYTES
    for path in files:
        found = states.status_of(path)
        state = states.file_state(path, min(states.SMALL_BYTES, budget_bytes))
        digest.update(os.fsencode(f"{path}\0{state}\0"))
        budget_bytes -= 0 if found is None else found.st_size
    return digest.hexdigest()
