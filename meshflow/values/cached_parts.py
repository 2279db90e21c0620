"""Results of tasks and calls that the cache keeps in parts (`protocol/parts.py`)."""

import os
from contextlib import suppress
from typing import Protocol

from meshflow.ids import RunId
from meshflow.protocol import parts
from meshflow.protocol.requests import Refused
from meshflow.system.memory_file import MemoryFile, write_memory_file


class Content(Protocol):
    """Bytes that are read piece by piece."""

    def __len__(self) -> int: ...

    def read(self, start: int, size: int, /) -> bytes:
        """So many bytes from there on."""


def write_parts(run: RunId, key: str, content: Content, note: bytes = b"") -> parts.Steps[Refused | None]:
    """As `parts.write`. The parts get new names, because two processes may save under one key at the same time."""
    return parts.write(run, key, parts.Head(f"{key}/{os.urandom(8).hex()}", len(content), note), content.read)


def read_parts(run: RunId, head: parts.Head) -> parts.Steps[MemoryFile | None]:
    """The value with this head; None if a part is missing, or there is no room for it."""
    with suppress(OSError):
        file = write_memory_file([])
        if (yield from parts.read(run, head, file.append)):
            return file
    return None
