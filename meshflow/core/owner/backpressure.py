"""Throttles a stage whose large results pile up before a slower one, so that memory does not grow with the rows.

From its first large backlog (`core/run/backlog.py`) on, a stage has a *window*: a limit for its waiting results and its
unfinished tasks together.

Invariants, because of which nothing deadlocks:
1. The tasks for which the consumer of a waiting result waits are never held.
2. Without a backlog, only tasks that have not started count. So a stage whose results nobody can use yet runs freely.
3. A map below a caller with limits or resources is never held, because its consumers may need what the caller has.
4. Neither is a caller that resumes, nor any task of a run that stops.
"""

from collections import OrderedDict
from collections.abc import Callable, Container, Iterable, Sequence

from meshflow.core.backlog_limits import BACKLOG_BYTES, SPARE_COUNT
from meshflow.core.run.backlog import Backlog, next_producers, tasks_until_consumed, waiting_bytes
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.holders import callers_of
from meshflow.core.run.packs import expand_packs
from meshflow.core.run.stages import Stages
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.needs import NO_NEEDS
from meshflow.protocol.records import Entry, Stop, TaskCalled, TaskEnded, TaskStarted, ValuesLost

_DEVICE_BACKLOG_BYTES = 2**30
"""The backlog that is allowed between two stages that need GPUs in different processes. Each pause may cost a load of
their models."""


