"""The folder with the replica of a host, in its state folder.

    replica/replica.json    whose data these are
    replica/data/           MongoDB's files; missing until the replica is admitted to its set
    replica/mongod.log
    replica.old/            the last replica that was given up
    replica.lock            held by the process that looks after the replica, and by its server

Invariant: the id of a replica is lost with its data, so a wiped host is a newcomer.
"""

import fcntl
import os
import secrets
import shutil
from contextlib import suppress
from pathlib import Path

from meshflow.network.address import Address
from meshflow.protocol.structs import Struct, msgspec
from meshflow.system.durable_files import replace_file


class Identity(Struct):
    """The content of `replica.json`."""

    id: str
    replica_set: str
    host: str = "127.0.0.1"
    """The address at which this host reaches its server."""
    port: int = 0
    has_data: bool = False

    @property
    def address(self) -> str:
        """`host:port` of its server."""
        return str(Address(self.host, self.port)).removeprefix("tcp://")


class ReplicaFolder:
    """The folder. Only the holder of its lock may change it. Its methods raise OSError."""

    def __init__(self, state: Path) -> None:
        self.path = state / "replica"
        self.data = self.path / "data"
        self.log = self.path / "mongod.log"
        self.lock_file = state / "replica.lock"
        self.lock: int | None = None
        """The descriptor of the lock, while this process holds it."""

    def acquire(self) -> bool:
        """Take the lock, unless another process has it."""
        if self.lock is None:
            lock = os.open(self.lock_file, os.O_RDWR | os.O_CREAT, 0o600)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                os.close(lock)
                return False
            self.lock = lock
        return True

    def release(self) -> None:
        """Give up the lock. A server that still runs keeps it."""
        if self.lock is not None:
            os.close(self.lock)
            self.lock = None

    def identity(self) -> Identity | None:
        """That of the replica; None: there is none, or its data are gone."""
        with suppress(FileNotFoundError, msgspec.MsgspecError):
            found = msgspec.json.decode((self.path / "replica.json").read_bytes(), type=Identity)
            if not found.has_data or (self.data / "WiredTiger").exists():
                return found
        return None

    def note(self, identity: Identity) -> Identity:
        """Write `replica.json`."""
        replace_file(self.path / "replica.json", msgspec.json.encode(identity))
        return identity

    def renew(self, replica_set: str) -> Identity:
        """Begin an empty replica with a new id."""
        self.set_aside()
        self.path.mkdir(0o700)
        return self.note(Identity(secrets.token_hex(8), replica_set))

    def set_aside(self) -> None:
        """Give up the replica. Its data stay until the next one is given up."""
        if self.data.exists():
            shutil.rmtree(self.path.with_suffix(".old"), ignore_errors=True)
            self.path.rename(self.path.with_suffix(".old"))
        shutil.rmtree(self.path, ignore_errors=True)
