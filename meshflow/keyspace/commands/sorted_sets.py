"""Sorted sets: members with scores."""

import math
from collections.abc import Callable, Sequence

from meshflow.keyspace.commands.lists import timeout_s
from meshflow.keyspace.commands.scan import scan_members
from meshflow.keyspace.commands.score_ranges import OPTIONS, Range, lex_edge, score_edge
from meshflow.keyspace.database import Database
from meshflow.keyspace.numbers import format_float, integer, real
from meshflow.keyspace.options import Options, pop_count, split_keys
from meshflow.keyspace.replies import NULL_ARRAY, CommandError, Pairs, Reply, Wait, syntax_error
from meshflow.keyspace.sorted_set import Edge, SortedSet
from meshflow.keyspace.table import ALL_BUT_LAST, FIRST_TWO, Counted, command


@command("ZADD", "write denyoom fast")
def zadd(db: Database, key: bytes, first: bytes, second: bytes, *rest: bytes) -> Reply:
    parser = Options((first, second, *rest))
    flags = set[str]()
    while word := parser.one_of("NX", "XX", "GT", "LT", "CH", "INCR"):
        flags.add(word)
    pairs = parser.rest()
    if not pairs or len(pairs) % 2:
        raise syntax_error()
    if {"NX", "XX"} <= flags:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if len(flags & {"NX", "GT", "LT"}) > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if "INCR" in flags and len(pairs) > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    scores = [real(score) for score in pairs[::2]]
    members = db.get(key, SortedSet)
    if members is None:
        if "XX" in flags:
            return None if "INCR" in flags else 0
        members = db.make(key, SortedSet)
    added = changed = 0
    score = None
    for member, number in zip(pairs[1::2], scores, strict=True):
        old = members.scores.get(member)
        score = _new_score(old, number, flags)
        if score is not None and score != old:
            members.put(member, score)
            added += old is None
            changed += 1
    if changed or not members:
        db.shrunk(key, members)
    if "INCR" in flags:
        return score
    return changed if "CH" in flags else added


def _new_score(old: float | None, parser: float, flags: set[str]) -> float | None:
    """The new score of a member; None if its score does not change."""
    if ("NX" in flags and old is not None) or ("XX" in flags and old is None):
        return None
    score = parser + (old or 0.0) if "INCR" in flags else parser
    if math.isnan(score):
        raise CommandError("ERR resulting score is not a number (NaN)")
    if old is not None and (("GT" in flags and score <= old) or ("LT" in flags and score >= old)):
        return None
    return score


@command("ZINCRBY", "write denyoom fast")
def zincrby(db: Database, key: bytes, increment: bytes, member: bytes) -> Reply:
    return zadd(db, key, b"INCR", increment, member)


@command("ZREM", "write fast")
def zrem(db: Database, key: bytes, member: bytes, *more: bytes) -> Reply:
    return _remove(db, key, _members(db, key), (member, *more))


def _remove(db: Database, key: bytes, members: SortedSet, gone: Sequence[bytes]) -> int:
    removed = members.drop_all(gone)
    if removed:
        db.shrunk(key, members)
    return removed


def _members(db: Database, key: bytes) -> SortedSet:
    """The sorted set at `key`. If there is none, this is an empty one, which is not stored."""
    found = db.get(key, SortedSet)
    return SortedSet() if found is None else found


@command("ZCARD", "readonly fast")
def zcard(db: Database, key: bytes) -> Reply:
    return len(_members(db, key))


@command("ZSCORE", "readonly fast")
def zscore(db: Database, key: bytes, member: bytes) -> Reply:
    return _members(db, key).scores.get(member)


@command("ZMSCORE", "readonly fast")
def zmscore(db: Database, key: bytes, member: bytes, *more: bytes) -> Reply:
    scores = _members(db, key).scores
    return [scores.get(each) for each in (member, *more)]


@command("ZRANK", "readonly fast")
def zrank(db: Database, key: bytes, member: bytes) -> Reply:
    members = _members(db, key)
    return members.rank(member) if member in members else None


@command("ZREVRANK", "readonly fast")
def zrevrank(db: Database, key: bytes, member: bytes) -> Reply:
    members = _members(db, key)
    return len(members) - 1 - members.rank(member) if member in members else None


@command("ZCOUNT", "readonly fast", edge=score_edge)
@command("ZLEXCOUNT", "readonly fast", edge=lex_edge)
def zcount(db: Database, key: bytes, low: bytes, high: bytes, *, edge: Callable[[bytes], Edge]) -> Reply:
    edges = edge(low), edge(high)
    start, stop = _members(db, key).span(*edges)
    return stop - start


# --- ranges ---


