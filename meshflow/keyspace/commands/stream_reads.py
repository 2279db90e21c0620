"""The arguments of XREAD and XREADGROUP, and the form of entries in replies."""

from collections.abc import Iterable, Sequence
from itertools import islice

from meshflow.keyspace.numbers import integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import CommandError, Reply, syntax_error
from meshflow.keyspace.stream import EntryId, Stream
from meshflow.protocol.structs import Struct


def format_entries(stream: Stream, entries: Iterable[EntryId], count: int) -> list[Reply]:
    """Up to `count` entries in the form for clients; all entries if `count` is not above 0."""
    return [[entry.format(), list(stream.entries[entry])] for entry in islice(entries, count if count > 0 else None)]


class StreamRequest(Struct):
    """A request to read from several streams."""

    keys: Sequence[bytes]
    ids: Sequence[bytes]
    count: int
    """The maximum number of entries; 0: no limit."""
    block_ms: int | None
    """The maximum waiting time; 0: no limit; None: do not wait."""
    group: bytes
    consumer: bytes
    no_ack: bool

    @staticmethod
    def keys_of(request: list[bytes]) -> list[bytes]:
        """The keys in a request."""
        words = [each.upper() for each in request]
        after = request[words.index(b"STREAMS") + 1 :]
        return after[: len(after) // 2]

    @staticmethod
    def parse(name: str, arguments: Sequence[bytes]) -> "StreamRequest":
        """Read the arguments of the command `name`.

        Raises:
            CommandError: an argument is invalid.
        """
        parser = Options(arguments)
        count, block_ms, group, consumer, no_ack = 0, None, b"", b"", False
        while not parser.flag("STREAMS"):
            if parser.flag("COUNT"):
                count = max(integer(parser.value()), 0)
            elif parser.flag("BLOCK"):
                block_ms = integer(parser.value(), "ERR timeout is not an integer or out of range")
                if block_ms < 0:
                    raise CommandError("ERR timeout is negative")
            elif word := parser.one_of("GROUP", "NOACK"):
                if name == "xread":
                    raise CommandError(
                        f"ERR The {word} option is only supported by XREADGROUP. You called XREAD instead."
                    )
                if word == "GROUP":
                    group, consumer = parser.value(), parser.value()
                else:
                    no_ack = True
            else:
                raise syntax_error()
        streams = parser.rest()
        if not streams:
            raise syntax_error()
        if len(streams) % 2:
            symbol = "$" if name == "xread" else ">"
            raise CommandError(
                f"ERR Unbalanced {name.upper()} list of streams: "
                f"for each stream key an ID or '{symbol}' must be specified."
            )
        if name == "xreadgroup" and not group:
            raise CommandError("ERR Missing GROUP option for XREADGROUP")
        half = len(streams) // 2
        return StreamRequest(streams[:half], streams[half:], count, block_ms, group, consumer, no_ack)
