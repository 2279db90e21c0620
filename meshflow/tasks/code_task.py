"""A task that calls an ordinary function. The names of its parameters define its inputs.

The function gets copies of its inputs. So later tasks get the original data, whatever the function does with its
arguments. It runs in the process of the task.
"""

import inspect
import sys
import traceback
from collections.abc import Callable, Collection, Mapping
from contextlib import chdir, nullcontext
from copy import deepcopy
from pkgutil import resolve_name
from typing import Any, Unpack

from meshflow.errors import AbortWorkflow, StopTask, UsageError
from meshflow.interpreter import annotations
from meshflow.interpreter.process_environment import with_variables
from meshflow.models.action import Action
from meshflow.models.coroutines import completed
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.tasks import plot_settings
from meshflow.tasks.executor import StepExecutor
from meshflow.tasks.options import StepOptions
from meshflow.tasks.step import Step
from meshflow.tasks.step_log import printing_to
from meshflow.tasks.step_result import StepFailed, StepResult
from meshflow.tasks.step_threads import awaiting_threads
from meshflow.tasks.variables import UnresolvedName

_BINDABLE_KINDS = (
    inspect.Parameter.POSITIONAL_ONLY,
    inspect.Parameter.POSITIONAL_OR_KEYWORD,
    inspect.Parameter.KEYWORD_ONLY,
)


class FunctionTask(Step):
    """Calls `func` with arguments that are found by the names of its parameters.

    Each name is searched in the variables of the executor, in the data, and in the data store, which contains the
    arguments of the workflow. If there is no value, the default of the parameter is used. To connect tasks by calling
    them, use `meshflow.task`. For access to all data, use `PythonTask`.
    """

    KINDS = ("code",)

    def __init__(
        self,
        name: str,
        func: Callable[..., Any] | str,
        *,
        arg: str | None = None,
        varnames: Mapping[str, str] | None = None,
        executor: StepExecutor | None = None,
        **options: Unpack[StepOptions],
    ) -> None:
        """Describe the task.

        Args:
            name: Unique within its dag.
            func: The function, or its import path on the node: `package.module.function`.
            arg: The name under which successors find the result; None: the result is not passed on.
            varnames: `{parameter: name}`, if a parameter and its value have different names.
            executor: An executor of the kind `code`; None: the default one.
            **options: Those of `Step`. A function with files has its working folder as the current directory.

        Raises:
            UsageError: the parameters of `func` cannot be determined, `varnames` contains a parameter that it does not
                have, or an option is out of its range.
        """
        super().__init__(name, executor, **options)
        self._func = func
        self._arg = arg
        self._varnames = dict(varnames or {})
        if not isinstance(func, str):
            self._parameters(func)

    @property
    def result_names(self) -> tuple[str, ...]:
        """The name of the function's result in the data, if it is passed on."""
        return () if self._arg is None else (self._arg,)

    @property
    def value_names(self) -> tuple[str, ...] | None:
        """The names of its parameters, and the names of values in its file names."""
        if isinstance(self._func, str):
            return None
        return (*(source for _, source in self._parameters(self._func)), *self._names_in_files)

    def check(self, names: Collection[str]) -> None:
        """Refuse a function with a parameter that has no default, and is neither among `names` nor a variable of the
        executor. A function that is given by its name is not imported here, so its parameters are not checked.

        Raises:
            UnresolvedName: the message names the parameter.

        And the errors of `Step.check`.
        """
        super().check(names)
        if isinstance(self._func, str):
            return
        for parameter, source in self._parameters(self._func):
            if parameter.default is parameter.empty and source not in (*names, *self._vars, *self._path_names):
                raise self._unresolved(parameter.name, source)

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Call the function, and pass on the data together with its result.

        Raises:
            UnresolvedName: a parameter without a default has no value; the function was not called.
            StepFailed: the function raised an exception (code 1), or called `sys.exit`.
            StopTask, AbortWorkflow: the function raised it.

        And the errors of `Step._staged`.
        """
        func = self._resolve_function()
        parameters = self._parameters(func)
        bound = annotations.signature(func).bind_partial()
        files = self.files(data, store)
        variables = self._variables(data, store, files)
        for parameter, source in parameters:
            try:
                bound.arguments[parameter.name] = deepcopy(variables[source])
            except KeyError:
                if parameter.default is parameter.empty:
                    raise self._unresolved(parameter.name, source) from None
        with (
            self._staged(data, store, files) as (folder, log),
            chdir(folder) if folder else nullcontext(),
            printing_to(log),
            plot_settings.applied_from(folder),
            awaiting_threads(self.name) if files.outputs else nullcontext(),
        ):
            value = self._call_function(func, bound)
        if self._arg is not None:
            data[self._arg] = value
        return Action(data)

    def _call_function(self, func: Callable[..., Any], bound: inspect.BoundArguments) -> Any:
        try:
            with with_variables(self._env):
                return completed(func(*bound.args, **bound.kwargs))
        except (StopTask, AbortWorkflow):
            raise
        except SystemExit as exc:
            if not exc.code:
                return None
            # This is what the interpreter does: a text is an error message.
            code, message = (exc.code, "") if isinstance(exc.code, int) else (1, f"{exc.code}\n")
            print(message, end="", file=sys.stderr)
            raise StepFailed(self.name, StepResult(code, stderr=(message,))) from exc
        except Exception as exc:
            # The first frame is this one, which tells the user nothing.
            trace = traceback.format_exception(type(exc), exc, exc.__traceback__ and exc.__traceback__.tb_next)
            raise StepFailed(self.name, StepResult(1, stderr=("".join(trace),))) from exc

    def _resolve_function(self) -> Callable[..., Any]:
        if not isinstance(self._func, str):
            return self._func
        try:
            found: Callable[..., Any] = resolve_name(self._func)
        except (ImportError, AttributeError, ValueError) as exc:
            why = f"{self._func!r} cannot be imported where the task runs: {exc}"
            raise StepFailed(self.name, StepResult(1, stderr=(why,))) from exc
        return found

    def _parameters(self, func: Callable[..., Any]) -> list[tuple[inspect.Parameter, str]]:
        """The parameters for which a value can be found, and the name of the value for each."""
        if inspect.isgeneratorfunction(func) or inspect.isasyncgenfunction(func):
            raise UsageError(
                f"task {self.name!r} cannot call {func!r:.80}, which has `yield`; "
                "give a function that returns its result"
            )
        try:
            parameters = annotations.signature(func).parameters
        except (TypeError, ValueError) as exc:
            raise UsageError(
                f"task {self.name!r} cannot call {func!r:.80}, which does not tell its parameters: {exc}; give a "
                "function that is made by `def`"
            ) from None
        bindable = {name: parameter for name, parameter in parameters.items() if parameter.kind in _BINDABLE_KINDS}
        for name in self._varnames:
            if name not in bindable:
                known = ", ".join(map(repr, bindable)) or "none"
                raise UsageError(
                    f"task {self.name!r} has varnames for {name!r}; the parameters of {func!r} are: {known}"
                )
        return [(parameter, self._varnames.get(name, name)) for name, parameter in bindable.items()]

    def _unresolved(self, parameter: str, source: str) -> UnresolvedName:
        return UnresolvedName(
            f"parameter {parameter!r} of task {self.name!r} has no default, and neither the executor nor the run has "
            f"a value named {source!r}"
        )
