"""Notes for the user if the isolation between tasks makes each of them load a model again.

Nothing observes what a load costs. So the notes are for slow tasks that are repeated, and they name no time.
"""

import functools
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import FunctionType

from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.dependencies.literals import own_objects, script_globals
from meshflow.dependencies.observer import observer
from meshflow.interpreter import user_code
from meshflow.models import task_notes
from meshflow.pickling import reducers
from meshflow.protocol.jobs import InstanceJob, SingleJob
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.records import State

_PLAIN = (type(None), bool, int, float, str, bytes)
"""Such values are counters or flags, and no models."""


class SlowTasks:
    """The tasks and maps that have been slow in this process. The next attempt at each of them is watched."""

    def __init__(self) -> None:
        self._slow: set[str] = set()
        self._watched: set[str] = set()

    def add(self, job: SingleJob, name: str) -> None:
        """The task `name` of this job has been slow."""
        self._slow.add(job.mapped if isinstance(job, InstanceJob) else job.called.name if job.called else name)

    @contextmanager
    def watching(self, attempt: TaskAttempt) -> Iterator[None]:
        """Add a note for each value that the attempt loads again within this block."""
        if attempt.defined_as not in self._slow or attempt.defined_as in self._watched:
            yield
            return
        self._watched.add(attempt.defined_as)
        with observer.paused():
            values = LazyValues(attempt.shared_values)
        yield
        for note in values.notes():
            task_notes.add(note)


class LazyValues:
    """The empty variables and attributes of a task's code, which it may fill on first use."""

    def __init__(self, code: object) -> None:
        self._empty = [*_empty_globals(code), *_empty_attributes(code)]

    def notes(self) -> list[Note]:
        """For those that the task has filled."""
        filled = (prefix + name for prefix, table, name in self._empty if _is_filled(table.get(name)))
        return [Note(Topic.RELOADED, name) for name in filled]


_Place = tuple[str, Mapping[str, object], str]
"""A prefix for messages, a table of variables, and a name in it."""


def _empty_globals(code: object) -> Iterator[_Place]:
    for table in script_globals(code):
        yield from (("", table, name) for name in _empty_names(table))


def _empty_attributes(code: object) -> Iterator[_Place]:
    for value in own_objects([code]):
        table = vars(value)
        if issubclass(type(value), type):
            yield from ((f"{value.__name__}.", table, name) for name in _empty_names(table))
            continue
        members = (member for kind in type(value).__mro__ for member in vars(kind).items())
        lazy = [name for name, member in members if member is None or type(member) is functools.cached_property]
        names = [*_empty_names(table), *(name for name in lazy if name not in table and not name.startswith("__"))]
        yield from ((f"{type(value).__name__}.", table, name) for name in names)


def _empty_names(table: Mapping[str, object]) -> list[str]:
    empty = (name for name, value in table.items() if value is None or (type(value) is dict and not value))
    return [name for name in empty if not str(name).startswith("__")]


def _is_filled(value: object) -> bool:
    return bool(value) if type(value) is dict else type(value) not in _PLAIN


def is_replaced_between_repeats(job: SingleJob, ended: AttemptEnd) -> bool:
    """Whether the last task of a process has changed it, and probably more tasks with the same code follow."""
    is_one_of_many = isinstance(job, InstanceJob) or job.called is not None
    return is_one_of_many and ended.state is State.COMPLETED and not observer.is_full


def replacement_notes(cause: str) -> list[Note]:
    """For a process that is replaced for this cause: one note if the user's cached functions have results."""
    modules = filter(user_code.is_own, [*sys.modules.values()])
    values = [
        *reducers.long_lived_functions().values(),
        *(each for module in modules for each in vars(module).values()),
    ]
    for each in values:
        if type(each) is functools._lru_cache_wrapper and _is_own(each) and each.cache_info().currsize:
            return [Note(Topic.REPLACED_PROCESS, f"{each.__wrapped__.__name__}(), because of {cause}")]
    return []


def _is_own(cached: "functools._lru_cache_wrapper[object]") -> bool:
    function = cached.__wrapped__
    return type(function) is FunctionType and user_code.may_define(function)
