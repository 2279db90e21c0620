"""Puts elements back that a command has removed for a client that did not receive them."""

from collections.abc import Callable
from typing import Any

from meshflow.keyspace.replies import Pairs

Undo = Callable[[list[bytes], Any], list[bytes]]


def _pop_left(request: list[bytes], reply: Any) -> list[bytes]:
    return [b"LPUSH", request[1], *reversed(reply)] if isinstance(reply, list) else [b"LPUSH", request[1], reply]


def _pop_right(request: list[bytes], reply: Any) -> list[bytes]:
    return [b"RPUSH", request[1], *reversed(reply)] if isinstance(reply, list) else [b"RPUSH", request[1], reply]


def _pop_many(request: list[bytes], reply: Any) -> list[bytes]:
    key, popped = reply
    sides = [part.upper() for part in request if part.upper() in (b"LEFT", b"RIGHT")]
    return [b"LPUSH" if sides[-1] == b"LEFT" else b"RPUSH", key, *reversed(popped)]


def _pairs(reply: Any) -> Any:
    return reply if isinstance(reply, Pairs) else [reply]


def _scores(key: bytes, pairs: Any) -> list[bytes]:
    return [b"ZADD", key, *(part for member, score in pairs for part in (repr(float(score)).encode(), member))]


def _add(request: list[bytes], reply: Any) -> list[bytes]:
    return [b"SADD", request[1], *(reply if isinstance(reply, list) else [reply])]


UNDO: dict[str, Undo] = {
    "lpop": _pop_left,
    "rpop": _pop_right,
    "blpop": lambda _, reply: [b"LPUSH", *reply],
    "brpop": lambda _, reply: [b"RPUSH", *reply],
    "lmpop": _pop_many,
    "blmpop": _pop_many,
    "zpopmin": lambda request, reply: _scores(request[1], _pairs(reply)),
    "zpopmax": lambda request, reply: _scores(request[1], _pairs(reply)),
    "bzpopmin": lambda _, reply: _scores(reply[0], [reply[1:]]),
    "bzpopmax": lambda _, reply: _scores(reply[0], [reply[1:]]),
    "zmpop": lambda _, reply: _scores(*reply),
    "bzmpop": lambda _, reply: _scores(*reply),
    "spop": _add,
}
"""For each command, a function that returns the request to put back the values in the reply. Commands that move values
to another key are not included, because these values are not lost."""
