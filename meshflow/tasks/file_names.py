"""The names of a step's files, in which `$name` may stand for a value of the run, and `*` for a part of a name.

Braces, and stars that can be no wildcards, are mostly the spellings of other systems. They are refused, except in the
lists of a step that stands in a schema: version 0.1.0 takes these names as they are.
"""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import lru_cache
from string import Template
from typing import Any, Protocol, Self

from meshflow.errors import UsageError
from meshflow.system.node_paths import text_for_nodes
from meshflow.tasks.variables import UnresolvedName
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import ALL, BadKey, is_outside, is_plain, is_tree, misspelling, validate_key
from meshflow.volumes.patterns import Pattern, escape
from meshflow.volumes.places import locate
from meshflow.volumes.volume import Volume

_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)


class EmptyValue(BadKey):
    """A value that is the whole name of a file or a folder is empty."""


class Values(Protocol):
    """Values by name."""

    def __getitem__(self, name: str, /) -> Any: ...


class FileName:
    """A file name with placeholders, as the user has written it. `$$` is a dollar sign."""

    def __init__(self, text: str) -> None:
        """Raises:
        UsageError: it has a dollar sign that is neither doubled nor followed by a name.
        """
        self.text = text
        self._template = Template(text)
        if not self._template.is_valid():
            raise UsageError(f"the file name {text!r} has a dollar that is no placeholder; write $$")

    @property
    def placeholders(self) -> tuple[str, ...]:
        """The names of the values that it needs."""
        return _parsed(self.text)[0]

    @property
    def has_star(self) -> bool:
        """Whether it stands for the files that fit."""
        return "*" in self.text and "**" not in self.text and not is_tree(self.text)

    @property
    def is_one_placeholder(self) -> bool:
        """Whether it is nothing else. Then its value may be a `FileRef` too."""
        return self._template.pattern.fullmatch(self.text) is not None and self.text != "$$"

    def check(self, task: str, names: Collection[str]) -> None:
        """Refuse placeholders that are not among `names`.

        Raises:
            UnresolvedName: the message names the file and the placeholder.
        """
        for name in self.placeholders:
            if name not in names:
                raise self._unresolved(task, name)

    def values(self, task: str, variables: Values) -> dict[str, Any]:
        """The values of its placeholders.

        Raises:
            UnresolvedName: a placeholder has no value.
        """
        found = {}
        for name in self.placeholders:
            try:
                found[name] = variables[name]
            except KeyError:
                raise self._unresolved(task, name) from None
        return found

    def render(self, task: str, variables: Values) -> str:
        """The name with its values filled in. Raises the exceptions of `values`."""
        return self._template.substitute(self.values(task, variables))

    def refuse_empty(self, task: str, values: Mapping[str, Any]) -> None:
        """Raises:
        EmptyValue: with these values, it would lack a part, and name another place.
        """
        for name, value in values.items():
            if type(value) is str and value:
                continue
            listed = value if isinstance(value, list | tuple) else [value]
            is_empty = any(isinstance(each, str) and not each for each in listed)
            if is_empty and {f"${name}", f"${{{name}}}"} & {*self.text.split("/")}:
                raise EmptyValue(f"file {self.text!r} of task {task!r} has no name, because {name!r} is empty")

    def files(
        self, values: Mapping[str, Any], volume: Volume | None = None, *, is_written: bool = False
    ) -> list[str | FileRef]:
        """The files for all its values: one, or one for each element of the lists among them.

        Raises:
            UsageError: the lists have different lengths, or a result is no valid file name.
        """
        if {*map(type, values.values())} <= {str, int}:
            return [locate(_parsed(self.text)[1].format_map(values), volume, is_written=is_written)]
        found: dict[str, str | FileRef] = {}
        for each in self._each(values):
            ref = next((one for one in each.values() if isinstance(one, FileRef) and self.is_one_placeholder), None)
            file = ref or locate(self._template.substitute(each), volume, is_written=is_written)
            found[str(file)] = file
        return list(found.values())

    def patterns(self, values: Mapping[str, Any]) -> list[str]:
        """As `files`, as texts for `Pattern`. Placeholders without a value stay."""
        names = self.placeholders
        unknown = {name: f"${{{name}}}" for name in names}
        template = Template(self.text.replace("$$", "$$$$")) if "$$" in self.text else self._template
        found = (
            template.substitute(unknown, **{name: escape(str(value)) for name, value in each.items()})
            for each in self._each({name: values[name] for name in names if name in values})
        )
        return list(dict.fromkeys(found))

    def static_keys(self, values: Mapping[str, Any]) -> list[str]:
        """The keys for which it stands, as far as `values` tell. Other placeholders stay, as `${name}`."""
        substitutes = {name: values.get(name, f"${{{name}}}") for name in self.placeholders}
        return [  # A reference to a file needs no order.
            self._template.substitute(each)
            for each in self._each(substitutes)
            if not (self.is_one_placeholder and isinstance(next(iter(each.values())), FileRef))
        ]

    def _each(self, values: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        lists = {name: value for name, value in values.items() if isinstance(value, list | tuple)}
        if len(set(map(len, lists.values()))) > 1:
            lengths = ", ".join(f"{name} has {len(value)}" for name, value in lists.items())
            raise UsageError(f"the lists in the file name {self.text!r} must be equally long, but {lengths} elements")
        for elements in zip(*lists.values(), strict=True) if lists else [()]:
            yield {**values, **dict(zip(lists, elements, strict=True))}

    def _unresolved(self, task: str, name: str) -> UnresolvedName:
        return UnresolvedName(
            f"file {self.text!r} of task {task!r} has the placeholder {name!r}, for which neither the executor nor the "
            "run has a value"
        )


@lru_cache(maxsize=1024)
def _parsed(text: str) -> tuple[tuple[str, ...], str]:
    """The placeholders of a name, and the name for `format`. Each instance of a map needs them."""
    names = Template(text).get_identifiers()
    marked = Template(text).substitute({name: f"\0{name}\0" for name in names})
    pieces = marked.replace("{", "{{").replace("}", "}}").split("\0")
    return tuple(names), "".join(f"{{{piece}}}" if at % 2 else piece for at, piece in enumerate(pieces))


def parse_name(text: str, *, is_written: bool = False) -> FileName:
    """The name of a file on a volume, which a step reads or writes.

    Raises:
        UsageError: it is invalid, or spelt as in other systems.
    """
    if problem := misspelling(text := _text_of(text), is_written=is_written):
        raise UsageError(problem)
    return FileName(text)


def _text_of(name: object) -> str:
    text = text_for_nodes(name) if isinstance(name, os.PathLike) else name
    if isinstance(text, str) and text and "\0" not in text and not is_plain(text):
        return str(text)  # Only the volume tells what it means.
    return str(validate_key(text))


def anchored(text: str, volume: Volume | None) -> str:
    """A name or pattern as a key, if it is known to lie in the volume. Otherwise it stays for the node to look at."""
    if is_plain(text) or "$" in text.rpartition("..")[0]:
        return text
    with suppress(BadKey):
        if not is_outside(key := locate(text, volume)):
            return key
    return text


class FileNames:
    """Names of files on a volume."""

    labels: tuple[str, ...] = ()
    """The placeholder for each of them in commands; empty if they have none."""

    def __init__(self, names: Sequence[str]) -> None:
        """Raises:
        UsageError: a name is invalid.
        """
        if isinstance(names, str | os.PathLike):
            raise UsageError(f"files are declared by a list of names, not by the text {names!r:.80}")
        self._names = tuple(FileName(_text_of(name)) for name in names)

    @property
    def are_plain(self) -> bool:
        """Whether all are spelt as keys."""
        return all(is_plain(each.text) for each in self._names)

    def anchored(self, volume: Volume | None) -> Self:
        """A copy in which each name is `anchored`."""
        names = copy(self)
        names._names = tuple(FileName(anchored(each.text, volume)) for each in self._names)
        return names

    def check_spelling(self, *, are_written: bool = False) -> None:
        """Raises: as `parse_name`."""
        for each in self._names:
            if problem := misspelling(each.text, is_written=are_written):
                raise UsageError(problem)

    @property
    def placeholders(self) -> tuple[str, ...]:
        """The names of the values that they need."""
        return tuple([name for each in self._names for name in _parsed(each.text)[0]])

    @property
    def has_star(self) -> bool:
        """Whether one of them has."""
        return any(each.has_star for each in self._names if "*" in each.text)

    def __bool__(self) -> bool:
        return bool(self._names)

    def __iter__(self) -> Iterator[FileName]:
        return iter(self._names)

    def check(self, task: str, names: Collection[str]) -> None:
        """Check each name like `FileName.check`."""
        for each in self._names:
            each.check(task, names)

    def static_keys(self, values: Mapping[str, Any], without: Collection[str] = ()) -> list[str]:
        """The keys of `FileName.static_keys`, except `./`, the names in `without`, and those with a star."""
        names = [each for each in self._names if each.text not in without and not each.has_star]
        return [key for each in names for key in each.static_keys(values) if key != ALL]

    def static_patterns(self, values: Mapping[str, Any]) -> list[Pattern]:
        """The names with a star, as far as `values` tell."""
        return [Pattern(text) for each in self._names if each.has_star for text in each.patterns(values)]


class LabelledFileNames(FileNames):
    """Names of files, each with a placeholder for its path. Nodes that lack this class refuse the step."""

    def __init__(self, names: Mapping[str, str], *, are_written: bool = False) -> None:
        """Raises: as `parse_name`."""
        super().__init__(list(names.values()))
        self.check_spelling(are_written=are_written)
        self.labels = tuple(names)
        for label in self.labels:
            if not isinstance(label, str) or not _NAME.fullmatch(label):
                raise UsageError(
                    f"{label!r:.80} cannot be a placeholder for a file; write it like {{'raw': 'raw/a.csv'}}"
                )


def parse_names(names: Sequence[str] | Mapping[str, str], *, are_written: bool = False) -> FileNames:
    """The `inputs` or `outputs` of a step. Raises as `parse_name`."""
    if isinstance(names, Mapping):
        return LabelledFileNames(names, are_written=are_written)
    return FileNames(names)
