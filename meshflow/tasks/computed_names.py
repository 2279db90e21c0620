"""At a submission: the files of the project that a step may look for under names that it computes.

Code that tests for files or lists them goes on without a word if one is missing, and the kernel reports no failed
lookups of a program. So the project is searched for the paths that the texts in the code can *spell*, in any language.
One part of a path may be unknown, because a row fills it in: `"config"` and `".yml"` spell `config/*.yml`. Names may
also come from data. Then the run can only say that the project has further files.
"""

import os
import posixpath
import re
import shutil
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property
from heapq import nlargest
from itertools import filterfalse, islice
from typing import NamedTuple

from meshflow.dependencies.mentions import EVERYTHING, FRAGMENT, Mentions, is_plain_program
from meshflow.dependencies.scripts import SUFFIXES
from meshflow.dependencies.states import status_of
from meshflow.sources.snapshot_builder import is_environment
from meshflow.volumes.keys import ALL, covering, is_outside, is_tree
from meshflow.volumes.patterns import Pattern, escape

_MAX_DEPTH = 4
_MAX_ENTRIES = 5000
_SAMPLED_FOLDERS = 20
"""So many folders with unknown names stand for all rows."""
_MAX_FOUND = 20
"""Of each kind, for one step."""
_MAX_FOLDERS = 200
_SAMPLED_FILES = 5
_MAX_COMPARED = 200
_MAX_COMPARED_FOLDERS = 2000
_MAX_PROGRAM_BYTES = 32 * 1024 * 1024
_UNKNOWN = "*"

_is_distinct_name = re.compile(r".+[.].{2,}|(?!VERSION|NOTES|INSTALL|AUTHORS|COPYING)[A-Z].{4,}").fullmatch
"""Any program has words such as `data`."""
_is_about_project = re.compile(
    r"(?i)readme|licen[cs]e|changelog|citation|makefile|requirements|.*\.(?:rproj|lock|toml)$"
).match


class Spelled(NamedTuple):
    """What the code of a step can spell."""

    names: list[str]
    templates: list[str]
    """Texts for `Pattern`, with one star."""


class _Listing(NamedTuple):
    """What no step declares in one folder, without scripts and environments."""

    files: list[str]
    folders: list[str]
    words: frozenset[str]


class _Declared:
    """Tells whether any of these texts for `Pattern` includes a file."""

    def __init__(self, texts: Iterable[str]) -> None:
        patterns = [*map(Pattern, {*texts} - {ALL})]
        self._names = {each.literals[0] for each in patterns if not each.wildcards}
        self._patterns = [each for each in patterns if each.wildcards]

    def includes(self, key: str) -> bool:
        return not self._names.isdisjoint(covering(key)) or any(each.covers(key) for each in self._patterns)


