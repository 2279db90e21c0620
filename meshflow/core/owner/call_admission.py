"""Decides whether a task may make a new call, and gives the tasks of the call their names."""

from collections import Counter
from collections.abc import Iterator, Sequence

from meshflow.core.dispatch.constraints import match, requirements
from meshflow.core.dispatch.dispatch import Dispatcher
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Caller
from meshflow.errors import PeerError, UsageError
from meshflow.ids import RunId
from meshflow.protocol import wire
from meshflow.protocol.graph import DagSpec, TaskSpec, check
from meshflow.protocol.job_adapter import read_needs, write_loans
from meshflow.protocol.limits import limit_of
from meshflow.protocol.needs import Loan, Needs
from meshflow.protocol.records import Stop, TaskCalled
from meshflow.protocol.task_calls import StartCall
from meshflow.protocol.waits import Mismatch


class CallAdmission:
    """For the dag run `run`, whose state is `fold`."""

    def __init__(self, run: RunId, fold: DagRun, dispatcher: Dispatcher, settings: OwnerSettings) -> None:
        self._fold, self._dispatcher, self._settings = fold, dispatcher, settings
        self._run = run
        self._taken = dict.fromkeys(fold.tasks.names)
        self._counts: Counter[str] = Counter()

    def entry_for(self, request: StartCall, task: int, caller: Caller) -> TaskCalled | None:
        """The log entry for a new call of a task; None: the run is stopping.

        Raises:
            MeshflowError: the call is refused.
        """
        fold, spec = self._fold, wire.decode(DagSpec, request.spec)
        own = _checked_tasks(request, spec, caller)
        is_cleanup = request.is_cleanup or all(each.always for each in own)
        is_cleanup |= fold.tasks.shapes[task].always or task in fold.calls.cleanups
        if fold.stop is Stop.CANCEL or (fold.stop is Stop.STOP and not is_cleanup):
            return None
        lent = self.lent_by(task)
        for problem in (*self._problems(task, own), *self._lending_problems(task, own, caller, lent)):
            raise UsageError(f"task {spec.result!r} cannot be called: {problem}")
        if 0 < request.position <= caller.unrepeatable[spec.result]:
            raise UsageError(
                f"task {spec.result!r} has at_most_once, and an earlier attempt of its caller has called it with other "
                "arguments; give it the same arguments in each attempt, without times or random values"
            )
        arguments = {name: caller.by_key[key].result for name, key in request.arguments.items()}
        names = tuple([self._unique_name(each.name) for each in own])
        definition = request.spec, request.payloads, arguments, names
        kept_wait = None if lent or fold.calls.root_of(task) in fold.calls.renewed else request.kept_wait
        return TaskCalled(
            task, request.key, request.site, *definition, request.label, is_cleanup, kept_wait, write_loans(lent)
        )

    def lent_by(self, task: int) -> tuple[Loan, ...]:
        """What the calls of the running attempt at a task may borrow, from this task or from its callers."""
        fold, (attempt, _, _) = self._fold, self._fold.started_on.get(task, (0, 0, ""))
        inherited = fold.calls.of_task[task].lent if task in fold.calls.of_task else ()
        own = fold.needs.of(task, fold.tasks.shapes[task]).lent_by(self._run, task, attempt)
        nearest = {loan.name: loan for loan in (*inherited, *own)}
        return tuple(sorted(nearest.values()))

    def _lending_problems(
        self, task: int, own: Sequence[TaskSpec], caller: Caller, lent: tuple[Loan, ...]
    ) -> Iterator[str]:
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

    def _problems(self, task: int, own: Sequence[TaskSpec]) -> Iterator[str]:
        calls, settings = self._fold.calls, self._settings
        if calls.depth_of(task) >= settings.max_call_depth:
            yield f"calls are nested {settings.max_call_depth} deep, which is the limit; does the recursion end?"
        if len(calls.specs) + len(own) > settings.max_called_tasks:
            yield (
                f"the tasks of this run have called {settings.max_called_tasks:,} tasks, which is the limit; does the "
                "loop end? If it does, do more work in each call, or use a map"
            )
        limited = {each.limit: each.name for each in own if each.limit and limit_of(each.limit).concurrency}
        for above in self._with_callers(task) if limited else ():
            if name := limited.get(self._fold.tasks.shapes[above].limit):
                yield (
                    f"{name!r} has concurrency= and calls itself, so its calls could wait for each other for ever; "
                    "move the limited work into a task of its own"
                )

    def _with_callers(self, task: int) -> Iterator[int]:
        yield task
        while (call := self._fold.calls.of_task.get(task)) is not None:
            yield (task := call.caller)

    def _unique_name(self, local: str) -> str:
        """As in a workflow function: `fit`, `fit_2`, `fit_3`."""
        name = local
        while name in self._taken:
            self._counts[local] += 1
            name = f"{local}_{self._counts[local] + 1}"
        self._taken[name] = None
        return name


def _checked_tasks(request: StartCall, spec: DagSpec, caller: Caller) -> list[TaskSpec]:
    """The tasks of a call without its placeholders. Raises MeshflowError if the log must not contain the request."""
    check(spec)
    own = [task for task in spec.tasks if task.name not in request.arguments]
    is_valid = (
        any(task.name == spec.result for task in own)
        and all(task.payload in request.payloads for task in own)
        and all(key in caller.by_key for key in request.arguments.values())
        and not any(spec.tasks[edge.child].name in request.arguments for edge in spec.edges)
    )
    if not is_valid:
        raise PeerError(f"the call of task {spec.result!r} is invalid")
    return own
