"""SORT: elements in the order of their own values, or of values in other keys."""

from collections import deque
from collections.abc import Sequence

from meshflow.keyspace.database import Database
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.numbers import integer, real
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import Reply, syntax_error, wrong_type
from meshflow.keyspace.sorted_set import SortedSet
from meshflow.keyspace.table import Optional, command
from meshflow.protocol.structs import Struct, field


class Sorting(Struct, frozen=False):
    """The options of the request."""

    by: bytes | None = None
    patterns: list[bytes] = field(default_factory=list)
    start: int = 0
    count: int = -1
    reverse: bool = False
    as_text: bool = False
    destination: bytes | None = None

    @staticmethod
    def parse(options: Sequence[bytes], *, stores: bool) -> "Sorting":
        """Read the options.

        Raises:
            CommandError: an option is invalid.
        """
        parser, wanted = Options(options), Sorting()
        while parser:
            if parser.flag("ASC"):
                wanted.reverse = False
            elif parser.flag("DESC"):
                wanted.reverse = True
            elif parser.flag("ALPHA"):
                wanted.as_text = True
            elif parser.flag("LIMIT"):
                wanted.start, wanted.count = integer(parser.value()), integer(parser.value())
            elif parser.flag("BY"):
                wanted.by = parser.value()
            elif parser.flag("GET"):
                wanted.patterns.append(parser.value())
            elif stores and parser.flag("STORE"):
                wanted.destination = parser.value()
            else:
                raise syntax_error()
        return wanted


@command("SORT", "write denyoom", Optional(2, (b"STORE",)), stores=True)
@command("SORT_RO", "readonly", stores=False)
def sort(db: Database, key: bytes, *options: bytes, stores: bool) -> Reply:
    wanted = Sorting.parse(options, stores=stores)
    found = _sorted(db, key, wanted)
    if wanted.destination is None:
        return found
    db.replace(wanted.destination, deque(each or b"" for each in found))
    return len(found)


def _sorted(db: Database, key: bytes, wanted: Sorting) -> list[bytes | None]:
    value = db.find(key)
    if isinstance(value, bytes | bytearray | dict):
        raise wrong_type()
    elements: list[bytes] = list(value) if isinstance(value, deque | MemberSet | SortedSet) else []
    if wanted.by is None or b"*" in wanted.by:
        elements = _ordered(db, elements, wanted)
    elif wanted.reverse and isinstance(value, SortedSet):
        elements.reverse()
    start = max(wanted.start, 0)
    chosen = elements[start : None if wanted.count < 0 else start + wanted.count]
    if not wanted.patterns:
        return list(chosen)
    return [look_up(db, pattern, each) for each in chosen for pattern in wanted.patterns]


def _ordered(db: Database, elements: list[bytes], wanted: Sorting) -> list[bytes]:
    weights = {each: each if wanted.by is None else look_up(db, wanted.by, each) for each in elements}
    if wanted.as_text:
        return sorted(
            elements, key=lambda each: (weights[each] or b"", each if wanted.by else b""), reverse=wanted.reverse
        )
    numbers = {
        each: 0.0 if weight is None else real(weight, "ERR One or more scores can't be converted into double")
        for each, weight in weights.items()
    }
    return sorted(elements, key=lambda each: (numbers[each], each), reverse=wanted.reverse)


def look_up(db: Database, pattern: bytes, element: bytes) -> bytes | None:
    """The value at `pattern`, with `element` in place of its `*`. This is a string or, after `->`, a field of a hash.
    For the pattern `#`, it is `element` itself."""
    if pattern == b"#":
        return element
    if b"*" not in pattern:
        return None
    name, _, field_name = pattern.partition(b"->")
    if b"*" not in name:
        name, field_name = pattern, b""
    value = db.find(name.replace(b"*", element, 1))
    if field_name:
        return value.get(field_name) if isinstance(value, dict) else None
    return bytes(value) if isinstance(value, bytes | bytearray) else None
