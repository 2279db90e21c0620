"""Patterns for the names of files: `$name` and `*` stand for a part of a name, which never spans a slash.

`$$` is a dollar sign. `$*` is a star; users do not write it, but it comes with values. As in a shell, a name that
begins with a dot is only found if the pattern has this dot.
"""

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import takewhile
from typing import Protocol

from meshflow.volumes import read_ahead
from meshflow.volumes.keys import RESERVED, is_tree, without_caches

_TOKEN = re.compile(r"\$([$*])|\$([A-Za-z_]\w*)|\$\{([A-Za-z_]\w*)\}|\*", re.ASCII)


class Folders(Protocol):
    """What a search needs of a `Storage`."""

    def names_in(self, folder: str) -> Sequence[str]:
        """The sorted names in a folder, with a slash after those of folders."""


def escape(text: str) -> str:
    """The pattern that matches only this text."""
    return text.replace("$", "$$").replace("*", "$*")


class Pattern:
    """A pattern for files; for folders if it ends in a slash."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.literals = [""]
        """The texts before, between and after the wildcards."""
        self.wildcards: list[str] = []
        """The names of the placeholders, and an empty text for each star."""
        end = 0
        for token in _TOKEN.finditer(text):
            self.literals[-1] += text[end : token.start()] + (token[1] or "")
            end = token.end()
            if not token[1]:
                self.wildcards.append(token[2] or token[3] or "")
                self.literals.append("")
        self.literals[-1] += text[end:]

    @cached_property
    def _regex(self) -> re.Pattern[str]:
        pieces, seen = [re.escape(self.literals[0])], set()
        for name, literal in zip(self.wildcards, self.literals[1:], strict=True):
            pieces += ["([^/]*)" if not name else f"(?P={name})" if name in seen else f"(?P<{name}>[^/]+)"]
            pieces.append(re.escape(literal))
            seen.add(name)
        return re.compile("".join(pieces))

    @property
    def top(self) -> str:
        """The folder in which all files lie that fit."""
        return self.literals[0][: self.literals[0].rfind("/") + 1]

    def match(self, key: str) -> re.Match[str] | None:
        """The parts of a key that fits; None if it does not."""
        return self._regex.fullmatch(key)

    def spans(self, key: str) -> bool:
        """Whether the key would fit if wildcards could span slashes."""
        return re.fullmatch(".*".join(map(re.escape, self.literals)), key, re.DOTALL) is not None

    def divisions(self, key: str) -> Iterator[dict[str, str]]:
        """Each way in which a key fits, as the values of the placeholders. The first is that of `match`."""
        return self._divide(key[len(self.literals[0]) :], 0, {}) if key.startswith(self.literals[0]) else iter(())

    def _divide(self, rest: str, index: int, values: dict[str, str]) -> Iterator[dict[str, str]]:
        if index == len(self.wildcards):
            yield from () if rest else (values,)
            return
        name, literal = self.wildcards[index], self.literals[index + 1]
        end = len(rest.partition("/")[0]) + 1
        while end > 0 and (end := rest.rfind(literal, 0, end - 1 + len(literal))) >= bool(name):
            if values.get(name, part := rest[:end]) == part or not name:
                yield from self._divide(rest[end + len(literal) :], index + 1, {**values, name: part})

    def covers(self, key: str) -> bool:
        """Whether the key fits, or lies below a folder that fits."""
        return (self._regex.match(key) if is_tree(self.text) else self.match(key)) is not None

    def may_overlap(self, other: "Pattern") -> bool:
        """Whether a file may be covered by both. In case of doubt it is."""
        trees = [each for each in (self, other) if is_tree(each.text)]
        if not all(a == b for a, b in zip(self.literals[0], other.literals[0], strict=False)):
            return False
        ends = zip(reversed(self.literals[-1]), reversed(other.literals[-1]), strict=False)
        return bool(trees) or all(a == b for a, b in ends)

    def select(self, keys: Sequence[str]) -> list[str]:
        """Those of the sorted keys that fit."""
        return without_caches(filter(self.match, with_prefix(keys, self.literals[0])), self.text)

    def ordered(self, keys: Iterable[str]) -> list[str]:
        """Keys that fit, in the order of the parts that wildcards stand for. So rows and their files have one order."""
        return [found.string for found in sorted(filter(None, map(self.match, keys)), key=re.Match.groups)]

    def search(self, folders: Folders) -> list[str]:
        """The keys that fit on a volume. Only folders that may have such keys are listed."""

        def names_in(folder: str) -> Sequence[str]:
            with read_ahead.repeatable():
                return folders.names_in(folder)

        found = ["/" if self.text.startswith("/") else ""]
        for part in map(Pattern, re.findall(r"[^/]+/?", self.text)):
            start = part.literals[0]
            if not part.wildcards and is_tree(start):
                found = [folder + start for folder in found]
                continue
            found = [
                folder + name
                for folder, names in zip(found, read_ahead.each(names_in, found), strict=True)
                for name in with_prefix(names, start)
                if part.match(name) and (start or not name.startswith(".")) and folder + name != f"{RESERVED}/"
            ]
        found = without_caches(found, self.text)
        return [key for key in found if self.match(key) and (not is_tree(key) or folders.names_in(key))]


def with_prefix(texts: Sequence[str], prefix: str) -> Iterator[str]:
    """Those of the sorted texts that begin so."""
    places = range(bisect_left(texts, prefix), len(texts))
    return takewhile(lambda text: text.startswith(prefix), map(texts.__getitem__, places))
