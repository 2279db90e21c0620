"""Lists what users can name: the API in `docs/api.md` with members and parameters, commands, settings and routes.

`public_api.txt` has the names of all releases, each with its latest parameters. To add the release in FOLDER:

    PYTHONPATH=FOLDER python -P tests/public_api.py
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from enum import EnumType
from functools import cache
from importlib import import_module
from pathlib import Path

import click

import meshflow

DOCS = Path(meshflow.__file__).parent.parent / "docs"
_FILE = Path(__file__).with_name("public_api.txt")

Entry = tuple[str, str]
"""A name, and the parameters if it can be called."""


def released() -> dict[str, str]:
    """The entries of `public_api.txt`."""
    lines = _FILE.read_text().splitlines()
    return {name: bracket + rest for name, bracket, rest in (line.partition("(") for line in lines)}


def listing() -> dict[str, str]:
    """All entries of the MeshFlow that is imported."""
    from meshflow.cli.app import cli

    return dict(sorted([*_documented(), *_command("command meshflow", cli), *_settings(), *_routes()]))


def _documented() -> Iterator[Entry]:
    for section in (DOCS / "api.md").read_text().split("\n## ")[1:]:
        module = section.split("`")[1]
        for cell in re.findall(r"(?<=\| )`[\w`, ]+(?= \|$)", section, re.MULTILINE):
            for name in re.findall(r"\w+", cell):
                yield from entries_of(module, name)


def entries_of(module: str, name: str) -> Iterator[Entry]:
    """A name of a module, and its members if it is a class."""
    value = getattr(import_module(module), name)
    yield f"{module}:{name}", _parameters(value)
    if inspect.isclass(value):
        for member in _members(value):
            found = getattr(value, member, None)
            yield f"{module}:{name}.{member}", _parameters(found) if inspect.isroutine(found) else ""


def _members(cls: type) -> set[str]:
    """Also fields, and the attributes that methods set. What the standard library or a dependency adds is left out."""
    names: set[str] = set()
    for base in cls.__mro__:
        if base.__module__.startswith("meshflow"):
            names |= {*vars(base), *inspect.get_annotations(base), *_set_by_methods(base)}
    return {name for name in names if not name.startswith("_")}


def _set_by_methods(cls: type) -> Iterator[str]:
    for node in _classes_of(sys.modules[cls.__module__].__file__).get(cls.__name__, ()):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store()):
                yield node.attr


@cache
def _classes_of(file: str) -> dict[str, list[ast.AST]]:
    tree = ast.parse(Path(file).read_text())
    return {node.name: list(ast.walk(node)) for node in tree.body if isinstance(node, ast.ClassDef)}


def _parameters(value: object) -> str:
    """The signature without annotations, and with `...` for each default."""
    if isinstance(value, EnumType):  # Its signature is Python's, and differs between versions.
        return ""
    if inspect.isclass(value) and inspect.isfunction(value.__init__):
        value = value.__init__  # Its `__new__` may take anything.
    try:
        found = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return ""
    plain = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else ...)
        for each in found
        if each.name != "self"
    ]
    return str(inspect.Signature(plain)).replace("Ellipsis", "...")


def _command(name: str, command: click.Command) -> Iterator[Entry]:
    from meshflow.cli.app import COMMANDS, Commands

    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    words = [
        f"{'*' * (each.nargs < 0)}a{at}{'=...' * (each.nargs > 0 and not each.required)}"
        for at, each in enumerate(arguments)
    ]
    yield name, f"({', '.join(words)})" if not any(word.startswith("*") for word in words[:-1]) else ""
    for option in command.params:
        if isinstance(option, click.Option):
            for flag in (*option.opts, *option.secondary_opts):
                yield f"{name} {flag}{'' if option.is_flag or option.count else ' VALUE'}", ""
                for choice in getattr(option.type, "choices", ()):
                    yield f"{name} {flag} {choice}", ""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in COMMANDS if isinstance(command, Commands) else command.commands:
            yield from _command(f"{name} {word}", command.get_command(context, word))


def _settings() -> Iterator[Entry]:
    from meshflow.config.settings import SECTIONS

    for section, kind in SECTIONS.items():
        for name in kind.__struct_fields__:
            yield f"setting {section}.{name}", ""


def _routes() -> Iterator[Entry]:
    from meshflow.web import api, server

    for route in server._monitoring_routes(None):
        yield f"route GET {route.path}", ""
    for endpoint in api.ENDPOINTS:
        name = f"route {endpoint.method} /api/v1{endpoint.path}"
        yield name, ""
        yield from ((f"{name} query {word}", "") for word in endpoint.query)
        yield from ((f"{name} body {word}", "") for word in endpoint.body)


if __name__ == "__main__":
    _FILE.write_text("".join(f"{name}{parameters}\n" for name, parameters in sorted((released() | listing()).items())))
