"""Messages between `meshflow doctor` and the shells of nodes. Their lines are described in `inspection.py`."""

from meshflow.protocol.structs import Struct

TEST_VALUE = "inspection"
"""The key of a blob that every node offers at its port for large values."""

TEST_VALUE_BYTES = 32 * 1024
"""It fills several of the largest packets."""


class AskInspection(Struct, tag=58):
    """Pass this line to my inspector, which you start with the first one. Answered by Inspected."""

    number: int
    line: bytes
    """Empty: end the inspector."""


class Inspected(Struct, tag=59):
    """The line with which the inspector has answered; empty: it has ended."""

    number: int
    line: bytes = b""
    problem: str = ""
    """Why it has ended, if it was not asked to."""
