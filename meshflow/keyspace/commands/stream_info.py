"""The answers to XINFO."""

from meshflow.keyspace.commands.stream_reads import format_entries
from meshflow.keyspace.database import Database
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import CommandError, Reply
from meshflow.keyspace.stream import FIRST_ID, LAST_ID, Group, Stream
from meshflow.keyspace.table import SECOND, command


def _stream(db: Database, key: bytes) -> Stream:
    stream = db.get(key, Stream)
    if stream is None:
        raise CommandError("ERR no such key")
    return stream


@command("XINFO STREAM", "readonly", SECOND)
def xinfo_stream(db: Database, key: bytes, *options: bytes) -> Reply:
    parser, count = Options(options), 10
    full = parser.flag("FULL")
    if full and parser.flag("COUNT"):
        count = max(integer(parser.value()), 0)
    parser.end()
    stream = _stream(db, key)
    first = stream.entries.peekitem(0)[0] if stream.entries else FIRST_ID
    common: dict[bytes, Reply] = {
        b"length": len(stream),
        b"radix-tree-keys": (len(stream) + 99) // 100,
        b"radix-tree-nodes": (len(stream) + 99) // 100 + 1,
        b"last-generated-id": stream.last_id.format(),
        b"max-deleted-entry-id": stream.max_deleted.format(),
        b"entries-added": stream.added,
        b"recorded-first-entry-id": first.format(),
    }
    if full:
        groups: list[Reply] = [_full_group(stream, name, group, count) for name, group in sorted(stream.groups.items())]
        entries = format_entries(stream, stream.between(FIRST_ID, LAST_ID), count)
        return {**common, b"entries": entries, b"groups": groups}
    ends = [
        next(iter(format_entries(stream, stream.between(FIRST_ID, LAST_ID, reverse=last), 1)), None)
        for last in (False, True)
    ]
    return {**common, b"groups": len(stream.groups), b"first-entry": ends[0], b"last-entry": ends[1]}


def _lag(stream: Stream, group: Group) -> int | None:
    """The number of entries that the group has not received yet."""
    if not stream.added:
        return 0
    read = group.entries_read
    if read is None or stream.max_deleted > group.last_id:
        read = stream.read_up_to(group.last_id)
    return None if read is None else stream.added - read


def _full_group(stream: Stream, name: bytes, group: Group, count: int) -> Reply:
    pending = list(group.pending.items())
    limit = count or len(pending)
    return {
        b"name": name,
        b"last-delivered-id": group.last_id.format(),
        b"entries-read": group.entries_read,
        b"lag": _lag(stream, group),
        b"pel-count": len(pending),
        b"pel": [
            [entry.format(), each.consumer, each.delivered_at_ms, each.deliveries] for entry, each in pending[:limit]
        ],
        b"consumers": [
            {
                b"name": consumer,
                b"seen-time": seen_ms,
                b"pel-count": len(group.pending_of(consumer)),
                b"pel": [
                    [entry.format(), group.pending[entry].delivered_at_ms, group.pending[entry].deliveries]
                    for entry in group.pending_of(consumer)[:limit]
                ],
            }
            for consumer, seen_ms in sorted(group.consumers.items())
        ],
    }


@command("XINFO GROUPS", "readonly", SECOND)
def xinfo_groups(db: Database, key: bytes) -> Reply:
    stream = _stream(db, key)
    return [
        {
            b"name": name,
            b"consumers": len(group.consumers),
            b"pending": len(group.pending),
            b"last-delivered-id": group.last_id.format(),
            b"entries-read": group.entries_read,
            b"lag": _lag(stream, group),
        }
        for name, group in sorted(stream.groups.items())
    ]


@command("XINFO CONSUMERS", "readonly", SECOND)
def xinfo_consumers(db: Database, key: bytes, name: bytes) -> Reply:
    stream = _stream(db, key)
    group = stream.groups.get(name)
    if group is None:
        formatted = [each.decode(errors="surrogateescape") for each in (name, key)]
        raise CommandError(f"NOGROUP No such consumer group '{formatted[0]}' for key name '{formatted[1]}'")
    return [
        {
            b"name": consumer,
            b"pending": len(group.pending_of(consumer)),
            b"idle": max(db.space.now_ms - seen_ms, 0),
        }
        for consumer, seen_ms in sorted(group.consumers.items())
    ]
