"""What the log of a dag run says about its tasks, in the numbers of that run."""

from collections.abc import Iterator

from meshflow.core.retry.ledger import RecordedAttempt
from meshflow.protocol import dependencies
from meshflow.protocol.graph import DagSpec, instance_name
from meshflow.protocol.records import (
    Noted,
    SingleEntry,
    State,
    StopAsked,
    TaskEnded,
    TaskStarted,
    Temporary,
    ValuesLost,
)

_RESULTS = (State.COMPLETED, State.STOPPED)
_CUT_OFF = (State.LOST, State.CANCELLED)
_NOTHING = dependencies.Record("", ())


class Numbering:
    """The numbers of the tasks of a dag run. Instances get the next free ones when their task is split."""

    def __init__(self, spec: DagSpec) -> None:
        self.spec = spec
        self.total_count = len(spec.tasks)
        """The number of tasks, including instances."""
        self.instances: dict[int, range] = {}
        """Those of each mapped task."""
        self._mapped: dict[int, int] = {}
        """`{instance: its mapped task}`."""

    def split(self, task: int, count: int) -> range:
        """Add the instances of a mapped task."""
        added = self.instances[task] = range(self.total_count, self.total_count + count)
        self.total_count += count
        self._mapped.update(dict.fromkeys(added, task))
        return added

    def place(self, task: int) -> tuple[int, int | None]:
        """The task and None; for an instance, its mapped task and the number of the instance."""
        mapped = self._mapped.get(task)
        return (task, None) if mapped is None else (mapped, task - self.instances[mapped].start)

    def name(self, task: int) -> str:
        """The name of a task or instance."""
        mapped, index = self.place(task)
        name = self.spec.tasks[mapped].name
        return name if index is None else instance_name(name, index)


class History(Numbering):
    """Pass all entries of the log to `read`."""

    def __init__(self, dag_run: str, spec: DagSpec) -> None:
        super().__init__(spec)
        self._dag_run = dag_run
        self.following: dict[int, None] = {}
        """The mapped tasks whose instances follow those of their parents."""
        self.linked: dict[int, None] = {}
        """Those whose instances have links to them."""
        self._awaiting: dict[int, None] = {}
        """Those that had to wait for the results of all rows, so they know nothing of a row that has failed."""
        self.remade: dict[int, None] = {}
        """The tasks that were open again for temporary files. The run may have ended before all that follows from them
        was."""
        self.limited: dict[int, None] = {}
        """The tasks that have selected their successors."""
        self.is_observed = spec.ingredients is not None
        """Whether all attempts have recorded their dependencies."""
        self._is_troubled = False
        """Whether a task has failed so far, or the run was stopped."""
        self._missing: dict[int, None] = {}
        """The tasks that have ended without a result, and the mapped tasks of such instances."""
        self._completed_late: dict[int, None] = {}
        """The tasks that have completed after the first of these."""
        self._in_flight: dict[int, None] = {}
        self._attempts: list[RecordedAttempt] = []

    def read(self, entry: SingleEntry) -> None:
        """Process the next entry."""
        if isinstance(entry, TaskStarted):
            self._in_flight[entry.task] = None
        if isinstance(entry, Noted) and entry.text == dependencies.UNOBSERVED_NODE:
            self.is_observed = False
        if isinstance(entry, ValuesLost) and (entry.is_remade or entry.changed is not None):
            self.remade.update(dict.fromkeys(entry.tasks))
        self._is_troubled |= isinstance(entry, StopAsked)
        if not isinstance(entry, TaskEnded):
            return
        if not entry.retry:
            self._note_outcome(entry)
        elif entry.links is not None:
            self._awaiting[entry.task] = None
        self._in_flight.pop(entry.task, None)
        if entry.limit is not None:
            self.limited[entry.task] = None
        if entry.rows is not None and entry.task not in self.instances:
            self.split(entry.task, len(entry.rows))
            if entry.follows:
                self.following[entry.task] = None
            if entry.links is not None:
                self.linked[entry.task] = None
        is_returned = entry.state is State.CANCELLED and entry.retry  # It has not started.
        is_cut_off = entry.state in _CUT_OFF and entry.attempt > 0 and not is_returned and not entry.dependencies
        is_unobserved = is_cut_off or entry.dependencies == dependencies.UNKNOWN
        if is_unobserved or entry.dependencies:
            times = (entry.started_at, entry.ended_at)
            record = _lasting(dependencies.decode(entry.dependencies), entry.temporary)
            is_result = entry.state in _RESULTS and not entry.retry
            head = (self._dag_run, entry.task, self.name(entry.task))
            self._attempts.append(RecordedAttempt(*head, *times, record, is_result, is_unobserved))

    def _note_outcome(self, end: TaskEnded) -> None:
        self._is_troubled |= end.state in (State.FAILED, State.ABORTED)
        if not self._is_troubled or end.state is State.SKIPPED:
            return
        task, index = self.place(end.task)
        is_unsplit = self.spec.tasks[task].splits is not None and end.rows is None and task not in self.instances
        if end.state is not State.COMPLETED or is_unsplit:
            self._missing[task] = None
        elif index is None and self._missing:
            self._completed_late[task] = None

    def is_unfinished(self, task: int) -> bool:
        """Whether a task, or one of its instances, has ended without a result."""
        return task in self._missing

    def incomplete(self) -> Iterator[int]:
        """The tasks that have completed although the result of a parent was missing, or a part of it."""
        for parent, child, _ in self.spec.edges if self._completed_late else ():
            follows = self.spec.tasks[parent].name in self.spec.tasks[child].follows
            follows = follows and (child in self.following or child in self.linked) and child not in self._awaiting
            if parent in self._missing and child in self._completed_late and not follows:
                yield child

    def attempts(self) -> Iterator[RecordedAttempt]:
        """Those that have a record, or have lost it."""
        yield from self._attempts
        for task in self._in_flight:
            yield RecordedAttempt(
                self._dag_run, task, self.name(task), 0.0, 0.0, _NOTHING, is_result=False, is_unobserved=True
            )


def _lasting(record: dependencies.Record, temporary: Temporary | None) -> dependencies.Record:
    """Without the temporary outputs. The new run makes them again if a step needs them."""
    if temporary is None:
        return record
    trees = tuple([name for name in temporary.names if name.endswith("/")])
    own = [each for each in record.dependencies if each.name in temporary.names or each.name.startswith(trees)]
    gone = dict.fromkeys(each for each in own if each.kind is dependencies.Kind.SAVED)
    return record._replace(dependencies=tuple([each for each in record.dependencies if each not in gone]))
