"""Finds the edited version of a called task's function.

The edited workflow does not contain called tasks, and running their callers would repeat the effects of these. But the
task of the dag above a called task refers to the function, unless a module has it.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import reduce
from importlib import import_module
from types import FunctionType, ModuleType

from meshflow.models.task import BaseTask
from meshflow.tasks.function_task import TaskFunction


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
    seen = {id(vars(each)) for each in [*sys.modules.values()] if type(each) is ModuleType}
    worklist: list[object] = [root]
    for each in worklist:
        if id(each) not in seen and not issubclass(type(each), ModuleType):
            seen.add(id(each))
            worklist += filter(gc.is_tracked, gc.get_referents(each))
            if type(each) is TaskFunction and isinstance(each.function, FunctionType):
                yield each.function
