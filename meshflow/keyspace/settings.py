"""The settings of CONFIG, under Redis's names."""

from collections.abc import Mapping
from dataclasses import fields

from meshflow.config.eviction import POLICIES
from meshflow.keyspace.encodings import NODE_ENTRIES, PACKED_BYTES, PACKED_COUNT, PACKED_HASH_COUNT
from meshflow.keyspace.numbers import integer
from meshflow.keyspace.replies import CommandError
from meshflow.protocol.structs import Struct, replace

_FIXED = {
    "appendonly": "no",
    "databases": "16",
    "proto-max-bulk-len": "536870912",
    **dict.fromkeys(
        ("hash-max-listpack-entries", "hash-max-ziplist-entries", "set-max-intset-entries"), str(PACKED_HASH_COUNT)
    ),
    **dict.fromkeys(("zset-max-listpack-entries", "zset-max-ziplist-entries"), str(PACKED_COUNT)),
    "hash-max-listpack-value": str(PACKED_BYTES),
    "zset-max-listpack-value": str(PACKED_BYTES),
    "stream-node-max-entries": str(NODE_ENTRIES),
}
"""The settings that programs read, but that cannot be changed here."""

_UNITS = {"": 1, "b": 1, "k": 1000, "kb": 1024, "m": 1000**2, "mb": 1024**2, "g": 1000**3, "gb": 1024**3}


class Settings(Struct, frozen=False):
    """The settings that can be changed while the keyspace runs."""

    password: bytes = b""
    """The password for clients; empty: none is needed."""
    max_memory_bytes: int = 0
    """The memory limit for keys and values, in bytes; 0: no limit."""
    policy: str = "noeviction"
    """The choice of the keys that are removed when the limit is reached, one of `POLICIES`."""
    script_s: float = 2.0
    """The time limit for scripts, in seconds. While a script runs, no other requests are processed."""
    max_output_bytes: int = 32 * 1024 * 1024
    """The maximum size of waiting output for a client that listens to channels. If there is more, the client is
    disconnected."""
    slow_us: int = 10_000
    """Requests that take longer are recorded; negative: none are."""
    slow_count: int = 128
    """The maximum number of recorded requests."""
    save_s: int = 0
    """The interval at which changed keys are saved, in seconds; 0: they are never saved."""
    max_clients: int = 10_000
    """The maximum number of connections to one port."""
    idle_s: int = 0
    """Clients that are idle for longer are disconnected; 0: never."""

    def as_text(self) -> dict[str, str]:
        """All settings, under the names of Redis."""
        return {
            **_FIXED,
            "requirepass": self.password.decode(errors="surrogateescape"),
            "maxmemory": str(self.max_memory_bytes),
            "maxmemory-policy": self.policy,
            "slowlog-log-slower-than": str(self.slow_us),
            "slowlog-max-len": str(self.slow_count),
            "save": f"{self.save_s} 1" if self.save_s else "",
            "maxclients": str(self.max_clients),
            "timeout": str(self.idle_s),
            "client-output-buffer-limit": f"normal 0 0 0 slave 0 0 0 pubsub {self.max_output_bytes} 0 0",
        }

    def changed(self, values: Mapping[str, bytes]) -> "Settings":
        """The same settings with other values, under the names of Redis.

        Raises:
            CommandError: a setting is unknown or cannot be changed, or a value is invalid.
        """
        new = replace(self)
        for name, value in values.items():
            new._set(name, value)
        return new

    def copy_from(self, other: "Settings") -> None:
        """Copy all values of `other`, because several engines share this object."""
        for field in fields(self):
            setattr(self, field.name, getattr(other, field.name))

    def _set(self, name: str, value: bytes) -> None:
        match name:
            case "requirepass":
                self.password = value
            case "maxmemory":
                self.max_memory_bytes = _size(value)
            case "maxmemory-policy":
                policy = value.decode(errors="replace").lower()
                if policy not in POLICIES:
                    raise _refusal(name, f"argument(s) must be one of the following: {', '.join(POLICIES)}")
                self.policy = policy
            case "client-output-buffer-limit":
                kind, hard, *_ = [*value.split(), b"", b""]
                if kind != b"pubsub":
                    raise _refusal(name, "only that of class pubsub can be changed here")
                self.max_output_bytes = _size(hard)
            case "slowlog-log-slower-than":
                self.slow_us = _number(name, value, least=-1)
            case "slowlog-max-len":
                self.slow_count = _number(name, value)
            case "save":
                pauses = value.split()[::2]
                self.save_s = min([_number(name, pause) for pause in pauses], default=0)
            case "maxclients":
                self.max_clients = _number(name, value, least=1)
            case "timeout":
                self.idle_s = _number(name, value)
            case _ if name in _FIXED:
                raise _refusal(name, "can't set immutable config")
            case _:
                raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'")


def _refusal(name: str, reason: str) -> CommandError:
    return CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")


def _number(name: str, text: bytes, *, least: int = 0) -> int:
    if not text.lstrip(b"-").isdigit() or int(text) < least:
        raise _refusal(name, f"argument must be a number from {least}")
    return int(text)


def _size(text: bytes) -> int:
    written = text.decode(errors="replace").lower()
    digits = written.rstrip("bkmg")
    if written[len(digits) :] not in _UNITS:
        raise _refusal("maxmemory", "argument must be a memory value")
    return integer(digits.encode()) * _UNITS[written[len(digits) :]]
