"""Checks and copies native values before they are stored.

Invariants:
1. The store gets a copy with only plain types, so that all stores return the same value.
2. No value has more than MAX_VALUE_LEVELS levels. Together with the levels of a key (`document.py`), a document stays
   below MongoDB's limit of 100. So no change can create a document that other stores accept and MongoDB does not.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from meshflow.protocol.requests import Pickled
from meshflow.protocol.structs import Struct
from meshflow.store.rules import MAX_BYTES, escape_surrogates

MAX_VALUE_LEVELS = 64
"""The maximum number of nested lists and dicts in a value."""

_EPOCH, _UTC_EPOCH = datetime(1970, 1, 1), datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)

_INT_MIN, _INT_MAX = -(2**63), 2**63 - 1


class Refusal(Exception):
    """The request cannot be performed. The text is the reason, which its sender gets in a Refused."""


class LargeValueRef(Struct):
    """Represents a large value in a tree. The store keeps the value elsewhere."""

    reference: object
    """The reference with which the store finds the value."""
    is_pickled: bool
    """Whether the value is a Pickled; otherwise it is bytes."""


def native(value: object, key: str) -> object:
    """A copy of a native value in its stored form: plain types, and datetimes without a time zone, in UTC and whole
    milliseconds.

    Raises:
        Refusal: the value is not native, too large, or nested too deeply; `key` describes its place.
    """
    try:
        return _native(value, 0)
    except Refusal as problem:
        raise Refusal(f"the value for {key!r} cannot be stored: {problem}") from None


def _native(value: object, level: int) -> object:
    match value:
        case str():
            _check_size(value)
            return _plain(value)
        case None | bool():
            return value
        case float():
            return float(value)
        case int():
            if not _INT_MIN <= value <= _INT_MAX:
                raise Refusal(f"an integer of {value.bit_length()} bits does not fit 64; store it as text or pickled")
            return int(value)
        case bytes():
            _check_size(value)
            return bytes(value)
        case Pickled(data):
            _check_size(data)
            return Pickled(bytes(data))
        case datetime():
            return _utc(value)
    if level == MAX_VALUE_LEVELS:
        raise Refusal(f"it is nested deeper than {MAX_VALUE_LEVELS} levels; store it pickled")
    match value:
        case list():
            return [_native(item, level + 1) for item in value]
        case dict():
            return {_native_key(name): _native(item, level + 1) for name, item in value.items()}
    raise Refusal(f"{type(value).__name__} is not a native type; store it pickled")


def _utc(value: datetime) -> datetime:
    if type(value) is datetime and value.tzinfo is UTC:  # The timings of each task are such.
        return _EPOCH + (value - _UTC_EPOCH) // _MILLISECOND * _MILLISECOND
    try:
        utc = value.replace(tzinfo=None) - (value.utcoffset() or timedelta())
    except OverflowError:
        raise Refusal(f"{value} is not in the years 1 to 9999 in UTC") from None
    return utc.replace(microsecond=utc.microsecond // 1000 * 1000)


def _native_key(name: object) -> str:
    if not isinstance(name, str):
        raise Refusal(f"the dict key {name!r} is not text; convert it, or store the dict pickled")
    return _plain(name)


def _plain(text: str) -> str:
    return escape_surrogates(str.__str__(text))  # The text may be of a subclass with another __str__.


def check_blob(key: str, data: bytes) -> None:
    """Raises:
    Refusal: the blob is too large.
    """
    try:
        _check_size(data)
    except Refusal as problem:
        raise Refusal(f"blob {key!r} cannot be stored: {problem}") from None


def _check_size(value: str | bytes) -> None:
    if len(value) > MAX_BYTES:
        raise Refusal(f"it has {len(value)} bytes, more than {MAX_BYTES}; write it to a file and store its path")


def copy_tree(tree: object, kinds: tuple[type, ...] = (), change: Callable[[Any], object] = lambda it: it) -> object:
    """A copy of a tree, in which `change` replaces the leaves of these `kinds`. The other leaves are shared, because
    they cannot be changed."""
    if isinstance(tree, dict):
        return {name: copy_tree(item, kinds, change) for name, item in tree.items()}
    if isinstance(tree, list):
        return [copy_tree(item, kinds, change) for item in tree]
    return change(tree) if isinstance(tree, kinds) else tree
