"""What the owner of a dag run does about temporary files that are needed again (`core/run/temporaries.py`)."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.outcome_adapter import read_outcome, with_outcome
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State, Stop, StopAsked, TaskEnded, ValuesLost


class Recall(NamedTuple):
    """The owner ends the attempts at these tasks, and then logs the entry. It does so before it takes the next one."""

    tasks: Sequence[int]
    why: str
    entry: ValuesLost | StopAsked


class Remakes:
    """Those of one dag run."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._outdated: dict[int, None] = {}
        """The tasks that were recalled with all behind them. Until they end, those are still open."""

    def for_reader(self, reader: int, missing: Sequence[str]) -> Iterator[Recall]:
        """A step must run, and lacks these files. One that its maker has not left out, and that no remover has taken
        since, is only late, or lost."""
        fold, files = self._fold, self._fold.temporaries
        makers = {}
        for name, maker in ((name, files.makers[name]) for name in missing if name in files.makers):
            is_removed = fold.removals(maker) > files.remade.get(maker, 0)
            if name in files.absent or is_removed or not fold.states[maker].is_final:
                makers[maker] = name
        return self._remake([each for each in makers if not self._has_had_its_attempt(each)], reader)

    def after(self, end: TaskEnded) -> Iterator[Recall]:
        """A step has ended. If nothing follows it, it must have its outputs."""
        if end.temporary is not None and end.temporary.absent and self._fold.is_last(end.task):
            return self._remake([end.task], None)
        return self.outdated()

    def _remake(self, makers: Sequence[int], reader: int | None) -> Iterator[Recall]:
        fold = self._fold
        if makers and fold.stop is Stop.NONE:
            for maker in makers:
                self._outdated.pop(maker, None)
            removers = [*dict.fromkeys(each for maker in makers for each in fold.removers(maker))]
            done = [each for each in map(fold.remover_of, makers) if each is not None and fold.has_result(each)]
            entry = ValuesLost((*makers, *done), is_remade=True, reader=reader)
            yield Recall(removers, "its files are needed again", entry)

    def outdated(self) -> Iterator[Recall]:
        """All that has come from temporary files which are different now."""
        fold = self._fold
        for maker in [*fold.temporaries.changed]:
            if fold.stop is not Stop.NONE:
                return
            why = f"{fold.tasks.names[maker]} has made its temporary files differently"
            tasks = fold.below([maker], lambda task: task in self._outdated and not fold.states[task].is_final)
            self._outdated.update(dict.fromkeys(tasks))
            done = tuple(filter(fold.has_result, tasks))
            if once := [fold.tasks.names[task] for task in done if self._has_had_its_attempt(task)]:
                reason = f"{why}, and task {once[0]!r} may not run again; submit the workflow again"
                stop = with_outcome(StopAsked(Stop.STOP, State.FAILED, ""), Outcome(Cause.VALUE_UNAVAILABLE, reason))
                yield Recall((), why, stop)
            else:
                yield Recall(tasks, why, ValuesLost(done, changed=maker))

    def _has_had_its_attempt(self, task: int) -> bool:
        if not (self._fold.tasks.shapes[task].at_most_once and self._fold.has_result(task)):
            return False
        end = self._fold.ends[task]
        return end.attempt > 0 and read_outcome(end).cause is not Cause.CACHED
