"""The further files that compiled code reads with a model: the external data of ONNX, and the weights of OpenVINO.

After training, only these may differ, because the named file has the graph.
"""

import mmap
import os
import re
from contextlib import suppress
from functools import lru_cache

from meshflow.dependencies.paths import absolute_path
from meshflow.system import lookup_watch

_ONNX = ".onnx"
_OPENVINO = ".xml"
SUFFIXES = (_ONNX, _OPENVINO)

_LOCATION = re.compile(rb"\n\x08location\x12([\x01-\x7f]|[\x80-\xff][\x01-\x7f])")
"""The start of an entry in `TensorProto.external_data`, with the length of its value as a varint."""


def parts_of(path: str) -> tuple[str, ...]:
    """Their absolute paths, for the absolute path of a file."""
    with lookup_watch.unwatched(), suppress(OSError, ValueError):
        if path.endswith(_ONNX) and os.path.isfile(path):
            status = os.stat(path)
            return _external_data(path, status.st_ino, status.st_ctime_ns)
        if path.endswith(_OPENVINO) and os.path.isfile(weights := f"{path.removesuffix(_OPENVINO)}.bin"):
            return (weights,)
    return ()


@lru_cache(maxsize=64)
def _external_data(path: str, *_version: int) -> tuple[str, ...]:
    names: dict[bytes, None] = {}
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        for found in _LOCATION.finditer(content):
            length = sum((byte & 0x7F) << (7 * place) for place, byte in enumerate(found[1]))
            names[content[found.end() : found.end() + length]] = None
    return tuple(absolute_path(os.path.join(os.path.dirname(path), os.fsdecode(name))) for name in names)
