"""Tells steps from other tasks, without importing their code into processes that run none."""

from typing import TYPE_CHECKING, TypeGuard

from meshflow.tasks.step_call import CallableStep

if TYPE_CHECKING:
    from meshflow.tasks.step import Step


def is_step(task: CallableStep) -> TypeGuard["Step"]:
    """Whether it is no operation on tables."""
    from meshflow.tasks.step import Step

    return isinstance(task, Step)
