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
from io import BytesIO
from operator import itemgetter
from tokenize import detect_encoding
from typing import Any, Literal, NamedTuple

from meshflow.config.texts import to_source
from meshflow.system import file_times

QUIET = ("ignore", None, Warning, re.compile("<outline>"), 0)
"""The filter for the warnings of the parser. `catch_warnings` would also silence other threads."""

_RUNNERS = ("importlib", "pkgutil", "runpy", "__import__", "exec", "eval")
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


class Effect(NamedTuple):
    """An assignment to an attribute or item, a call whose result is dropped, or a decorator."""

    kind: Literal["assignment", "call", "decorator"]
    target: "Target"
    line: int
    is_top: bool


class Target(NamedTuple):
    """The dotted name with which an expression begins: `a.b` of `a.b[0].c`."""

    names: tuple[str, ...]
    """Empty: it begins otherwise."""
    then: str = ""
    """The bracket that follows it, if any."""


class SetVariable(NamedTuple):
    """A variable of the environment that is set, or given a default."""

    name: str
    constant: str | None
    """Its value, if this is a constant that is set at the top level."""


class Summary(NamedTuple):
    """What the statements of a source do. These facts are found together, so that a module is parsed once."""

    top_level: list[tuple[range, bool]]
    """The indexes of the lines of each statement at the top level, and whether it is there for its effect."""
    effects: list[Effect]
    """Those outside functions, except `main`."""
    constants: dict[tuple[bool, str], list[object]]
    """What is assigned to each name, by whether this is within a block. `...`: it is no constant of one line."""
    functions: set[str]
    declared_global: set[str]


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

    # --- imports ---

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
        """The full names of what the imports bind: `{"np": "numpy"}`. Those at the top level have priority."""
        found = {}
        for node, _ in sorted(self._import_statements, key=itemgetter(1)):
            for each in node.names:
                if isinstance(node, ast.ImportFrom):
                    found[each.asname or each.name] = f"{node.module or ''}.{each.name}"
                else:
                    found[each.asname or each.name] = each.name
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
        harmless = ("importlib.metadata.", "importlib.resources.", "pkgutil.get_data")
        return any(name.partition(".")[0] in _RUNNERS and not name.startswith(harmless) for name in called)

    # --- other facts ---

    @cached_property
    def names(self) -> set[str]:
        """The full names of all that it mentions."""
        return {self.full_name(each) for each in self.nodes() if isinstance(each, ast.Name | ast.Attribute)}

    def mentions(self, *ends: str) -> bool:
        """Whether one of its `names` ends with one of these dotted names."""
        likely = tuple(f".{end}" for end in ends if end.rpartition(".")[2] in self.text)
        return bool(likely) and any(f".{name}".endswith(likely) for name in self.names)

    @cached_property
    def texts(self) -> list[str]:
        """Its constant texts."""
        return [each.value for each in self.nodes() if isinstance(each, ast.Constant) and isinstance(each.value, str)]

    @cached_property
    def option_calls(self) -> list[ast.Call]:
        """Its calls such as `fit.options(queue="gpu")`."""
        calls = (node for node in self.nodes(".options") if isinstance(node, ast.Call))
        return [call for call in calls if isinstance(call.func, ast.Attribute) and call.func.attr == "options"]

    @cached_property
    def set_variables(self) -> list[SetVariable]:
        """The variables of the environment that it sets by a constant name."""
        found = []
        for node in self.nodes("environ"):
            match node:
                case (
                    ast.Assign(targets=[ast.Subscript(value=owner, slice=ast.Constant(value=str(name)))], value=value)
                    | ast.Call(
                        func=ast.Attribute(value=owner, attr="setdefault"), args=[ast.Constant(value=str(name)), value]
                    )
                ) if self.full_name(owner).endswith("environ"):
                    constant = _constant(value) if node.col_offset == 0 else None
                    found.append(SetVariable(name, constant if isinstance(constant, str) else None))
        return found

    @cached_property
    def written(self) -> set[str]:
        """The last names of what a function or a loop may change in place, as an array."""
        found: set[str] = set()
        for node in self.nodes():
            match node:
                case (
                    ast.Subscript(value=target, ctx=ast.Store())
                    | ast.AugAssign(target=target)
                    | ast.Call(func=ast.Attribute(value=target, attr="fill" | "sort" | "put"))
                ) if node.col_offset:
                    found.update(_target(target).names[-1:])
                case (
                    ast.keyword(arg="out", value=target)
                    | ast.Call(func=ast.Name(id="copyto") | ast.Attribute(attr="copyto"), args=[target, *_])
                ):
                    found.update(_target(target).names[-1:])
        return found

    @cached_property
    def summary(self) -> Summary:
        """What its statements do."""
        body = self.body()
        top_level = [(range(each.lineno - 1, each.end_lineno or 0), _is_for_effect(each)) for each in body]
        found = Summary(top_level, [*_effects(body, is_top=True)], {}, set(), set())
        for node in statements(body):
            match node:
                case (
                    ast.Assign(targets=[ast.Name(id=name), *_], value=value)
                    | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value)
                ):
                    constant = _constant(value) if node.lineno == node.end_lineno else ...
                    found.constants.setdefault((node.col_offset > 0, name), []).append(constant)
                case ast.FunctionDef():
                    found.functions.add(node.name)
                case ast.Global():
                    found.declared_global.update(node.names)
        return found


