"""Following a run: nodes push updates, and missing parts are read from the store.

A follower receives the pushes of nodes (`receive`) and the answers of the store (`answered`). It returns the next
requests to the store (`requests`), the time of its next check (`deadline`), and the events and printed lines (`take`).
It has no socket, thread or clock: `session/connection/subscriptions.py` connects it to the mesh, and tests use it
alone.

Invariants:
1. Each log is applied in order of seq, and each batch once, whether it was pushed or read. If the names of the tasks
   are not known yet, the log waits for its definition.
2. Pushes only make it faster. If all of them are lost, the same events are returned at most `_QUIET_S` later
   (`_MAX_QUIET_S` for the log of an open dag run).
3. `is_done` is true only after every log was read to its end, and if output is wanted, after the stored output was
   read.
4. The end of the run is returned last, although its own log may be read before those of its dag runs.
"""

import math
from collections.abc import Callable, Mapping

from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol import wire
from meshflow.protocol.client_messages import Watched
from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.records import Batch, RunEnded, RunRecord, StopAsked
from meshflow.protocol.requests import Answer, GetBlob, LoadRun, ReadLog, ReadOutput, Request
from meshflow.protocol.structs import Struct, field, replace
from meshflow.queue.models import JobEvent
from meshflow.views.output import Line, LineAssembler
from meshflow.views.run import DagView, RunView

_QUIET_S = 1.0
"""If no updates of a log arrive for this time, the log is read from the store. The time is long enough to spare the
store, and short enough for a waiting user."""

_MAX_QUIET_S = 8.0
"""While a dag run's log has no new entries, the pause between two reads doubles up to this value, so that a run with
hundreds of sleeping dag runs costs little. No end is missed, because the workflow run's log contains it, and this log
is read every `_QUIET_S`."""

_MAX_PENDING_COUNT = 1024
"""The maximum number of batches of one log that are kept until earlier ones arrive. Further ones are read from the
store later."""

RunUpdate = JobEvent | Line


class _Log(Struct, frozen=False):
    """The state of one log: how far it was applied."""

    run: RunId
    is_silent: bool
    """Whether its events are dropped. This is so until it has been read to its end for the first time."""
    read_at: float
    """The time of the next read."""
    next_seq: int = 0
    pending: dict[int, Batch] = field(default_factory=dict)
    """`{seq: batch}` for batches that cannot be applied yet."""
    pause_s: float = _QUIET_S
    is_ended: bool = False
    """Whether the last entry was applied. A node that is late may still claim the run afterwards. This is ignored."""
    is_read: bool = False
    """Whether it has been read to its end at least once."""
    at: float = 0.0
    """The latest wall clock time in the log so far. The clock of an owner on another host may be behind."""

    def hold(self, batch: Batch) -> None:
        if batch.seq >= self.next_seq and len(self.pending) < _MAX_PENDING_COUNT:
            self.pending[batch.seq] = batch

    def pop(self) -> Batch | None:
        """The next batch, if it has arrived."""
        batch = self.pending.pop(self.next_seq, None)
        if batch is not None:
            self.next_seq += 1
        return batch