class _Window:
    """That of one throttled stage."""

    def __init__(self, running: Iterable[int], min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self.held: OrderedDict[int, None] = OrderedDict()
        self.queued: dict[int, None] = {}
        """The tasks that were released, and have not started."""
        self.running = dict.fromkeys(running)

    def room(self, backlog: Backlog, slot_count: int) -> int:
        """How many further tasks may be released."""
        size = slot_count + SPARE_COUNT
        count = len(backlog.sizes)
        if not count:
            return size - len(self.queued)
        size = max(size, self._min_bytes * count // backlog.total_bytes)
        return size - count - len(self.queued) - len(self.running)

    def forget(self, task: int) -> None:
        """The task has ended, or is no longer ready."""
        self.held.pop(task, None)
        self.queued.pop(task, None)
        self.running.pop(task, None)


class Backpressure:
    """The backlogs and windows of one dag run. `slot_count` gives the slots of the mesh."""

    def __init__(self, fold: DagRun, stages: Stages, slot_count: Callable[[], int]) -> None:
        self._fold = fold
        self._stages = stages
        self._slot_count = slot_count
        self._backlogs: dict[int, Backlog] = {}
        self._windows: dict[int, _Window] = {}
        self._restricted: dict[int, bool] = {}
        """The answers of `_has_restricted_consumer`."""
        self._dependents: dict[int, dict[int, None]] = {}
        """For each task: the producers whose results leave the backlog only after it."""
        self._needed: dict[int, None] = {}
        """The held tasks that invariant 1 releases."""
        self._changed: dict[int, None] = {}
        """The stages whose windows may have room, or that may need a window."""
        self._review([*fold.held, *fold.temporaries.makers.values()])

    @property
    def is_due(self) -> bool:
        """Whether `throttle` or `release` may have something to do."""
        return bool(self._changed or self._needed)

    def note(self, *entries: Entry) -> None:
        """The fold has applied these entries."""
        for entry in expand_packs(entries):
            match entry:
                case TaskStarted(task=task):
                    self._note_start(task)
                case TaskEnded(task=task):
                    self._note_end(task, is_repeated=entry.retry)
                case TaskCalled(caller=caller):
                    self._review(self._dependents.pop(caller, ()))
                case ValuesLost():
                    self._note_loss()
        if self._fold.stop is not Stop.NONE:
            self._needed |= {task: None for window in self._windows.values() for task in window.held}
            self._windows.clear()

    def _note_start(self, task: int) -> None:
        window = self._touch(task)
        if window is not None:
            window.forget(task)
            window.running[task] = None
        if task in self._dependents:
            self._review(self._dependents.pop(task))
        if self._fold.attempts[task] > 1:  # While it has waited, the later links of a running total could not count.
            self._review(each for child in self._fold.children(task) for each in next_producers(self._fold, child))

    def _note_end(self, task: int, *, is_repeated: bool) -> None:
        window = self._touch(task)
        if window is not None:
            window.forget(task)
        self._review([*self._dependents.pop(task, ()), task])
        if is_repeated:  # Also after a probe of the cache, its inputs wait again.
            self._review({self._fold.mapped_of(parent): parent for parent, _ in self._fold.parents(task)}.values())

    def _note_loss(self) -> None:
        for stage, window in self._windows.items():
            self._changed[stage] = None
            window.queued = dict.fromkeys(self._fold.open_of(window.queued))
        self._review([producer for backlog in self._backlogs.values() for producer in backlog.sizes])

    def _touch(self, task: int) -> _Window | None:
        stage = self._stages.of(task)
        if stage is None or stage not in self._windows:
            return None
        self._changed[stage] = None
        return self._windows[stage]

    def _review(self, producers: Iterable[int]) -> None:
        """Decide anew whether the results of these tasks are in a backlog."""
        worklist = [*producers] if self._fold.stop is Stop.NONE else []
        for producer in worklist:
            stage = self._stages.of(producer)
            if stage is not None:
                worklist += self._review_one(producer, stage)

    def _review_one(self, producer: int, stage: int) -> list[int]:
        """Returns the producers for which the answer may have changed with this one."""
        fold = self._fold
        backlog = self._backlogs.get(stage) or Backlog()
        tasks = tasks_until_consumed(fold, self._stages, producer, backlog.consumers)
        if not tasks and stage not in self._backlogs:
            return []
        self._backlogs[stage] = backlog
        self._changed[stage] = None
        affected: list[int] = []
        if tasks and tasks[0] not in backlog.consumers:
            later = (each for each in next_producers(fold, tasks[0]) if self._stages.of(each) == stage)
            affected += [each for each in later if each != producer and each not in backlog.sizes]
        former = backlog.remove(producer)
        if tasks:
            backlog.add(producer, tasks[0], waiting_bytes(fold, self._stages, producer, tasks[0]))
        if former is not None and former not in backlog.consumers:
            affected += self._dependents.pop(former, ())
        for task in tasks:
            self._dependents.setdefault(task, {})[producer] = None
        self._needed |= {task: None for task in tasks[1:] if self.is_holding(task)}
        return affected

    def throttle(self) -> list[int]:
        """Give windows to the stages with large backlogs. Returns their tasks, which must pass the holds again."""
        fold = self._fold
        throttled: list[int] = []
        for stage in self._changed if fold.stop is Stop.NONE else ():
            backlog = self._backlogs[stage]
            if stage in self._windows or len(backlog.sizes) <= SPARE_COUNT or backlog.total_bytes < BACKLOG_BYTES:
                continue
            min_bytes = _DEVICE_BACKLOG_BYTES if self._takes_turns(stage) else BACKLOG_BYTES
            if backlog.total_bytes >= min_bytes and self._may_throttle(stage):
                tasks = self._stages.tasks(stage)
                self._windows[stage] = _Window(filter(fold.started_on.__contains__, tasks), min_bytes)
                throttled += tasks
        return throttled

    def _takes_turns(self, stage: int) -> bool:
        """Whether it may share a GPU with a later stage, but not a process (`core/worker/device_turns.py`)."""
        shapes = self._fold.tasks.shapes
        own = read_needs(shapes[stage].needs)
        later = (read_needs(shapes[child].needs) for child in self._fold.children(stage))
        return own.gpus > 0 and any(each.gpus and (each.cpus, each.gpus) != (own.cpus, own.gpus) for each in later)

    def _may_throttle(self, stage: int) -> bool:
        """It would save nothing if a task needs all results at once."""
        fold = self._fold
        if fold.tasks.shapes[stage].splits is None:
            return self._has_restricted_consumer(stage)
        if not fold.is_split(stage):  # It is the first map of a loop, and a later one has begun.
            return False
        consumers = (child for child in fold.children(stage) if not fold.tasks.shapes[child].is_remover)
        if any(stage not in fold.followed(child) for child in consumers):
            return False
        callers = [(each, fold.tasks.shapes[each]) for each in callers_of(fold.calls, stage)]
        return not any(shape.limit or fold.needs.of(each, shape) != NO_NEEDS for each, shape in callers)  # invariant 3

    def _has_restricted_consumer(self, loop: int) -> bool:
        """Otherwise the order of the tasks bounds the memory, and a window would only spoil their locality."""
        if loop not in self._restricted:
            shapes = self._fold.tasks.shapes
            later = {task: shapes[task] for task in self._fold.later_steps(loop)}
            has_options = any(each.limit or each.needs or each.queue != shapes[loop].queue for each in later.values())
            loops = (task for task in (loop, *later) if self._stages.of(task) == task)
            self._restricted[loop] = has_options or any(self._has_serial_consumers(each, later) for each in loops)
        return self._restricted[loop]

    def _has_serial_consumers(self, loop: int, later: Container[int]) -> bool:
        """Whether most of its tasks have their own consumers that wait for the first one, as in a running total."""
        tasks = self._stages.tasks(loop)
        if tasks and tasks[-1] in later:  # All of them come after a barrier.
            return False
        consumers = {child: None for task in tasks for child in self._fold.children(task) if child in later}
        return 2 * len(consumers) > len(tasks)

    def hold_back(self, tasks: Sequence[int]) -> dict[int, None]:
        """Those of these ready tasks that must wait for `release`."""
        held: dict[int, None] = {}
        for task in tasks if self._windows else ():
            window = self._touch(task)
            if window is None or task in window.queued or task in self._fold.calls.callers:
                continue
            held[task] = window.held[task] = None
            if self._fold.attempts[task]:
                window.held.move_to_end(task, last=False)
            if self._is_needed(task):
                self._needed[task] = None
        return held

    def _is_needed(self, task: int) -> bool:
        """A consumer itself may be held: the backlog of its own stage then shrinks first."""
        for producer in self._dependents.get(task, ()):
            stage = self._stages.of(producer)
            assert stage is not None, producer
            if task in tasks_until_consumed(self._fold, self._stages, producer, self._backlogs[stage].consumers)[1:]:
                return True
        return False

    def is_holding(self, task: int) -> bool:
        """Whether a task waits for `release`."""
        stage = self._stages.of(task)
        window = None if stage is None else self._windows.get(stage)
        return task in self._needed or (window is not None and task in window.held)

    def may_chain(self, task: int) -> bool:
        """Whether a task may start right after its parent, without passing the holds: unless its backlog is full."""
        stage = self._stages.of(task)
        if stage is None or stage not in self._windows:
            return True
        return len(self._backlogs[stage].sizes) < self._slot_count() + SPARE_COUNT

    def release(self) -> list[int]:
        """The held tasks that may run now."""
        released = [*self._needed]
        self._needed.clear()
        for task in released:
            if (window := self._touch(task)) is not None:
                self._admit(window, task)
        for stage in self._changed:
            window = self._windows.get(stage)
            while window and window.held and window.room(self._backlogs[stage], self._slot_count()) > 0:
                released.append(next(iter(window.held)))
                self._admit(window, released[-1])
        self._changed.clear()
        return released

    def _admit(self, window: _Window, task: int) -> None:
        window.held.pop(task, None)
        if self._fold.is_open(task) and task not in self._fold.started_on:
            window.queued[task] = None