_UNREADABLE = Outline(None)


def _is_for_effect(node: ast.stmt) -> bool:
    """Definitions, imports and assignments to names are not. Neither is `try`, which mostly guards an import."""
    match node:
        case ast.Assign(targets=[target, *_]) | ast.AugAssign(target=target) | ast.AnnAssign(target=target):
            return any(isinstance(each, ast.Attribute | ast.Subscript) for each in ast.walk(target))
        case ast.Expr():
            return any(isinstance(each, ast.Call | ast.Attribute | ast.Subscript) for each in ast.walk(node))
    return isinstance(node, ast.If | ast.For | ast.While | ast.With | ast.Delete)


def _effects(body: Iterable[ast.AST], *, is_top: bool) -> Iterator[Effect]:
    for node in body:
        match node:
            case ast.Assign() | ast.AugAssign():
                for each in node.targets if isinstance(node, ast.Assign) else [node.target]:
                    if isinstance(each, ast.Attribute | ast.Subscript):
                        yield Effect("assignment", _target(each), each.lineno, is_top)
            case ast.Expr(value=ast.Call(func=called)):
                yield Effect("call", _target(called), called.lineno, is_top)
            case ast.FunctionDef(decorator_list=[_, *_]) | ast.ClassDef():
                for each in node.decorator_list:
                    called = each.func if isinstance(each, ast.Call) else each
                    yield Effect("decorator", _target(called), each.lineno, is_top)
            case ast.FunctionDef(name="main") | ast.If() | ast.For() | ast.With() | ast.Try():
                yield from _effects(ast.iter_child_nodes(node), is_top=False)


def _target(node: ast.expr) -> Target:
    match node:
        case ast.Name(id=name):
            return Target((name,))
        case ast.Attribute(value=owner, attr=name):
            found = _target(owner)
            return Target((*found.names, name)) if found.names and not found.then else found
        case ast.Subscript(value=owner) | ast.Call(func=owner):
            found = _target(owner)
            return Target(found.names, found.then or ("(" if isinstance(node, ast.Call) else "["))
    return Target(())


def _constant(node: ast.expr) -> object:
    try:
        return ast.literal_eval(node)
    except (ValueError, TypeError):
        return ...


def statements(body: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """These statements and all within them, in the order of the text."""
    for node in body:
        yield node
        for field in node._fields:
            if field in _BLOCKS:
                yield from statements(getattr(node, field))


@lru_cache(maxsize=4096)
def of_text(source: str | bytes) -> Outline:
    """The outline of a text, or of the content of a file."""
    try:
        return Outline(source if isinstance(source, str) else _decode(source))
    except (SyntaxError, ValueError, LookupError):  # Its encoding is unknown.
        return _UNREADABLE


def of_file(path: str) -> Outline:
    """The outline of a file as it is now."""
    try:
        return _of_file(path, file_times.identity(path, os.stat(path)))
    except (OSError, ValueError):
        return _UNREADABLE


@lru_cache(maxsize=4096)
def _of_file(path: str, identity: object) -> Outline:
    with open(path, "rb") as file:
        return of_text(file.read())


def _decode(data: bytes) -> str:
    """Python accepts bytes of other encodings in comments."""
    if isinstance(source := to_source(data), str):
        return source
    encoding, _ = detect_encoding(BytesIO(data[:1000].decode(errors="replace").encode()).readline)
    return data.decode(encoding, "replace")


def parse(source: str | bytes) -> ast.Module | None:
    """A new syntax tree; None: the source is no Python."""
    filters: Any = warnings.filters
    filters.insert(0, QUIET)
    try:
        return ast.parse(source, "<outline>")
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return None
    finally:
        with suppress(ValueError):  # Another thread has reset them.
            filters.remove(QUIET)


_parse = lru_cache(maxsize=8)(parse)
