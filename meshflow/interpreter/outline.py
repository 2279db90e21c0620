"""The one reader of Python source: what a file or a text shows without being run.

Each fact is found when it is first asked for, and is kept; syntax trees are large, and are not. A text that lacks a
word which a fact needs is not parsed for it. A text that is no Python of this version has no facts.
"""

import ast
import os
import re
import warnings
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache
from importlib.util import decode_source
from typing import Any, NamedTuple

from meshflow.system import file_times

QUIET = ("ignore", None, Warning, re.compile("<outline>"), 0)
"""The filter for the warnings of the parser. `catch_warnings` would also silence other threads."""

_RUNNERS = ("importlib", "runpy", "__import__", "exec", "eval")
_BLOCKS = ("body", "handlers", "cases", "orelse", "finalbody")


class Import(NamedTuple):
    """`import module`, or `from module import names`."""

    module: str
    """Empty in `from . import name`."""
    level: int
    """The number of dots before the module."""
    names: tuple[str, ...]
    is_top: bool
    """Whether it is outside all blocks, so that it runs in any case."""

    @property
    def paths(self) -> list[str]:
        """The module, and each of the names in it, which may be modules too. Relative ones keep their dots."""
        module = "." * self.level + self.module
        inside = f"{module}." if self.module else module
        return [module, *(inside + name for name in self.names if name != "*")]


class Outline:
    """The facts about one source."""

    def __init__(self, text: str | None) -> None:
        """None: the source cannot be read."""
        self.text = text or ""
        self.is_readable = text is not None

    @cached_property
    def is_understood(self) -> bool:
        """Whether it is Python. Cells with magics are not."""
        return self.is_readable and _parse(self.text) is not None

    def body(self, *words: str) -> list[ast.stmt]:
        """The statements at the top level; none if the text has none of these words."""
        if words and not any(word in self.text for word in words):
            return []
        tree = _parse(self.text)
        return tree.body if tree else []

    def nodes(self, *words: str) -> Iterator[ast.AST]:
        """The same for all nodes."""
        for statement in self.body(*words):
            yield from ast.walk(statement)

    @cached_property
    def _import_statements(self) -> list[tuple[ast.Import | ast.ImportFrom, bool]]:
        # Most files end their imports early, and a beginning that can be parsed means the same as in the whole.
        head = self.text[: self.text.find("\n\n", self.text.rfind("import ")) + 1]
        rest = self.text[len(head) :]
        is_enough = not any(f"import{end}" in rest for end in " \t\\(*")
        tree = (is_enough and _parse(head)) or _parse(self.text)
        body = tree.body if tree else []
        return [(each, each in body) for each in statements(body) if isinstance(each, ast.Import | ast.ImportFrom)]

    @cached_property
    def imports(self) -> list[Import]:
        """All of them, at any depth, in the order of the text."""
        found = []
        for node, is_top in self._import_statements:
            names = tuple(each.name for each in node.names)
            if isinstance(node, ast.Import):
                found += [Import(name, 0, (), is_top) for name in names]
            else:
                found.append(Import(node.module or "", node.level, names, is_top))
        return found

    def imported(self, *, only_top: bool = False) -> list[str]:
        """The `paths` of the imports."""
        return [*dict.fromkeys(path for each in self.imports if each.is_top or not only_top for path in each.paths)]

    @cached_property
    def aliases(self) -> dict[str, str]:
        """The full names of what the imports bind, if they differ: `{"np": "numpy"}`."""
        found = {}
        for node, _ in self._import_statements:
            for each in node.names:
                if isinstance(node, ast.ImportFrom):
                    found[each.asname or each.name] = f"{node.module or ''}.{each.name}"
                elif each.asname:
                    found[each.asname] = each.name
        return found

    def full_name(self, node: ast.AST) -> str:
        """What a dotted name stands for, by the imports: `numpy.seterr` for `np.seterr`. Empty for other nodes."""
        match node:
            case ast.Name(id=name):
                return self.aliases.get(name, name)
            case ast.Attribute(value=owner, attr=name):
                return f"{self.full_name(owner)}.{name}"
        return ""

    @cached_property
    def is_dynamic(self) -> bool:
        """Whether it may import by a computed name, or run other code."""
        called = (self.full_name(each.func) for each in self.nodes(*_RUNNERS) if isinstance(each, ast.Call))
        harmless = ("importlib.metadata.", "importlib.resources.")
        return any(name.partition(".")[0] in _RUNNERS and not name.startswith(harmless) for name in called)

    @cached_property
    def texts(self) -> list[str]:
        """Its constant texts."""
        return [each.value for each in self.nodes() if isinstance(each, ast.Constant) and isinstance(each.value, str)]

    @cached_property
    def variables(self) -> list[str]:
        """The variables of the environment that it reads or sets by a constant name."""
        found = []
        for node in self.nodes("environ", "getenv"):
            match node:
                case (
                    ast.Subscript(value=owner, slice=ast.Constant(value=str(name)))
                    | ast.Call(func=ast.Attribute(value=owner), args=[ast.Constant(value=str(name)), *_])
                    | ast.Compare(left=ast.Constant(value=str(name)), comparators=[owner])
                ) if self.full_name(owner) == "os.environ":
                    found.append(name)
                case ast.Call(func=called, args=[ast.Constant(value=str(name)), *_]):
                    if self.full_name(called) == "os.getenv":
                        found.append(name)
        return found


def statements(body: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """These statements and all within them, in the order of the text."""
    for node in body:
        yield node
        for block in _BLOCKS:
            if hasattr(node, block):
                yield from statements(getattr(node, block))


@lru_cache(maxsize=256)
def of_text(source: str | bytes) -> Outline:
    """The outline of a text, or of the content of a file."""
    return _of_source(source)


def of_file(path: str) -> Outline:
    """The outline of a file as it is now."""
    try:
        return _of_file(path, file_times.identity(path, os.stat(path)))
    except (OSError, ValueError):
        return Outline(None)


@lru_cache(maxsize=8192)
def _of_file(path: str, identity: object) -> Outline:
    with open(path, "rb") as file:
        return _of_source(file.read())


def _of_source(source: str | bytes) -> Outline:
    try:
        return Outline(source if isinstance(source, str) else decode_source(source))
    except (SyntaxError, ValueError, LookupError):  # It is not in the encoding that it declares.
        return Outline(None)


@lru_cache(maxsize=8)
def _parse(text: str) -> ast.Module | None:
    filters: Any = warnings.filters
    filters.insert(0, QUIET)
    try:
        return ast.parse(text, "<outline>")
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return None
    finally:
        with suppress(ValueError):  # Another thread has reset them.
            filters.remove(QUIET)
