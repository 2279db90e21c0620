"""Combines several sets, with weighted scores."""

import math
from collections.abc import Callable, Sequence
from itertools import starmap

from meshflow.keyspace.database import Database
from meshflow.keyspace.members import MemberSet
from meshflow.keyspace.numbers import integer, real
from meshflow.keyspace.options import Options, limit_in
from meshflow.keyspace.replies import CommandError, Pairs, Reply, syntax_error, wrong_type
from meshflow.keyspace.sorted_set import SortedSet
from meshflow.keyspace.table import Counted, command

Scores = dict[bytes, float]
Aggregate = Callable[[float, float], float]
Combination = Callable[[Sequence[Scores], Aggregate], Scores]


def _sum(one: float, other: float) -> float:
    return _number(one + other)


def _number(value: float) -> float:
    """Like Redis, use 0 if the result is not a number, such as infinity minus infinity."""
    return 0.0 if math.isnan(value) else value


AGGREGATES: dict[str, Aggregate] = {"SUM": _sum, "MIN": min, "MAX": max}


def union(sets: Sequence[Scores], aggregate: Aggregate) -> Scores:
    """The members of all sets."""
    result: Scores = {}
    for scores in sets:
        for member, score in scores.items():
            result[member] = aggregate(result[member], score) if member in result else score
    return result


def intersection(sets: Sequence[Scores], aggregate: Aggregate) -> Scores:
    """The members that all sets have in common."""
    common = {member for member in min(sets, key=len) if all(member in scores for scores in sets)}
    return {member: score for member, score in union(sets, aggregate).items() if member in common}


def difference(sets: Sequence[Scores], aggregate: Aggregate) -> Scores:
    """The members of the first set that no other set contains."""
    first, *others = sets
    return {member: score for member, score in first.items() if not any(member in other for other in others)}


def _scores(db: Database, key: bytes) -> Scores:
    """The scores of a sorted set, or of a set, whose members all have the score 1."""
    value = db.find(key)
    if isinstance(value, SortedSet):
        return value.scores
    if isinstance(value, MemberSet):
        return dict.fromkeys(value, 1.0)
    if value is not None:
        raise wrong_type()
    return {}


def _keys(name: str, count: bytes, rest: Sequence[bytes]) -> tuple[Sequence[bytes], Options]:
    """The counted keys, and the arguments after them."""
    number = integer(count)
    if number < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    if number > len(rest):
        raise syntax_error()
    return rest[:number], Options(rest[number:])


def _combined(
    db: Database, name: str, combine: Combination, count: bytes, rest: Sequence[bytes], *, stores: bool
) -> tuple[SortedSet, bool]:
    """The result of the request, and whether scores are requested."""
    keys, parser = _keys(name, count, rest)
    number, sets = len(keys), [_scores(db, key) for key in keys]
    weights, aggregate, with_scores = [1.0] * number, AGGREGATES["SUM"], False
    while parser:
        if combine is not difference and parser.flag("WEIGHTS"):
            weights = [real(parser.value(), "ERR weight value is not a float") for _ in range(number)]
        elif combine is not difference and parser.flag("AGGREGATE"):
            word = parser.one_of(*AGGREGATES)
            if not word:
                raise syntax_error()
            aggregate = AGGREGATES[word]
        elif not stores and parser.flag("WITHSCORES"):
            with_scores = True
        else:
            raise syntax_error()
    return SortedSet(combine(list(starmap(_weighted, zip(sets, weights, strict=True))), aggregate)), with_scores


def _weighted(scores: Scores, weight: float) -> Scores:
    if weight == 1:
        return scores
    return {member: _number(score * weight) for member, score in scores.items()}


@command("ZUNION", "readonly", Counted(1), name="zunion", combine=union)
@command("ZINTER", "readonly", Counted(1), name="zinter", combine=intersection)
@command("ZDIFF", "readonly", Counted(1), name="zdiff", combine=difference)
def read(db: Database, count: bytes, key: bytes, *rest: bytes, name: str, combine: Combination) -> Reply:
    found, with_scores = _combined(db, name, combine, count, (key, *rest), stores=False)
    return Pairs((member, found.scores[member]) for member in found) if with_scores else list(found)


@command("ZUNIONSTORE", "write denyoom", Counted(2, also=1), name="zunionstore", combine=union)
@command("ZINTERSTORE", "write denyoom", Counted(2, also=1), name="zinterstore", combine=intersection)
@command("ZDIFFSTORE", "write denyoom", Counted(2, also=1), name="zdiffstore", combine=difference)
def store(
    db: Database, target: bytes, count: bytes, key: bytes, *rest: bytes, name: str, combine: Combination
) -> Reply:
    found, _ = _combined(db, name, combine, count, (key, *rest), stores=True)
    db.replace(target, found)
    return len(found)


@command("ZINTERCARD", "readonly", Counted(1))
def zintercard(db: Database, count: bytes, *rest: bytes) -> Reply:
    keys, options = _keys("zintercard", count, rest)
    sets = [_scores(db, key) for key in keys]
    limit = limit_in(options)
    found = len(intersection(sets, _sum))
    return min(found, limit) if limit else found
