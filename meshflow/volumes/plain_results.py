"""The results of steps in the form in which a receipt has them: JSON, from which only these types are made again.

    None bool int float str                     unchanged
    list tuple set frozenset dict bytes complex [the name of the type, its content]
    date datetime Path FileRef                  the same; a file only if it is on the volume of the receipt
    numbers and arrays of NumPy                 the same

A value comes back equal and with the same type, so subclasses are not plain.
"""

import sys
from collections.abc import Callable
from datetime import date, datetime, timezone
from pathlib import PosixPath
from typing import Any

from meshflow.volumes.checksums import SHA256
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.keys import validate_key
from meshflow.volumes.volume import Volume

_MAX_BYTES = 4 * 1024 * 1024
_BYTES_PER_VALUE = 8

_SCALARS = (type(None), bool, int, float, str)
_COLLECTIONS: dict[str, Any] = {"list": list, "tuple": tuple, "set": set, "frozenset": frozenset}
_FROM_TEXT: dict[str, Callable[[str], object]] = {
    "bytes": bytes.fromhex,
    "complex": complex,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "path": PosixPath,
}
_ARRAY_KINDS = "biufcSUmM"
"""Their bytes describe them completely."""


def to_plain(value: object, volume: Volume) -> object:
    """The value for a receipt on this volume.

    Raises:
        ValueError, RecursionError: it is too large, or not plain.
    """
    remaining_bytes = _MAX_BYTES

    def convert(each: Any) -> object:
        nonlocal remaining_bytes
        kind = type(each)
        remaining_bytes -= _BYTES_PER_VALUE + (len(each) if kind in (str, bytes) else 0)
        remaining_bytes -= getattr(each, "nbytes", 0) if kind.__module__ == "numpy" else 0
        if remaining_bytes < 0:
            raise ValueError("it is too large")
        if kind in _SCALARS:
            return each
        if _COLLECTIONS.get(kind.__name__) is kind:
            return [kind.__name__, [*map(convert, each)]]
        if kind is dict:
            return ["dict", [[convert(key), convert(item)] for key, item in each.items()]]
        return _leaf_to_plain(each, volume)

    return convert(value)


def _leaf_to_plain(value: Any, volume: Volume) -> object:
    kind, numpy = type(value), sys.modules.get("numpy")
    if kind is bytes:
        return ["bytes", value.hex()]
    if kind in (complex, date) or (kind is datetime and type(value.tzinfo) in (type(None), timezone)):
        return [kind.__name__, str(value)]
    if kind is PosixPath:
        return ["path", str(value)]
    if kind is FileRef and value.volume == volume:
        return ["file", [value.key, value.type, value.size, value.sha256, value.mode]]
    is_numpy = numpy is not None and kind.__module__ == "numpy" and (kind is numpy.ndarray or numpy.isscalar(value))
    if is_numpy and value.dtype.kind in _ARRAY_KINDS and value.dtype.itemsize:
        shape = [*value.shape] if kind.__name__ == "ndarray" else None
        return ["numpy", [value.dtype.str, shape, value.tobytes().hex()]]
    raise ValueError(f"{kind.__name__} is not plain")


def from_plain(value: Any, volume: Volume) -> Any:
    """The value that `to_plain` was given. For any other JSON, this may raise any exception."""
    if type(value) in _SCALARS:
        return value
    kind, content = value
    if kind in _COLLECTIONS:
        return _COLLECTIONS[kind]([from_plain(each, volume) for each in content])
    if kind == "dict":
        return {from_plain(key, volume): from_plain(item, volume) for key, item in content}
    if kind == "file":
        key, type_name, size, sha256, mode = content
        if not SHA256.fullmatch(sha256):
            raise ValueError(sha256)
        return FileRef(volume, validate_key(key), str(type_name), int(size), sha256, mode and mode & 0o777)
    if kind == "numpy":
        import numpy

        dtype, shape, data = numpy.dtype(str(content[0])), content[1], bytes.fromhex(content[2])
        if dtype.kind not in _ARRAY_KINDS:
            raise ValueError(dtype)
        return (
            numpy.frombuffer(data, dtype)[0] if shape is None else numpy.frombuffer(data, dtype).reshape(shape).copy()
        )
    return _FROM_TEXT[kind](content)
