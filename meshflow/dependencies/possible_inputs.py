"""The folders that the scripts of a cached task may use, although no known path leads into them.

A computed path still begins with a name that the script or its settings spell out. Such a word may also mean something
else, so the files count as a version of the result (`versions.py`): a change gives a note, and repeats nothing.

Invariant: files that have changed during the attempt are taken for its outputs. Of those that seem to belong to a
concurrent row, only the existence is a dependency.
"""

import os
import re
from collections.abc import Hashable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from pathlib import PurePath

from meshflow.dependencies import states, whole_folder
from meshflow.dependencies.joined_paths import LEVELS
from meshflow.dependencies.named_files import MAKEFILES, SCRIPTS, SETTINGS, names_in
from meshflow.dependencies.path_words import COMPILED, MAX_SETTINGS, is_small, whole_word_pattern, words_of
from meshflow.dependencies.paths import dependency_name
from meshflow.dependencies.recording import Recording, ScriptUse
from meshflow.dependencies.shared_looks import shared
from meshflow.hashes import blake2b
from meshflow.protocol.dependencies import (
    ABSENT,
    DIGITS,
    FILE,
    FOLDER,
    POSSIBLE_INPUTS,
    POSSIBLE_OUTPUT,
    Dependency,
    Kind,
)

_ALL = ""
"""In place of the ending of names: all files below the folder."""
_SUBFOLDERS = "/"
"""The same, followed by a prefix: the names of the subfolders that begin with it."""

_MAX_ENTRIES = 20_000
_MAX_NAMED_FILES = 100
_MAX_MISSING = 10
_MAX_DEPTH = 3
_FEW_NAMES = 200
"""In a larger folder, a row looks only at the names with one of its arguments."""
_MANY_NAMES = 1000
"""Rows that end together list a larger folder once. The others try the forms of the names that the first has found."""
_HASHED_BYTES = 16 * 1024 * 1024
"""After so much, files are known by their size and time."""
_HASHED_OUTPUTS = 100
_SHEETS = (".csv", ".tsv")
_FURTHER_CODE = (*MAKEFILES, ".sql", *COMPILED)
_NO_RESULT = re.compile(r"[/.](?:logs?|tmp|err)(?:/|$)")


