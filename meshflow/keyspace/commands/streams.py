"""Streams, without their groups of consumers."""

from meshflow.keyspace.commands.stream_reads import StreamRequest, format_entries
from meshflow.keyspace.database import Database
from meshflow.keyspace.encodings import NODE_ENTRIES
from meshflow.keyspace.numbers import at_least, integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import NULL_ARRAY, OK, ByKey, CommandError, Reply, Wait, syntax_error
from meshflow.keyspace.stream import FIRST_ID, LAST_ID, EntryId, Stream
from meshflow.keyspace.table import command

_TOO_SMALL = "ERR The ID specified in XADD is equal or smaller than the target stream top item"


class Trim:
    """The maximum length of a stream after a command."""

    def __init__(self) -> None:
        self.longest: int | None = None
        self.lowest: EntryId | None = None
        self.limit: int | None = None
        self.is_rough = False

    def parse(self, options: Options) -> bool:
        """Read the option for the length, if it comes next. Returns whether it did.

        Raises:
            CommandError: the option is invalid.
        """
        kind = options.one_of("MAXLEN", "MINID")
        if not kind:
            return False
        if self.longest is not None or self.lowest is not None:
            raise CommandError("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
        roughly = options.flag("~")
        if not roughly:
            options.flag("=")
        if kind == "MAXLEN":
            self.longest = at_least(0, integer(options.value()), "ERR The MAXLEN argument must be >= 0.")
        else:
            self.lowest = EntryId.parse(options.value())
        if options.flag("LIMIT"):
            self.limit = at_least(0, integer(options.value()), "ERR The LIMIT argument must be >= 0.")
            if not roughly:
                raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")
        self.is_rough = roughly
        return True

    def apply(self, stream: Stream) -> int:
        """Shorten a stream. Returns the number of removed entries."""
        count = stream.count_to_trim(self.longest, self.lowest)
        if not count:
            return 0
        most = self.limit or _ROUGHLY
        if self.is_rough and (count < len(stream) or count > most):
            # Redis removes whole nodes in this case, and the last node may have room left.
            count = min(count, most) // NODE_ENTRIES * NODE_ENTRIES
        for _ in range(count):
            stream.drop(stream.entries.peekitem(0)[0])
        return count


_ROUGHLY = 100 * NODE_ENTRIES
"""The maximum number of entries that one command removes if the length need not be exact."""


@command("XADD", "write denyoom fast")
def xadd(db: Database, key: bytes, *arguments: bytes) -> Reply:
    parser, trim, create = Options(arguments), Trim(), True
    while True:
        if parser.flag("NOMKSTREAM"):
            create = False
        elif not trim.parse(parser):
            break
    if not parser:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    wanted = parser.value()
    parsed = _parse_wanted(wanted)
    fields = tuple(parser.rest())
    if not fields or len(fields) % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    if parsed == FIRST_ID:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    stream = db.get(key, Stream)
    if stream is None:
        if not create:
            return None
        stream = Stream()
    entry = _next_id(stream, wanted, parsed, db.space.now_ms)
    if db.values.get(key) is not stream:
        db.values[key] = stream
    stream.add(entry, fields)
    trim.apply(stream)
    db.changed(key)
    return entry.format()


def _parse_wanted(text: bytes) -> EntryId | None:
    """The requested id of an entry; None if a part of it must be generated."""
    if text == b"*":
        return None
    if text.endswith(b"-*"):
        EntryId.parse(text[:-2])
        return None
    return EntryId.parse(text)


def _next_id(stream: Stream, wanted: bytes, parsed: EntryId | None, now_ms: int) -> EntryId:
    """Generate the id for a new entry."""
    last = stream.last_id
    entry = parsed
    if wanted == b"*":
        entry = EntryId(now_ms, 0) if now_ms > last.ms else last.after()
    elif entry is None:
        ms = int(wanted[:-2])
        entry = EntryId(ms, last.number + 1 if ms == last.ms else 0)
        if entry == FIRST_ID:
            entry = EntryId(0, 1)
    if entry is None:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if entry <= last:
        raise CommandError(_TOO_SMALL)
    return entry


@command("XTRIM", "write")
def xtrim(db: Database, key: bytes, *arguments: bytes) -> Reply:
    parser, trim = Options(arguments), Trim()
    while trim.parse(parser):
        pass
    if parser or (trim.longest is None and trim.lowest is None):
        raise syntax_error()
    stream = db.get(key, Stream)
    removed = 0 if stream is None else trim.apply(stream)
    if removed:
        db.changed(key)
    return removed


@command("XDEL", "write fast")
def xdel(db: Database, key: bytes, entry: bytes, *more: bytes) -> Reply:
    stream = db.get(key, Stream)
    if stream is None:
        return 0
    removed = sum([stream.drop(each) for each in [EntryId.parse(text) for text in (entry, *more)]])
    if removed:
        db.changed(key)
    return removed


@command("XLEN", "readonly fast")
def xlen(db: Database, key: bytes) -> Reply:
    return len(db.get(key, Stream) or ())


@command("XRANGE", "readonly", reverse=False)
@command("XREVRANGE", "readonly", reverse=True)
def xrange(db: Database, key: bytes, start: bytes, end: bytes, *options: bytes, reverse: bool) -> Reply:
    if reverse:
        start, end = end, start
    low, high = range_edge(start, first=True), range_edge(end, first=False)
    parser, count = Options(options), -1
    while parser.flag("COUNT"):
        count = max(integer(parser.value()), 0)
    parser.end()
    stream = db.get(key, Stream)
    if stream is None:
        return []
    if not count:
        return NULL_ARRAY
    return format_entries(stream, stream.between(low, high, reverse=reverse), count)


def range_edge(text: bytes, *, first: bool) -> EntryId:
    """Read the id at the beginning (`first`) or end of a range: `-`, `+`, `5`, `5-1`, or `(5-1` without that one.

    Raises:
        CommandError: the text is not an id.
    """
    if text in (b"-", b"+"):
        return FIRST_ID if text == b"-" else LAST_ID
    outside = text.startswith(b"(")
    entry = EntryId.parse(text[outside:], 0 if first else LAST_ID.number)
    if not outside:
        return entry
    inner = entry.after() if first else entry.before()
    if inner is None:
        raise CommandError(f"ERR invalid {'start' if first else 'end'} ID for the interval")
    return inner


@command("XREAD", "readonly blocking", StreamRequest.keys_of)
def xread(db: Database, *arguments: bytes) -> Reply | Wait:
    wanted = StreamRequest.parse("xread", arguments)
    starts = [
        (db.get(key, Stream) or Stream()).last_id if text == b"$" else EntryId.parse(text)
        for key, text in zip(wanted.keys, wanted.ids, strict=True)
    ]
    found = ByKey()
    for key, start in zip(wanted.keys, starts, strict=True):
        stream, after = db.get(key, Stream), start.after()
        if stream is not None and after is not None and stream.last_id > start:
            entries = format_entries(stream, stream.between(after, LAST_ID), wanted.count)
            if entries:
                found.append((key, entries))
    if found:
        return found
    if wanted.block_ms is None:
        return NULL_ARRAY
    retry = [b"XREAD", b"COUNT", b"%d" % wanted.count, b"BLOCK", b"0", b"STREAMS", *wanted.keys]
    retry += [start.format() for start in starts]
    return Wait(list(wanted.keys), wanted.block_ms / 1000, NULL_ARRAY, retry)


@command("XSETID", "write denyoom fast")
def xsetid(db: Database, key: bytes, last_id: bytes, *options: bytes) -> Reply:
    entry, parser = EntryId.parse(last_id), Options(options)
    added: int | None = None
    deleted: EntryId | None = None
    while parser:
        if parser.flag("ENTRIESADDED"):
            added = at_least(0, integer(parser.value()), "ERR entries_added must be positive")
        elif parser.flag("MAXDELETEDID"):
            deleted = EntryId.parse(parser.value())
            if entry < deleted:
                raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
        else:
            raise syntax_error()
    stream = db.get(key, Stream)
    if stream is None:
        raise CommandError("ERR no such key")
    if entry < stream.max_deleted:
        raise CommandError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if stream.entries:
        if entry < stream.entries.peekitem(-1)[0]:
            raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
        if added is not None and len(stream) > added:
            raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    stream.last_id = entry
    stream.added = stream.added if added is None else added
    stream.max_deleted = deleted or stream.max_deleted
    db.changed(key)
    return OK
