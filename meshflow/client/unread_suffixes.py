"""Tells the bare suffixes in Python code that only end the name of an output (`file_mentions.py`)."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator

from meshflow.dependencies.python_mentions import _STARTING, _name_of

_SUFFIX = re.compile(r"\.\w+")
_READING = re.compile(r"(?i)open|read|load|parse|conf|settings|param|glob|endswith")
"""In the name of a function that may read or search for a file."""
_OPEN = "open"
_WRITE_MODE = re.compile(r"[wax][bt+]*")


def unread_suffixes(tree: ast.AST) -> set[ast.AST]:
    """Texts such as `".json"` and `f"{name}.json"` that reach no reading call, also through variables and functions."""
    suffixes = {node for node in ast.walk(tree) if _is_suffix(node)}
    if not suffixes:
        return suffixes
    values = _values_by_name(tree)
    sources = [part for node in ast.walk(tree) for part in _read_parts(node)]
    for source in sources:
        for node in ast.walk(source):
            suffixes.discard(node)
            sources += values.pop(_name(node), [])
    return suffixes


def _is_suffix(node: ast.AST) -> bool:
    match node:
        case ast.Constant(value=str(text)):
            return bool(_SUFFIX.fullmatch(text))
        case ast.JoinedStr(values=[*start, last]):
            return _is_suffix(last) and not any(isinstance(each, ast.Constant) for each in start)
    return False


def _read_parts(node: ast.AST) -> Iterator[ast.AST]:
    """The expressions that may give a file to this call or comparison."""
    if isinstance(node, ast.Compare):
        yield node
    if not isinstance(node, ast.Call) or not (_READING.search(name := _name_of(node)) or name in _STARTING):
        return
    arguments = [*node.args, *(each.value for each in node.keywords)]
    texts = [each.value for each in arguments if isinstance(each, ast.Constant) and isinstance(each.value, str)]
    if name != _OPEN or not any(map(_WRITE_MODE.fullmatch, texts)):
        yield node


def _values_by_name(tree: ast.AST) -> dict[str, list[ast.AST]]:
    """What each variable may hold, and each function may return. Scopes are ignored."""
    values: dict[str, list[ast.AST]] = defaultdict(list)
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=targets, value=value):
                for name in {_name(part) for each in targets for part in ast.walk(each)} - {""}:
                    values[name].append(value)
            case ast.AnnAssign(target=target, value=ast.expr() as value) | ast.AugAssign(target=target, value=value):
                values[_name(target)].append(value)
            case ast.For(target=target, iter=value) | ast.comprehension(target=target, iter=value):
                values[_name(target)].append(value)
            case ast.FunctionDef(name=name):
                values[name] += [each for each in ast.walk(node) if isinstance(each, ast.Return)]
    values.pop("", None)
    return values


def _name(node: ast.AST) -> str:
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
    return ""
