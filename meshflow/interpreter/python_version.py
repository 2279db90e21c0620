"""Refuses byte code of another minor version of Python, which would crash a process or compute something else.

Functions that are sent by name contain none, and work on every version.
"""

import re
import sys
from collections.abc import Sequence

from meshflow.errors import WorkflowImportError

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"

_BYTE_CODE = b"\x8c\x08CodeType"
"""The text by which cloudpickle names the type of code objects."""

_MARK = re.compile(rb"\.mf:python(\d+\.\d+);")


def has_byte_code(pickled: bytes) -> bool:
    """Whether only this minor version of Python can load the pickle."""
    return _BYTE_CODE in pickled


def refuse_byte_code(pickled: bytes, python: str) -> None:
    """Raises:
    WorkflowImportError: this pickle, which was made by another version of Python, contains byte code.
    """
    if _BYTE_CODE in pickled:
        raise WorkflowImportError(f"byte code of Python {python} cannot run on Python {PYTHON}")


def add_version_mark(pickled: bytes, parts: Sequence[bytes] = ()) -> bytes:
    """The pickle of a function. If it contains byte code, or the `parts` for which it stands do, the version follows
    its end, where `pickle` ignores it."""
    has_code = any(_BYTE_CODE in bytes(each) for each in (pickled, *parts))
    return pickled + f"mf:python{PYTHON};".encode() if has_code else pickled


def check_version_mark(pickled: bytes) -> None:
    """Raises:
    WorkflowImportError: these bytes were marked by another version of Python.
    """
    for python in map(bytes.decode, _MARK.findall(pickled)[-1:]):
        if python != PYTHON:
            raise WorkflowImportError(
                f"the function was sent from Python {python} and this node runs {PYTHON}; use the same on both"
            )
