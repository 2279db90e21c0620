"""At a submission: the files of the project that a step may look for under names that it computes.

Code that tests for files or lists them goes on without a word if one is missing, and the kernel reports no failed
lookups of a program. So the project is searched for the paths that the texts in the code can *spell*, in any language.
One part of a path may be unknown, because a row fills it in: `"config"` and `".yml"` spell `config/*.yml`.
"""

import os
import posixpath
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache
from itertools import filterfalse, islice
from typing import NamedTuple

from meshflow.dependencies.mentions import EVERYTHING, FRAGMENT, Mentions
from meshflow.dependencies.scripts import SUFFIXES
from meshflow.sources.snapshot_builder import is_environment
from meshflow.volumes.keys import ALL, covering, is_outside, is_tree
from meshflow.volumes.patterns import Pattern, escape

_MAX_DEPTH = 4
_MAX_ENTRIES = 5000
_SAMPLED_FOLDERS = 20
"""So many folders with unknown names stand for all rows."""
_MAX_FOUND = 20
"""Of each kind, for one step."""
_UNKNOWN = "*"


class Spelled(NamedTuple):
    """What the code of a step can spell."""

    names: list[str]
    templates: list[str]
    """Texts for `Pattern`, with one star."""
    folders: list[str]


class _Declared:
    """Tells whether any of these texts for `Pattern` includes a file."""

    def __init__(self, texts: Iterable[str]) -> None:
        patterns = [*map(Pattern, {*texts} - {ALL})]
        self._names = {each.literals[0] for each in patterns if not each.wildcards}
        self._patterns = [each for each in patterns if each.wildcards]
        self.folders = {tree for each in patterns for tree in covering(each.top + "_") if is_tree(tree)}
        """Those above the files."""

    def includes(self, key: str) -> bool:
        return not self._names.isdisjoint(covering(key)) or any(each.covers(key) for each in self._patterns)


class ComputedNames:
    """For the steps of one workflow in the folder `top`. `inputs` and `outputs` are those of all steps."""

    def __init__(self, top: str, inputs: Collection[str], outputs: Collection[str]) -> None:
        self._top = top
        self._outputs = _Declared(outputs)
        self._declared = _Declared([*inputs, *outputs])
        self.names_in = cache(self._list)
        self._spelled_by = cache(self._search)
        self._unclaimed = cache(lambda text: self._matches(text, self._declared))

    def spelled(self, mentions: Mentions, declared: Collection[str]) -> Spelled:
        """For a step with this code and these files."""
        if not mentions.tolerates_missing_files:
            return Spelled([], [], [])
        stems = [posixpath.basename(text).partition(".")[0] for text in declared]
        words = mentions.fragments.union(*map(FRAGMENT.findall, declared)).difference(*map(FRAGMENT.findall, stems))
        found = self._spelled_by(frozenset(words))
        own = {*mentions.written, *mentions.made_folders}
        folders = [tree for tree in found.folders if mentions.may_miss_folders and own.isdisjoint((tree, tree[:-1]))]
        return Spelled([name for name in found.names if name not in own], found.templates, folders)

    def left_out_of_listings(self, mentions: Mentions, inputs: Collection[str], alone: Collection[str]) -> list[str]:
        """The files that a step would list beside its inputs. Only the step has the patterns that are `alone`. Others
        belong to shared code, which finds the input of each step in this way."""
        texts = {text for text in mentions.patterns - {EVERYTHING} if any(map(Pattern(text).covers, inputs))}
        found = [key for text in sorted(texts.intersection(alone)) for key in self._matches(text, _Declared(inputs))]
        texts = texts.difference(alone)
        if mentions.lists_computed_folder:
            folders = {posixpath.dirname(text) for text in inputs if not is_tree(text) and not is_outside(text)}
            texts.update(f"{folder}/*" for folder in folders if folder and not Pattern(folder).wildcards)
        return [*found, *(key for text in sorted(texts) for key in self._unclaimed(text))][:_MAX_FOUND]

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
        with suppress(OSError), os.scandir(f"{self._top}/{folder}") as entries:
            visible = [each for each in islice(entries, _MAX_ENTRIES) if not each.name.startswith((".", "__"))]
            return sorted(each.name + "/" * each.is_dir() for each in visible)
        return []

    def _search(self, words: frozenset[str]) -> Spelled:
        names: list[str] = []
        templates: dict[str, None] = {}
        folders: list[str] = []
        for key, text in self._walk("", "", words):
            if is_tree(key):
                is_plain = _UNKNOWN not in text and key not in self._declared.folders
                if is_plain and not self._declared.includes(key) and not any(map(key.startswith, folders)):
                    folders.append(key)
            elif self._outputs.includes(key) or key.endswith(SUFFIXES):
                continue
            elif Pattern(text).wildcards:
                templates[text] = None
            elif not self._declared.includes(key):
                names.append(key)
        return Spelled(names[:_MAX_FOUND], [*templates][:_MAX_FOUND], folders[:_MAX_FOUND])

    def _walk(self, folder: str, pattern: str, words: frozenset[str]) -> Iterator[tuple[str, str]]:
        """The keys below a folder that the words spell, each with its text for `Pattern`."""
        unknown_folders = 0
        for name in filterfalse(lambda name: self._declared.includes(folder + name), self.names_in(folder)):
            text = pattern + _with_unknown_part(name, words)
            wildcards = len(Pattern(text).wildcards)
            if wildcards > 1 or text.endswith(_UNKNOWN):
                continue
            if is_tree(name) and wildcards:
                unknown_folders += 1
                if not folder or unknown_folders > _SAMPLED_FOLDERS:
                    continue
            if is_tree(name) and (folder.count("/") >= _MAX_DEPTH or is_environment(f"{self._top}/{folder}{name}")):
                continue
            yield folder + name, text
            if is_tree(name):
                yield from self._walk(folder + name, text, words)


def _with_unknown_part(name: str, words: Collection[str]) -> str:
    """A star replaces all from the first unknown word to the last."""
    unknown = [found for found in FRAGMENT.finditer(name) if found[0] not in words]
    if not unknown:
        return escape(name)
    return escape(name[: unknown[0].start()]) + _UNKNOWN + escape(name[unknown[-1].end() :])
