"""In a task process: passes a large result to the next task in the memory in which it was made.

The reader may change this memory and then fail. So the node first gets a backup: a copy in a file, or from
`FORK_BYTES` a forked writer that makes the copy only on request (`values/pending_file.py`).

Invariants:
1. The node has the backup before a reader starts.
2. At most one attempt gets the original.
"""

import gc
import socket
from collections.abc import Callable
from contextlib import suppress

from meshflow.attempts.attempt import TaskAttempt
from meshflow.attempts.inputs import PASSED, Content
from meshflow.pickling import buffers
from meshflow.pickling.buffer_reuse import OriginalBuffers
from meshflow.pickling.buffers import OutOfBandPickle
from meshflow.pickling.pickler import Large
from meshflow.processes.runner.ends import OUTDATED, TimedEnd, end_frame
from meshflow.processes.runner.node_link import NodeLink
from meshflow.protocol.directives import FORK_BYTES
from meshflow.protocol.jobs import DagJob, Job
from meshflow.protocol.keys import value_key
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.protocol.structs import replace
from meshflow.system.memory_file import MemoryFile, write_memory_file
from meshflow.system.move import Writer, back_up


class ResultPassing:
    """The large result that this process has for its next task."""

    def __init__(self, link: NodeLink) -> None:
        self.content: Content = b""
        """The input that `PASSED` stands for."""
        self.has_follower = False
        """Whether a task of a chain waits for the running one."""
        self.kept: OriginalBuffers | None = None
        """The running task's result, in place of the value of its end."""
        self.kept_bytes = 0
        """The size of that result as a file."""
        self._link = link
        self._key = ""
        """The blob of the last result that was kept."""
        self._writer_waits: socket.socket | None = None
        """`Writer.waiting`, while `content` waits for the next job."""

    def keep(self, attempt: TaskAttempt, data: object, parts: list[bytes], large: list[Large]) -> bool:
        """Keep a pickled result in its memory, if its reader may come next. Returns whether it was kept."""
        job = attempt.job
        if job.persist or job.called or job.directives.is_unbuilt:
            return False
        if job.needs.devices or job.needs.units:  # A writer would keep them in use.
            return False
        size_bytes = sum(map(len, buffers.pieces_of(parts, large)))
        is_for_chain = self.has_follower and size_bytes < buffers.HUGE_BYTES
        if is_for_chain or (size_bytes >= FORK_BYTES and not self._link.has_task()):
            self.kept = OriginalBuffers.find(parts, large, (data, attempt.arguments), buffers.HUGE_BYTES)
            self.kept_bytes = size_bytes
            self._key = value_key(job.attempt, persist=False)
        return self.kept is not None

    def report(self, number: int, end: TimedEnd, may_continue: Callable[[], bool] | None = None) -> bool:
        """Send the end of a task to the node. Returns whether its chain continues. `may_continue` has the last word
        on that, after the backup was made; None: no task follows."""
        if end is OUTDATED:
            self._link.refuse(number, is_last=True)
            return False
        continues = may_continue is not None
        has_failed = end.ended.state is State.FAILED
        input_bytes = len(self.content)
        self.content = end.ended.value  # This releases the input, in whose memory the result may be.
        if has_failed and input_bytes >= FORK_BYTES:
            gc.collect()  # A traceback may hold the original, which would double the memory when its backup is written.

        writer = None
        if self.kept is not None and not has_failed:
            try:
                backup, writer = self._back_up(self.kept, continues=continues)
                end = replace(end, ended=replace(end.ended, value=backup))
                continues = continues and isinstance(backup, MemoryFile)
            except (MemoryError, OSError) as problem:
                outcome = Outcome(Cause.VALUE_UNAVAILABLE, f"its result cannot be kept: {problem}")
                end = replace(end, ended=replace(end.ended, state=State.FAILED, outcome=outcome))
                continues = False
        self.kept = None

        continues = continues and may_continue is not None and may_continue()
        frame, file = end_frame(number, end, continues=continues)
        continues = self._link.end(frame, file, writer)
        if writer is not None:
            writer.channel.close()
            if not (continues or end.is_last) and writer.waiting.fileno() >= 0:
                self._writer_waits = writer.waiting
                return False
            writer.waiting.close()
        if not continues:
            self.content = b""
        return continues

    def _back_up(self, kept: OriginalBuffers, *, continues: bool) -> tuple[bytes | MemoryFile, Writer | None]:
        """Make the result the `content`. Returns its copy for the node, or an empty file and its writer."""
        may_fork = self.kept_bytes >= FORK_BYTES and kept.shared_bytes() < FORK_BYTES
        large = kept.take(copies_shared=continues or may_fork)
        self.content = OutOfBandPickle(kept.pickled, *large)
        if may_fork:
            with suppress(OSError):  # No descriptor is left.
                file = write_memory_file([])
                writer = back_up(file.fileno, buffers.pieces_of([kept.pickled], large))
                if writer is not None:
                    return file.part(0, self.kept_bytes), writer
        if continues:
            return buffers.to_bytes_or_file([kept.pickled], large, buffers.files.fill_for_chain), None

        self.content = b""
        copy = buffers.to_bytes_or_file([kept.pickled], large, buffers.pooled_file, movable=())
        del large
        if isinstance(copy, buffers.MovingFile):
            copy.copy.finish()
        return copy, None

    def await_job(self) -> None:
        """After a job: keep `content` until the next job arrives, unless the node asks for the backup first."""
        if self._writer_waits is None:
            self.content = b""
            return
        with self._writer_waits:
            if not self._link.await_task(unless=self._writer_waits):
                self.content = b""
        self._writer_waits = None

    def bind(self, job: Job, original: str) -> Job | None:
        """The job, with `PASSED` for `RunTask.original`. None: this process no longer has that value."""
        if not original or original != self._key or not self.content:
            self.content = b""
            return None if original else job
        assert isinstance(job, DagJob), job
        self._key = ""
        inputs = [replace(each, value=PASSED) if each.value.blob == original else each for each in job.inputs]
        return replace(job, inputs=tuple(inputs))
