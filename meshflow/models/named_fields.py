"""Classes that are made of named fields, such as dataclasses, among the types of parameters.

Every workflow needs this, and few need `conversion.py`, which takes longer to import.
"""

from contextlib import suppress
from typing import (
    Any,
    ForwardRef,
    get_args,
    get_type_hints,
)

from meshflow.interpreter import annotations

_FIELD_MARKERS = ("__dataclass_fields__", "__attrs_attrs__", "__struct_fields__", "_fields", "__required_keys__")
"""The attributes by which classes of dataclasses, attrs, msgspec, NamedTuple and TypedDict are recognized."""


def has_fields(kind: Any) -> bool:
    """Whether the type is a class with named fields."""
    return any(hasattr(kind, mark) for mark in _FIELD_MARKERS)


def resolve_field_types(kind: Any) -> None:
    """Store the types of the fields in such classes themselves, instead of names that are looked up where the class was
    defined. A flow is sent to nodes that do not have its script."""
    for part in get_args(kind):
        resolve_field_types(part)
    for each in getattr(kind, "__mro__", ()) if has_fields(kind) else ():
        own = annotations.own_annotations(each)
        if any(isinstance(field, str | ForwardRef) for field in own.values()):
            with suppress(Exception):  # It may name types that only type checkers import.
                found = get_type_hints(each, include_extras=True)
                each.__annotations__ = {name: found[name] for name in own}
                for field in found.values():
                    resolve_field_types(field)