class Follower:
    """Follows one workflow run.

    `definitions`, `{dag: definition}`, are known definitions, which need not be fetched. With `from_now`, the follower
    reports no output, and no events that were logged before its first read. With `flow`, it follows the run of this
    flow as part of a run of flows. Then it reports only output, with the name of the flow. Without
    `with_events`, it only keeps its view up to date, which is several times as fast.
    """

    def __init__(
        self,
        run: RunId,
        *,
        node_name: Callable[[NodeId], str] = str,
        definitions: Mapping[str, DagDefinition] | None = None,
        with_output: bool = True,
        with_events: bool = True,
        from_now: bool = False,
        flow: str = "",
    ) -> None:
        self.run = run
        self.view = RunView(run, node_name)
        self.is_gone = False
        """Whether the run does not exist, or no longer exists."""
        self._definitions = dict(definitions or {})
        self._with_output = with_output and not from_now
        self._with_events = with_events and not flow
        self._flow = flow
        self._updates: list[tuple[float, RunUpdate]] = []
        """The updates, with the wall clock times that determine the order of updates from different logs."""
        self._assembler = LineAssembler()
        self._output_at = 0.0
        """The time of the next read of output, if any output is missing."""
        self._output_reads = 2
        """How often the output must still be read. The second read finds output that was pushed before this follower
        was known, and written after the first read."""
        self._logs: dict[RunId, _Log] = {run: _Log(run, from_now, 0.0)}
        self._end: JobEvent | None = None
        """The end of the run, until it was reported. None: it is unknown."""
        self._has_record = self._has_spec = self._is_complete = False

    @property
    def is_done(self) -> bool:
        """Whether no more updates will come."""
        return self._is_complete or self.is_gone

    def bars(self) -> list[Line]:
        """The current progress bars."""
        return [replace(self.view.renumber(line), flow=self._flow) for line in self._assembler.bars()]

    def take(self) -> list[RunUpdate]:
        """The events since the last call, in the order of time. Events from one log stay in the order of that log."""
        is_repeated = any(isinstance(each, Line) and each.attempt > 1 for _, each in self._updates)
        if is_repeated and not self.is_done and not all(log.is_read or log.is_ended for log in self._logs.values()):
            return []  # Only the logs tell how these attempts are counted.
        updates, self._updates = self._updates, []
        ordered = sorted(updates, key=lambda pair: pair[0])
        return [self.view.renumber(each) if isinstance(each, Line) else each for _, each in ordered]

    def deadline(self, now: float) -> float:
        """The time at which `requests` will return the next request if nothing is received until then; `now` if there
        is one already."""
        if self.requests(now):
            return now
        return min((log.read_at for log in self._logs.values() if not log.is_ended), default=now)

    def receive(self, push: Watched, now: float) -> None:
        """Process a push from a node. Those of other runs are ignored."""
        if self._with_output:
            own = [chunk for chunk in push.output if workflow_of(chunk.run) == self.run]
            self._report_lines(self._assembler.accept(own))
        if push.batch is None or workflow_of(push.batch.run) != self.run:
            return
        log = self._logs.get(push.batch.run)
        if log is None:
            # The log that names this dag run is behind. Later, this batch is read with the dag run's own log.
            self._logs[self.run].read_at = now
            return
        if log.run == self.run and StopAsked in map(type, push.batch.entries):
            self._has_record = False  # Only the current record has `stopped_by`.
        log.hold(push.batch)
        self._advance(now)

    def refresh(self) -> None:
        """Read everything from the store again that this follower may have missed."""
        self._output_reads, self._output_at = max(1, self._output_reads), 0.0
        for log in self._logs.values():
            log.read_at = 0.0

    def requests(self, now: float) -> list[Request]:
        """The requests to the store at the time `now`. They are repeated later if the store does not answer."""
        if self.is_done:
            return []
        due_requests: list[Request] = []
        main = self._logs[self.run]
        if not self._has_record or (main.read_at <= now and not main.is_ended):
            due_requests.append(LoadRun(self.run))
        if not self._has_spec:
            due_requests.append(GetBlob(self.run, "workflow"))
        due_requests += [GetBlob(self.run, f"dag/{dag}") for dag in self._undefined_dags()]
        due = [log for log in self._readable_logs() if log.read_at <= now and not log.is_ended]
        due_requests += [ReadLog(log.run, log.next_seq, with_values=False) for log in due]
        if self._wants_output(now):
            due_requests.append(ReadOutput(self.run))
        return due_requests

    def answered(self, request: Request, answer: Answer, now: float) -> None:
        """Process the store's answer to one of `requests`."""
        match request:
            case LoadRun():
                self._describe(answer, now)
            case GetBlob(key=key):
                self._define(key, answer, now)
            case ReadLog(run=run):
                assert isinstance(answer, tuple)
                self._read(self._logs[run], answer, now)
            case ReadOutput():
                assert isinstance(answer, tuple)
                self._read_output(answer, now)
            case _:
                raise AssertionError(f"a follower does not ask {request!r}")

    def _undefined_dags(self) -> list[str]:
        wanted = {view.dag: None for view in self.view.dags.values()}
        return [dag for dag in wanted if dag not in self._definitions]

    def _readable_logs(self) -> list[_Log]:
        """The logs whose entries can be applied: the names of runs and tasks must be known before their events."""
        if not (self._has_spec and self._has_record):
            return []
        dags = [dag for dag in self.view.dags.values() if dag.dag in self._definitions]
        return [self._logs[self.run], *(self._logs[dag.run] for dag in dags)]

    def _wants_output(self, now: float) -> bool:
        """Whether output must be read: twice at the beginning, every `_QUIET_S` while bytes are missing, and when all
        logs have ended."""
        if not self._with_output or not self._has_record:
            return False
        is_missing = self._output_reads > 0 or self._assembler.has_gaps
        return self.view.is_ended or (is_missing and now >= self._output_at)

    def _describe(self, record: Answer, now: float) -> None:
        if record is None:
            self.is_gone = True
            return
        assert isinstance(record, RunRecord)
        self._has_record = True
        self._report(self._logs[self.run], self.view.describe(record), record.created_at)
        self._advance(now)

    def _define(self, key: str, blob: Answer, now: float) -> None:
        if not isinstance(blob, bytes):
            self.is_gone = True  # A visible run has its blobs, so it was removed in the meantime.
            return
        if key == "workflow":
            self._has_spec = True
            self.view.define(wire.decode(WorkflowSpec, blob))
        else:
            dag = key.removeprefix("dag/")
            self._definitions[dag] = wire.decode(DagDefinition, blob)
            for view in self.view.dags.values():
                if view.dag == dag:
                    self._define_dag(view)
        self._advance(now)

    def _define_dag(self, view: DagView) -> None:
        if view.dag in self._definitions:
            view.define(self._definitions[view.dag].spec)

    def _read(self, log: _Log, batches: tuple[Batch, ...], now: float) -> None:
        fresh = tuple(batch for batch in batches if batch.seq >= log.next_seq)
        if fresh:
            # The store has no gaps between batches, so the first batch is the next one.
            log.next_seq = fresh[0].seq
            log.pending.update((batch.seq, batch) for batch in fresh)
            self._advance(now)
            log.read_at = now
            return
        log.is_silent, log.is_read = False, True
        log.read_at = now + log.pause_s
        if log.run != self.run:
            log.pause_s = min(_MAX_QUIET_S, log.pause_s * 2)
            self._conclude(log)
        self._complete_if_ended()

    def _advance(self, now: float) -> None:
        """Apply all available batches of all logs. The log of the workflow run may name new logs."""
        for log in self._readable_logs():
            while not log.is_ended and (batch := log.pop()) is not None:
                events: list[JobEvent] = []
                if self._with_events or log.run == self.run:
                    events = self.view.apply(batch)
                else:
                    self.view.apply_silently(batch)
                log.is_ended = any(isinstance(entry, RunEnded) for entry in batch.entries)
                if log.is_ended and log.run == self.run:
                    self._end = events.pop()
                self._report(log, events, batch.at)
                log.pause_s = _QUIET_S
                log.read_at = now + log.pause_s
            if log.pending:
                log.read_at = now
            if log.run == self.run:
                self._open_logs(log, now)
        for name, view in self.view.dags.items():
            if self.view.awaits_end(name):
                self._logs[view.run].read_at = now
        self._complete_if_ended()

    def _open_logs(self, main: _Log, now: float) -> None:
        for view in self.view.dags.values():
            if view.run not in self._logs:
                self._logs[view.run] = _Log(view.run, main.is_silent, now)
                self._define_dag(view)

    def _conclude(self, log: _Log) -> None:
        """A dag run's log was read to its end. If the run is known to have ended, nothing more will come."""
        for name, view in self.view.dags.items():
            if view.run == log.run and self.view.awaits_end(name):
                self._report(log, self.view.conclude(name), log.at)
                log.is_ended = True

    def _read_output(self, chunks: tuple[object, ...], now: float) -> None:
        is_last = self.view.is_ended
        self._output_reads = max(0, self._output_reads - 1)
        self._output_at = now + _QUIET_S
        self._report_lines(self._assembler.accept(chunks))  # type: ignore[arg-type]
        if is_last:
            self._report_lines(self._assembler.flush())
            self._complete()

    def _complete_if_ended(self) -> None:
        if self.view.is_ended and not self._with_output and not self._is_complete:
            self._complete()

    def _complete(self) -> None:
        assert self._end is not None
        self._report(self._logs[self.run], [self._end], math.inf)
        self._is_complete = True

    def _report(self, log: _Log, events: list[JobEvent], at: float) -> None:
        log.at = max(log.at, at)
        if not log.is_silent and self._with_events:
            self._updates += [(log.at, event) for event in events]

    def _report_lines(self, lines: list[Line]) -> None:
        self._updates += [(line.at, replace(line, flow=self._flow) if self._flow else line) for line in lines]