class ComputedNames:
    """For the steps of one workflow in the folder `top`. `inputs` and `outputs` are those of all steps."""

    def __init__(self, top: str, inputs: Collection[str], outputs: Collection[str]) -> None:
        self._top = top
        self._outputs = _Declared(outputs)
        self._declared = _Declared([*inputs, *outputs])
        self.names_in = cache(self._list)
        self._undeclared_in = cache(self._list_undeclared)
        self._spelled_in = cache(self._spell_names)
        self._named_by = cache(self._search_program)
        self._unclaimed = cache(lambda text: self._matches(text, self._declared))

    def spelled(self, mentions: Mentions, declared: Collection[str]) -> Spelled:
        """For a step with this code and these files."""
        if not mentions.tolerates_missing_files:
            return Spelled([], [])
        stems = [posixpath.basename(text).partition(".")[0] for text in declared]
        words = mentions.fragments.union(*map(FRAGMENT.findall, declared)).difference(*map(FRAGMENT.findall, stems))
        files = {key: text for key, text in self._walk("", "", frozenset(words)) if not is_tree(key)}
        names = [key for key, text in files.items() if text == escape(key) and key not in mentions.written]
        templates = dict.fromkeys(text for key, text in files.items() if text != escape(key))
        return Spelled(names[:_MAX_FOUND], [*templates][:_MAX_FOUND])

    def maybe_missed(self, mentions: Mentions, supplied: Collection[str], inputs: Collection[str]) -> list[str]:
        """For code that may use any file of the project: some that fit none of the `supplied` texts for `Pattern`.
        One that fits its `inputs` too says nothing about their mates."""
        if not mentions.has_optional_file and not mentions.searches_top:
            return []
        understood = _Declared(text for text in supplied if not any(map(Pattern(text).covers, inputs)))
        return [*islice(filterfalse(understood.includes, self._data_files), _MAX_FOUND)]

    def named_by_programs(self, mentions: Mentions, supplied: Collection[str]) -> list[str]:
        """Those of the newest files whose names are in a compiled program that the step starts."""
        programs = sorted({call[0] for call in mentions.calls if not is_plain_program(call[0])})
        keys = dict.fromkeys(key for program in programs for key in self._named_by(program))
        return [*filterfalse(_Declared(supplied).includes, keys)] if keys else []

    def _search_program(self, word: str) -> list[str]:
        """Fortran stores texts without separators, so the names cannot be extracted."""
        path = os.path.join(self._top, word) if "/" in word else shutil.which(word)
        if word.startswith("../") and not os.path.exists(f"{self._top}/{word}"):  # It starts in a subfolder.
            path = os.path.join(self._top, word.rpartition("../")[2])
        if path is None or not os.path.isfile(path) or os.path.getsize(path) > _MAX_PROGRAM_BYTES:
            return []
        with suppress(OSError), open(path, "rb") as file:
            content = file.read()
            keys = self._newest_files if b"\0" in content else ()
            return [
                key for key in keys if os.fsencode(posixpath.basename(key)) in content and path != f"{self._top}/{key}"
            ]
        return []

    @cached_property
    def _newest_files(self) -> list[str]:
        keys = [key for key in self._data_files if _is_distinct_name(posixpath.basename(key))]
        return sorted(nlargest(_MAX_FOUND, keys, key=self._changed_ns))

    def left_out_of_listings(self, mentions: Mentions, inputs: Collection[str], alone: Collection[str]) -> list[str]:
        """The files that a step would list beside its inputs. Only the step has the patterns that are `alone`. Others
        belong to shared code, which finds the input of each step in this way."""
        texts = {text for text in mentions.patterns - {EVERYTHING} if any(map(Pattern(text).covers, inputs))}
        found = [key for text in sorted(texts.intersection(alone)) for key in self._matches(text, _Declared(inputs))]
        texts = texts.difference(alone)
        if mentions.lists_computed_folder:
            folders = {posixpath.dirname(text) for text in inputs if not is_tree(text) and not is_outside(text)}
            texts.update(f"{folder}/*" for folder in folders if folder and not Pattern(folder).wildcards)
        return [*found, *self.unclaimed(texts)][:_MAX_FOUND]

    def unclaimed(self, texts: Iterable[str]) -> list[str]:
        """Some files that fit these texts for `Pattern`, and that no step declares."""
        return [key for text in sorted(texts) for key in self._unclaimed(text)][:_MAX_FOUND]

    def beside_project(self, mentions: Mentions, declared: Collection[str]) -> list[str]:
        """What the code names above the project, where a step has only its declared files."""
        texts = (mentions.names | mentions.patterns) - mentions.written
        paths = {Pattern(text).top if _UNKNOWN in text else text for text in texts if text.startswith("../")}
        paths = {path for path in paths if path.strip("./") and not any(text.startswith(path) for text in declared)}
        return sorted(path for path in paths if os.path.exists(f"{self._top}/{path}"))[:_MAX_FOUND]

    def _matches(self, text: str, declared: _Declared) -> list[str]:
        keys = Pattern(f"{text}*" if is_tree(text) else text).search(self)
        others = (key for key in keys if not declared.includes(key) and not self._outputs.includes(key))
        return [*islice((key for key in others if not key.endswith(SUFFIXES)), _MAX_FOUND)]

    def _list(self, folder: str) -> list[str]:
        path = f"{self._top}/{folder}"
        with suppress(OSError), os.scandir(path) as entries:
            visible = [each for each in islice(entries, _MAX_ENTRIES) if not each.name.startswith((".", "__"))]
            return sorted(each.name + "/" * _is_folder(each) for each in visible)
        return []

    def _list_undeclared(self, folder: str) -> _Listing:
        names = [name for name in self.names_in(folder) if not self._declared.includes(folder + name)]
        files = [name for name in names if not is_tree(name) and not name.endswith(SUFFIXES)]
        folders = [*filter(is_tree, names)] if folder.count("/") < _MAX_DEPTH else []
        folders = [name for name in folders if not is_environment(f"{self._top}/{folder}{name}")]
        return _Listing(files, folders, frozenset(FRAGMENT.findall(" ".join(names))))

    @cached_property
    def _data_files(self) -> list[str]:
        """The newest of each folder that no step declares, the upper folders first."""
        found: list[str] = []
        worklist = [""]
        for folder in islice(worklist, _MAX_FOLDERS):
            listing = self._undeclared_in(folder)
            keys = [folder + name for name in islice(filterfalse(_is_about_project, listing.files), _MAX_COMPARED)]
            found += sorted(nlargest(_SAMPLED_FILES, keys, key=self._changed_ns))
            trees = [folder + name for name in listing.folders[:_MAX_COMPARED_FOLDERS]]
            is_few = len(trees) <= _SAMPLED_FOLDERS
            worklist += trees if is_few else sorted(nlargest(_SAMPLED_FOLDERS, trees, key=self._changed_ns))
        return found

    def _changed_ns(self, key: str) -> int:
        status = status_of(f"{self._top}/{key}")
        return 0 if status is None else status.st_ctime_ns

    def _spell_names(self, folder: str, words: frozenset[str]) -> dict[str, str]:
        """The texts for `Pattern` of the undeclared names in a folder that the words spell, by some of these names."""
        listing = self._undeclared_in(folder)
        files = {_with_unknown_part(name, words): name for name in listing.files}
        found = {name: text for text, name in files.items() if not text.endswith(_UNKNOWN)}
        folders = {name: _with_unknown_part(name, words) for name in listing.folders}
        of_rows = [name for name, text in folders.items() if text != escape(name) and folder]
        known = [name for name, text in folders.items() if text == escape(name)]
        return found | {name: folders[name] for name in (*known, *of_rows[:_SAMPLED_FOLDERS])}

    def _walk(self, folder: str, pattern: str, words: frozenset[str]) -> Iterator[tuple[str, str]]:
        """The keys below a folder that the words spell, each with its text for `Pattern`."""
        for name, own in self._spelled_in(folder, words & self._undeclared_in(folder).words).items():
            key = folder + name
            text = pattern + own
            has_two_unknown_parts = own != escape(name) and pattern != escape(folder)
            if not has_two_unknown_parts:
                yield key, text
                yield from self._walk(key, text, words) if is_tree(name) else ()


def _is_folder(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_dir()
    except OSError:  # A loop of links.
        return False


def _with_unknown_part(name: str, words: Collection[str]) -> str:
    """A star replaces all from the first unknown word to the last."""
    unknown = [found for found in FRAGMENT.finditer(name) if found[0] not in words]
    if not unknown:
        return escape(name)
    return escape(name[: unknown[0].start()]) + _UNKNOWN + escape(name[unknown[-1].end() :])
