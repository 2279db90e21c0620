"""Numbers as Redis reads and writes them: decimal digits, 64 bits for integers, and C's `%.17g` for the others."""

import math
import re

from meshflow.keyspace.replies import CommandError

INT_MIN, INT_MAX = -(2**63), 2**63 - 1

_REAL = re.compile(rb"[+-]?(\d+\.?\d*([eE][+-]?\d+)?|\.\d+([eE][+-]?\d+)?|inf(inity)?)", re.IGNORECASE)


def integer(text: bytes, otherwise: str = "ERR value is not an integer or out of range", least: int = INT_MIN) -> int:
    """The number in `text`, which must have the form that Redis writes.

    Raises:
        CommandError: the text is not such a number, or the number is below `least` or has more than 64 bits.
            `otherwise` is the text of the error.
    """
    try:
        value = int(text)
    except ValueError:
        raise CommandError(otherwise) from None
    if b"%d" % value != text or not least <= value <= INT_MAX:
        raise CommandError(otherwise)
    return value


def at_least(least: int, number: int, otherwise: str) -> int:
    """`number`; if it is below `least`, a CommandError with the text `otherwise` is raised."""
    if number < least:
        raise CommandError(otherwise)
    return number


def real(text: bytes, otherwise: str = "ERR value is not a valid float") -> float:
    """The number in `text`. Infinities are allowed; "not a number" is refused.

    Raises:
        CommandError: the text is not a number; `otherwise` is the text of the error.
    """
    if not _REAL.fullmatch(text):
        raise CommandError(otherwise)
    return float(text)


def format_float(value: float) -> bytes:
    """The shortest text that gives `value` again when it is read. Whole numbers have no fraction."""
    if math.isinf(value):
        return b"inf" if value > 0 else b"-inf"
    if value == int(value) and abs(value) < 1e17:
        return b"%d" % int(value) if value or math.copysign(1, value) > 0 else b"-0"
    return b"%.17g" % value
