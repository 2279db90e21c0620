"""The encoding of the fields of a Struct: how msgspec is told about their annotations, and how their values are
converted first.

A Struct becomes the array of its fields in the order of their definition, without names. msgspec does this, and when
decoding it checks that each value matches its annotation. For these annotations msgspec needs help:

    int  float                      64 bits, and finite
    object                          a native value (see `native.py`)
    a union of Structs              `[tag, fields]`
    jobs in Work                    the fields of all kinds of job (see `job_encoding.py`)
    many TaskSpec or Edge           columns (see `columns.py`)
    an answer in StoreAnswers       `[nil, native value]`, `[tag, fields]`, or for a tuple `[true, [answer, ...]]`

Invariants:
1. Missing fields at the end of an array get their defaults, and additional ones are ignored. So logs of older versions
   can be read, and nodes of different releases understand each other while the protocol version is the same.
"""

import functools
import operator
import re
import sys
import threading
import types
import typing
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Annotated, Any, NamedTuple

from meshflow.protocol import client_messages, graph, records, requests
from meshflow.protocol.columns import from_columns, to_columns
from meshflow.protocol.job_encoding import FlatJob, job_row
from meshflow.protocol.jobs import Job
from meshflow.protocol.native import INT_MAX, INT_MIN, from_native, refuse, to_native
from meshflow.protocol.structs import TAG_OF, TAGS, Struct, Tagged, msgspec

Step = Callable[[Any], Any]


class Codec(NamedTuple):
    """The way in which the values of an annotation are sent."""

    kind: Any
    """The type that msgspec reads."""
    pack: Step | None = None
    """Converts a value to a form that msgspec writes correctly; None: no conversion is necessary."""


# --- what msgspec cannot read by itself ---


class _Anything(type):
    """A class that accepts every value: msgspec checks whether the result for a stand-in has its type."""

    def __instancecheck__(cls, value: object) -> bool:
        return True


def _placeholder(read: Step) -> Any:
    """A type for msgspec. `read` creates its values from the unpacked data."""
    return _Anything("StandIn", (), {"read": staticmethod(read)})


def read_placeholder(kind: Any, plain: object) -> object:
    """Create the value for a type that msgspec does not know. Called by msgspec."""
    return kind.read(plain)


def from_plain(kind: Any, plain: object) -> Any:
    """A value of a known class, or of a combination of such classes, created from unpacked data.

    Raises:
        ValueError: the data has another form.
    """
    try:
        return msgspec.convert(plain, kind, builtin_types=(bytes, datetime), dec_hook=read_placeholder)
    except msgspec.ValidationError as problem:
        raise ValueError(describe_error(kind, problem)) from None  # msgspec adds the place only to these errors.


def describe_error(cls: Any, problem: Exception) -> str:
    """The message of msgspec, with the name of the field in place of its number."""
    text, _, place = str(problem).rpartition(" - at ")
    index = re.search(r"\$\[(\d+)\]", place)
    if not hasattr(cls, "__match_args__"):
        return str(problem)
    return f"{cls.__name__}.{cls.__match_args__[int(index[1])]}: {text}" if index else f"{cls.__name__}: {problem}"


# --- classes ---

_registry_lock = threading.RLock()


@functools.cache
def converters_of(cls: Any) -> dict[str, Step]:
    """The conversions for fields of a Struct or NamedTuple before they are written. Afterwards msgspec knows the class,
    because it reads the annotations only once."""
    with _registry_lock:
        converters = {name: _codec(cls.__annotations__[name]) for name in cls.__match_args__}
        if cls is client_messages.StoreAnswers:
            converters["answers"] = _ANSWERS
        declared, cls.__annotations__ = cls.__annotations__, {name: codec.kind for name, codec in converters.items()}
        try:
            msgspec.msgpack.Decoder(cls)
        finally:
            cls.__annotations__ = declared
    return {name: codec.pack for name, codec in converters.items() if codec.pack}


def register(cls: Any) -> Any:
    """The class, once msgspec knows it."""
    converters_of(cls)
    return cls


def to_plain(value: Any) -> Any:
    """The bytes that msgspec writes for a Struct."""
    cls: Any = type(value)
    converters = converters_of(cls)
    if not converters:
        return value
    row = []
    for name in cls.__match_args__:
        field = getattr(value, name)
        try:
            row.append(converters[name](field) if name in converters else field)
        except ValueError as problem:
            raise ValueError(f"{cls.__name__}.{name}: {problem}") from None
    return row


def tagged(value: Any, classes: tuple[type, ...]) -> tuple[int, Any]:
    """The bytes of a Struct with its tag in front, for a place where objects of any of `classes` may be.

    Raises:
        ValueError: the value does not belong to any of them.
    """
    if type(value) not in classes:
        refuse(_names(classes), value)
    return TAG_OF[type(value)], to_plain(value)


def class_of(tag: int, classes: tuple[type, ...]) -> Any:
    """The class among `classes` that has this tag.

    Raises:
        ValueError: there is no such class.
    """
    cls = TAGS.get(tag)
    if cls not in classes:
        refuse(f"the tag of {_names(classes)}", tag)
    return register(cls)


def _names(classes: tuple[type, ...]) -> str:
    return classes[0].__name__ if len(classes) == 1 else f"one of {len(classes)} classes"


# --- annotations ---


