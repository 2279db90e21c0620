"""Commands that iterate over keys and members. `scans` explains their guarantees."""

from collections.abc import Collection, Sequence
from typing import TypeVar

from meshflow.keyspace.database import Database, Hash
from meshflow.keyspace.encodings import encoding_of
from meshflow.keyspace.glob import matcher
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import CommandError, syntax_error
from meshflow.keyspace.sorted_set import SortedSet

Names = TypeVar("Names", Hash, MemberSet, SortedSet)


class ScanOptions:
    """The options of SCAN, HSCAN, SSCAN and ZSCAN.

    Raises:
        CommandError: an option is unknown or invalid.
    """

    def __init__(self, cursor: bytes, options: Sequence[bytes], *, types: bool = False) -> None:
        self.start = parse_cursor(cursor)
        self.count = 10
        self.type: str | None = None
        self.matches = matcher(b"*")
        parser = Options(options)
        while parser:
            if parser.flag("COUNT"):
                self.count = integer(parser.value())
                if self.count < 1:
                    raise syntax_error()
            elif parser.flag("MATCH"):
                self.matches = matcher(parser.value())
            elif types and parser.flag("TYPE"):
                self.type = parser.value().decode(errors="replace").lower()
            else:
                raise syntax_error()

    def step(self, db: Database, key: bytes | None, names: Collection[bytes]) -> tuple[bytes, list[bytes]]:
        """The next cursor, and the matching names. `key`: the container with the names; None: the names are the keys of
        `db`."""
        after, found = db.space.scans.step((db.index, key), names, self.start, self.count)
        return b"%d" % after, [name for name in found if name in names and self.matches(name)]


def parse_cursor(text: bytes) -> int:
    """The position at which to continue.

    Raises:
        CommandError: it is not a cursor.
    """
    if not text.removeprefix(b"-").isdigit() or int(text) >= 2**64:
        raise CommandError("ERR invalid cursor")
    return int(text) % 2**64


def scan_members(
    db: Database, key: bytes, kind: type[Names], cursor: bytes, options: Sequence[bytes]
) -> tuple[bytes, list[bytes], Names]:
    """The next cursor, the matching members of the container at `key`, and the container itself."""
    parse_cursor(cursor)
    container = db.get(key, kind)
    if container is None:
        return b"0", [], kind()
    wanted, encoding = ScanOptions(cursor, options), encoding_of(container)
    if encoding in (b"listpack", b"intset"):  # Redis returns all of these at once, in order.
        names = sorted(container, key=int) if encoding == b"intset" else container
        return b"0", [name for name in names if wanted.matches(name)], container
    after, found = wanted.step(db, key, container)
    return after, found, container
