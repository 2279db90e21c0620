"""The variables that the classes of pydantic-settings in a script read. A child process is not observed, so only its
text can tell."""

import ast
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from meshflow.interpreter import outline

_ROOT = "BaseSettings"
_ALIASES = ("alias", "validation_alias", "env")
_MAX_NESTING = 4
"""A model may contain itself."""


class _Model(NamedTuple):
    """A class, with what it inherits from others in its file."""

    is_settings: bool
    options: dict[str, object]
    fields: dict[str, ast.AnnAssign]


def variables_in(text: str) -> set[str]:
    """In each spelling that the library is likely to find."""
    tree = outline.parse(text)
    if tree is None:
        return set()
    constants = _assignments(tree.body, {})
    models: dict[str, _Model] = {}
    for node in sorted((each for each in ast.walk(tree) if isinstance(each, ast.ClassDef)), key=lambda x: x.lineno):
        models[node.name] = _model_of(node, models, constants)
    found: set[str] = set()
    for model in [each for each in models.values() if each.is_settings]:
        delimiter = str(model.options.get("env_nested_delimiter") or "")
        names = [*_variables(model, str(model.options.get("env_prefix") or ""), delimiter, models, 0)]
        found.update(names if model.options.get("case_sensitive") else [*map(str.upper, names), *map(str.lower, names)])
    return found


def _model_of(node: ast.ClassDef, known: Mapping[str, _Model], constants: Mapping[str, object]) -> _Model:
    names = [ast.unparse(base).rpartition(".")[2] for base in reversed(node.bases)]
    bases = [known[name] for name in names if name in known]
    options = {key: value for base in bases for key, value in base.options.items()}
    fields = {key: value for base in bases for key, value in base.fields.items()}
    for statement in node.body:
        match statement:
            case ast.ClassDef(name="Config"):
                options |= _assignments(statement.body, constants)
            case ast.Assign(targets=[ast.Name(id="model_config")]) | ast.AnnAssign(target=ast.Name(id="model_config")):
                options |= _options(statement.value, constants)
            case ast.AnnAssign(target=ast.Name(id=name)) if "ClassVar" not in ast.unparse(statement.annotation):
                fields[name] = statement
    options |= _options(node, constants)
    return _Model(_ROOT in names or any(base.is_settings for base in bases), options, fields)


def _variables(model: _Model, prefix: str, delimiter: str, models: Mapping[str, _Model], depth: int) -> Iterator[str]:
    for name, field in model.fields.items():
        given = [each.value for each in ast.walk(field) if isinstance(each, ast.keyword) and each.arg in _ALIASES]
        aliases = [str(each.value) for value in given for each in ast.walk(value) if isinstance(each, ast.Constant)]
        types = [each.id for each in ast.walk(field.annotation) if isinstance(each, ast.Name) and each.id in models]
        for variable in aliases if aliases and not depth else [prefix + each for each in aliases or [name]]:
            yield variable
            for inner in types if delimiter and depth < _MAX_NESTING else ():
                yield from _variables(models[inner], variable + delimiter, delimiter, models, depth + 1)


def _options(node: ast.AST | None, constants: Mapping[str, object]) -> dict[str, object]:
    match node:
        case ast.Call(keywords=keywords) | ast.ClassDef(keywords=keywords):
            return {each.arg: _value(each.value, constants) for each in keywords if each.arg}
        case ast.Dict(keys=keys, values=values):
            return {
                str(_value(key, constants)): _value(each, constants) for key, each in zip(keys, values, strict=True)
            }
    return {}


def _assignments(body: list[ast.stmt], constants: Mapping[str, object]) -> dict[str, object]:
    found: dict[str, object] = {}
    for statement in body:
        match statement:
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                found[name] = _value(statement.value, constants)
    return found


def _value(node: ast.AST | None, constants: Mapping[str, object]) -> object:
    """None: only the run knows it."""
    match node:
        case ast.Constant(value=value):
            return value
        case ast.Name(id=name):
            return constants.get(name)
    return None
