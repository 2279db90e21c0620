"""What tasks set in modules and classes, as in `settings.energy = 12` or `plt.show = print`: the next task in the same
process finds them as they were.

To look at all there is after each task would take longer than the task. So the code of a bundle is looked at once, for
names of attributes that it sets, and for modules and classes that it mentions and that have such attributes. What a
module sets in itself (`global`) stays: nearly always that is something it is to remember.
"""

import dis
import sys
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from types import CodeType, ModuleType

from meshflow.interpreter import user_code
from meshflow.interpreter.import_hooks import when_imported

current: "Patches | None" = None
"""The patches of the running task; None: its code changes nothing outside."""

_STORE_ATTR, _IMPORT_NAME = dis.opmap["STORE_ATTR"], dis.opmap["IMPORT_NAME"]

_ITEM = frozenset((dis.opmap["STORE_SUBSCR"], dis.opmap["DELETE_SUBSCR"]))
_SETTERS = frozenset(("setattr", "modules"))
_CHANGES = frozenset(("pop", "update", "setdefault", "clear"))

_cache: dict[Hashable, "Patches | None"] = {}


def find_patches(code: Iterable[object], name: Hashable) -> "Patches | None":
    """The things outside of these functions and classes that they may change; None: nothing. Equal code has an equal
    `name`, because all bundles of a large dag may contain the same code."""
    if name not in _cache:
        _cache[name] = None
        with suppress(Exception):  # The objects that they mention may raise anything.
            parts = list(user_code.reached_code(code))
            if any(_STORE_ATTR in part.co_code[::2] or not _SETTERS.isdisjoint(part.co_names) for part, _ in parts):
                _cache[name] = Patches(parts)
    return _cache[name]


class Patches:
    """The things that some code may change, and their original state."""

    def __init__(self, parts: Sequence[tuple[CodeType, dict[str, object]]]) -> None:
        """Each of the `parts` comes with the globals that it can use."""
        self._before: list[tuple[ModuleType | type, str, object]] = []
        self.replaces_modules = any(_changes_modules(part) for part, _ in parts)
        """Whether the code replaces modules in `sys.modules`. This cannot be undone."""
        self._names = dict.fromkeys(name for part, _ in parts for name in _assigned_attributes(part))
        self._referenced = dict.fromkeys(name for part, _ in parts for name in part.co_names)
        owners = [value for part, names in parts for value in map(names.get, part.co_names)]
        imported = dict.fromkeys(name for part, _ in parts for name in _operand_names(part, _IMPORT_NAME))
        # A name that is imported from a package may be a module.
        for name in (each for top in imported for each in (top, *(f"{top}.{name}" for name in self._referenced))):
            if name in sys.modules:
                owners.append(sys.modules[name])
            else:
                when_imported(name, self._add)
        for owner in {id(each): each for each in owners}.values():
            self._add(owner)

    def _add(self, owner: object) -> None:
        """Store the state of a module or class, and of the parts of a module that the code uses."""
        owners = [owner, *map(vars(owner).get, self._referenced)] if isinstance(owner, ModuleType) else [owner]
        for each in owners:
            if isinstance(each, ModuleType) or user_code.is_mutable_class(each):
                content = vars(each)
                self._before += [(each, name, content[name]) for name in self._names if name in content]

    def restore(self) -> None:
        """Restore the original state."""
        for owner, name, value in self._before:
            if vars(owner).get(name) is not value:
                with suppress(Exception):  # A class may refuse the value.
                    setattr(owner, name, value)


def _assigned_attributes(code: CodeType) -> Iterator[str]:
    """The names of attributes that the code sets."""
    yield from _operand_names(code, _STORE_ATTR)
    if "setattr" in code.co_names:
        yield from (each for each in code.co_consts if isinstance(each, str))


def _changes_modules(code: CodeType) -> bool:
    return {"sys", "modules"} <= {*code.co_names} and (
        not _CHANGES.isdisjoint(code.co_names) or not _ITEM.isdisjoint(code.co_code[::2])
    )


def _operand_names(code: CodeType, operation: int) -> list[str]:
    """The names that the code uses with this operation."""
    if operation not in code.co_code[::2]:
        return []
    return [each.argval for each in dis.get_instructions(code) if each.opcode == operation]
