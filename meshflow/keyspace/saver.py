"""Saves the keys in the store, so that they survive a stop of all keepers.

The leader forks a process that writes all keys as they are at that moment, without any delay for clients. The keys are
divided into parts by hash slot, and only changed parts go to the store, one blob for each. If no keeper has the keys
any more, the last save is restored.

Invariant: the division into parts and their keys in the store never change, so that every save can be restored.
"""

import asyncio
import os
import tempfile
from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import BinaryIO

from meshflow.event_log import log_problem
from meshflow.ids import KEYSPACE
from meshflow.keyspace.cluster.member import ClusterMember
from meshflow.keyspace.cluster.slots import SLOTS, slot_of
from meshflow.keyspace.database import Keyspace
from meshflow.keyspace.dumps import dump
from meshflow.keyspace.engine import Engine
from meshflow.protocol.requests import Answer, GetBlob, PutBlob, Refused
from meshflow.store.store_thread import StoreThread

PARTS = 256

_GROUP_BYTES = 16 * 1024 * 1024
"""The size of the data that is saved together: either all of it or nothing."""

_SIZE_BYTES = 8


class Saver:
    """Saves the keys that `member` leads: every `settings.save_s` seconds if they have changed, and when `begin` is
    called.

    Args:
        wake: called when the member has messages to send.
    """

    def __init__(
        self,
        member: ClusterMember,
        engine: Engine,
        store: StoreThread,
        loop: asyncio.AbstractEventLoop,
        wake: Callable[[], None],
        now_s: int,
    ) -> None:
        self.saved_at_s = now_s
        """The Unix time of the last complete save, or of the start."""
        self.has_failed = False
        """Whether the last attempt has failed."""
        self.is_running = False
        self._member = member
        self._space = engine.space
        self._settings = engine.settings
        self._store = store
        self._loop = loop
        self._wake = wake
        self._state = self._saved_state = self._state_now()
        self._digests: dict[int, bytes] = {}
        """The digests of the stored parts, by their numbers."""
        self._layout_number = 0
        self._save_at = 0.0
        self._is_over = asyncio.Event()
        member.restore = self._read

    def _state_now(self) -> tuple[int, int]:
        """A value that differs after each change."""
        return self._member.coordinator.layout.number, self._space.changes

    @property
    def unsaved_count(self) -> int:
        """The approximate number of changes since the last save."""
        return max(self._state_now()[1] - self._saved_state[1], 0)

    def save_if_due(self, now: float, now_s: int) -> None:
        """Save the keys if it is time. Must be called regularly."""
        if self._settings.save_s and now >= self._save_at and self._member.replica.is_complete:
            self._save_at = now + self._settings.save_s
            if self._state_now() != self._saved_state:
                self.begin(now_s)

    async def finish(self, now_s: int) -> None:
        """Refuse further changes, and save the remaining ones, if saving is enabled."""
        self._member.freeze()
        if self._settings.save_s and self._member.replica.is_complete:
            if self.is_running:
                await self._is_over.wait()
            if self._state_now() != self._saved_state and self.begin(now_s) and self.is_running:
                await self._is_over.wait()

    def begin(self, now_s: int) -> bool:
        """Save all keys, if this keeper leads. Returns False if this is already in progress. Keepers that others regard
        as dead save nothing, and neither do keepers that wait for the saved keys."""
        if self._member.replica.sessions is None:
            self.saved_at_s = now_s
            return True
        if self.is_running or not self._member.coordinator.has_majority or not self._member.replica.is_complete:
            return False
        self.is_running = True
        self._is_over.clear()
        self._state = self._state_now()
        if self._layout_number != self._member.coordinator.layout.number:
            self._layout_number = self._member.coordinator.layout.number
            self._digests.clear()  # Other keepers may have saved them in the meantime.
        file = tempfile.TemporaryFile()  # noqa: SIM115  # It is closed when all of it was read.
        ended, end = os.pipe()
        process = os.fork()
        if not process:
            self._write(file)
        os.close(end)
        self._loop.add_reader(ended, self._on_written, process, ended, file, now_s)
        return True

    def _write(self, file: BinaryIO) -> None:
        """Write the keys to a file, in the forked process. No other code of this program may run there, whatever
        happens."""
        code = 1
        try:
            for number, data in enumerate(parts_of(self._space)):
                file.write(number.to_bytes(_SIZE_BYTES) + len(data).to_bytes(_SIZE_BYTES) + data)
            file.flush()
            code = 0
        finally:
            os._exit(code)

    def _on_written(self, process: int, ended: int, file: BinaryIO, now_s: int) -> None:
        self._loop.remove_reader(ended)
        os.close(ended)
        _, status = os.waitpid(process, 0)
        if status:
            self._end(file, f"the process that was to write them down ended with status {status}", now_s)
        else:
            file.seek(0)
            self._save(file, now_s)

    def _save(self, file: BinaryIO, now_s: int) -> None:
        """Send the next changed part to the store."""
        group: dict[int, bytes] = {}
        size = 0
        while size < _GROUP_BYTES and (head := file.read(2 * _SIZE_BYTES)):
            number, length = int.from_bytes(head[:_SIZE_BYTES]), int.from_bytes(head[_SIZE_BYTES:])
            data = file.read(length)
            digest = blake2b(data, digest_size=16).digest()
            if self._digests.get(number) != digest:
                self._digests[number] = digest
                group[number] = data
                size += length
        if not group:
            self._end(file, "", now_s)
            return

        def saved(answers: list[Answer]) -> None:
            refused = next((answer for answer in answers if isinstance(answer, Refused)), None)
            if refused is None:
                self._save(file, now_s)
            else:
                self._end(file, refused.reason, now_s)

        puts = [PutBlob(KEYSPACE, _key(number), data) for number, data in group.items()]
        self._store.ask(puts, saved, lambda problem: self._end(file, str(problem), now_s))

    def _end(self, file: BinaryIO, problem: str, now_s: int) -> None:
        file.close()
        self.has_failed = bool(problem)
        if problem:
            self._digests.clear()
            log_problem(f"keys could not be saved: {problem}")
        else:
            self._saved_state, self.saved_at_s = self._state, now_s
        self.is_running = False
        self._is_over.set()

    def _read(self) -> None:
        """Read the saved keys. While the store does not answer, they are unknown."""

        def on_loaded(answers: list[Answer]) -> None:
            for answer in answers:
                if isinstance(answer, Refused):
                    log_problem(f"keys that were saved cannot be read, and are gone from here: {answer.reason}")
            self._member.restored([saved for saved in answers if isinstance(saved, bytes)])
            self._wake()

        self._store.ask([GetBlob(KEYSPACE, _key(number)) for number in range(PARTS)], on_loaded)


def parts_of(space: Keyspace) -> Iterator[bytes]:
    """All keys, in parts. The first part also contains the functions."""
    parts = [Keyspace() for _ in range(PARTS)]
    parts[0].libraries = space.libraries
    for database in space.databases:
        for key, value in database.values.items():
            part = parts[slot_of(key) * PARTS // SLOTS].databases[database.index]
            part.values[key] = value
            if key in database.expires_at_ms:
                part.expires_at_ms[key] = database.expires_at_ms[key]
    for each in parts:
        yield b"".join(dump(each))


def _key(number: int) -> str:
    """The key of a part in the store."""
    return f"shard {number}"
