"""The replies of commands as Python values. `resp` encodes them in the protocol version of the client.

bytes are data, `str` is a status such as `OK`, and `int`, `float`, `bool`, None, lists and dicts have their usual
meaning.
"""

from collections.abc import Iterable
from typing import TypeAlias

from meshflow.protocol.structs import Struct


class CommandError(Exception):
    """Refuses a command. The text begins with the error code for clients, as in `WRONGTYPE Operation against`."""


class Members(list[bytes]):
    """An answer without order: a set in protocols that have sets."""


class Pairs(list[tuple[bytes, float | bytes]]):
    """Ordered pairs: an array of arrays if clients expect this, otherwise one flat array."""


class ByKey(list[tuple[bytes, "Reply"]]):
    """Values for several keys: a map in protocols that have maps, otherwise pairs."""


class Push(list["Reply"]):
    """A message that does not answer a request, such as a message of a channel."""


class Several(list["Reply"]):
    """Any number of answers to one command, or none."""


class Text(bytes):
    """A text for people."""


class NullArray:
    """An empty value in place of an array. Clients of the old protocol distinguish it from other empty values."""


NULL_ARRAY = NullArray()

Reply: TypeAlias = (
    bytes | bytearray | str | int | float | NullArray | CommandError | Iterable["Reply"] | dict[bytes, "Reply"] | None
)

OK = "OK"


class Wait(Struct, eq=False):
    """The answer of a command that has no result yet: it runs again when one of `keys` was written."""

    keys: list[bytes]
    timeout_s: float
    """The maximum time; 0: no limit."""
    otherwise: Reply
    """The answer after that time. In transactions and scripts, where nothing can wait, the client gets it at once."""
    request: list[bytes] | None = None
    """The request that runs again, if it differs from the first one."""


def as_text(word: bytes) -> str:
    """A word of a request as text. Any bytes are allowed, and are the same again in a reply."""
    return word.decode(errors="surrogateescape")


def syntax_error() -> CommandError:
    """The error for unknown options of a command."""
    return CommandError("ERR syntax error")


def wrong_type() -> CommandError:
    """The error for a key with a value of another type than the command needs."""
    return CommandError("WRONGTYPE Operation against a key holding the wrong kind of value")
