"""What the code cells of a notebook do with the names under which it gets values."""

import ast
import builtins
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any

from meshflow.interpreter import outline
from meshflow.notebooks.parameters import DEFAULTS_TAG, INJECTED_TAG

Cells = Sequence[tuple[str, Any]]
"""The source and the tags of each code cell."""

MAGIC = re.compile(r"^([ \t]*)(?:\w+ *= *)?[%!]+(.*)", re.MULTILINE)
"""A line for IPython: its indentation and its command."""

_WORD = re.compile(r"\w+")
_PREDEFINED = frozenset((*vars(builtins), "display", "get_ipython", "In", "Out"))
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


def literal_defaults(cells: Cells) -> set[str]:
    """The names to which the cell with the defaults assigns literals. Others may need a type of their own."""
    before, _ = _split(cells)
    statements = _statements(before[-1:])
    return {name for each in statements if not _used_in(each) for name in _assigned_by(each)}


def used_names(cells: Cells) -> set[str]:
    """The names that the cells or their magics may read, without those that each kernel has."""
    sources = [source for source, _ in cells]
    in_magics = {word for source in sources for _, line in MAGIC.findall(source) for word in _WORD.findall(line)}
    return in_magics.union(*map(_used_in, _statements(sources))) - _PREDEFINED


def overwritten(cells: Cells, after_defaults: Collection[str], at_start: Collection[str]) -> set[str]:
    """Those of the names, which get their values at these two places, that are assigned again before any use."""
    before, after = _split(cells)
    return _assigned_first(after, after_defaults) | _assigned_first([*before, *after], at_start)


def _split(cells: Cells) -> tuple[list[str], list[str]]:
    """The sources before and after the place of the parameters."""
    kept = [(source, tags) for source, tags in cells if INJECTED_TAG not in tags]
    place = next((index for index, (_, tags) in enumerate(kept, start=1) if DEFAULTS_TAG in tags), 0)
    sources = [source for source, _ in kept]
    return sources[:place], sources[place:]


def _assigned_first(sources: Iterable[str], names: Collection[str]) -> set[str]:
    unused = {*names}
    found: set[str] = set()
    for statement in _statements(sources) if names else ():
        if not isinstance(statement, _DEFINITIONS):
            unused -= _used_in(statement)
            found |= unused & _assigned_by(statement)
    return found


def _statements(sources: Iterable[str]) -> Iterator[ast.stmt]:
    for source in sources:
        yield from _parsed(source)


@lru_cache(maxsize=256)
def _parsed(source: str) -> Sequence[ast.stmt]:
    tree = outline.parse(source) or outline.parse(MAGIC.sub(r"\1pass", source))
    return () if tree is None else tree.body


def _used_in(statement: ast.stmt) -> set[str]:
    node = statement.value or statement if isinstance(statement, ast.AnnAssign) else statement
    return {each.id for each in ast.walk(node) if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)}


def _assigned_by(statement: ast.stmt) -> set[str]:
    targets: list[ast.expr] = []
    if isinstance(statement, ast.Assign):
        targets = statement.targets
    elif isinstance(statement, ast.AnnAssign) and statement.value is not None:
        targets = [statement.target]
    nodes = (node for target in targets for node in ast.walk(target))
    return {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
