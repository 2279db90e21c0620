"""The forms in which classes and functions of MeshFlow are in stored pickles, and whether today's code reads them.

`stored_forms.txt` has a line for each form that a name has had. `python -m tests.stored_forms` adds the present ones,
also for further names given as `module:name`. The line of a form that was released is never changed or removed.
"""

import ast
import dataclasses
import inspect
import pickle
import re
import sys
from collections.abc import Iterable, Iterator
from enum import Enum
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, NamedTuple
from unittest.mock import MagicMock

import meshflow
from meshflow.protocol.structs import Struct
from tests.source_tree import PACKAGE, ROOT

RECORD = Path(__file__).with_suffix(".txt")

NEVER = "never"
"""The kind of a line that lists the classes of a module which are never stored."""

_PACKAGES = (
    *("containers", "errors", "executors", "flows", "flowserv", "models", "notebooks", "packing", "pickling"),
    *("sources", "tasks", "volumes"),
)
"""Each class in these counts as stored, unless the record says otherwise."""


class Form(NamedTuple):
    """One line of the record."""

    name: str
    """`module:name`, as pickles have it."""
    kind: str
    """What the parts are: `arguments` of a call, `fields` by position, `attributes` by name, or `values` of an enum."""
    parts: tuple[str, ...]
    """An attribute that pickles may lack ends with `?`."""

    def __str__(self) -> str:
        return " ".join((self.name, self.kind, *self.parts))


def recorded_forms() -> list[Form]:
    """All lines of the record."""
    return [Form(name, kind, (*parts,)) for name, kind, *parts in map(str.split, RECORD.read_text().splitlines())]


def form_of(definition: Any) -> Form:
    """The present form of a class or function."""
    name = f"{definition.__module__}:{definition.__qualname__}"
    if not isinstance(definition, type) or issubclass(definition, tuple | Struct):
        return Form(name, "arguments", tuple(each.name for each in _positional(definition)))
    if issubclass(definition, Enum):
        return Form(name, "values", tuple(f"{each.name}={each.value}".replace(" ", "_") for each in definition))
    if dataclasses.is_dataclass(definition) and "__slots__" in vars(definition):
        return Form(name, "fields", tuple(each.name for each in dataclasses.fields(definition)))
    own = [each for each in definition.__mro__ if each.__module__.partition(".")[0] not in sys.stdlib_module_names]
    attributes = sorted({attribute for each in own for attribute in _attributes(each)})
    return Form(name, "attributes", tuple(each + "?" * _has_default(definition, each) for each in attributes))


def _positional(definition: Any) -> list[inspect.Parameter]:
    return [each for each in inspect.signature(definition).parameters.values() if each.kind < each.VAR_POSITIONAL]


def _has_default(cls: type, attribute: str) -> bool:
    return hasattr(cls, attribute) and not inspect.ismemberdescriptor(getattr(cls, attribute))


@cache
def _attributes(cls: type) -> set[str]:
    """Those that the body of a class declares, or that its methods assign."""
    module = sys.modules[cls.__module__]
    node = _classes(inspect.getfile(module))[cls.__name__]
    declared = [target for each in node.body if isinstance(each, ast.Assign) for target in each.targets]
    declared += [x.target for x in node.body if isinstance(x, ast.AnnAssign) and "ClassVar" not in ast.unparse(x)]
    names = {each.id for each in declared if isinstance(each, ast.Name)}
    for each in ast.walk(node):
        match each:
            case ast.Attribute(value=ast.Name(id="self"), ctx=ast.Store()):
                names.add(each.attr)
    return {name for name in names if not name.isupper() and not name.startswith("__")}


@cache
def _classes(file: str) -> dict[str, ast.ClassDef]:
    return {node.name: node for node in ast.parse(Path(file).read_text()).body if isinstance(node, ast.ClassDef)}