def _codec(hint: Any) -> Codec:
    if isinstance(hint, typing.NewType):
        return _codec(hint.__supertype__)
    if hint in _LEAVES:
        return _LEAVES[hint]
    if hint == tuple[Job, ...]:
        return _each(tuple, Codec(register(FlatJob), job_row))
    if hint == Job:  # Only a node and its task processes send one by itself. It then names its kind.
        register(FlatJob)  # msgspec must first learn the classes of the fields.
        return Codec(hint)
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in (types.UnionType, typing.Union):
        return _optional(arguments)
    if origin is tuple and arguments[-1] is not Ellipsis:
        return Codec(tuple[tuple(_codec(each).kind for each in arguments)])  # type: ignore[misc]
    if origin in (tuple, Sequence) and arguments[0] in (graph.TaskSpec, graph.Edge):
        return _columns(arguments[0])
    if origin is tuple and type(arguments[0]) is types.UnionType:
        return _tagged(typing.get_args(arguments[0]))
    if origin in (tuple, list):
        return _each(origin, _codec(arguments[0]))
    if origin is dict:
        return _map(_codec(arguments[1]))
    if hasattr(hint, "_fields"):
        return _named_tuple(hint)
    return Codec(hint, to_plain if issubclass(hint, Struct) and converters_of(hint) else None)


def _each(origin: type, codec: Codec) -> Codec:
    """An array of items of the same type."""
    kind, pack = codec
    return Codec(
        tuple[kind, ...] if origin is tuple else list[kind],  # type: ignore[valid-type]
        pack and (lambda values: [pack(each) for each in values]),
    )


def _map(codec: Codec) -> Codec:
    """A map from text to items of the same type."""
    kind, pack = codec
    return Codec(
        dict[str, kind],  # type: ignore[valid-type]
        pack and (lambda values: {key: pack(each) for key, each in values.items()}),
    )


def _optional(choices: tuple[Any, ...]) -> Codec:
    """One type, or None."""
    some, none = choices
    assert none is types.NoneType, f"any of {choices} may stand in a tuple, and not by itself"
    kind, pack = _codec(some)
    return Codec(kind | None, pack and (lambda value: None if value is None else pack(value)))


def _tagged(classes: tuple[Any, ...]) -> Codec:
    """An array of any of these Structs. msgspec reads each with its tag, and the class that contains them removes it
    (`untag`)."""
    with_tags: Any = functools.reduce(
        operator.or_,
        (
            msgspec.defstruct(
                cls.__name__, [("value", register(cls))], bases=(Tagged,), array_like=True, tag=TAG_OF[cls]
            )
            for cls in classes
        ),
    )
    return Codec(tuple[with_tags, ...], lambda values: [tagged(each, classes) for each in values])


def _named_tuple(cls: Any) -> Codec:
    """A NamedTuple. Additional fields, which msgspec would refuse, are ignored, because a class that got new fields
    before may get more."""
    assert not converters_of(cls), f"{cls} has a field that msgspec cannot write"
    if not cls._field_defaults:
        return Codec(cls)
    return Codec(_placeholder(lambda row: from_plain(cls, row[: len(cls._fields)] if type(row) is list else row)))


def _columns(cls: Any) -> Codec:
    """An array of NamedTuples as columns. An array for each of them, as in old stores, can also be read."""
    row = _named_tuple(cls).kind
    kinds = [(name, list[_codec(cls.__annotations__[name]).kind], ()) for name in cls._fields]  # type: ignore[misc]
    table = msgspec.defstruct(cls.__name__, kinds, array_like=True)  # msgspec examines other types at each call.

    def read_columns(columns: list[object]) -> Any:
        return msgspec.structs.astuple(from_plain(table, columns))

    def read(plain: Any) -> object:
        if type(plain) is list and plain and type(plain[0]) is list:
            return tuple([from_plain(row, each) for each in plain])
        return from_columns(cls, plain, read_columns)

    return Codec(_placeholder(read), functools.partial(to_columns, cls))


_LEAVES: dict[object, Codec] = {
    int: Codec(Annotated[int, msgspec.Meta(ge=INT_MIN, le=INT_MAX)]),
    # "Not a number" is neither before nor after any time.
    float: Codec(Annotated[float, msgspec.Meta(ge=-sys.float_info.max, le=sys.float_info.max)]),
    object: Codec(_placeholder(to_native), from_native),
}

# --- what a store answers ---

ANSWERS = (
    *(records.RunRecord, records.Batch, requests.WriteOutput, requests.RegisterNode, requests.Refused),
    requests.Swept,
)
"""The classes that StoreAnswers may contain, in addition to native values and tuples."""

_NATIVE_ANSWER, _TUPLE_ANSWER = None, True  # in the place of a tag


def _from_answer(value: object, *, may_be_tuple: bool = True) -> object:
    if may_be_tuple and type(value) is tuple:
        return _TUPLE_ANSWER, [_from_answer(each, may_be_tuple=False) for each in value]
    return tagged(value, ANSWERS) if type(value) in ANSWERS else (_NATIVE_ANSWER, from_native(value))


def _to_answer(plain: Any, *, may_be_tuple: bool = True) -> object:
    match plain:
        case [None, value]:
            return to_native(value)
        case [True, [*answers]] if may_be_tuple:
            return tuple([_to_answer(each, may_be_tuple=False) for each in answers])
        case [int(tag), row]:
            return from_plain(class_of(tag, ANSWERS), row)
    refuse("an array of tag and fields", plain)


_ANSWERS = _each(tuple, Codec(_placeholder(_to_answer), _from_answer))
