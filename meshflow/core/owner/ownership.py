"""Writing the log of a run, which decides who owns the run.

The log is the only form of consensus. An entry `(run, seq)` is written only if it does not exist yet. So if two nodes
both believe that they own a run, the next append of one of them is refused, and this node stops managing the run at
once.

Invariants:
1. A node manages a run only after its Claimed entry was appended, directly after all entries that it has read and
   applied.
2. Each run has at most one append at a time. Events that happen meanwhile are written with the next one (group commit).
3. Effects that must not happen before the log contains their cause wait until their batch is appended.
4. After a refused append, waiting effects are never released.

Source: fencing by conditional append, as in Corfu and Kafka's log; Temporal's rule on unknown outcomes, by tokens.
"""

from collections.abc import Sequence

from meshflow.ids import NodeId, RunId
from meshflow.protocol.asks import LogAppend, PendingAsks, RunClosure
from meshflow.protocol.effects import Ask, Effect
from meshflow.protocol.records import Batch, Entry, RunEnded
from meshflow.protocol.requests import Append, Request
from meshflow.protocol.structs import Struct, field

_MAX_BATCH_ENTRIES = 4096
"""The maximum number of entries in a batch. It keeps a batch well below the 16 MB of a MongoDB document. The bytes are
also counted, because with 64 KiB of inline data in each entry, a batch could have 256 MiB."""

_MAX_BATCH_BYTES = 4 * 1024 * 1024


class _Pending(Struct, frozen=False):
    entries: list[Entry] = field(default_factory=list)
    requests: list[Request] = field(default_factory=list)
    then: list[Effect] = field(default_factory=list)
    size_bytes: int = 0
    checks_ownership: bool = False


class RunLog:
    """Appends entries to the log of one run for its owner. `next_seq` is the first position that is free, as far as the
    owner knows."""

    def __init__(self, run: RunId, me: NodeId, epoch: int, next_seq: int, asks: PendingAsks) -> None:
        self.run = run
        self.me = me
        self.epoch = epoch
        self.next_seq = next_seq
        self.is_lost = False
        self.written_count = 0
        """The number of batches that have been completed, also those without entries."""
        self.backlog_count = 0
        """The number of entries that the store does not contain yet."""
        self._asks = asks
        self._queue: list[_Pending] = []
        self._in_flight: _Pending | None = None
        self._batch: Batch | None = None

    @property
    def is_idle(self) -> bool:
        """Whether the store contains all added entries."""
        return self._in_flight is None and not self._queue

    @property
    def is_appending(self) -> bool:
        """Whether a batch is being written, so that new entries wait for a later one."""
        return self._in_flight is not None

    @property
    def is_urgent(self) -> bool:
        """Whether something waits for the new entries."""
        return any(pending.then or pending.checks_ownership for pending in self._queue)

    def add(
        self,
        *entries: Entry,
        then: Sequence[Effect] = (),
        requests: Sequence[Request] = (),
        size_bytes: int = 0,
        checks_ownership: bool = False,
    ) -> None:
        """Append `entries` with the next batch. `requests` are performed in the same group commit, even if the append
        is refused, so an outdated owner must be able to send them without doing harm. The effects `then` follow if the
        append succeeds. `checks_ownership`: append even without entries, because only the real owner may perform
        `then`."""
        pending = self._queue[-1] if self._queue else None
        full = pending is not None and (
            len(pending.entries) >= _MAX_BATCH_ENTRIES or pending.size_bytes >= _MAX_BATCH_BYTES
        )
        if pending is None or full:
            pending = _Pending()
            self._queue.append(pending)
        pending.entries += entries
        self.backlog_count += len(entries)
        if requests:
            pending.requests += requests
        if then:
            pending.then += then
        pending.size_bytes += size_bytes
        pending.checks_ownership |= checks_ownership

    def barrier(self) -> int:
        """Force an append. Returns the `written_count` at which it has succeeded, with all entries added so far."""
        self.add(checks_ownership=True)
        return self.written_count + self.is_appending + len(self._queue)

    def flush(self, wall_at: float) -> list[Effect]:
        """Send the next batch, unless one is being written. `wall_at` is the time in the batch, which is only for
        users."""
        if self._in_flight is not None or not self._queue or self.is_lost:
            return []
        pending = self._in_flight = self._queue.pop(0)
        requests = list(pending.requests)
        self._batch = None
        if pending.entries or pending.checks_ownership:
            token = f"{self.me}/{self.epoch}/{self.next_seq}"
            self._batch = Batch(self.run, self.next_seq, token, tuple(pending.entries), wall_at)
            requests.insert(0, Append(self._batch))
        if requests:
            return [self._asks.ask(LogAppend(self.run), *requests)]
        self._in_flight = None
        self.written_count += 1
        return pending.then

    @property
    def next_asks(self) -> list[Ask]:
        """The requests that wait for the batch which is being written."""
        return [each for each in self._in_flight.then if isinstance(each, Ask)] if self._in_flight else []

    @property
    def is_ending(self) -> bool:
        """Whether the batch that is being written is the last one."""
        return self._batch is not None and any(isinstance(each, RunEnded) for each in self._batch.entries[-1:])

    def follow_with(self, effects: Sequence[Effect]) -> None:
        """Let further effects wait for the batch that is being written."""
        assert self._in_flight is not None, self.run
        self._in_flight.then += effects

    def final_ask(self, *requests: Request) -> Ask:
        """The requests that are written after the log contains the end of the run. Pass them to `add` as effects that
        wait for it."""
        return self._asks.ask(RunClosure(self.run), *requests)

    def answered(self, answers: Sequence[object]) -> tuple[Batch | None, list[Effect]]:
        """The store has answered the current append. Returns the batch if entries were appended, and the effects that
        waited for it. After a refusal, `is_lost` is set, and no effects are returned."""
        pending, batch = self._in_flight, self._batch
        self._in_flight = self._batch = None
        if pending is None or self.is_lost:
            return None, []
        if batch is not None:
            if answers[0] is not True:
                self.is_lost = True
                self._forget_asks(pending, *self._queue)
                self._queue.clear()
                return None, []
            self.next_seq += 1
            self.backlog_count -= len(batch.entries)
        self.written_count += 1
        return batch, pending.then

    def _forget_asks(self, *held_back: _Pending) -> None:
        """Forget requests that will not be sent any more, because they need no answer."""
        for pending in held_back:
            for effect in pending.then:
                if isinstance(effect, Ask):
                    self._asks.take(effect.token)
