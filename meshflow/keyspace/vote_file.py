"""The vote of this host about the layout: a file that all its keepers share.

Invariant: every answer is on the disk before it is sent, so that a keeper does not contradict itself after a crash.

As long as its process exists, a keeper locks a byte in another file, at a position that follows from its id. So the
other keepers of the host can distinguish a process that only hangs from one that is gone.
"""

import fcntl
import os
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from meshflow.errors import PeerError, UsageError
from meshflow.event_log import log_problem
from meshflow.ids import NodeId, new_node_id
from meshflow.keyspace.cluster import ballots, layouts
from meshflow.protocol import wire
from meshflow.protocol.keyspace_messages import AskAccept, AskVote, Keeper, Layout, VoterMemory
from meshflow.store.host_file import own_file
from meshflow.system.durable_files import replace_file

_NAME_BYTES = 8

_PLACES = 1 << 62
"""The range of byte positions in a file that can be locked."""


class VoteFile:
    """The vote of this host, in the existing `folder`.

    Raises:
        OSError: the folder cannot be written.
    """

    def __init__(self, folder: Path) -> None:
        self._path = own_file(folder / "keyspace.vote")
        with self._locked() as stored:
            self.name, memory = stored or (os.urandom(_NAME_BYTES).hex(), VoterMemory())
            if stored is None:
                self._write(memory)
        self.layout: Layout = memory.layout
        self._running = os.open(self._path.with_suffix(".running"), os.O_RDWR | os.O_CREAT, 0o600)
        """This descriptor stays open, because closing it would release the lock."""

    def run(self, me: NodeId) -> None:
        """Register this process as the keeper `me`."""
        with suppress(OSError):  # The file system has no locks, so nobody waits for this process.
            self._lock(me, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def is_running(self, node: NodeId) -> bool:
        """Whether this keeper of the host is a running process."""
        try:
            self._lock(node, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except OSError:
            return False
        self._lock(node, fcntl.LOCK_UN)
        return False

    def _lock(self, node: NodeId, how: int) -> None:
        fcntl.lockf(self._running, how, 1, int(node, 16) % _PLACES)

    def vote(self, ask: AskVote | AskAccept) -> ballots.Answer:
        """See `ballots.vote`. Also returns None if the disk is full: then this host does not vote."""
        answer: ballots.Answer = None

        def decide(memory: VoterMemory) -> VoterMemory:
            nonlocal answer
            memory, answer = ballots.vote(memory, self.name, ask)
            return memory

        return answer if self._change(decide) else None

    def learn(self, layout: Layout) -> None:
        """This layout is decided."""
        self._change(lambda memory: ballots.learn(memory, layout))

    def reclaim(self) -> None:
        """Make this host the only voter. Its keepers learn it with the next vote.

        Raises:
            UsageError: this host has never had a keeper, or its vote cannot be written.
        """
        if not self.layout.number:
            raise UsageError("this host has never used Redis keys; type this where a node has answered CLUSTERDOWN")
        stand_in = Keeper(new_node_id(random.SystemRandom()), self.name)
        if not self._change(lambda memory: VoterMemory(layouts.reclaimed(memory.layout, stand_in))):
            raise UsageError(f"'{self._path}' cannot be written")

    def _change(self, decide: Callable[[VoterMemory], VoterMemory]) -> bool:
        try:
            with self._locked() as stored:
                if stored is None or stored[0] != self.name:
                    raise OSError(f"'{self._path}' no longer contains the earlier votes of this host; restart the node")
                memory = stored[1]
                changed = decide(memory)
                if changed != memory:
                    self._write(changed)
                self.layout = changed.layout
        except OSError as problem:
            log_problem(f"this host cannot vote about the layout of the keys: {problem}")
            return False
        return True

    @contextmanager
    def _locked(self) -> Iterator[tuple[str, VoterMemory] | None]:
        """The stored memory, while no other process reads or writes it; None if there is none."""
        with open(self._path.with_suffix(".lock"), "a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield self._read()

    def _read(self) -> tuple[str, VoterMemory] | None:
        try:
            name, _, data = self._path.read_bytes().partition(b"\n")
            return name.decode(), wire.decode(VoterMemory, data)
        except FileNotFoundError:
            return None
        except (PeerError, UnicodeDecodeError) as problem:
            log_problem(f"'{self._path}' is damaged; this host votes as a new one: {problem}")
            return None

    def _write(self, memory: VoterMemory) -> None:
        replace_file(self._path, self.name.encode() + b"\n" + wire.encode(memory))
