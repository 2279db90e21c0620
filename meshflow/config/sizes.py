"""Sizes of memory as people write them: `30 GB`, `512m`, `1.5GiB`. All units are powers of 1024."""

import math
import re

EXPECTED = 'a size such as "30 GB" or "512 MB"'
"""The expected form, for error messages."""

_SIZE = r"(?i)(\d{1,19}(?:\.\d+)?)\s*(?:([kmgt])(?:i?b)?|b)?"


def bytes_of(text: str) -> int | None:
    """The size in bytes, which is also the unit of a bare number; None if the text is not a size."""
    found = re.fullmatch(_SIZE, text.strip())
    return None if found is None else math.ceil(float(found[1]) * 1024 ** " kmgt".index((found[2] or " ").lower()))
