"""The ended calls of the running task, as its process learns them from the owner.

Invariant: of several ended calls, the *first* is the one whose key has ended first in the log. Later ends cannot change
that, so a repeated task gets the same answers. The calls that had ended before a retry come first, in their old order.
"""

import threading
from collections.abc import Callable, Sequence

from meshflow.processes.runner.earlier_order import EarlierOrder
from meshflow.protocol import wire
from meshflow.protocol.earlier_calls import EarlierCalls
from meshflow.protocol.inbox import ValueWait
from meshflow.protocol.outcomes import Cause
from meshflow.protocol.task_calls import AWAIT_CALLS, CALL, CallEnd, CallEnds, ReadEnds

_MAX_NAMED_KEYS = 32

_INTERRUPTIONS = (Cause.RUN_STOPPED, Cause.RUN_ABORTED, Cause.ABANDONED, Cause.KILLED)


def _has_other_threads() -> bool:
    return sum(not thread.name.startswith("meshflow-") for thread in threading.enumerate()) > 1


class EndedCalls:
    """Any thread may use it. `read` sends a request with an action. The ends of earlier attempts are read at once.
    `read_blob` reads from the store of the run."""

    def __init__(self, read: Callable[[str, ReadEnds], CallEnds], read_blob: Callable[[str], object]) -> None:
        answer = read(CALL, ReadEnds(0))
        self.salt = answer.salt
        stored = read_blob(answer.earlier) if answer.earlier else None
        self.earlier = EarlierOrder(wire.decode(EarlierCalls, stored) if isinstance(stored, bytes) else EarlierCalls())
        self.by_key: dict[str, CallEnd] = {}
        self.order = [""] * len(self.earlier.calls)
        """The keys in the order of their first ends. A superseded call keeps its place while it runs again."""
        self.ranks: dict[str, int] = {}
        """The place of each key in `order`."""
        self.count = 0
        self.awaited: Sequence[str] = ()
        """The keys for which a thread has last begun to wait."""
        self._read = read
        self._changed = threading.Condition()
        self._is_reading = False
        self._unchecked = self.earlier.results()[::-1]
        """The ranks of the earlier results for which `kept_wait` has not waited yet."""
        while self._add(answer):
            answer = read(CALL, ReadEnds(self.count))
        self.keeps_facts = answer.keeps_facts
        self._has_void_calls = answer.has_void_calls

    def await_void_calls(self) -> None:
        """Wait until the attempt before a fresh start has no open calls."""
        while self._has_void_calls:
            answer = self._read(AWAIT_CALLS, ReadEnds(self.count))
            self._add(answer)
            self._has_void_calls = answer.has_void_calls

    def expect(self, name: str, key: str, site: str, *, is_harmless: bool = False) -> None:
        """The task makes this call. Raises as `EarlierOrder.rank`."""
        with self._changed:
            if (rank := self.earlier.rank(name, key, site, is_harmless=is_harmless)) is not None:
                self.ranks[key], self.order[rank] = rank, key

    @property
    def is_behind_earlier_run(self) -> bool:
        """Whether the task is still replaying its calls from before a retry."""
        return self.earlier.is_behind(self._has_ended_by_itself)

    def _has_ended_by_itself(self, key: str) -> bool:
        end = self.by_key.get(key)
        return end is not None and (end.failure is None or end.failure.facts.cause not in _INTERRUPTIONS)

    @property
    def overtaken(self) -> Sequence[str]:
        """The keys of the calls whose failures were overtaken before a retry."""
        return self.earlier.overtaken

    def kept_wait(self, site: str, after: Sequence[str]) -> ValueWait | None:
        """The answer that this call of `wait_for` has got before a retry. The person has judged the calls in `after`,
        or else all earlier results. This waits for those calls, so that the owner knows whether they were kept."""
        calls, rank = self.earlier.calls, self.earlier.ranks.get(site)
        if rank is None or calls[rank].wait is None:
            return None
        for key in after:
            self.first([key])
        while not after and self._unchecked and calls[self._unchecked[-1]].turn < calls[rank].turn:
            if not (key := self.order[self._unchecked[-1]]):  # This call was not made again.
                return None
            self.first([key])
            self._unchecked.pop()
        return calls[rank].wait

    def first(self, keys: Sequence[str]) -> CallEnd:
        """Wait for the first of these calls."""
        while True:
            with self._changed:
                count = self.count
                key = min((key for key in keys if key in self.ranks), key=self.ranks.__getitem__, default="")
                if key in self.by_key:
                    return self.by_key[key]
                self.awaited = [key] if key else keys
            is_known = len(keys) <= _MAX_NAMED_KEYS and not _has_other_threads()
            self.await_more(count, tuple([key] if key else keys) if is_known else ())

    def await_more(self, count: int, awaited: tuple[str, ...] = ()) -> None:
        """Wait until more than `count` ends are known. One thread asks the owner for all."""
        with self._changed:
            self._changed.wait_for(lambda: self.count > count or not self._is_reading)
            if self.count > count:
                return
            self._is_reading = True
        try:
            self._add(self._read(AWAIT_CALLS, ReadEnds(count, awaited)))
        finally:
            with self._changed:
                self._is_reading = False
                self._changed.notify_all()

    def _add(self, answer: CallEnds) -> bool:
        with self._changed:
            for end in answer.ends:
                if end.key not in self.ranks:
                    self.ranks[end.key] = len(self.order)
                    self.order.append(end.key)
                if not end.is_superseded:
                    self.by_key[end.key] = end
            self.count += len(answer.ends)
        return answer.has_more
