"""What the log of a dag run says about its tasks, in the numbers of that run."""

from collections.abc import Iterable, Iterator

from meshflow.core.retry.caller_records import CallerRecords
from meshflow.core.retry.ledger import RecordedAttempt
from meshflow.core.run.task_table import AttemptRow, Split, TaskTable
from meshflow.protocol import dependencies
from meshflow.protocol.graph import DagSpec
from meshflow.protocol.outcomes import Topic
from meshflow.protocol.records import (
    Entry,
    Links,
    State,
    TaskEnded,
    Temporary,
    Value,
)
from meshflow.protocol.structs import Struct, replace

_RESULTS = (State.COMPLETED, State.STOPPED)
_CUT_OFF = (State.LOST, State.CANCELLED)
_NOTHING = dependencies.Record("", ())


class KeepableEnd(Struct, gc=False):
    """An end that a retry may keep (invariant 1 of `reuse.py`). It has no inline values."""

    state: State
    position: int
    """The index of its row among the `attempt_rows` of the log."""
    reopened_count: int
    """How often its task had been opened again before."""
    blob: Value | None


class History:
    """The table of a dag run, and what a retry concludes from its attempts. Pass all entries of the log to `read`."""

    def __init__(self, dag_run: str, spec: DagSpec) -> None:
        self.spec = spec
        self._dag_run = dag_run
        self.table = self._table = TaskTable()
        self._table.define(spec)
        self.instances: dict[int, range] = {}
        """Those of the mapped tasks of the dag. Called tasks are the matter of `call_archive.py`."""
        self.place = self._table.place
        self.remade = self._table.remade
        """The run may have ended before all tasks behind these were opened again."""
        self.following: dict[int, None] = {}
        """The mapped tasks whose instances follow those of their parents."""
        self.linked: dict[int, Links] = {}
        """The links of the mapped tasks that have some."""
        self.row_blobs: dict[int, Value] = {}
        """The rows of instances that are in blobs."""
        self.limited: dict[int, None] = {}
        """The tasks that have selected their successors."""
        self._missing: dict[int, None] = {}
        """The tasks that have ended without a result, and the mapped tasks of such instances."""
        self._completed_late: dict[int, None] = {}
        """The tasks that have completed after the first of these."""
        self._ends: dict[int, KeepableEnd] = {}
        self._ran: dict[int, None] = {}
        self._attempts: list[RecordedAttempt] = []
        self._row_count = 0
        self._callers = CallerRecords()

    def read(self, entries: Iterable[Entry]) -> None:
        """Process the next entries."""
        for row in self._table.read(entries):
            if row.number:
                self._ran[row.task] = None
            if row.limit is not None:
                self.limited[row.task] = None
            if row.split is not None and row.task not in self._table.called:
                self._note_split(row.task, row.split)
            if row.is_last:
                self._note_end(row)
            self._note_dependencies(row)
            self._row_count += 1

    def _note_split(self, task: int, split: Split) -> None:
        self.instances[task] = self._table.instances[task]
        rows = zip(self.instances[task], split.rows, strict=True)
        self.row_blobs.update((instance, row) for instance, row in rows if row.blob)
        if split.follows:
            self.following[task] = None
        if split.links is not None:
            self.linked[task] = split.links

    def _note_end(self, row: AttemptRow) -> None:
        table = self._table
        is_completed = table.tasks[row.task].state is State.COMPLETED  # A mapped task that was not split is stopped.
        has_stopped_itself = row.state is State.STOPPED and row.number > 0 and not table.is_troubled
        if (is_completed or has_stopped_itself or row.state is State.SKIPPED) and self.keepable_end(row.task) is None:
            blob = row.value if row.value.blob else None
            self._ends[row.task] = KeepableEnd(row.state, self._row_count, table.reopened.get(row.task, 0), blob)
        if table.is_troubled and row.state is not State.SKIPPED:
            task, index = table.place(row.task)
            if not is_completed:
                self._missing[task] = None
            elif index is None and self._missing:
                self._completed_late[task] = None

    def _note_dependencies(self, row: AttemptRow) -> None:
        is_cut_off = row.state in _CUT_OFF and row.number > 0 and not row.dependencies
        is_unobserved = is_cut_off or row.dependencies == dependencies.UNKNOWN
        is_merged = row.is_last and self._callers.has_any(row.task)
        if not (is_unobserved or row.dependencies or is_merged):
            return
        head = (self._dag_run, self.root(row.task), self.name(row.task), row.started_at, row.ended_at)
        record = _lasting(dependencies.decode(row.dependencies), row.temporary)
        attempt = RecordedAttempt(*head, record, row.state in _RESULTS and row.is_last, is_unobserved)
        attempt = self._callers.merge(row.task, attempt) if is_merged else attempt
        if (caller := self._table.tasks[row.task].caller) is None or not row.is_last or row.state in _CUT_OFF:
            self._attempts.append(attempt)
        else:  # A failure counts too, because the caller may have caught it.
            self._callers.add(caller, attempt)
            self._attempts += [replace(attempt, record=_NOTHING)] if is_unobserved else []

    def root(self, task: int) -> int:
        """The task or instance of the dag that is above a called task; for other tasks, the task itself."""
        while (caller := self._table.tasks[task].caller) is not None:
            task = caller
        return task

    def entry_of(self, row: AttemptRow) -> TaskEnded:
        """The entry of an end, with the dependencies of the descendants of its task."""
        record = self._callers.merged.get(row.task)
        return row.entry if record is None else replace(row.entry, dependencies=dependencies.encode(record))

    @property
    def is_observed(self) -> bool:
        """Whether all attempts have recorded their dependencies."""
        return self.spec.ingredients is not None and not self._table.has_unobserved_node

    def name(self, task: int) -> str:
        """The name of a task or instance."""
        return self._table.tasks[task].name

    def keepable_end(self, task: int) -> KeepableEnd | None:
        """The end that a task may keep; None: it has none, or its value was lost afterwards. A task that was split
        again keeps its first end, which has created the instances."""
        end = self._ends.get(task)
        is_current = end is not None and end.reopened_count == self._table.reopened.get(task, 0)
        return end if is_current or task in self.instances else None

    def has_lost_result(self, task: int) -> bool:
        """Whether a task had a result, which was lost and not made again."""
        return task in self._ends and self.keepable_end(task) is None

    def may_have_run(self, task: int) -> bool:
        """Whether a task was sent to a node that has not returned it."""
        return task in self._ran or self._table.tasks[task].attempt > 0

    def is_unfinished(self, task: int) -> bool:
        """Whether a task, or one of its instances, has ended without a result."""
        return task in self._missing

    def incomplete(self) -> Iterator[int]:
        """The tasks that have completed although the result of a parent was missing, or a part of it."""
        for parent, child, _ in self.spec.edges if self._completed_late else ():
            follows = self.spec.tasks[parent].name in self.spec.tasks[child].follows
            follows = (
                follows and (child in self.following or child in self.linked) and child not in self._table.late_splits
            )
            if parent in self._missing and child in self._completed_late and not follows:
                yield child

    def with_failed_calls(self) -> Iterator[int]:
        """The tasks of `map_durable` that have completed, although one of their calls has raised an error."""
        for task, view in enumerate(self._table.tasks):
            if view.outcome.notes and any(note.topic is Topic.FAILED_CALLS for note in view.outcome.notes):
                yield task

    def attempts(self) -> Iterator[RecordedAttempt]:
        """Those that have a record, or have lost it."""
        yield from self._attempts
        yield from self._callers.unmerged()
        for task in [task for task, view in enumerate(self._table.tasks) if view.state is State.RUNNING]:
            yield RecordedAttempt(
                self._dag_run, self.root(task), self.name(task), 0.0, 0.0, _NOTHING, is_result=False, is_unobserved=True
            )


def _lasting(record: dependencies.Record, temporary: Temporary | None) -> dependencies.Record:
    """Without the temporary outputs. The new run makes them again if a step needs them."""
    if temporary is None:
        return record
    trees = tuple([name for name in temporary.names if name.endswith("/")])
    own = [each for each in record.dependencies if each.name in temporary.names or each.name.startswith(trees)]
    gone = dict.fromkeys(each for each in own if each.kind is dependencies.Kind.SAVED)
    return record._replace(dependencies=tuple([each for each in record.dependencies if each not in gone]))
