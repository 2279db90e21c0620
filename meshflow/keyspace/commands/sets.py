"""Sets."""

from collections.abc import Callable, Iterable, Sequence

from meshflow.keyspace.commands.scan import scan_members
from meshflow.keyspace.database import Database
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.options import limit_in, split_keys
from meshflow.keyspace.replies import CommandError, Members, Reply
from meshflow.keyspace.table import ALL, FIRST_TWO, Counted, command

Combination = Callable[[Sequence[MemberSet]], Iterable[bytes]]


@command("SADD", "write denyoom fast")
def sadd(db: Database, key: bytes, member: bytes, *more: bytes) -> Reply:
    members = db.make(key, MemberSet)
    added = sum(members.add(each) for each in (member, *more))
    if added:
        db.changed(key)
    return added


@command("SREM", "write fast")
def srem(db: Database, key: bytes, member: bytes, *more: bytes) -> Reply:
    members = _members(db, key)
    removed = sum(members.discard(each) for each in (member, *more))
    if removed:
        db.shrunk(key, members)
    return removed


def _members(db: Database, key: bytes) -> MemberSet:
    """The set at `key`. If there is none, this is an empty one, which is not stored."""
    found = db.get(key, MemberSet)
    return MemberSet() if found is None else found


@command("SCARD", "readonly fast")
def scard(db: Database, key: bytes) -> Reply:
    return len(_members(db, key))


@command("SISMEMBER", "readonly fast")
def sismember(db: Database, key: bytes, member: bytes) -> Reply:
    return int(member in _members(db, key))


@command("SMISMEMBER", "readonly fast")
def smismember(db: Database, key: bytes, member: bytes, *more: bytes) -> Reply:
    members = _members(db, key)
    return [int(each in members) for each in (member, *more)]


@command("SMEMBERS", "readonly")
def smembers(db: Database, key: bytes) -> Reply:
    return Members(_members(db, key))


@command("SMOVE", "write fast", FIRST_TWO)
def smove(db: Database, source: bytes, destination: bytes, member: bytes) -> Reply:
    members = db.get(source, MemberSet)
    if members is None:
        return 0
    db.get(destination, MemberSet)
    if source == destination:
        return int(member in members)
    if not members.discard(member):
        return 0
    db.shrunk(source, members)
    db.make(destination, MemberSet).add(member)
    db.changed(destination)
    return 1


@command("SPOP", "write fast")
def spop(db: Database, key: bytes, count: bytes | None = None) -> Reply:
    wanted = 1 if count is None else integer(count, "ERR value is out of range, must be positive", least=0)
    members = _members(db, key)
    popped = db.space.draw(members.items, wanted)
    for member in popped:
        members.discard(member)
    if popped:
        db.shrunk(key, members)
    if count is None:
        return popped[0] if popped else None
    return Members(popped)


@command("SRANDMEMBER", "readonly")
def srandmember(db: Database, key: bytes, count: bytes | None = None) -> Reply:
    wanted = 1 if count is None else integer(count)
    drawn = db.space.draw(_members(db, key).items, wanted)
    if count is None:
        return drawn[0] if drawn else None
    return drawn


@command("SSCAN", "readonly")
def sscan(db: Database, key: bytes, cursor: bytes, *options: bytes) -> Reply:
    after, names, _ = scan_members(db, key, MemberSet, cursor, options)
    return [after, names]


# --- several sets ---


def intersection(sets: Sequence[MemberSet]) -> Iterable[bytes]:
    """The members that all sets have in common."""
    smallest, *others = sorted(sets, key=len)
    return (member for member in smallest if all(member in other for other in others))


def union(sets: Sequence[MemberSet]) -> Iterable[bytes]:
    """The members of all sets, each once."""
    return dict.fromkeys(member for each in sets for member in each)


def difference(sets: Sequence[MemberSet]) -> Iterable[bytes]:
    """The members of the first set that no other set contains."""
    first, *others = sets
    return (member for member in first if not any(member in other for other in others))


@command("SINTER", "readonly", ALL, combine=intersection)
@command("SUNION", "readonly", ALL, combine=union)
@command("SDIFF", "readonly", ALL, combine=difference)
def read(db: Database, key: bytes, *keys: bytes, combine: Combination) -> Reply:
    return Members(combine([_members(db, each) for each in (key, *keys)]))


@command("SINTERSTORE", "write denyoom", ALL, combine=intersection)
@command("SUNIONSTORE", "write denyoom", ALL, combine=union)
@command("SDIFFSTORE", "write denyoom", ALL, combine=difference)
def store(db: Database, destination: bytes, key: bytes, *keys: bytes, combine: Combination) -> Reply:
    members = MemberSet(combine([_members(db, each) for each in (key, *keys)]))
    db.replace(destination, members)
    return len(members)


@command("SINTERCARD", "readonly", Counted(1))
def sintercard(db: Database, count: bytes, *rest: bytes) -> Reply:
    keys, options = split_keys(count, rest)
    if len(keys) < int(count):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit = limit_in(options)
    found = sum(1 for _ in intersection([_members(db, key) for key in keys]))
    return min(found, limit) if limit else found
