"""Loads the pickles that earlier versions have stored of a class which has gained fields since.

What a pickle lacks gets its default. Python does this itself for an attribute with a default in its class, and for the
last fields of a NamedTuple or Struct. But a slotted dataclass is pickled as a list of values, and the slots after the
end of the list would stay empty. `tests/stored_forms.txt` lists all forms that stores may contain.
"""

from collections.abc import Callable
from dataclasses import MISSING, Field, fields
from typing import Any, TypeVar

T = TypeVar("T")


def reads_older_fields(arrange: Callable[[list[object]], list[object]] = list) -> Callable[[T], T]:
    """Let a slotted dataclass, or a Struct that was one, load pickles with another number of fields. `arrange` puts
    their values into the present order; it is not needed for new fields at the end."""

    def add(cls: Any) -> Any:
        if names := getattr(cls, "__struct_fields__", None):
            # Such a pickle first asks for an empty object. Calls of a Struct do not use `__new__`, so it has none.
            cls.__new__ = staticmethod(lambda cls: cls(*[None] * len(cls.__struct_fields__)))
        else:
            names = [each.name for each in fields(cls)]
        setters = [getattr(cls, name).__set__ for name in names]

        def set_state(self: object, values: list[object]) -> None:
            if len(values) != len(setters):
                values = arrange(values)
                values += map(_default, fields(cls)[len(values) :])
            for set_field, value in zip(setters, values, strict=False):  # The next release may have more.
                set_field(self, value)

        cls.__setstate__ = set_state
        return cls

    return add


def _default(field: Field[object]) -> object:
    if field.default_factory is not MISSING:
        return field.default_factory()
    if field.default is MISSING:
        raise TypeError(f"a stored object lacks the field {field.name!r}, which has no default")
    return field.default
