"""Tells steps from other tasks, without importing their code into processes that run none.

A process that has a task has imported its class. So if a class is not loaded, no task is an instance of it.
"""

import sys
from typing import TYPE_CHECKING, TypeGuard

if TYPE_CHECKING:
    from meshflow.tasks.step import Step
    from meshflow.tasks.step_call import CallableStep


def is_callable_step(task: object) -> TypeGuard["CallableStep"]:
    """Whether it is a step or an operation on tables."""
    return isinstance(task, getattr(sys.modules.get("meshflow.tasks.step_call"), "CallableStep", ()))


def is_step(task: object) -> TypeGuard["Step"]:
    """Operations on tables are none."""
    return isinstance(task, getattr(sys.modules.get("meshflow.tasks.step"), "Step", ()))
