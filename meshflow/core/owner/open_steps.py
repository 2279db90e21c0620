"""Finds the steps of a called workflow that a person may judge although no order ties them to the wait."""

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.task_calls import Call


class OpenSteps:
    """For one dag run. Many waits begin at once, so a workflow is only searched again after a task has ended."""

    def __init__(self, fold: DagRun) -> None:
        self._fold = fold
        self._found: dict[int, tuple[int, dict[str, None]]] = {}
        """By the result task of a call: the number of ended tasks in the run, and the functions of the open steps."""

    def is_beside_open_step(self, task: int) -> bool:
        """Whether the task is, or is below, a step without parents, and a step of another function can run now."""
        fold = self._fold
        for call in fold.calls.calls_above(task):
            step = fold.mapped_of(task)
            has_parents = any(parent in call.tasks for parent, _ in fold.parents(step))
            if call.is_workflow and not has_parents:
                own = self._function_of(step)
                if any(function != own for function in self._open_functions(call)):
                    return True
            task = call.caller
        return False

    def _open_functions(self, call: Call) -> dict[str, None]:
        done_count, functions = self._found.get(call.result, (-1, {}))
        if done_count != self._fold.done_count:
            functions = {self._function_of(step): None for step in call.tasks if self._can_run(step)}
            self._found[call.result] = self._fold.done_count, functions
        return functions

    def _can_run(self, step: int) -> bool:
        fold = self._fold
        spec = fold.tasks.shapes[step]
        if fold.states[step].is_final or spec.is_builtin or spec.wait_name:
            return False
        return all(fold.states[parent].is_final for parent, _ in fold.parents(step))

    def _function_of(self, step: int) -> str:
        """Its name without the numbers that tell the tasks of one function apart."""
        return self._fold.tasks.names[step].rstrip("_0123456789")
