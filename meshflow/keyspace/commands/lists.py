"""Lists, which programs use as queues, and the commands that wait for an element."""

from collections import deque
from collections.abc import Iterable
from itertools import islice

from meshflow.keyspace.database import Database, List
from meshflow.keyspace.numbers import integer, real
from meshflow.keyspace.options import Options, pop_count, split_keys
from meshflow.keyspace.replies import NULL_ARRAY, OK, CommandError, Reply, Wait, syntax_error
from meshflow.keyspace.table import ALL_BUT_LAST, FIRST_TWO, Counted, command

LEFT, RIGHT = b"LEFT", b"RIGHT"


@command("LPUSH", "write denyoom fast", side=LEFT)
@command("RPUSH", "write denyoom fast", side=RIGHT)
@command("LPUSHX", "write denyoom fast", side=LEFT, creates=False)
@command("RPUSHX", "write denyoom fast", side=RIGHT, creates=False)
def push(db: Database, key: bytes, element: bytes, *elements: bytes, side: bytes, creates: bool = True) -> Reply:
    values = db.make(key, deque) if creates else db.get(key, deque)
    if values is None:
        return 0
    (values.extendleft if side == LEFT else values.extend)((element, *elements))
    db.changed(key)
    return len(values)


@command("LPOP", "write fast", side=LEFT)
@command("RPOP", "write fast", side=RIGHT)
def pop(db: Database, key: bytes, count: bytes | None = None, *, side: bytes) -> Reply:
    wanted = 1 if count is None else integer(count, "ERR value is out of range, must be positive", least=0)
    values = db.get(key, deque)
    if values is None:
        return None if count is None else NULL_ARRAY
    if count is not None:
        return pop_elements(db, key, values, side, wanted)
    element = values.popleft() if side == LEFT else values.pop()
    db.shrunk(key, values)
    return element


def pop_elements(db: Database, key: bytes, values: List, side: bytes, count: int = 1) -> list[bytes]:
    """Remove up to `count` elements from one end of the list at `key`, and return them."""
    take = values.popleft if side == LEFT else values.pop
    popped = [take() for _ in range(min(count, len(values)))]
    if popped:
        db.shrunk(key, values)
    return popped


@command("LLEN", "readonly fast")
def llen(db: Database, key: bytes) -> Reply:
    return len(db.get(key, deque) or ())


@command("LRANGE", "readonly")
def lrange(db: Database, key: bytes, start: bytes, stop: bytes) -> Reply:
    first, last = integer(start), integer(stop)
    values = db.get(key, deque) or deque()
    first, last = bounds(first, last, len(values))
    if first > len(values) // 2:  # Begin at the nearer end.
        return list(islice(reversed(values), len(values) - last, len(values) - first))[::-1]
    return list(islice(values, first, last))


def bounds(first: int, last: int, size: int) -> tuple[int, int]:
    """Convert a range that includes both ends to Python's `[start:stop]`. Negative numbers count from the end."""
    start = max(first + size if first < 0 else first, 0)
    stop = min((last + size if last < 0 else last) + 1, size)
    return (start, stop) if start < stop else (0, 0)


@command("LINDEX", "readonly")
def lindex(db: Database, key: bytes, index: bytes) -> Reply:
    values = db.get(key, deque)
    if values is None:
        return None
    at = integer(index)
    return values[at] if -len(values) <= at < len(values) else None


@command("LSET", "write denyoom")
def lset(db: Database, key: bytes, index: bytes, element: bytes) -> Reply:
    values = db.get(key, deque)
    if values is None:
        raise CommandError("ERR no such key")
    at = integer(index)
    if not -len(values) <= at < len(values):
        raise CommandError("ERR index out of range")
    values[at] = element
    db.changed(key)
    return OK


@command("LINSERT", "write denyoom")
def linsert(db: Database, key: bytes, where: bytes, pivot: bytes, element: bytes) -> Reply:
    after = {b"BEFORE": 0, b"AFTER": 1}.get(where.upper())
    if after is None:
        raise syntax_error()
    values = db.get(key, deque)
    if values is None:
        return 0
    if pivot not in values:
        return -1
    values.insert(values.index(pivot) + after, element)
    db.changed(key)
    return len(values)


@command("LREM", "write")
def lrem(db: Database, key: bytes, count: bytes, element: bytes) -> Reply:
    limit = integer(count)
    values = db.get(key, deque)
    if values is None:
        return 0
    left = abs(limit) or len(values)
    kept = deque[bytes]()
    for each in reversed(values) if limit < 0 else values:
        if each == element and left:
            left -= 1
        else:
            kept.append(each)
    removed = len(values) - len(kept)
    if removed:
        if limit < 0:
            kept.reverse()
        db.values[key] = kept
        db.shrunk(key, kept)
    return removed


