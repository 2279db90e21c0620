"""Finds the edited version of a called task's function.

The edited workflow does not contain called tasks, and running their callers would repeat the effects of these. But the
task of the dag above a called task refers to the function, unless a module has it.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial, reduce
from importlib import import_module
from types import CellType, FunctionType, MethodType

from meshflow.models.task import BaseTask
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.tasks.function_task import TaskFunction

_CONTAINERS = (dict, list, tuple, CellType, FunctionType, MethodType, partial, TaskFunction, WorkflowFunction)
"""Other objects may lead to anything in this process, such as other versions of the script."""


def edited_function(old: object, root: BaseTask) -> FunctionType | None:
    """The function with the name of `old` in the code of the edited `root`. None: the name does not identify one, as
    for a lambda, or a function that is made inside another function."""
    if not isinstance(old, FunctionType) or "<" in old.__qualname__:
        return None
    named = {each for each in _task_functions(root) if each.__qualname__ == old.__qualname__}
    found = [each for each in named if old.__module__ in (each.__module__, "__main__")]
    if found:
        return found[0] if len(found) == 1 else None
    with suppress(ImportError, AttributeError):
        module = None if old.__module__ == "__main__" else import_module(old.__module__)
        defined: object = reduce(getattr, old.__qualname__.split("."), module)
        function = defined.function if isinstance(defined, TaskFunction) else defined
        return function if isinstance(function, FunctionType) else None
    return None


def _task_functions(root: BaseTask) -> Iterator[FunctionType]:
    """The functions of the `@task` objects that were pickled with a task."""
    seen = {id(getattr(each, "__dict__", None)) for each in [*sys.modules.values()]}
    worklist: list[object] = [vars(root)]
    for each in worklist:
        if id(each) in seen:
            continue
        seen.add(id(each))
        if type(each) in _CONTAINERS:
            worklist += gc.get_referents(each)
        elif issubclass(type(each), type):
            worklist += [method for method in vars(each).values() if type(method) is TaskFunction]
        if type(each) is TaskFunction and isinstance(each.function, FunctionType):
            yield each.function
