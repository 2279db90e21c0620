"""Ranges of sorted sets: by rank, by score, or by member if all have the same score."""

import math
from collections.abc import Callable, Sequence

from meshflow.keyspace.commands.lists import bounds
from meshflow.keyspace.numbers import integer, real
from meshflow.keyspace.options import Options
from meshflow.keyspace.replies import CommandError, Pairs, Reply, syntax_error
from meshflow.keyspace.sorted_set import Edge, SortedSet
from meshflow.protocol.structs import Struct

OPTIONS = ("BYSCORE", "BYLEX", "REV", "LIMIT", "WITHSCORES")


def score_edge(text: bytes) -> Edge:
    """Read an edge such as `5`, `(5` without 5 itself, or `-inf`.

    Raises:
        CommandError: the text is not an edge.
    """
    inside = not text.startswith(b"(")
    return Edge(real(text if inside else text[1:], "ERR min or max is not a float"), inside)


def lex_edge(text: bytes) -> Edge:
    """Read an edge such as `[a`, `(a` without `a` itself, `-` before all members and `+` after all members.

    Raises:
        CommandError: the text is not an edge.
    """
    if text in (b"-", b"+"):
        return Edge(math.inf if text == b"+" else -math.inf, True)
    if text[:1] not in (b"[", b"("):
        raise CommandError("ERR min or max not valid string range item")
    return Edge(text[1:], text.startswith(b"["))


class Range(Struct):
    """The range of a ZRANGE or similar command."""

    low: Edge | int
    high: Edge | int
    reverse: bool
    offset: int
    count: int
    """The maximum number of members; negative: no limit."""
    with_scores: bool

    @staticmethod
    def parse(
        start: bytes,
        stop: bytes,
        options: Sequence[bytes],
        *,
        by: str = "",
        allowed: Sequence[str] = OPTIONS,
        reverse: bool = False,
        stores: bool = False,
    ) -> "Range":
        """Read a request. `by` and `reverse` are determined by the name of the command. `stores`: the scores are always
        kept.

        Raises:
            CommandError: the request is invalid.
        """
        parser = Options(options)
        limit, with_scores = (0, -1), False
        while parser:
            word = parser.one_of(*allowed)
            if word == "LIMIT":
                limit = integer(parser.value()), integer(parser.value())
            elif word == "WITHSCORES" and not stores:
                with_scores = True
            elif word == "REV":
                reverse = True
            elif word in ("BYSCORE", "BYLEX"):
                by = word
            else:
                raise syntax_error()
        if limit[1] != -1 and not by:
            raise CommandError("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
        if not by:
            limit = 0, -1
        if with_scores and by == "BYLEX":
            raise CommandError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
        parsers: dict[str, Callable[[bytes], Edge | int]] = {"": integer, "BYSCORE": score_edge, "BYLEX": lex_edge}
        parse_edge = parsers[by]
        low, high = parse_edge(start), parse_edge(stop)
        if reverse and by:
            low, high = high, low
        return Range(low, high, reverse, *limit, with_scores)

    def of(self, members: SortedSet) -> Reply:
        """The part of `members` in this range."""
        found = self.members(members)
        return Pairs((member, members.scores[member]) for member in found) if self.with_scores else found

    def members(self, members: SortedSet) -> list[bytes]:
        """The members of the range without their scores."""
        if isinstance(self.low, Edge) and isinstance(self.high, Edge):
            start, stop = members.span(self.low, self.high, reverse=self.reverse)
        elif isinstance(self.low, int) and isinstance(self.high, int):
            start, stop = bounds(self.low, self.high, len(members))
            if self.reverse:
                start, stop = len(members) - stop, len(members) - start
        if self.offset < 0:
            return []
        if self.reverse:
            stop -= self.offset
            start = start if self.count < 0 else max(start, stop - self.count)
        else:
            start += self.offset
            stop = stop if self.count < 0 else min(stop, start + self.count)
        found = [member for _, member in members.order[start : max(start, stop)]]
        return found[::-1] if self.reverse else found
