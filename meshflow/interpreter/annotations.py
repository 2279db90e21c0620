"""Reads annotations and signatures in the same way on every Python.

From Python 3.14 on, an annotation is evaluated when it is read, and may name a type that only type checkers import.
Such a name becomes a `ForwardRef` here, as if it stood in quotes.

Source: PEP 649, PEP 749.
"""

import inspect
import sys
from collections.abc import Callable
from typing import Any

ARE_LAZY = sys.version_info >= (3, 14)

_FORWARD_REFERENCES = 3
"""`annotationlib.Format.FORWARDREF`"""


def signature(function: Callable[..., object]) -> inspect.Signature:
    """The result of `inspect.signature`, with its exceptions."""
    options: dict[str, Any] = {"annotation_format": _FORWARD_REFERENCES} if ARE_LAZY else {}
    return inspect.signature(function, **options)


def own_annotations(value: Any) -> dict[str, Any]:
    """The annotations of a function, or of a class without those of its bases."""
    options: dict[str, Any] = {"format": _FORWARD_REFERENCES} if ARE_LAZY else {}
    return inspect.get_annotations(value, **options)