def reading_problem(old: Form) -> str:
    """Why a pickle with this form would not load, or would give a wrong object; empty: it loads."""
    try:
        definition = resolve_name(old.name)
    except (ImportError, AttributeError):
        return "it has moved or is gone; see `stored_as`"
    now = form_of(definition)
    if now == old:
        return ""
    if now.name != old.name:
        return f"it is now pickled as {now.name}; see `stored_as`"
    if old.kind == "fields":
        return _fields_problem(definition, old, now)
    if old.kind != now.kind:
        return f"it is now pickled with its {now.kind}"
    if old.kind == "attributes":
        return _attributes_problem(definition, old, now)
    if old.kind == "values":
        return _listed("it has lost", {*old.parts} - {*now.parts})
    if now.parts[: len(old.parts)] != old.parts:
        return "its arguments have other names or places"
    added = _positional(definition)[len(old.parts) :]
    return _listed("give a default to", (each.name for each in added if each.default is each.empty))


def _fields_problem(cls: Any, old: Form, now: Form) -> str:
    if not hasattr(cls, "__setstate__"):
        return "it cannot read a list of fields; see `reads_older_fields`"
    state = {name: MagicMock() for name in old.parts}
    named = pickle.dumps(cls, 2).removesuffix(pickle.STOP)
    loaded = pickle.loads(named + pickle.EMPTY_TUPLE + pickle.NEWOBJ + pickle.STOP)
    loaded.__setstate__([*state.values()])
    missing = [name for name in now.parts if not hasattr(loaded, name)]
    wrong = [name for name in now.parts if name in state and getattr(loaded, name, None) is not state[name]]
    unread = [] if len(old.parts) != len(now.parts) else [name for name in state if name not in now.parts]
    return _listed("see `reads_older_fields` for", {*missing, *wrong, *unread})


def _attributes_problem(cls: Any, old: Form, now: Form) -> str:
    def loaded(names: Iterable[str]) -> set[str]:
        if not inspect.isfunction(getattr(cls, "__setstate__", None)):
            return {*names}
        (instance := cls.__new__(cls)).__setstate__({name: MagicMock() for name in names})
        return {*vars(instance)}

    missing = {x for x in now.parts if x[-1] != "?"} - loaded(x for x in old.parts if x[-1] != "?")
    unread = loaded(x.rstrip("?") for x in old.parts) - {x.rstrip("?") for x in now.parts}
    return _listed("`__setstate__` must convert", unread) or _listed("give the class a default for", missing)


def _listed(problem: str, names: Iterable[str]) -> str:
    return f"{problem} {listed}" if (listed := ", ".join(sorted(names))) else ""


def unrecorded_forms(record: list[Form], further: Iterable[str] = ()) -> set[Form]:
    """The present forms that the record lacks: of its own names, of those that may be stored, and of `further` ones."""
    never = {f"{form.name}:{name}" for form in record if form.kind == NEVER for name in form.parts}
    names = {*further, *(form.name for form in record if form.kind != NEVER), *({*_candidates()} - never)}
    return {form_of(resolve_name(name)) for name in names} - {*record}


def _candidates() -> Iterator[str]:
    """All classes of `_PACKAGES`; and anywhere, tasks and what has a decorator for pickles. Also the public
    functions, which the stored code of users names."""
    yield from (f"meshflow:{name}" for name in meshflow.__all__ if inspect.isfunction(getattr(meshflow, name)))
    for path in PACKAGE.rglob("*.py"):
        parts, text = path.relative_to(ROOT).with_suffix("").parts, path.read_text()
        bases = "[(:]" if parts[1] in _PACKAGES else r"\(.*(?:Task|Step)\b"
        names = re.findall(rf"\nclass (\w+){bases}", text)
        names += re.findall(r"\n@(?:stored_as|reads_older_fields).*\n(?:@.*\n)*(?:class|def) (\w+)", text)
        yield from (f"{'.'.join(parts)}:{name}" for name in names if parts[1] != "examples")


if __name__ == "__main__":
    forms = recorded_forms()
    forms += unrecorded_forms(forms, sys.argv[1:])
    RECORD.write_text("".join(f"{form}\n" for form in sorted(forms, key=lambda each: (each.kind == NEVER, each.name))))
