"""Converts native values (see `requests.py`) for msgspec, and back.

    datetime    extension type 1: signed 64 bit big-endian milliseconds since 1970, UTC
    Pickled     extension type 2: the pickled bytes

All other values are plain already, and are only checked, in both directions.
"""

import reprlib
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from types import NoneType
from typing import Any, NoReturn

from meshflow.protocol.requests import Pickled
from meshflow.protocol.structs import msgspec

MAX_DEPTH = 100
"""How deep lists and dicts may be nested: MongoDB's own limit."""

INT_MIN, INT_MAX = -(2**63), 2**63 - 1

_EXT_DATETIME, _EXT_PICKLED = 1, 2
_EPOCH = datetime(1970, 1, 1)
_UTC_EPOCH = _EPOCH.replace(tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_INT64_BYTES = 8

_PLAIN = (NoneType, bool, float, str, bytes)
_PLAIN_FORMS: dict[type, Callable[[Any], object]] = {float: float.__float__, str: str.__str__, bytes: bytes.__bytes__}
"""The functions that convert an instance of a subclass, such as those of numpy and enums, to the base class."""


def refuse(expected: str, value: object) -> NoReturn:
    """Raise a ValueError with the expected and the actual value."""
    # reprlib, because a value from a peer may be large, and the error text must be short.
    raise ValueError(f"expected {expected}, got {reprlib.repr(value)}")


def from_native(value: Any, depth: int = 0) -> Any:
    """The bytes that msgspec writes for a native value.

    Raises:
        ValueError: it is not native.
    """
    if type(value) in _PLAIN:
        return value
    if depth > MAX_DEPTH:
        refuse(f"at most {MAX_DEPTH} levels of lists and dicts", value)
    match value:
        case int() if INT_MIN <= value <= INT_MAX:
            return int(value)
        case list():
            return [from_native(each, depth + 1) for each in value]
        case dict() if all(isinstance(key, str) for key in value):
            return {str.__str__(key): from_native(each, depth + 1) for key, each in value.items()}
        case datetime():
            return msgspec.msgpack.Ext(_EXT_DATETIME, _milliseconds(value).to_bytes(_INT64_BYTES, "big", signed=True))
        case Pickled(bytes() as data):
            return msgspec.msgpack.Ext(_EXT_PICKLED, data)
    for cls, plain in _PLAIN_FORMS.items():
        if isinstance(value, cls):
            return plain(value)
    refuse("a native value, with integers of 64 bits and text as keys", value)


def to_native(value: Any, depth: int = 0) -> Any:
    """`value`, which msgspec has read, if it is native.

    Raises:
        ValueError: it is not native.
    """
    if type(value) in _PLAIN:
        return value
    if depth > MAX_DEPTH:
        refuse(f"at most {MAX_DEPTH} levels of lists and dicts", value)
    match value:
        case int() if value <= INT_MAX:
            return value
        case list():
            for each in value:
                to_native(each, depth + 1)
            return value
        case dict() if all(type(key) is str for key in value):
            for each in value.values():
                to_native(each, depth + 1)
            return value
        case Pickled():
            return value
        case datetime() if value.tzinfo is None:  # Times with a time zone have a type in msgpack.
            return value
    refuse("a native value, with integers of 64 bits and text as keys", value)


def from_extension(code: int, data: memoryview) -> object:
    """Create the value of an extension type. Called by msgspec for each type that it does not know.

    Raises:
        ValueError: the type is unknown.
    """
    if code == _EXT_PICKLED:
        return Pickled(bytes(data))
    if code == _EXT_DATETIME and len(data) == _INT64_BYTES:
        return _EPOCH + int.from_bytes(data, "big", signed=True) * _MILLISECOND
    raise ValueError(f"extension type {code} of {len(data)} bytes: expected a datetime or pickled bytes")


def _milliseconds(at: datetime) -> int:
    if type(at) is datetime and (at.tzinfo is None or at.tzinfo is UTC):  # This takes a fifth of the time.
        return (at - (_EPOCH if at.tzinfo is None else _UTC_EPOCH)) // _MILLISECOND
    try:
        return (at.replace(tzinfo=None) - (at.utcoffset() or timedelta()) - _EPOCH) // _MILLISECOND
    except OverflowError:
        raise ValueError(f"the datetime {at}: expected one of the years 1 to 9999 in UTC") from None
