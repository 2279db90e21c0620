"""Holds back the removers of temporary files that may still be needed (state DEFERRED).

A remover is ready when its readers have ended. But a reader that is kept without its own outputs runs after all if a
later step lacks these (`remakes.py`), and then needs its inputs. So the remover also waits for that reader's remover.

Invariants:
1. A reader that has its outputs holds nothing, so a first run removes each file as soon as it was read.
2. A remover waits only for later steps and their removers. No step waits for a remover, so there is no cycle.
3. The holds follow from the log alone, so a new owner has the same.
"""

from collections.abc import Iterable, Iterator, Sequence

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.graph import AFTER_SLOT


class Removals:
    """The held removers of one dag run. Each waits for one task at a time, and is then examined again."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._held: dict[int, dict[int, None]] = {}
        """`{awaited task: removers}`. Some of these may have left the state DEFERRED."""
        self._users: dict[int, list[int]] = {}
        """The results of `_users_of_step`."""

    def hold_back(self, tasks: Iterable[int]) -> dict[int, None]:
        """Those of these ready tasks that must wait."""
        held: dict[int, None] = {}
        for task in tasks:
            shape = self._fold.tasks.shapes[task]
            if shape.is_remover and shape.splits is None:
                awaited = max(self._awaited(task), default=None)  # The highest number tends to end last.
                if awaited is not None:
                    self._held.setdefault(awaited, {})[task] = None
                    held[task] = None
        return held

    def release(self, ended: Iterable[int]) -> list[int]:
        """The removers that have waited for these tasks, or for the maps that they complete."""
        released: list[int] = []
        for task in ended if self._held else ():
            released += self._held.pop(task, ())
            step = self._fold.mapped_of(task)
            if step in self._held and self._fold.is_complete(step):
                released += self._held.pop(step)
        return released

    def is_holding(self, remover: int) -> bool:
        """Whether the end of some task will release the remover."""
        return any(remover in held and not self._fold.is_complete(task) for task, held in self._held.items())

    def _awaited(self, remover: int) -> Iterator[int]:
        fold = self._fold
        ahead = self._readers(remover)
        seen: dict[int, None] = {}
        for task in ahead:
            if task in seen:
                continue
            seen[task] = None
            if not fold.is_complete(task):
                yield task
            elif fold.temporaries.lacks_outputs(task):
                ahead += self._users_of(task)
            elif fold.tasks.shapes[task].is_remover and fold.missing.affects(task):
                ahead += self._readers(task)  # A blocked remover has ended without passing this hold.

    def _readers(self, remover: int) -> list[int]:
        return [parent for parent, slot in self._fold.parents(remover) if slot == AFTER_SLOT]

    def _users_of(self, maker: int) -> Sequence[int]:
        """The tasks after whose ends nothing asks for the outputs of a step or an instance."""
        fold = self._fold
        step = fold.mapped_of(maker)
        if step not in self._users:
            self._users[step] = self._users_of_step(step)
        for user in self._users[step] if maker != step else ():
            if fold.tasks.shapes[user].is_remover and len(fold.instances(user)) == len(fold.instances(step)):
                return [fold.instances(user)[fold.instances(step).index(maker)]]
        return self._users[step]

    def _users_of_step(self, step: int) -> list[int]:
        """Its remover. After `--until` or `--adopt` there may be none, and then any later step may be a reader."""
        remover = self._fold.remover_of(step)
        if remover is not None:
            return [remover]
        return [task for task in self._fold.later_steps(step) if self._fold.tasks.shapes[task].has_files]
