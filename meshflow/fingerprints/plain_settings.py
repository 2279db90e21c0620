"""Tells settings in modules from state such as connections and caches, which each process makes for itself."""

import sys
from enum import Enum
from pathlib import PurePath
from typing import Any

from meshflow.interpreter import user_code

_MAX_ITEMS = 100
_MAX_DEPTH = 3
_NAMESPACES = ("Namespace", "SimpleNamespace")
_SCALARS = (bool, int, float, complex, str, PurePath, Enum, type(None))


def is_plain_setting(value: Any, depth: int = _MAX_DEPTH) -> bool:
    """Whether it is a small value of numbers and texts, or a class or an object that only has such attributes."""
    kind = type(value)
    if issubclass(kind, _SCALARS):
        return True
    if kind in (list, tuple, set, frozenset):
        items = value
    elif kind is dict:
        items = value.values()
    elif issubclass(kind, type):
        public = [each for name, each in vars(value).items() if not name.startswith("_")]
        items = [each for each in public if not hasattr(type(each), "__get__")]
    elif _is_record(kind):
        items = vars(value).values()
    else:
        return False
    return 0 < len(items) <= _MAX_ITEMS and depth > 0 and all(_is_plain_item(each, depth - 1) for each in items)


def _is_record(kind: type) -> bool:
    """The objects of libraries change as they are used."""
    is_known = kind.__name__ in _NAMESPACES or user_code.is_own(sys.modules.get(kind.__module__))
    return is_known and bool(kind.__dictoffset__)


def _is_plain_item(value: object, depth: int) -> bool:
    is_empty = type(value) in (list, tuple, dict) and not value
    return is_empty or is_plain_setting(value, depth)
