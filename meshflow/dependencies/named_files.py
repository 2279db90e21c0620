"""The files to which the words of a command or a script may lead. `commands.py` says which words these are."""

import glob
import os
import re
import stat
from bisect import bisect
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, lru_cache
from itertools import islice

from meshflow.dependencies import states
from meshflow.dependencies.paths import WORKING_FOLDER, dependency_name, possible_paths
from meshflow.protocol.dependencies import FILE
from meshflow.system import file_times

SCRIPTS = (
    *(".sh", ".bash", ".py", ".R", ".r", ".jl", ".m", ".pl", ".pm"),
    *(".rb", ".js", ".awk", ".mk", ".ipynb", ".gp", ".tcl"),
)

MAKEFILES = ("/Makefile", "/makefile", ".mk")

CONFIGURATIONS = (".yaml", ".yml", ".json", ".toml", ".ini", ".cfg", ".conf", ".env", ".Renviron", ".Rprofile", ".dcf")
SETTINGS = (*CONFIGURATIONS, ".txt")
"""The last of these is more often data."""

WORD = re.compile(r"""[^\s"'`;&|()<>=,:{}\\]+""")
"""A word in a text of unknown syntax."""

_MAX_TEXT_BYTES = 256 * 1024
_MAX_FOLLOWED = 100
_LISTS = (".txt", ".list", ".lst", ".fofn", ".tsv", ".csv", ".yaml", ".yml", ".json", ".toml", ".ini", ".cfg")
_SAMPLED_WORDS, _MAX_LISTED = 40, 10_000
"""A text is a list of files if one of its first words names a file."""
_ABSOLUTE = re.compile(r"/(?<![\w./]/)[\w.]|///[\w.]")


def is_file(path: str) -> bool:
    """Whether there is something at this path, and no folder."""
    return states.kind_of(states.status_of(path)) == FILE


def has_absolute_path(text: str) -> bool:
    """A quick test, which also holds for `~/name` and `file:///name`."""
    return "/" in text and bool(_ABSOLUTE.search(text))


def read_text(path: str) -> str:
    """The content of a small text file; empty for all others."""
    found = states.status_of(path)
    return "" if found is None else _text_of(path, file_times.identity(path, found))


@lru_cache(maxsize=64)
def _text_of(path: str, _identity: object) -> str:
    return _read(path)


def names_in(folder: str) -> list[str]:
    """The sorted names in a folder. Each instance of a map may name a file in the same large one."""
    if folder in states.stand_ins:  # It would count as a use of the project.
        return []
    with suppress(OSError, ValueError):
        return _listing(folder, file_times.identity(folder, states.status(folder)))
    return []


@lru_cache(maxsize=8)
def _listing(folder: str, _identity: object) -> list[str]:
    return sorted(os.listdir(folder))


def read_large_text(path: str, max_bytes: int) -> str:
    """As `read_text`, with another limit. The content is not kept."""
    return _read(path, max_bytes)


def _read(path: str, max_bytes: int = _MAX_TEXT_BYTES) -> str:
    with suppress(OSError, ValueError):
        found = states.status_of(path)
        if found is not None and stat.S_ISREG(found.st_mode) and found.st_size <= max_bytes:
            with open(path, "rb", buffering=0) as file:
                data = file.read()
            return "" if b"\0" in data else os.fsdecode(data)
    return ""


