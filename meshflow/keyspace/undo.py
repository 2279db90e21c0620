"""Puts elements back that a command has removed for a client that did not receive them."""

from collections.abc import Callable
from typing import Any

from meshflow.keyspace.replies import Pairs

Undo = Callable[[list[bytes], Any], list[bytes]]


def _elements(reply: Any) -> list[bytes]:
    return reply if isinstance(reply, list) else [reply]


def _pop_many(request: list[bytes], reply: Any) -> list[bytes]:
    key, popped = reply
    sides = [part.upper() for part in request if part.upper() in (b"LEFT", b"RIGHT")]
    return [b"LPUSH" if sides[-1] == b"LEFT" else b"RPUSH", key, *reversed(popped)]


def _pairs(reply: Any) -> Any:
    return reply if isinstance(reply, Pairs) else [reply]


def _scores(key: bytes, pairs: Any) -> list[bytes]:
    return [b"ZADD", key, *(part for member, score in pairs for part in (repr(float(score)).encode(), member))]


UNDO: dict[str, Undo] = {
    "lpop": lambda request, reply: [b"LPUSH", request[1], *reversed(_elements(reply))],
    "rpop": lambda request, reply: [b"RPUSH", request[1], *reversed(_elements(reply))],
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
    "spop": lambda request, reply: [b"SADD", request[1], *_elements(reply)],
}
"""For each command, a function that returns the request to put back the values in the reply. Commands that move values
to another key are not included, because these values are not lost."""
