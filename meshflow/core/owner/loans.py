"""What the tasks of a dag run lend to their calls."""

from collections.abc import Iterator, Sequence

from meshflow.core.dispatch.constraints import match, requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call, Caller
from meshflow.ids import RunId
from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.job_adapter import read_needs
from meshflow.protocol.needs import Loan, Needs
from meshflow.protocol.waits import Mismatch


class Loans:
    """For the dag run `run`, whose state is `fold`."""

    def __init__(self, run: RunId, fold: DagRun, dispatcher: Dispatcher) -> None:
        self._run = run
        self._fold = fold
        self._dispatcher = dispatcher

    def lent_by(self, task: int) -> tuple[Loan, ...]:
        """What the calls of the running attempt at a task may borrow, from this task or from its callers."""
        fold, (attempt, _, _) = self._fold, self._fold.started_on.get(task, (0, 0, ""))
        inherited = fold.calls.of_task[task].lent if task in fold.calls.of_task else ()
        own = fold.needs.of(task, fold.tasks.shapes[task]).lent_by(self._run, task, attempt)
        nearest = {loan.name: loan for loan in (*inherited, *own)}
        return tuple(sorted(nearest.values()))

    def problems(self, task: int, own: Sequence[TaskSpec], caller: Caller, lent: tuple[Loan, ...]) -> Iterator[str]:
        """Why a task that lends `lent` cannot make a call with the tasks `own`."""
        fold = self._fold
        for name, count, _ in lent:
            if caller.unrepeatable_lent not in ((), lent):
                yield (
                    f"its caller was interrupted while it held {name!r}, so all its calls would run again, but one of "
                    "them has at_most_once"
                )
            for child in [each for each in own if name in read_needs(each.needs).amounts]:
                needs = read_needs(child.needs)
                if (needed := needs.amounts[name]) > count:
                    yield f"{child.name!r} needs {name}={needed}, but its caller holds only {name}={count}"
                lender = next(each for each in self._with_callers(task) if name in self._declared_needs(each).amounts)
                if lender in fold.started_on and (node := self._dispatcher.members.get(fold.started_on[lender][2])):
                    mismatches = match(requirements(child.queue, needs, child.at_most_once), [node]).mismatches
                    if mismatches.get(node.id, Mismatch.DRAINING) is not Mismatch.DRAINING:
                        yield (
                            f"{child.name!r} needs {name!r}, which its caller holds on node {node.name}, but cannot "
                            "run there; give the caller the same queue, or take this need from the caller"
                        )

    def _declared_needs(self, task: int) -> Needs:
        return self._fold.needs.of(task, self._fold.tasks.shapes[task]).declared

    def unprotected_calls(self, task: int, caller: Caller) -> list[Call]:
        """The open calls of a task that has lost its named resources."""
        if not caller.open or not (lent := next(iter(caller.open.values())).lent):
            return []
        if self._fold.states[task].is_final or lent != self.lent_by(task):
            return [call for call in caller.open.values() if call.lent == lent]
        return []

    def _with_callers(self, task: int) -> Iterator[int]:
        yield task
        while (call := self._fold.calls.of_task.get(task)) is not None:
            yield (task := call.caller)