@command("LTRIM", "write")
def ltrim(db: Database, key: bytes, start: bytes, stop: bytes) -> Reply:
    first, last = integer(start), integer(stop)
    values = db.get(key, deque)
    if values is None:
        return OK
    first, last = bounds(first, last, len(values))
    for _ in range(len(values) - last):
        values.pop()
    for _ in range(min(first, len(values))):
        values.popleft()
    db.shrunk(key, values)
    return OK


@command("LPOS", "readonly")
def lpos(db: Database, key: bytes, element: bytes, *options: bytes) -> Reply:
    parser = Options(options)
    rank, count, longest = 1, None, 0
    while parser:
        if parser.flag("RANK"):
            rank = integer(parser.value())
            if not rank:
                raise CommandError(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative"
                    " to start from the end of the list"
                )
        elif parser.flag("COUNT"):
            count = integer(parser.value(), "ERR COUNT can't be negative", least=0)
        elif parser.flag("MAXLEN"):
            longest = integer(parser.value(), "ERR MAXLEN can't be negative", least=0)
        else:
            raise syntax_error()
    values = db.get(key, deque) or deque()
    walked = enumerate(values) if rank > 0 else zip(range(len(values) - 1, -1, -1), reversed(values), strict=True)
    found = (index for index, each in islice(walked, longest or None) if each == element)
    matches = islice(found, abs(rank) - 1, None)
    return next(matches, None) if count is None else list(islice(matches, count or None))


# --- from one list to another ---


@command("LMOVE", "write denyoom", FIRST_TWO)
def lmove(db: Database, source: bytes, destination: bytes, wherefrom: bytes, whereto: bytes) -> Reply:
    return move(db, source, destination, _side(wherefrom), _side(whereto))


@command("RPOPLPUSH", "write denyoom", FIRST_TWO)
def rpoplpush(db: Database, source: bytes, destination: bytes) -> Reply:
    return move(db, source, destination, RIGHT, LEFT)


def move(db: Database, source: bytes, destination: bytes, wherefrom: bytes, whereto: bytes) -> bytes | None:
    """Move one element from a list to another, and return it; None if the first list is empty."""
    values = db.get(source, deque)
    if values is None:
        return None
    db.get(destination, deque)
    [element] = pop_elements(db, source, values, wherefrom)
    push(db, destination, element, side=whereto)
    return element


def _side(word: bytes) -> bytes:
    if word.upper() not in (LEFT, RIGHT):
        raise syntax_error()
    return word.upper()


@command("LMPOP", "write", Counted(1))
def lmpop(db: Database, count: bytes, *rest: bytes) -> Reply:
    keys, options = split_keys(count, rest)
    return _pop_first(db, keys, _side(options.value()), pop_count(options))


def _pop_first(db: Database, keys: Iterable[bytes], side: bytes, count: int) -> Reply:
    """Remove elements from the first list that is not empty. Returns them and the key of the list."""
    for key in keys:
        values = db.get(key, deque)
        if values is not None:
            return [key, pop_elements(db, key, values, side, count)]
    return NULL_ARRAY


# --- those that wait ---


def timeout_s(text: bytes) -> float:
    """The maximum waiting time; 0: no limit.

    Raises:
        CommandError: the time is invalid.
    """
    seconds = real(text, "ERR timeout is not a float or out of range")
    if seconds < 0 or seconds > 2**53:
        raise CommandError("ERR timeout is negative" if seconds < 0 else "ERR timeout is out of range")
    return seconds


@command("BLPOP", "write noscript blocking", ALL_BUT_LAST, side=LEFT)
@command("BRPOP", "write noscript blocking", ALL_BUT_LAST, side=RIGHT)
def pop_or_wait(db: Database, first: bytes, *rest: bytes, side: bytes) -> Reply | Wait:
    *keys, timeout = first, *rest
    seconds = timeout_s(timeout)
    for key in keys:
        values = db.get(key, deque)
        if values is not None:
            return [key, *pop_elements(db, key, values, side)]
    return Wait(keys, seconds, NULL_ARRAY)


@command("BLMPOP", "write blocking", Counted(2))
def blmpop(db: Database, timeout: bytes, count: bytes, *rest: bytes) -> Reply | Wait:
    seconds = timeout_s(timeout)
    keys, options = split_keys(count, rest)
    found = _pop_first(db, keys, _side(options.value()), pop_count(options))
    return Wait(list(keys), seconds, NULL_ARRAY) if found is NULL_ARRAY else found


@command("BLMOVE", "write denyoom noscript blocking", FIRST_TWO)
def blmove(
    db: Database, source: bytes, destination: bytes, wherefrom: bytes, whereto: bytes, timeout: bytes
) -> Reply | Wait:
    sides = _side(wherefrom), _side(whereto)
    seconds = timeout_s(timeout)
    element = move(db, source, destination, *sides)
    return Wait([source], seconds, None) if element is None else element


@command("BRPOPLPUSH", "write denyoom noscript blocking", FIRST_TWO)
def brpoplpush(db: Database, source: bytes, destination: bytes, timeout: bytes) -> Reply | Wait:
    return blmove(db, source, destination, RIGHT, LEFT, timeout)
