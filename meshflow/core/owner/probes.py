"""Which attempts are *probes*: they only look for a kept result, so they need none of the resources of their tasks.

A probe that finds none is returned with the input files that it lacks. Its task then gets a real attempt. Probes go
before the tasks of their priority, so that all files which must be made again are known early. All this is only in the
memory of the owner; the next one probes again.
"""

from collections.abc import Iterable

from meshflow.core.dispatch.constraints import requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.run.dagrun import DagRun
from meshflow.protocol.needs import NO_NEEDS, Needs


class Probes:
    """Those of one dag run."""

    def __init__(self, fold: DagRun, dispatcher: Dispatcher) -> None:
        self._fold, self._dispatcher = fold, dispatcher
        self._is_partial = fold.spec.is_partial
        self.examined: dict[int, None] = {}
        """The tasks whose probes have found nothing."""

    def is_due(self, task: int) -> bool:
        """Whether the next attempt at a task is a probe."""
        spec = self._fold.tasks.shapes[task]
        if (
            not (spec.has_files or spec.has_cache or self._is_partial)
            or spec.splits is not None
            or task in self.examined
        ):
            return False
        may_lack = spec.has_files and self._fold.temporaries.may_lack
        may_not_run = (spec.has_cache or self._is_partial) and bool(self._fold.needs.of(task, spec))
        if not (may_lack or may_not_run):
            return False
        nodes = self._dispatcher.match(requirements(spec.queue)).nodes
        # A pool must learn what its tasks need before it waits for batch jobs.
        return may_lack or any(node not in self._dispatcher.guests for node in nodes)

    def needs(self, task: int) -> Needs:
        """What the next attempt at a task needs."""
        return NO_NEEDS if self.is_due(task) else self._fold.needs.of(task, self._fold.tasks.shapes[task])

    def forget(self, tasks: Iterable[int]) -> None:
        """The inputs of these tasks may change."""
        for task in tasks:
            self.examined.pop(task, None)
