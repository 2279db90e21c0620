"""Groups of consumers: each entry goes to one consumer, which must acknowledge it."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import islice

from meshflow.keyspace.commands.stream_reads import StreamRequest, format_entries
from meshflow.keyspace.commands.streams import range_edge
from meshflow.keyspace.database import Database
from meshflow.keyspace.numbers import at_least, integer
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import NULL_ARRAY, OK, ByKey, CommandError, Reply, Wait, as_text, syntax_error
from meshflow.keyspace.stream import FIRST_ID, LAST_ID, EntryId, Group, Pending, Stream
from meshflow.keyspace.table import SECOND, command


def _group(db: Database, key: bytes, name: bytes, where: str = "") -> tuple[Stream, Group]:
    """A consumer group, which must exist. `where` is the end of the error."""
    stream = db.get(key, Stream)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None:
        raise CommandError(f"NOGROUP No such key '{as_text(key)}' or consumer group '{as_text(name)}'{where}")
    return stream, group


# --- XGROUP ---


def _stream(db: Database, key: bytes) -> Stream:
    stream = db.get(key, Stream)
    if stream is None:
        raise CommandError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the "
            "MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _existing(db: Database, key: bytes, name: bytes) -> Group:
    stream = _stream(db, key)
    if name not in stream.groups:
        raise CommandError(f"NOGROUP No such consumer group '{as_text(name)}' for key name '{as_text(key)}'")
    return stream.groups[name]


def _unknown_option(subcommand: str) -> CommandError:
    return CommandError(f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try XGROUP HELP.")


@command("XGROUP CREATE", "write denyoom", SECOND)
def xgroup_create(db: Database, key: bytes, name: bytes, start: bytes, *options: bytes) -> Reply:
    parser, create, read = Options(options), False, None
    while parser:
        if parser.flag("MKSTREAM"):
            create = True
        elif parser.flag("ENTRIESREAD"):
            read = _entries_read(parser.value())
        else:
            raise _unknown_option("CREATE")
    stream = db.make(key, Stream) if create and db.get(key, Stream) is None else _stream(db, key)
    last_id = stream.last_id if start == b"$" else EntryId.parse(start)
    if name in stream.groups:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    stream.groups[name] = Group(last_id, read)
    db.changed(key)
    return OK


def _entries_read(text: bytes) -> int | None:
    count = at_least(-1, integer(text), "ERR value for ENTRIESREAD must be positive or -1")
    return None if count == -1 else count


@command("XGROUP SETID", "write", SECOND)
def xgroup_setid(db: Database, key: bytes, name: bytes, start: bytes, *options: bytes) -> Reply:
    parser, read = Options(options), None
    while parser:
        if not parser.flag("ENTRIESREAD"):
            raise _unknown_option("SETID")
        read = _entries_read(parser.value())
    group = _existing(db, key, name)
    group.last_id = _stream(db, key).last_id if start == b"$" else EntryId.parse(start)
    group.entries_read = read
    db.changed(key)
    return OK


@command("XGROUP DESTROY", "write", SECOND)
def xgroup_destroy(db: Database, key: bytes, name: bytes) -> Reply:
    if _stream(db, key).groups.pop(name, None) is None:
        return 0
    db.changed(key)
    return 1


@command("XGROUP CREATECONSUMER", "write denyoom", SECOND)
def xgroup_createconsumer(db: Database, key: bytes, name: bytes, consumer: bytes) -> Reply:
    group = _existing(db, key, name)
    if consumer in group.consumers:
        return 0
    group.consumers[consumer] = db.space.now_ms
    db.changed(key)
    return 1


@command("XGROUP DELCONSUMER", "write", SECOND)
def xgroup_delconsumer(db: Database, key: bytes, name: bytes, consumer: bytes) -> Reply:
    group = _existing(db, key, name)
    if group.consumers.pop(consumer, None) is None:
        return 0
    gone = group.pending_of(consumer)
    for entry in gone:
        del group.pending[entry]
    db.changed(key)
    return len(gone)


# --- reading and acknowledging ---


@command("XREADGROUP", "write blocking", StreamRequest.keys_of)
def xreadgroup(db: Database, *arguments: bytes) -> Reply | Wait:
    wanted = StreamRequest.parse("xreadgroup", arguments)
    found = ByKey()
    chosen = []
    for key, start in zip(wanted.keys, wanted.ids, strict=True):
        stream, group = _group(db, key, wanted.group, " in XREADGROUP with GROUP option")
        chosen.append((key, stream, group, None if start == b">" else _own_start(start)))
    for key, stream, group, start_id in chosen:
        if wanted.consumer not in group.consumers:
            db.changed(key)
        group.consumers[wanted.consumer] = db.space.now_ms
        if start_id is not None:
            found.append((key, _own_entries(db, stream, group, wanted, start_id)))
        elif stream.last_id > group.last_id:
            entries = list(islice(stream.between(_above(group.last_id), LAST_ID), wanted.count or None))
            if entries:
                _deliver(db, group, stream, wanted, entries)
                db.changed(key)
                found.append((key, format_entries(stream, entries, 0)))
    if found:
        return found
    return NULL_ARRAY if wanted.block_ms is None else Wait(list(wanted.keys), wanted.block_ms / 1000, NULL_ARRAY)


def _own_start(text: bytes) -> EntryId:
    if text == b"$":
        raise CommandError(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer "
            "by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty "
            "result set."
        )
    return EntryId.parse(text)


def _above(entry: EntryId) -> EntryId:
    return entry.after() or LAST_ID


def _own_entries(db: Database, stream: Stream, group: Group, wanted: StreamRequest, start: EntryId) -> list[Reply]:
    """The entries after `start` that the consumer has received but not acknowledged. They are delivered again."""
    found: list[Reply] = []
    own_pending = (entry for entry in group.pending_of(wanted.consumer) if entry > start)
    for entry in islice(own_pending, wanted.count or None):
        if entry not in stream.entries:
            found.append([entry.format(), NULL_ARRAY])
            continue
        pending = group.pending[entry]
        pending.delivered_at_ms, pending.deliveries = db.space.now_ms, pending.deliveries + 1
        db.space.changes += 1  # Copies need this change, too, but clients that watch the key do not.
        found.append([entry.format(), list(stream.entries[entry])])
    return found


def _deliver(db: Database, group: Group, stream: Stream, wanted: StreamRequest, entries: Sequence[EntryId]) -> None:
    for entry in entries:
        if not wanted.no_ack:
            group.pending[entry] = Pending(wanted.consumer, db.space.now_ms, 1)
    group.last_id = entries[-1]
    group.entries_read = stream.read_up_to(entries[-1])


@command("XACK", "write fast")
def xack(db: Database, key: bytes, name: bytes, entry: bytes, *more: bytes) -> Reply:
    stream = db.get(key, Stream)
    group = None if stream is None else stream.groups.get(name)
    if group is None:
        return 0
    entries = [EntryId.parse(each) for each in (entry, *more)]
    acknowledged = sum([group.pending.pop(each, None) is not None for each in entries])
    if acknowledged:
        db.changed(key)
    return acknowledged


# --- what was not acknowledged ---


@command("XPENDING", "readonly")
def xpending(db: Database, key: bytes, name: bytes, *options: bytes) -> Reply:
    parser, idle_ms = Options(options), 0
    if parser.flag("IDLE"):
        idle_ms = integer(parser.value())
    details = parser.rest()
    if details and len(details) not in (3, 4):
        raise syntax_error()
    if details:
        low, high = range_edge(details[0], first=True), range_edge(details[1], first=False)
        count = max(integer(details[2]), 0)
    elif options:
        raise syntax_error()
    _, group = _group(db, key, name)
    if not details:
        return _pending_summary(group)
    consumer = details[3] if len(details) == 4 else None
    return [
        [entry.format(), each.consumer, max(db.space.now_ms - each.delivered_at_ms, 0), each.deliveries]
        for entry, each in islice(_matching(db, group, low, high, consumer, idle_ms), count)
    ]


def _matching(
    db: Database, group: Group, low: EntryId, high: EntryId, consumer: bytes | None, idle_ms: int
) -> Iterable[tuple[EntryId, Pending]]:
    for entry in group.pending.irange(low, high):
        each = group.pending[entry]
        if consumer in (None, each.consumer) and db.space.now_ms - each.delivered_at_ms >= idle_ms:
            yield entry, each


def _pending_summary(group: Group) -> Reply:
    if not group.pending:
        return [0, None, None, NULL_ARRAY]
    counts = Counter(each.consumer for each in group.pending.values())
    ends = [group.pending.peekitem(at)[0].format() for at in (0, -1)]
    return [len(group.pending), *ends, [[name, b"%d" % count] for name, count in sorted(counts.items())]]


@command("XCLAIM", "write fast")
def xclaim(db: Database, key: bytes, name: bytes, consumer: bytes, idle: bytes, entry: bytes, *rest: bytes) -> Reply:
    stream, group = _group(db, key, name)
    least_idle_ms = max(integer(idle, "ERR Invalid min-idle-time argument for XCLAIM"), 0)
    parser = Options((entry, *rest))
    entries = []
    while parser and parser.peek().replace(b"-", b"").isdigit():
        entries.append(EntryId.parse(parser.value()))
    now_ms = db.space.now_ms
    delivered_at_ms, deliveries, force, only_ids = now_ms, None, False, False
    while parser:
        if parser.flag("IDLE"):
            delivered_at_ms = now_ms - integer(parser.value(), "ERR Invalid IDLE option argument for XCLAIM")
        elif parser.flag("TIME"):
            delivered_at_ms = integer(parser.value(), "ERR Invalid TIME option argument for XCLAIM")
        elif parser.flag("RETRYCOUNT"):
            deliveries = integer(parser.value(), "ERR Invalid RETRYCOUNT option argument for XCLAIM")
        elif parser.flag("FORCE"):
            force = True
        elif parser.flag("JUSTID"):
            only_ids = True
        elif parser.flag("LASTID"):
            group.last_id = max(group.last_id, EntryId.parse(parser.value()))
        else:
            raise CommandError(f"ERR Unrecognized XCLAIM option '{parser.value().decode(errors='surrogateescape')}'")
    delivered_at_ms = min(delivered_at_ms, now_ms) if delivered_at_ms >= 0 else now_ms
    group.consumers[consumer] = now_ms
    claimed = []
    for each in entries:
        pending = group.pending.get(each)
        if each not in stream.entries:
            group.pending.pop(each, None)
            continue
        if pending is None:
            if not force:
                continue
            pending = group.pending[each] = Pending(consumer, now_ms, 1)
        elif least_idle_ms and now_ms - pending.delivered_at_ms < least_idle_ms:
            continue
        pending.consumer, pending.delivered_at_ms = consumer, delivered_at_ms
        pending.deliveries = pending.deliveries + (not only_ids) if deliveries is None else deliveries
        claimed.append(each)
    db.changed(key)
    return [each.format() for each in claimed] if only_ids else format_entries(stream, claimed, 0)


@command("XAUTOCLAIM", "write fast")
def xautoclaim(
    db: Database, key: bytes, name: bytes, consumer: bytes, idle: bytes, start: bytes, *options: bytes
) -> Reply:
    least_idle_ms = max(integer(idle, "ERR Invalid min-idle-time argument for XAUTOCLAIM"), 0)
    low = range_edge(start, first=True)
    parser, count, only_ids = Options(options), 100, False
    while parser:
        if parser.flag("COUNT"):
            count = integer(parser.value(), "ERR COUNT must be > 0", least=1)
        elif parser.flag("JUSTID"):
            only_ids = True
        else:
            raise syntax_error()
    stream, group = _group(db, key, name)
    now_ms = db.space.now_ms
    group.consumers[consumer] = now_ms
    claimed, gone, after = [], [], FIRST_ID
    tries = count * 10
    for entry in list(group.pending.irange(low)):
        if not tries or not count:
            after = entry
            break
        tries -= 1
        pending = group.pending[entry]
        if entry not in stream.entries:
            del group.pending[entry]
            gone.append(entry)
            count -= 1
        elif now_ms - pending.delivered_at_ms >= least_idle_ms:
            pending.consumer, pending.delivered_at_ms = consumer, now_ms
            pending.deliveries += not only_ids
            claimed.append(entry)
            count -= 1
    db.changed(key)
    found = [each.format() for each in claimed] if only_ids else format_entries(stream, claimed, 0)
    return [after.format(), found, [each.format() for each in gone]]