@dataclass(slots=True)
class NamedFiles:
    """What a command names, as absolute paths."""

    folders: dict[str, None]
    """All folders from which a relative path may start."""
    paths: dict[str, None] = field(default_factory=dict)
    """Files and folders that it may read or write. They need not exist."""
    absolute: dict[str, None] = field(default_factory=dict)
    """Those of `paths` that it spells out, so that their absence counts too."""
    patterns: dict[str, None] = field(default_factory=dict)
    computed: dict[str, None] = field(default_factory=dict)
    """Those of the `patterns` whose stars stand for values, so that it may use only some of their files."""
    outputs: dict[str, None] = field(default_factory=dict)
    """Paths of which the command shows that it writes them."""
    logs: dict[str, None] = field(default_factory=dict)
    """Files to which it appends."""
    removed: dict[str, None] = field(default_factory=dict)
    """Patterns for what it removes."""
    code: dict[str, None] = field(default_factory=dict)
    """Programs, scripts and their modules."""
    programs: dict[str, None] = field(default_factory=dict)
    """Those that the command or a script of the user starts."""
    shadows: dict[str, None] = field(default_factory=dict)
    """The free places in `PATH` where a new program would be found before one that it starts."""
    packages: dict[tuple[str, str], None] = field(default_factory=dict)
    """Each Python with a package that it imports."""
    outside_imports: dict[tuple[str, str], None] = field(default_factory=dict)
    """Each Python with a module that it finds neither beside its scripts nor through `PYTHONPATH`."""
    replaces_module_path: bool = False
    """Whether a Python may not get the `PYTHONPATH` with which the command starts."""
    has_unknown_python: bool = False
    """Whether it enters an environment that was not found, so that `outside_imports` may name the wrong Python."""
    imports_anything: bool = False
    """Whether it starts a Python of which nobody can tell which modules it imports."""
    has_dynamic_module: bool = False
    """Whether the cause is a module that it imports from the snapshot, which the reader of scripts does not see."""
    has_unnamed_files: bool = False
    """Whether a program may read or write files in its working directory that the command does not name."""

    def resolve(self, word: str) -> list[str]:
        """The paths for which a word may stand. Mere dots and slashes are rather signs than folders."""
        return self.folders_of(word) if word.strip("./") else []

    def folders_of(self, word: str) -> list[str]:
        """The same for a word that is known to be a path."""
        if word[:1] == "~":
            word = os.path.expanduser(word)
        if not word or "\0" in word or len(word) >= 4096:
            return []
        if word[0] == "/":
            return possible_paths(word) if "/.." in word else [os.path.normpath(word)]
        paths: list[str] = []
        for folder in self.folders:
            path = f"{folder.rstrip('/')}/{word}"
            paths += possible_paths(path) if "/.." in path else [os.path.normpath(path)]
        return paths

    def files(self, word: str) -> list[str]:
        """Those of them that are files."""
        return [path for path in self.resolve(word) if is_file(path)]

    def note(self, kind: dict[str, None], words: Iterable[str]) -> None:
        """Add the paths of these words to one of its fields."""
        for word in words:
            kind.update(dict.fromkeys(self.resolve(word)))

    def note_pattern(self, pattern: str, *, is_computed: bool = False) -> None:
        """Add a pattern. The folders in which it is searched are none."""
        if pattern[0] in "/~":
            paths = self.resolve(pattern)
            for folder in map(os.path.dirname, paths):
                if not glob.has_magic(folder) and not states.access(folder, os.F_OK):  # It leaves no listing.
                    self.paths[folder] = None
                    self.absolute[folder] = None
        else:
            starts = [glob.escape(folder.rstrip("/")) for folder in self.folders]
            paths = [path for start in starts for path in possible_paths(f"{start}/{pattern}")]
        for path in paths:
            if not is_computed:
                self.computed.pop(path, None)
            elif path not in self.patterns:
                self.computed[path] = None
            self.patterns[path] = None

    def note_removed(self, pattern: str) -> None:
        """Add a pattern for what it removes."""
        for folder in self.folders:
            self.removed[os.path.normpath(os.path.join(glob.escape(folder), os.path.expanduser(pattern)))] = None

    def add_related(self) -> None:
        """Add the files in lists, and those whose names only add suffixes to a path, as those of indexes do."""
        for path in [path for path in self.paths if path.endswith(_LISTS) and WORKING_FOLDER in path]:
            text = _read(path)  # No other step has this path, so it is not kept.
            if has_absolute_path(text):
                self._add_listed([word for word in WORD.findall(text) if word[0] == "/"])
        followed = [*islice(filter(dependency_name, self.paths), _MAX_FOLLOWED)]
        if not followed:
            return
        names = cache(names_in)
        for path in followed:
            folder, start = os.path.dirname(path), f"{os.path.basename(path)}."
            for name in islice(names(folder), bisect(names(folder), start), None):
                if not name.startswith(start):
                    break
                if not name.endswith(SCRIPTS):
                    self.paths[f"{folder}/{name}"] = None
            if path.endswith(_LISTS) and (text := read_text(path)):
                self.folders[folder] = None
                self._add_listed(WORD.findall(text))

    def _add_listed(self, words: Sequence[str]) -> None:
        if len(words) <= _MAX_LISTED and any(map(self.files, words[:_SAMPLED_WORDS])):
            self.note(self.paths, words)
            self.note(self.absolute, [word for word in words if word[0] == "/"])
