"""In a task process: runs the tasks of a chain, and passes each result to the next task (`core/run/chains.py`).

A chain ends early after a task that has done more than return a value, after a large value that the node cannot keep at
once, and after `_MAX_CHAIN_S`.
"""

from collections.abc import Callable, Iterable
from time import time as wall_clock  # A task may replace `time.time`.

from meshflow.attempts.attempt import AttemptEnd
from meshflow.attempts.inputs import PASSED
from meshflow.pickling import buffers
from meshflow.processes.runner.ends import TimedEnd, plain_value
from meshflow.processes.runner.node_link import NodeLink
from meshflow.processes.runner.passing import ResultPassing
from meshflow.protocol.jobs import ChainJob, SingleJob
from meshflow.protocol.records import State, Value
from meshflow.system.shared_progress import HALT

_MAX_CHAIN_S = 1.0
"""No task of a chain starts later than this after the first one. If the process was stopped, its node may count as dead
(`membership_settings.py`: never earlier than this), so the tasks run elsewhere."""

_SMALL_CHAIN_S = 0.04
"""The same after a small result in a chain that expects large ones, because another task may be more urgent."""


class Chain:
    """One chain, whose first task has the number `first`. The node has `room_bytes` for its large results."""

    def __init__(
        self,
        job: ChainJob,
        first: int,
        room_bytes: int,
        link: NodeLink,
        passing: ResultPassing,
        cells: memoryview | list[int],
    ) -> None:
        self._job = job
        self._first = first
        self._room_bytes = room_bytes
        self._link = link
        self._passing = passing
        self._cells = cells
        self._began_at = wall_clock()  # Unlike other clocks, it also goes on while the host sleeps.

    def run(
        self,
        tasks: Iterable[tuple[int, str]],
        attempt: Callable[[SingleJob, str, int], TimedEnd],
        restart_meter: Callable[[], None],
    ) -> bool:
        """Run the tasks with these numbers and names. Returns whether the process can take no further job."""
        passing = self._passing
        result = Value()
        for number, name in tasks:
            place = number - self._first
            has_next = place < len(self._job.more)
            job = self._job.single(place, result)
            passing.has_follower = has_next
            end = attempt(job, name, number)
            passing.has_follower = False

            value = end.ended.value
            if passing.kept is not None:
                result = PASSED
                size_bytes = passing.kept_bytes
            else:
                size_bytes = len(value)
                result = Value(value, size_bytes=size_bytes) if isinstance(value, bytes) else PASSED
            continues = has_next and self._may_continue(job, end, size_bytes, is_large=result is PASSED)

            # Plain ends are reported together. A large input must be freed soon, and a map may need a final list.
            may_wait = continues if has_next else not (end.is_last or end.ended.length)
            has_large_values = result is PASSED or not isinstance(passing.content, bytes)
            has_own_number = place == 0 and self._job.more_number
            plain = plain_value(end.ended) if may_wait and not (has_large_values or has_own_number) else None
            if plain is not None:
                self._link.complete(plain, end.started_at, end.ended_at)
                continue

            self._room_bytes -= size_bytes
            if not passing.report(number, end, self._is_wanted if continues and _selects_all(end.ended) else None):
                break
            restart_meter()
        return end.is_last

    def _may_continue(self, job: SingleJob, end: TimedEnd, size_bytes: int, *, is_large: bool) -> bool:
        """Whether the next task may get a result of this size."""
        if end.is_last or end.has_signalled or self._cells[HALT] == self._first:
            return False
        limit_s = _SMALL_CHAIN_S if self._job.expects_large and not is_large else _MAX_CHAIN_S
        if not 0.0 <= end.ended_at - self._began_at < limit_s:
            return False
        if is_large:
            return size_bytes <= self._room_bytes and not job.persist
        return size_bytes <= buffers.LARGE_BYTES

    def _is_wanted(self) -> bool:
        """Whether the node still wants further tasks started."""
        return self._cells[HALT] != self._first


def _selects_all(ended: AttemptEnd) -> bool:
    """Whether the owner is sure to accept this end, and to start the successors of the task."""
    has_caught_errors = any(note.error for note in ended.outcome.notes)  # The owner may blame the host for them.
    return ended.state is State.COMPLETED and ended.limit is None and ended.temporary is None and not has_caught_errors