class _Search:
    """For one command or function that has ended."""

    def __init__(self, use: ScriptUse, recording: Recording, run: str) -> None:
        known = recording.known_files
        code = [path for path in known if path.endswith(_FURTHER_CODE) and path not in use.scripts]
        use = use._replace(scripts=(*use.scripts, *code[:MAX_SETTINGS]))
        self._use = use
        self._known = {*known}
        self._row_words = {os.path.basename(word).partition(".")[0] for word in use.arguments} - {""}
        self._recording = recording
        self._sharers = run, use.scripts or use.inline_code
        self._may_have_peers = recording.is_row or use.is_function
        """Whether many attempts may have this code. Nobody tells the calls of a map from others."""
        self._listed: set[str] = set()
        """The folders of which it has taken the look that its peers share."""
        observed = self._of_row(recording.referenced_files) if use.is_function else ()
        self._observed_folders = {*map(os.path.dirname, observed)}
        """Those with a file of its row whose path the observer has seen. A new sample there must give no note."""
        self._starts = _start_folders(use)
        self._words = words_of(use, self._small_files(SETTINGS), self._small_files(_SHEETS), self._starts)

    def _small_files(self, suffixes: tuple[str, ...]) -> list[str]:
        paths = sorted(path for path in self._known if path.endswith(suffixes))
        return [*islice(filter(is_small, dict.fromkeys([*self._of_row(paths), *paths])), MAX_SETTINGS)]

    def dependencies(self) -> Iterator[Dependency]:
        if self._use.may_use_any_file:
            yield from whole_folder.versions_of(_top_folder(self._use.folder, self._starts), self._sharers)
        for folder in self._starts:
            yield from self._parts_of(folder, is_searched=self._words.searches_start and folder == self._use.folder)
        for folder in filter(_is_data_folder, sorted(self._words.absolute)):
            yield from self._whole(folder, 0)
        for path in islice(filter(_is_missing, sorted(self._words.absolute)), _MAX_MISSING):
            yield from _versions_of_path(path, self._sharers)
        unknown = sorted(self._words.files - self._known)
        for path in islice(filter(_is_data_file, unknown), _MAX_NAMED_FILES):
            yield from self._files(*os.path.split(path))

    def _parts_of(self, folder: str, depth: int = 0, *, is_searched: bool = False) -> Iterator[Dependency]:
        for suffix in sorted(self._words.suffixes):
            yield from self._files(folder, suffix)
        names = self._names_for_parts(folder) if depth < _MAX_DEPTH else []
        prefixes = tuple(self._words.prefixes)
        computed = [name for name in names if name.startswith(prefixes) or name in self._words.in_sheets]
        named = [name for name in names if is_searched or name in self._words.names]
        of_row = self._of_row(computed)
        for name in dict.fromkeys([*named, *(of_row or computed)]):
            if _is_data_folder(f"{folder}/{name}"):
                yield from self._whole(f"{folder}/{name}", depth + 1)
        used = [] if of_row else [each for each in prefixes if any(name.startswith(each) for name in computed)]
        for prefix in [""] if is_searched else sorted(used):
            ending = _SUBFOLDERS + prefix
            if subfolders := _files_in(folder, ending):
                yield Dependency(Kind.PACKAGE, folder, _digest_of(subfolders), POSSIBLE_INPUTS + ending)

    def _names_for_parts(self, folder: str) -> list[str]:
        subfolders = shared((_subfolders_if_large, self._sharers, folder), partial(_subfolders_if_large, folder))
        return names_in(folder) if subfolders is None else subfolders

    def _whole(self, folder: str, depth: int) -> Iterator[Dependency]:
        yield from self._files(folder, _ALL)
        if folder in self._observed_folders or not self._state(folder, _ALL):
            yield from self._parts_of(folder, depth)

    def _files(self, folder: str, ending: str) -> Iterator[Dependency]:
        if state := self._state(folder, ending):
            if folder not in self._observed_folders:
                yield Dependency(Kind.PACKAGE, folder, state, POSSIBLE_INPUTS + ending)
            if self._use.is_function and self._recording.is_row:
                names = [name for name in self._of_row(self._own_names(folder)) if name.endswith(ending)]
                yield from self._inputs([*filter(self._recording.is_older, [f"{folder}/{name}" for name in names])])
        else:
            yield from self._outputs(folder, ending)

    def _outputs(self, folder: str, ending: str) -> Iterator[Dependency]:
        paths = filter(_is_data_file, islice(self._possible_outputs(folder, ending), _MAX_ENTRIES))
        results = [path for path in paths if not _NO_RESULT.search(path.removeprefix(os.path.dirname(folder)))]
        changed = [path for path in results if not self._recording.is_older(path)]
        if self._use.is_function:
            yield from self._inputs(sorted({*results} - {*changed}))
        of_row = {*self._of_row(changed)}
        row_suffixes = {os.path.splitext(path)[1] for path in of_row}
        for number, path in enumerate(changed):
            if path in of_row or os.path.splitext(path)[1] not in row_suffixes:
                max_bytes = states.SMALL_BYTES if number < _HASHED_OUTPUTS else -1
                yield Dependency(Kind.READ, path, states.lasting_state(path, max_bytes), POSSIBLE_OUTPUT)
            else:
                yield Dependency(Kind.EXISTS, path, FILE)

    def _inputs(self, older: list[str]) -> Iterator[Dependency]:
        """Those of these files that a function has probably read. A folder with outputs has no version."""
        paths = [path for path in older if os.path.splitext(path)[1] in self._words.suffixes and _is_data_file(path)]
        of_row = self._of_row(paths)
        for path in islice(of_row if of_row or self._recording.is_row else paths, _MAX_NAMED_FILES):
            yield Dependency(Kind.READ, path, states.lasting_state(path, states.SMALL_BYTES))

    def _of_row(self, paths: Sequence[str]) -> list[str]:
        """Those that have one of the arguments as a whole word."""
        if not self._row_words:
            return []
        pattern = whole_word_pattern(self._row_words)
        candidates = filter(pattern.search, paths)
        return [path for path in candidates if pattern.search(os.path.splitext(path.removeprefix(self._use.folder))[0])]

    def _state(self, folder: str, ending: str) -> str:
        """Empty: there are no such files, or the attempt may have written some."""
        return shared((_Search._state, self._sharers, folder, ending), partial(self._present_state, folder, ending))

    def _present_state(self, folder: str, ending: str) -> str:
        files = _files_in(folder, ending)
        is_input = files and all(map(self._recording.is_older, files))
        return _digest_of(files) if is_input else ""

    def _possible_outputs(self, folder: str, ending: str) -> Iterator[str]:
        names = [name for name in self._own_names(folder) if name.endswith(ending) and not name.startswith(".")]
        if len(names) > _FEW_NAMES:
            names = self._of_row(names) or names
        for name in names:
            yield f"{folder}/{name}"
            if ending == _ALL and _is_data_folder(f"{folder}/{name}"):
                yield from self._paths_below(f"{folder}/{name}")

    def _paths_below(self, folder: str) -> Iterator[str]:
        if self._may_have_peers and states.link_state(folder) == ABSENT:
            return self._possible_outputs(folder, _ALL)
        return (each.path for each in states.walk(folder))

    def _own_names(self, folder: str) -> list[str]:
        if not self._may_have_peers:
            return names_in(folder)
        forms = shared((_Search._forms_in, self._sharers, folder), partial(self._forms_in, folder))
        if forms is None or folder in self._listed:
            return names_in(folder)
        return sorted({before + word + after for before, after in forms for word in self._row_words})

    def _forms_in(self, folder: str) -> set[tuple[str, str]] | None:
        """What the names of this row have before and after its argument; None: the folder has few names."""
        self._listed.add(folder)
        names = names_in(folder)
        if len(names) <= _MANY_NAMES:
            return None
        parts = (name.partition(word) for name in self._of_row(names) for word in self._row_words)
        return {(before, after) for before, word, after in parts if word}


