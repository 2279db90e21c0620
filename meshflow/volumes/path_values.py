"""The relative paths that the values of one attempt give the templates of its step (`tasks/value_selection.py`)."""

import posixpath
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import is_dataclass
from pathlib import PurePath

from meshflow.volumes import listed_files
from meshflow.volumes.keys import RESERVED, is_outside, is_tree
from meshflow.volumes.patterns import Pattern, escape

_MAX_DEPTH = 4
_MAX_PATH_BYTES = 250
_WHOLE_TABLE = ("values", "items")
"""Code with these attributes may use all entries of a dictionary."""

Lookup = Callable[[str], Sequence[object]]
"""Gives the value of a name in a tuple, which is empty if there is none."""


class PathValues:
    """The values of one attempt."""

    def __init__(
        self, lookup: Lookup, columns: Collection[str], in_file_names: Collection[str], *, has_word_paths: bool
    ) -> None:
        """`columns` are the keys and attributes that the code names. `in_file_names` are the placeholders of the
        declared files. Their values identify a row, so they stand for a folder only if the code adds to them.
        The same holds for any plain word, unless the step `has_word_paths`, as the arguments of a command may be."""
        self._has_word_paths = has_word_paths
        self._lookup = lookup
        self._columns = frozenset(columns)
        self._in_file_names = in_file_names

    def paths(self, templates: Sequence[str], inputs: Collection[str]) -> list[str]:
        """Normalized paths in the volume, which may have a `*`, or end in a slash."""
        found: list[str] = []
        if not templates:
            return found
        words = {each for name in self._in_file_names for each in self._values(name) if _is_word(each)}
        for template in (Pattern(text) for text in templates if text.startswith("$")):
            first, *others = template.wildcards
            parts = [[*self._values(name)] if name else ["*"] for name in others]
            if any(len(each) != 1 for each in parts):
                continue
            rest = template.literals[1]
            rest += "".join(f"{part}{text}" for (part,), text in zip(parts, template.literals[2:], strict=True))
            values = [each for each in self._values(first) if each != "" and (rest or self._may_be_path(each, words))]
            paths = [path for each in values if (path := _normalized(f"{each}{rest}"))]
            own = {*paths}.intersection(inputs)
            found += listed_files.of_other_kinds(paths, own)
        return [*dict.fromkeys(found)]

    def patterns(self, templates: Sequence[str]) -> Iterator[Pattern]:
        """What the code searches with these values."""
        for template in (Pattern(text) for text in templates if "*" in text):
            parts = [
                [escape(str(each)) for each in self._values(name)] if name else ["*"] for name in template.wildcards
            ]
            if all(len(each) == 1 for each in parts):
                texts = zip([[""], *parts], map(escape, template.literals), strict=True)
                yield Pattern("".join(part + literal for (part,), literal in texts))

    def _may_be_path(self, value: str | PurePath, of_row: Collection[object]) -> bool:
        return not _is_word(value) or (self._has_word_paths and value not in of_row)

    def _values(self, name: str) -> Iterator[str | PurePath]:
        return self._texts_in(self._lookup(name), _MAX_DEPTH)

    def _texts_in(self, value: object, depth: int) -> Iterator[str | PurePath]:
        if isinstance(value, str | PurePath):
            yield value
        elif depth:
            for part in self._parts_of(value):
                yield from self._texts_in(part, depth - 1)

    def _parts_of(self, value: object) -> Collection[object]:
        if is_dataclass(value) or (isinstance(value, tuple) and hasattr(value, "_fields")):
            fields = getattr(value, "_fields", None) or getattr(value, "__dataclass_fields__", ())
            return [getattr(value, name, None) for name in fields if name in self._columns]
        if isinstance(value, Mapping):
            named = [value[key] for key in sorted(self._columns) if key in value]
            return named if named or self._columns.isdisjoint(_WHOLE_TABLE) else value.values()
        if isinstance(value, list | tuple) and value and not isinstance(value[0], int | float):
            return value
        return ()


def _is_word(value: str | PurePath) -> bool:
    return isinstance(value, str) and "/" not in value and not posixpath.splitext(value)[1][1:2].isalpha()


def _normalized(text: str) -> str:
    """Empty: the text is no path in a volume."""
    if not text.isprintable() or len(text.encode()) > _MAX_PATH_BYTES or "://" in text or "**" in text:
        return ""
    path = posixpath.normpath(text)
    if not path.strip("./*") or is_outside(path) or path.partition("/")[0] in (RESERVED, ".."):
        return ""
    return path + "/" * is_tree(text)
