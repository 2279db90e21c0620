"""Finds the statements with which a script changes objects that it has imported: `config.camera.gain = 3`."""

import ast
from collections.abc import Iterator, Mapping
from functools import lru_cache
from inspect import getattr_static
from typing import NamedTuple

from meshflow.interpreter import user_code


class Statement(NamedTuple):
    """An assignment to an attribute or item, a call whose result is dropped, or a decorator."""

    line: int
    text: str
    """What is assigned to or called, as dotted names."""
    is_call: bool
    objects: tuple[object, ...] = ()
    """The values of these names, as far as they exist. The attribute that is assigned to is left out."""


def top_level_statements(file: str, names: Mapping[str, object]) -> Iterator[Statement]:
    """Those outside the functions of a script, except `main`. `names` are its globals."""
    for statement, path in _parse(file, user_code.stamp_of(file)):
        objects = [names[path[0]]] if path[0] in names else []
        for name in path[1:] if objects else ():
            if (found := getattr_static(objects[-1], name, None)) is None:
                break
            objects.append(found)
        if objects:
            yield statement._replace(objects=tuple(objects))


@lru_cache(maxsize=8)
def _parse(file: str, stamp: object) -> list[tuple[Statement, list[str]]]:
    try:
        worklist: list[ast.AST] = [*ast.parse(user_code.text_of(file)).body]
    except (SyntaxError, ValueError):
        return []
    found = []
    for node in worklist:
        targets: list[ast.expr] = []
        match node:
            case ast.Assign():
                targets = [each for each in node.targets if isinstance(each, ast.Attribute | ast.Subscript)]
            case ast.AugAssign(target=ast.Attribute() | ast.Subscript() as target):
                targets = [target]
            case ast.Expr(value=ast.Call(func=called)):
                targets = [called]
            case ast.FunctionDef(decorator_list=[_, *_]) | ast.ClassDef():
                targets = [each.func if isinstance(each, ast.Call) else each for each in node.decorator_list]
            case ast.FunctionDef(name="main") | ast.If() | ast.For() | ast.With() | ast.Try():
                worklist += [each for each in ast.iter_child_nodes(node) if isinstance(each, ast.stmt)]
        for each in targets:
            if path := _path(each):
                is_call = not isinstance(node, ast.Assign | ast.AugAssign)
                owners = path[:-1] if not is_call and _is_dotted(each) else path
                found.append((Statement(each.lineno, ".".join(path), is_call), owners))
    return found


def _is_dotted(node: ast.expr) -> bool:
    return isinstance(node, ast.Name) or (isinstance(node, ast.Attribute) and _is_dotted(node.value))


def _path(node: ast.expr) -> list[str]:
    """The names up to the first subscript; empty: it does not begin with a name."""
    match node:
        case ast.Name(id=name):
            return [name]
        case ast.Attribute(value=owner, attr=name) if _is_dotted(owner):
            return [*_path(owner), name]
        case ast.Attribute(value=owner) | ast.Subscript(value=owner):
            return _path(owner)
    return []
