"""The state of a client in the keyspace: its settings, and the keys for which it waits."""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from meshflow.keyspace.access import User
from meshflow.keyspace.database import Database
from meshflow.keyspace.listeners import Watch
from meshflow.keyspace.replies import Wait
from meshflow.keyspace.table import Command, find_command

if TYPE_CHECKING:
    from meshflow.keyspace.engine import Engine


class Client:
    """One connection, or one program in the same process.

    Invariants:
    1. `guarded` is true where a command may not simply run. After a change of the values that determine it, `guard`
    must be called.
    """

    def __init__(self, engine: "Engine", number: int, database: Database, user: User | None) -> None:
        self.engine = engine
        self.number = number
        self.database = database
        self.protocol = 2
        self.name = b""
        self.address = self.local_address = ""
        """The address of the client, and the address that it has connected to, in the form of Redis; empty if the
        client is in this process."""
        self.is_connected: Callable[[], bool] = lambda: True
        """Whether the client can still receive data."""
        self.since_ms = self.active_at_ms = engine.space.now_ms
        self.last_request: list[bytes] = []
        self.output: list[bytes] = []
        """Replies and messages, in order. The code that sends them empties this list."""
        self.has_undelivered = False
        """Whether values were removed for this client that it may not have received yet."""
        self.is_closing = False
        """Whether the connection must be closed after `output` was sent."""

        self.user = user
        """The user of the client; None if it has not logged in yet."""
        self.muted = ""
        """`off`: send no replies; `skip`: do not send the next one."""
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        self.queued: list[tuple[Command, list[bytes]]] | None = None
        """The commands since MULTI."""
        self.refused = False
        """Whether a command since MULTI could not be queued."""
        self.watch = Watch()
        self.only_reads = False
        """Whether a script runs for this client that may only read."""
        self.guarded = False

        self.waiting: Wait | None = None
        self.backlog: deque[list[bytes]] = deque()
        """The waiting request, followed by the requests that have arrived after it."""
        self.guard()

    def guard(self) -> None:
        """Must be called after changes of the user, the transaction, the subscriptions or `muted`."""
        is_limited = self.user is None or not self.user.is_unrestricted
        self.guarded = is_limited or self.queued is not None or self.is_subscriber or bool(self.muted)

    @property
    def is_subscriber(self) -> bool:
        """Whether the client has any subscriptions."""
        return bool(self.channels or self.patterns or self.shard_channels)

    def close(self) -> None:
        """Close the connection after all output was sent."""
        self.is_closing = True
        self.engine.with_output[self] = None

    @property
    def kind(self) -> str:
        """The type of the client for CLIENT LIST TYPE."""
        return "pubsub" if self.is_subscriber else "normal"

    def describe(self) -> str:
        """The line of the client in CLIENT LIST."""
        now_ms, output_bytes = self.engine.space.now_ms, sum(map(len, self.output))
        command = find_command(self.last_request) if self.last_request else None
        flags = (
            ("P" if self.is_subscriber else "")
            + ("x" if self.queued is not None else "")
            + ("b" if self.waiting else "")
        )
        return (
            f"id={self.number} addr={self.address} laddr={self.local_address} fd=-1 name={self.name.decode()} "
            f"age={(now_ms - self.since_ms) // 1000} idle={(now_ms - self.active_at_ms) // 1000} flags={flags or 'N'} "
            f"db={self.database.index} "
            f"sub={len(self.channels)} psub={len(self.patterns)} ssub={len(self.shard_channels)} "
            f"multi={-1 if self.queued is None else len(self.queued)} "
            f"qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 obl=0 oll={len(self.output)} omem={output_bytes} "
            f"tot-mem={output_bytes} events=r cmd={command.name if isinstance(command, Command) else 'NULL'} "
            f"user={self.user.name if self.user else '(none)'} redir=-1 resp={self.protocol}"
        )
