"""The allowed values of a saved result, and their form in the store. Every client can read them, and nothing is
unpickled.

None bool int float str bytes datetime      unchanged; numpy's numbers as Python's
a list, a tuple                             a list
a dictionary with texts as keys             unchanged
a text with invalid bytes, as in            {"__text__": bytes}
the names of some files
an array of numpy                           {"__array__": type, "shape": [...], "data": bytes}, row by row
"""

import sys
from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any

from meshflow.errors import UsageError

if TYPE_CHECKING:
    import numpy

_ARRAY = "__array__"
_TEXT = "__text__"

_KINDS = "biufcSUmM"
"""The kinds of arrays that their bytes describe completely: numbers, texts and times."""

_MAX_BITS = 63
"""The maximum size of an integer without its sign, because MongoDB has no larger integers."""


def to_plain(value: object, place: str) -> object:
    """The form in which a value is stored; `place` is for messages.

    Raises:
        UsageError: the value, or a part of it, cannot be stored in this form.
    """
    numbers = sys.modules.get("numpy")  # If it is not imported, no value has its types.
    if numbers is not None and isinstance(value, numbers.ndarray):
        return _encode_array(value, place)
    if numbers is not None and isinstance(value, numbers.generic):
        value = value.item()
    match value:
        case str() if (data := value.encode("utf-8", "surrogatepass")) != value.encode("utf-8", "replace"):
            return {_TEXT: data}
        case int() if value.bit_length() > _MAX_BITS:
            raise _type_error(place, f"int with {value.bit_length()} bits")
        case None | bool() | int() | float() | str() | bytes() | datetime():
            return value
        case list() | tuple():
            return [to_plain(each, f"{place}[{index}]") for index, each in enumerate(value)]
        case Mapping() if _ARRAY not in value and _TEXT not in value:
            for name in value:
                if not isinstance(name, str):
                    raise UsageError(f"{place} has the key {name!r:.80}; a saved result has texts as keys")
            return {name: to_plain(each, f"{place}.{name}") for name, each in value.items()}
    raise _type_error(place, type(value).__name__)


def from_plain(value: Any) -> Any:
    """The value that `to_plain` was given. Tuples have become lists."""
    match value:
        case {"__array__": str(kind), "shape": [*shape], "data": bytes(data)}:
            import numpy

            return numpy.frombuffer(data, kind).reshape(shape).copy()  # The bytes themselves are read-only.
        case {"__text__": bytes(data)}:
            return data.decode("utf-8", "surrogatepass")
        case list():
            return [from_plain(each) for each in value]
        case dict():
            return {name: from_plain(each) for name, each in value.items()}
    return value


def _encode_array(array: "numpy.ndarray[Any, Any]", place: str) -> dict[str, object]:
    if array.dtype.kind not in _KINDS:
        raise _type_error(place, f"array of {array.dtype}")
    return {_ARRAY: array.dtype.str, "shape": list(array.shape), "data": array.tobytes()}


def _type_error(place: str, kind: str) -> UsageError:
    return UsageError(
        f"{place} is of type {kind}, which a saved result cannot hold; give numbers, texts, times, lists, dictionaries "
        "or numpy arrays of these (a table as its columns), and keep anything else in a file"
    )
