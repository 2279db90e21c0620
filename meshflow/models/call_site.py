"""The statements of a workflow function around the call of a task, or around the use of a handle."""

import ast
import dis
from collections.abc import Collection
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FrameType
from typing import NamedTuple

from meshflow.interpreter import user_code
from meshflow.interpreter.outline import Outline

_OWN_MODULES = ("meshflow.models.", "meshflow.tasks.", "contextlib")
_PLAIN = (ast.Name, ast.Attribute, ast.Subscript, ast.Constant, ast.Dict, ast.Set, ast.Tuple, ast.List, ast.Load)
"""The parts of an expression that can be evaluated a second time."""


class CallSite(NamedTuple):
    """What surrounds the call of a task."""

    is_cleanup: bool
    """Whether it is in a `finally` clause, or at the end of a `with` block."""
    guarded_at: str
    """File and line, if `except` clauses apply to it; otherwise empty."""


class TryStatement(NamedTuple):
    """The lines of a `try` statement."""

    guarded: range
    """Those to which its `except` clauses apply; empty: it has none."""
    final: range
    """Those of its `finally` clause."""


def unpacked_count(frame: FrameType) -> int | None:
    """The number of names to which the frame is unpacking a value, as in `a, b = value`; None: it does otherwise."""
    return _unpackings(frame.f_code).get(frame.f_lasti)


@lru_cache(maxsize=64)
def _unpackings(code: CodeType) -> dict[int, int]:
    return {each.offset: each.argval for each in dis.get_instructions(code) if each.opname == "UNPACK_SEQUENCE"}


def searched_table(frame: FrameType) -> Collection[object]:
    """The dictionary or set in which the frame looks for a key, as in `key in table`, `table[key]` or `table.get(key)`.
    Empty: it does otherwise, or the table is unknown without its source or without running code again."""
    is_own = str(frame.f_globals.get("__name__")).startswith(_OWN_MODULES)
    if not is_own and (expression := _lookups(frame.f_code).get(frame.f_lasti)) is not None:
        with suppress(Exception):
            table = eval(expression, frame.f_globals, frame.f_locals)
            return table if isinstance(table, dict | set | frozenset) else ()
    return ()


@lru_cache(maxsize=64)
def _lookups(code: CodeType) -> dict[int, CodeType]:
    """The expressions for the tables, by the offsets of the instructions that search them."""
    tables = _tables(user_code.outline_of(code.co_filename))
    return {2 * at: tables[span] for at, span in enumerate(code.co_positions()) if span in tables}


@lru_cache(maxsize=16)
def _tables(source: Outline) -> dict[tuple[int | None, ...], CodeType]:
    found: dict[tuple[int | None, ...], CodeType] = {}
    for node in source.nodes():
        match node:
            case (
                ast.Compare(ops=[ast.In() | ast.NotIn()], comparators=[table])
                | ast.Subscript(value=table, ctx=ast.Load())
                | ast.Call(func=ast.Attribute(value=table, attr="get" | "pop"))
            ) if all(isinstance(each, _PLAIN) for each in ast.walk(table)):
                span = node.lineno, node.end_lineno, node.col_offset, node.end_col_offset
                found[span] = compile(ast.Expression(table), "<table>", "eval")
    return found


def call_site(frame: FrameType | None, root: FrameType | None) -> CallSite:
    """Where this frame and its callers below `root` are."""
    is_cleanup, guarded_at = False, ""
    while root is not None and frame is not None and frame is not root:
        code = frame.f_code
        is_cleanup |= code.co_name == "__exit__"
        if code.co_exceptiontable and not str(frame.f_globals.get("__name__")).startswith(_OWN_MODULES):
            for statement in _try_statements(code):
                is_cleanup |= frame.f_lineno in statement.final
                if frame.f_lineno in statement.guarded:
                    guarded_at = f"{code.co_filename}:{frame.f_lineno}"
        frame = frame.f_back
    return CallSite(is_cleanup, guarded_at)


@lru_cache(maxsize=64)
def _try_statements(code: CodeType) -> list[TryStatement]:
    """Those of this function. Without its source, none are known."""
    own = {line for _, _, line in code.co_lines()}
    return [
        TryStatement(_lines(each.body if each.handlers else []), _lines(each.finalbody))
        for each in user_code.outline_of(code.co_filename).nodes()
        if isinstance(each, ast.Try | ast.TryStar)
        and not own.isdisjoint(_lines([each]))
        and each.lineno > code.co_firstlineno
    ]


def _lines(statements: list[ast.stmt]) -> range:
    return range(statements[0].lineno, (statements[-1].end_lineno or 0) + 1) if statements else range(0)
