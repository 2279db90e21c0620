"""Decides whether a task may make a new call, and gives the tasks of the call their names."""

from collections import Counter
from collections.abc import Iterator, Sequence

from meshflow.core.owner.loans import Loans
from meshflow.core.owner.open_steps import OpenSteps
from meshflow.core.owner.owner_settings import OwnerSettings
from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.holders import may_have_instrument
from meshflow.core.run.task_calls import Caller, decode_spec
from meshflow.errors import PeerError, UsageError
from meshflow.protocol.graph import DagSpec, TaskSpec, check
from meshflow.protocol.job_adapter import write_loans
from meshflow.protocol.limits import limit_of
from meshflow.protocol.records import Stop, TaskCalled
from meshflow.protocol.task_calls import StartCall


class CallAdmission:
    """For the dag run whose state is `fold`."""

    def __init__(self, fold: DagRun, loans: Loans, settings: OwnerSettings) -> None:
        self._fold = fold
        self._loans = loans
        self._settings = settings
        self._steps = OpenSteps(fold)
        self._taken = dict.fromkeys(fold.tasks.names)
        self._counts: Counter[str] = Counter()
        self._endless: dict[int, dict[str, None]] = {}
        """For the outermost task of each recursion that has reached the limit: the local names that recur."""

    def entry_for(self, request: StartCall, task: int, caller: Caller) -> TaskCalled | None:
        """The log entry for a new call of a task; None: the task must end.

        Raises:
            MeshflowError: the call is refused.
        """
        fold, spec = self._fold, decode_spec(request.spec)
        own = _checked_tasks(request, spec, caller)
        is_cleanup = request.is_cleanup or all(each.always for each in own)
        is_cleanup |= fold.tasks.shapes[task].always or task in fold.calls.cleanups
        if not self._is_wanted(request, task, caller, is_cleanup=is_cleanup):
            return None
        lent = self._loans.lent_by(task)
        for problem in (*self._problems(task, own), *self._loans.problems(task, own, lent)):
            raise UsageError(f"task {spec.result!r} cannot be called: {problem}")
        if 0 < request.position <= caller.unrepeatable[spec.result]:
            raise UsageError(
                f"task {spec.result!r} has at_most_once, and an earlier attempt of its caller has called it with other "
                "arguments; give it the same arguments in each attempt, without times or random values"
            )
        arguments = {name: caller.by_key[key].result for name, key in request.arguments.items()}
        names = tuple([self._unique_name(each.name) for each in own])
        definition = request.spec, request.payloads, arguments, names
        has_instrument = bool(lent) and may_have_instrument(fold.calls, task)
        kept_wait = request.kept_wait
        if kept_wait is not None and (has_instrument or self._may_have_new_subject(request, task)):
            kept_wait = None
        return TaskCalled(
            task,
            request.key,
            request.site,
            *definition,
            request.label,
            is_cleanup,
            kept_wait,
            write_loans(lent),
            request.facts,
        )

    def _may_have_new_subject(self, request: StartCall, task: int) -> bool:
        has_other_reads = request.facts is not None and request.facts.has_other_reads
        return has_other_reads or self._fold.calls.may_see_new_result(task) or self._steps.is_beside_open_step(task)

    def _is_wanted(self, request: StartCall, task: int, caller: Caller, *, is_cleanup: bool) -> bool:
        if request.facts is not None and request.facts.is_cleanup:
            return True
        if self._fold.stop is Stop.CANCEL:
            return caller.ending is None and self._fold.calls.survives_cancel(task)
        if caller.ending is not None:
            return request.is_cleanup
        return self._fold.stop is Stop.NONE or is_cleanup

    def _problems(self, task: int, own: Sequence[TaskSpec]) -> Iterator[str]:
        calls, settings = self._fold.calls, self._settings
        if self._is_too_deep(task, own):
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

    def _is_too_deep(self, task: int, own: Sequence[TaskSpec]) -> bool:
        """Once a recursion has reached the limit, its other branches are refused too. They would multiply faster than
        the error travels up. Its outermost task may begin another one."""
        calls = self._fold.calls
        self._endless.pop(task, None)
        if calls.depth_of(task) < self._settings.max_call_depth:
            callers = self._with_callers(task) if self._endless else ()
            return any(each.name in self._endless.get(above, ()) for above in callers for each in own)
        names = {each: self._local_name(each) for each in self._with_callers(task)}
        recurring = {name: None for name, count in Counter(names.values()).items() if count > 1}
        if recurring:
            outermost = min(each for each, name in names.items() if name in recurring)
            self._endless[outermost] = recurring
        return True

    def _local_name(self, task: int) -> str:
        name = self._fold.tasks.names[self._fold.mapped_of(task)]
        call = self._fold.calls.of_task.get(task)
        return name if call is None else call.local_names[name]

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