@command("ZRANGE", "readonly", by="", allowed=OPTIONS, rev=False)
@command("ZREVRANGE", "readonly", by="", allowed=("WITHSCORES",), rev=True)
@command("ZRANGEBYSCORE", "readonly", by="BYSCORE", allowed=("WITHSCORES", "LIMIT"), rev=False)
@command("ZREVRANGEBYSCORE", "readonly", by="BYSCORE", allowed=("WITHSCORES", "LIMIT"), rev=True)
@command("ZRANGEBYLEX", "readonly", by="BYLEX", allowed=("LIMIT",), rev=False)
@command("ZREVRANGEBYLEX", "readonly", by="BYLEX", allowed=("LIMIT",), rev=True)
def zrange(
    db: Database, key: bytes, start: bytes, stop: bytes, *options: bytes, by: str, allowed: Sequence[str], rev: bool
) -> Reply:
    return Range.parse(start, stop, options, by=by, allowed=allowed, reverse=rev).of(_members(db, key))


@command("ZRANGESTORE", "write denyoom", FIRST_TWO)
def zrangestore(db: Database, destination: bytes, source: bytes, start: bytes, stop: bytes, *options: bytes) -> Reply:
    wanted = Range.parse(start, stop, options, stores=True)
    members = _members(db, source)
    found = SortedSet({member: members.scores[member] for member in wanted.members(members)})
    db.replace(destination, found)
    return len(found)


@command("ZREMRANGEBYRANK", "write", by="")
@command("ZREMRANGEBYSCORE", "write", by="BYSCORE")
@command("ZREMRANGEBYLEX", "write", by="BYLEX")
def zremrange(db: Database, key: bytes, low: bytes, high: bytes, *, by: str) -> Reply:
    wanted = Range.parse(low, high, (), by=by)
    members = _members(db, key)
    return _remove(db, key, members, wanted.members(members))


# --- taking out ---


def pop_members(
    db: Database, key: bytes, members: SortedSet, count: int, *, highest: bool
) -> list[tuple[bytes, float]]:
    """Remove up to `count` members from one end, and return them with their scores."""
    chosen = list(members.order[-count:][::-1] if highest else members.order[:count]) if count else []
    _remove(db, key, members, [member for _, member in chosen])
    return [(member, score) for score, member in chosen]


@command("ZPOPMIN", "write fast", highest=False)
@command("ZPOPMAX", "write fast", highest=True)
def pop(db: Database, key: bytes, count: bytes | None = None, *, highest: bool) -> Reply:
    wanted = 1 if count is None else integer(count, "ERR value is out of range, must be positive", least=0)
    popped = pop_members(db, key, _members(db, key), wanted, highest=highest)
    return [each for pair in popped for each in pair] if count is None else Pairs(popped)


@command("BZPOPMIN", "write noscript blocking fast", ALL_BUT_LAST, highest=False)
@command("BZPOPMAX", "write noscript blocking fast", ALL_BUT_LAST, highest=True)
def pop_or_wait(db: Database, first: bytes, *rest: bytes, highest: bool) -> Reply | Wait:
    *keys, timeout = first, *rest
    seconds = timeout_s(timeout)
    for key in keys:
        members = db.get(key, SortedSet)
        if members is not None:
            [(member, score)] = pop_members(db, key, members, 1, highest=highest)
            return [key, member, score]
    return Wait(keys, seconds, NULL_ARRAY)


@command("ZMPOP", "write", Counted(1))
def zmpop(db: Database, count: bytes, *rest: bytes) -> Reply:
    keys, options = split_keys(count, rest)
    return _pop_first(db, keys, highest=_which_end(options), count=pop_count(options))


@command("BZMPOP", "write blocking", Counted(2))
def bzmpop(db: Database, timeout: bytes, count: bytes, *rest: bytes) -> Reply | Wait:
    seconds = timeout_s(timeout)
    keys, options = split_keys(count, rest)
    found = _pop_first(db, keys, highest=_which_end(options), count=pop_count(options))
    return Wait(list(keys), seconds, NULL_ARRAY) if found is NULL_ARRAY else found


def _which_end(options: Options) -> bool:
    """Whether the members with the highest scores are requested."""
    highest = options.flag("MAX")
    if not highest and not options.flag("MIN"):
        raise syntax_error()
    return highest


def _pop_first(db: Database, keys: Sequence[bytes], *, highest: bool, count: int) -> Reply:
    for key in keys:
        members = db.get(key, SortedSet)
        if members is not None:
            return [key, [[member, score] for member, score in pop_members(db, key, members, count, highest=highest)]]
    return NULL_ARRAY


# --- the rest ---


@command("ZRANDMEMBER", "readonly")
def zrandmember(db: Database, key: bytes, count: bytes | None = None, *options: bytes) -> Reply:
    if count is None:
        return next(iter(db.space.draw(list(_members(db, key)), 1)), None)
    wanted, parser = integer(count), Options(options)
    with_scores = parser.flag("WITHSCORES")
    parser.end()
    members = _members(db, key)
    drawn = db.space.draw(list(members), wanted)
    return Pairs((member, members.scores[member]) for member in drawn) if with_scores else drawn


@command("ZSCAN", "readonly")
def zscan(db: Database, key: bytes, cursor: bytes, *options: bytes) -> Reply:
    after, names, members = scan_members(db, key, SortedSet, cursor, options)
    return [after, [each for name in names for each in (name, format_float(members.scores[name]))]]