def _subfolders_if_large(folder: str) -> list[str] | None:
    if len(names_in(folder)) <= _MANY_NAMES:
        return None
    return [each.name for each in states.entries_of(folder) if states.is_folder(each)]


def dependencies_of(uses: Iterable[ScriptUse], recording: Recording, run: str) -> list[Dependency]:
    """The versions and outputs for an attempt whose code has ended."""
    return [each for use in uses for each in _Search(use, recording, run).dependencies()]


def versions_of(paths: Iterable[str], run: str) -> list[Dependency]:
    """Those for `Recording.possible_paths`. A retry needs them too, so the attempt need not be cached."""
    return [each for path in paths for each in _versions_of_path(path, run)]


def _versions_of_path(path: str, sharers: Hashable) -> list[Dependency]:
    return shared((_versions_of_path, sharers, path), partial(_present_versions, path, sharers))


def _present_versions(path: str, sharers: Hashable) -> list[Dependency]:
    if _is_data_file(path):
        return [_version(*os.path.split(path))]
    if _is_missing(path):
        return [_version(*os.path.split(path)), _version(path, _ALL)]
    if not may_be_input_folder(path):
        return []
    entries = [*islice(states.walk(path), _MAX_ENTRIES)]
    if len(entries) == _MAX_ENTRIES or any(each.is_symlink() and states.is_folder(each) for each in entries):
        return whole_folder.versions_of(path, sharers)  # The digest would leave out some files.
    files = [each.path for each in entries if not states.is_folder(each) and _has_data_name(each.path)]
    return [Dependency(Kind.PACKAGE, path, _digest_of(files), POSSIBLE_INPUTS + _ALL)]


