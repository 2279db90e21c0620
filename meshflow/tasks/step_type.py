"""Tells steps from other tasks, without importing their code into processes that run none."""

from typing import TYPE_CHECKING, TypeGuard

from meshflow.tasks.step_call import CallableStep

if TYPE_CHECKING:
    from meshflow.tasks.step import Step


def is_step(task: object) -> TypeGuard["Step"]:
    """Operations on tables are none."""
    if not isinstance(task, CallableStep):
        return False
    from meshflow.tasks.step import Step

    return isinstance(task, Step)
