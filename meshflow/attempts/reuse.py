"""The one rule for whether an earlier result holds.

The sources only find a `Candidate`: `cache.py`, `receipts.py`, `earlier_rows.py` and `earlier_calls.py`.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from typing import Any, Protocol

from meshflow.attempts.attempt import AttemptEnd
from meshflow.dependencies.check import View, first_change
from meshflow.dependencies.observer import observer
from meshflow.dependencies.versions import Versions
from meshflow.models.task_data import MultiTaskData
from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.outcomes import Note, Topic
from meshflow.protocol.structs import Struct

INPUT_FILES = (Kind.INPUT, Kind.INPUTS)
WRITES = (Kind.SET, Kind.PUSH)


class Reason(Enum):
    """Why a task must run."""

    NO_RESULT = auto()
    """The source has none. Where results are found by their keys, this includes a changed key."""
    KEY = auto()
    """The code, a value or a declared input file differs."""
    DEPENDENCY = auto()
    """Something else that the task has used differs: a file, a module, a variable, a value of the data store."""
    VERSIONS = auto()
    """Packages or programs have other versions, and the user asks for the same."""
    UNAVAILABLE = auto()
    """The result, one of its files, or one of its writes to the data store cannot be restored."""


class Miss(Struct):
    """No earlier result holds."""

    reason: Reason
    text: str = ""
    """For people."""


class Hit(Struct):
    """The result holds."""

    other_versions: tuple[str, ...] = ()
    """What it was made with, if other versions would run now."""

    @property
    def notes(self) -> list[Note]:
        """What the user is told."""
        return [Note(Topic.VERSIONS, each) for each in self.other_versions]


class Key(Protocol):
    """The code and the inputs of a task."""

    def difference(self, now: Any) -> str:
        """What differs in another key of this class, for people; empty: nothing."""


Apply = Callable[[], AttemptEnd]
"""Makes the end of a task from a loaded result. This may change the task's data, so it cannot run afterwards."""


class Candidate(Struct, kw_only=True):
    """An earlier result that may hold."""

    dependencies: Sequence[Dependency]
    view: View
    """How the dependencies are looked at."""
    load: Callable[[], Apply | None]
    """Fetches the result; None: it is gone."""
    keys: tuple[Key, Key] | None = None
    """Its key, and that of the task. None: it was found by the task's key."""
    damage: str = ""
    """Which part of it the source could not find, for people."""


Source = Callable[[MultiTaskData, View], Candidate | None]
"""Finds a result for the task that has this data."""


class Conditions(Struct):
    """What a task would find if it ran now."""

    view: View
    versions: Versions | None
    """None: the task would run in another environment than this process."""
    needs_same_versions: bool


def validate(candidate: Candidate, now: Conditions) -> Hit | Miss:
    """Whether an earlier result can stand for running the task. This changes nothing."""
    if candidate.keys is not None:
        earlier_key, key = candidate.keys
        if difference := earlier_key.difference(key):
            return Miss(Reason.KEY, difference)
    if candidate.damage:
        return Miss(Reason.UNAVAILABLE, candidate.damage)
    recorded = candidate.dependencies
    if [each for each in recorded if each.kind in WRITES and not each.detail]:
        return Miss(Reason.UNAVAILABLE, "it has written a large value to the data store")

    with observer.paused():
        if change := first_change(recorded, _with_input_files(candidate.view, recorded)):
            return Miss(Reason.DEPENDENCY, change)
        others = () if now.versions is None else tuple(now.versions.differences(recorded).values())
    if others and now.needs_same_versions:
        return Miss(Reason.VERSIONS, f"it was made with {' and '.join(others)}")
    return Hit(others)


def input_files(recorded: Iterable[Dependency]) -> list[Dependency]:
    """The declared input files of a step. In the cache and in receipts, its key stands for them."""
    return [each for each in recorded if each.kind in INPUT_FILES]


def _with_input_files(view: View, recorded: Sequence[Dependency]) -> View:
    if not input_files(recorded):
        return view
    from meshflow.volumes.recorded_files import Volumes  # Few tasks need it.

    return view._replace(inputs=Volumes().state_of)
