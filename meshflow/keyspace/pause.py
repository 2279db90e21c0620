"""CLIENT PAUSE: for some time all requests wait, or only those that may change something."""

from collections.abc import Collection
from typing import NamedTuple

from meshflow.keyspace.replies import Wait
from meshflow.keyspace.table import Command

_NEVER_PAUSED = {"client|pause", "client|unpause"}
_LIKE_WRITES = ("eval", "fcall", "publish", "spublish")


class Pause(NamedTuple):
    """A pause that a client has requested."""

    until_ms: int
    """The end of the pause, as Unix time in milliseconds."""
    is_for_all: bool

    def holds(self, commands: Collection[Command], now_ms: int) -> bool:
        """Whether a request with these `commands` must wait."""
        may_write = any("write" in each.flags or each.name.startswith(_LIKE_WRITES) for each in commands)
        is_held = self.is_for_all and not any(each.name in _NEVER_PAUSED for each in commands)
        return now_ms < self.until_ms and (is_held or may_write)


class Paused(Wait):
    """The answer for such a request. It runs when the pause is over."""
