"""In a task process: runs the tasks of a chain, and passes each result to the next task (`core/run/chains.py`).

A chain ends early after a task that has done more than return a value, after a large value that the node cannot keep at
once, and after `_MAX_CHAIN_S`.
"""

from collections.abc import Callable, Iterable
from time import time as wall_clock  # A task may replace `time.time`.

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.inputs import PASSED, Content
from meshflow.pickling import buffers
from meshflow.pickling.buffer_reuse import OriginalBuffers
from meshflow.pickling.pickler import Large
from meshflow.processes.runner.ends import TimedEnd, end_frame, plain_value
from meshflow.processes.runner.node_link import NodeLink
from meshflow.protocol.jobs import ChainJob, SingleJob
from meshflow.protocol.records import State, Value
from meshflow.protocol.structs import replace
from meshflow.system.memory_file import MemoryFile
from meshflow.system.shared_progress import HALT

_MAX_CHAIN_S = 1.0
"""No task of a chain starts later than this after the first one. If the process was stopped, its node may count as dead
(`membership_settings.py`: never earlier than this), so the tasks run elsewhere."""

_SMALL_CHAIN_S = 0.04
"""The same after a small result in a chain that expects large ones, because another task may be more urgent."""


class Chain:
    """One chain, whose first task has the number `first`. The node has `room_bytes` for its large results."""

    def __init__(
        self, job: ChainJob, first: int, room_bytes: int, link: NodeLink, cells: memoryview | list[int]
    ) -> None:
        self.passed: Content = b""
        """The large result of the previous task."""
        self.has_next = False
        """Whether another task waits for the running one."""
        self._job = job
        self._first = first
        self._room_bytes = room_bytes
        self._link = link
        self._cells = cells
        self._originals: OriginalBuffers | None = None
        """The large result for that task, in place of the value of the running task's end."""

    def run(
        self,
        tasks: Iterable[tuple[int, str]],
        attempt: Callable[[SingleJob, str, int], TimedEnd],
        restart_meter: Callable[[], None],
    ) -> bool:
        """Run the tasks with these numbers and names. Returns whether the process can take no further job."""
        chain = self._job
        first = self._first
        last = first + len(chain.more)
        result = Value()
        began_at = wall_clock()  # Unlike other clocks, it also goes on while the host sleeps.
        for number, name in tasks:
            self.has_next = number < last
            job = chain.single(number - first, result)
            end = attempt(job, name, number)
            had_large_input = result is PASSED
            self.passed = end.ended.value  # This releases the input, in whose memory the result may be.
            size_bytes = len(end.ended.value) if self._originals is None else self._take_originals(self._originals)
            if isinstance(self.passed, bytes):
                result = Value(self.passed, size_bytes=size_bytes)
                fits = size_bytes <= buffers.LARGE_BYTES
            else:
                result = PASSED
                fits = size_bytes <= self._room_bytes and not job.persist

            limit_s = _SMALL_CHAIN_S if chain.expects_large and result is not PASSED else _MAX_CHAIN_S
            is_in_time = 0.0 <= end.ended_at - began_at < limit_s and self._cells[HALT] != first
            continues = self.has_next and fits and is_in_time and not (end.is_last or end.has_signalled)
            may_wait = continues if self.has_next else not (end.is_last or end.ended.length)  # A map may need the list.
            needs_frame = had_large_input or result is PASSED or (number == first and chain.more_number)
            if may_wait and not needs_frame and (plain := plain_value(end.ended)) is not None:
                self._link.complete(plain, end.started_at, end.ended_at)
                continue
            self._room_bytes -= size_bytes
            if not self._report(number, end, continues=continues and _selects_all(end.ended)):
                break
            restart_meter()
        return end.is_last

    def keep(self, attempt: TaskAttempt, data: object, parts: list[bytes], large: list[Large]) -> bool:
        """Keep a large result in its memory for the next task. Returns whether this is possible."""
        if self._cells[HALT] != self._first and sum(map(len, (*parts, *large))) < buffers.HUGE_BYTES:
            self._originals = OriginalBuffers.find(parts, large, (data, attempt.arguments))
        return self._originals is not None

    def _take_originals(self, originals: OriginalBuffers) -> int:
        """Make the kept result the next input, now that its task is gone. Returns the size of the result as a file."""
        self._originals = None
        large = originals.take()
        self.passed = buffers.OutOfBandPickle(originals.pickled, *large)
        return sum(map(len, buffers.pieces_of([originals.pickled], large)))

    def _report(self, number: int, end: TimedEnd, *, continues: bool) -> bool:
        """Send an end with a copy of its result. Returns whether the next task may start."""
        if isinstance(self.passed, buffers.OutOfBandPickle):
            fill = buffers.files.fill_for_chain if continues else buffers.pooled_file
            saved = buffers.to_bytes_or_file([bytes(self.passed.pickled)], self.passed.large, fill)
            end = replace(end, ended=replace(end.ended, value=saved))
            if not isinstance(saved, MemoryFile) or self._cells[HALT] == self._first:
                continues = False
        return self._link.end(*end_frame(number, end, continues=continues))


def _selects_all(ended: AttemptEnd) -> bool:
    """Whether the owner is sure to accept this end, and to start the successors of the task."""
    has_caught_errors = any(note.error for note in ended.outcome.notes)  # The owner may blame the host for them.
    return ended.state is State.COMPLETED and ended.limit is None and ended.temporary is None and not has_caught_errors
