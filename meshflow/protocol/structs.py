"""`Struct`: the base class of all data that is sent between nodes or stored, and of most other records, because such a
class is created ten times as fast as a dataclass. `wire.py` explains the encoding.

    class Probe(Struct, tag=1):
        seq: int

A Struct takes its fields in order or by name, and is immutable; machines keep some for themselves that are not
(`frozen=False`). The *tag* is the number that identifies the class where several classes are possible. A tag is never
reused for another class, even if its class was removed, because old logs and peers may still contain it. A class may
only get new fields at its end, with defaults. Any other change of stored data needs a new class with a new tag, and any
other change of a message must increase `wire.PROTOCOL_VERSION`.
"""

import dataclasses
import functools
import json
import sys
import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, dataclass_transform

if "typing_extensions" not in sys.modules and threading.active_count() == 1:
    # msgspec imports types from there that `typing` has, too. Loading it takes longer than all our messages.
    sys.modules["typing_extensions"] = None  # type: ignore[assignment]
    try:
        import msgspec
    finally:
        del sys.modules["typing_extensions"]
else:
    import msgspec

__all__ = [
    "TAGS",
    "TAG_OF",
    "Struct",
    "Tagged",
    "field",
    "from_line",
    "msgspec",
    "replace",
    "tagged",
    "to_line",
    "untag",
]

T = TypeVar("T")

field = msgspec.field

TAGS: dict[int, type] = {}
"""Every class with a tag, by its tag."""

TAG_OF: dict[object, int] = {}
"""The tag of each of these classes."""


def tagged(tag: int) -> Callable[[type[T]], type[T]]:
    """Give a NamedTuple its tag. NamedTuples are for objects of which there are many, or that are keys of tables."""

    def register(cls: type[T]) -> type[T]:
        assert tag not in TAGS, f"{cls} and {TAGS[tag]} have the same tag"
        TAGS[tag], TAG_OF[cls] = cls, tag
        return cls

    return register


def to_line(value: object) -> str:
    """A value for another process, in ASCII. Unlike msgspec, `json` keeps the bytes of paths that are not UTF-8."""
    return json.dumps(msgspec.to_builtins(value))


def from_line(line: str | bytes, kind: type[T]) -> T:
    """Raises:
    ValueError: the line is not of this kind.
    """
    value: T = msgspec.convert(json.loads(line), kind)
    return value


class _AsDataclass:
    """Lets `dataclasses.fields`, `asdict` and `replace` accept a Struct. Programs use these functions with
    records."""

    def __get__(self, instance: object, owner: type[msgspec.Struct]) -> Mapping[str, dataclasses.Field[Any]]:
        return _dataclass_fields(owner)


@functools.cache
def _dataclass_fields(cls: type[msgspec.Struct]) -> Mapping[str, dataclasses.Field[Any]]:
    specs = []
    for each in msgspec.structs.fields(cls):
        given = {"default": each.default, "default_factory": each.default_factory}
        given = {name: value for name, value in given.items() if value is not msgspec.NODEFAULT}
        specs.append((each.name, each.type, dataclasses.field(**given)))
    created: Any = dataclasses.make_dataclass(cls.__name__, specs, kw_only=len(cls.__match_args__) < len(specs))
    found: Mapping[str, dataclasses.Field[Any]] = created.__dataclass_fields__
    return found


class Tagged(msgspec.Struct):
    """A Struct with its tag, from a place where Structs of several classes are possible."""

    value: Any


def untag(owner: Any, name: str) -> None:
    """Remove the tags from the values in that field of an object that has just been read. A class with a field for
    Structs of several classes calls this in its `__post_init__`."""
    values = getattr(owner, name)
    if values and isinstance(values[0], Tagged):
        msgspec.structs.force_setattr(owner, name, tuple([each.value for each in values]))


if TYPE_CHECKING:
    S = TypeVar("S", bound="Struct")

    def replace(value: S, /, **changes: Any) -> S: ...

    @dataclass_transform(frozen_default=True, field_specifiers=(field,))
    class Struct:
        __dataclass_fields__: ClassVar[dict[str, dataclasses.Field[Any]]]
        __struct_fields__: ClassVar[tuple[str, ...]]
        __struct_defaults__: ClassVar[tuple[Any, ...]]

        def __init_subclass__(
            cls,
            *,
            tag: int | None = None,
            frozen: bool = True,
            eq: bool = True,
            gc: bool = True,
            kw_only: bool = False,
            tag_field: str = "",
        ) -> None: ...

else:
    replace = msgspec.structs.replace

    class _Tagged(msgspec.StructMeta):
        """Takes the tag from the head of a class."""

        def __new__(cls, name, bases, content, *, tag=None, **config):
            created = super().__new__(cls, name, bases, content, **config)
            return created if tag is None else tagged(tag)(created)

    class Struct(msgspec.Struct, frozen=True, array_like=True, metaclass=_Tagged):
        __dataclass_fields__ = _AsDataclass()