def may_be_input_folder(path: str) -> bool:
    """Whether `versions_of` has a version for it."""
    return _is_data_folder(path) and not _NO_RESULT.search(f"/{os.path.basename(path)}")


def _version(folder: str, ending: str) -> Dependency:
    return Dependency(Kind.PACKAGE, folder, _digest_of(_files_in(folder, ending)), POSSIBLE_INPUTS + ending)


def _is_missing(path: str) -> bool:
    """Whether it may become a file or a folder with data."""
    if not dependency_name(path).startswith("/") or _NO_RESULT.search(f"/{os.path.basename(path)}"):
        return False
    return states.status_of(path) is None


def state_of(folder: str, detail: str) -> str:
    """The present state of a version that `dependencies_of` has recorded; empty: this host cannot tell."""
    if states.status_of(os.path.dirname(folder)) is None:
        return ""
    return _digest_of(_files_in(folder, detail.removeprefix(POSSIBLE_INPUTS)))


def change_of(old: Dependency) -> str:
    """For people."""
    ending = old.detail.removeprefix(POSSIBLE_INPUTS)
    if ending.startswith(_SUBFOLDERS):
        return f"other folders {old.name}{ending}* (a possible input)"
    names = f"*{ending}" if ending.startswith(".") else ending
    return f"an earlier state of {old.name}/{names} (a possible input)"


def _start_folders(use: ScriptUse) -> list[str]:
    """The working directory, and the folders at which a script may start from its own path."""
    folders = [use.folder]
    for script in use.scripts:
        parents = [*map(str, islice(PurePath(script).parents, LEVELS + 1))]
        is_inside = script.startswith(f"{use.folder}/")
        folders += [each for each in parents if each.startswith(f"{use.folder}/")] if is_inside else parents[:LEVELS]
    return [*filter(dependency_name, dict.fromkeys(folders))]


def _top_folder(folder: str, starts: Iterable[str]) -> str:
    """A script may start in a subfolder of its project. The folders above `~/bin` are no project."""
    home = PurePath(os.path.expanduser("~"))
    above = [each for each in starts if folder.startswith(f"{each}/") and not home.is_relative_to(each)]
    return min([folder, *above], key=len)


def _is_data_folder(path: str) -> bool:
    if os.path.basename(path).startswith((".", "__")) or not dependency_name(path).startswith("/"):
        return False
    is_folder = states.kind_of(states.status_of(path)) == FOLDER
    return is_folder and not states.is_environment(path)


def _is_data_file(path: str) -> bool:
    found = states.status_of(path) if _has_data_name(path) and dependency_name(path).startswith("/") else None
    return states.kind_of(found) == FILE


def _has_data_name(path: str) -> bool:
    """Scripts are left out, because the ones that a command uses are dependencies."""
    return not path.endswith(SCRIPTS) and not os.path.basename(path).startswith(".")


def _files_in(folder: str, ending: str) -> list[str]:
    if ending == _ALL:
        paths = (each.path for each in states.walk(folder) if not states.is_folder(each))
    elif ending.startswith(_SUBFOLDERS):
        names = (name for name in names_in(folder) if name.startswith(ending.removeprefix(_SUBFOLDERS)))
        paths = (f"{folder}/{name}" for name in names if _is_data_folder(f"{folder}/{name}"))
    else:
        paths = (f"{folder}/{name}" for name in names_in(folder) if name.endswith(ending))
    return [*filter(_has_data_name, islice(paths, _MAX_ENTRIES))]


def _digest_of(files: Iterable[str]) -> str:
    digest = blake2b(digest_size=DIGITS // 2)
    budget_bytes = _HASHED_BYTES
    for path in files:
        found = states.status_of(path)
        state = states.file_state(path, min(states.SMALL_BYTES, budget_bytes))
        digest.update(os.fsencode(f"{path}\0{state}\0"))
        budget_bytes -= 0 if found is None else found.st_size
    return digest.hexdigest()
