"""A `@task` with files. It is a step: it works in a new folder, and the contents of its inputs are in its key."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from contextlib import chdir, nullcontext
from typing import Any, Unpack

from meshflow.dependencies.observer import observer
from meshflow.models.action import Action
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.job_options import TaskVariables
from meshflow.models.signal import TaskSignal
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.tasks import plot_settings
from meshflow.tasks.options import StepOptions
from meshflow.tasks.returned_paths import moved_paths
from meshflow.tasks.signatures import (
    action_of,
    bind_call,
    injected_of,
    passes_rows,
    positional_names,
    reads_only_cpus,
    signature_of,
    takes,
)
from meshflow.tasks.step import Step
from meshflow.tasks.step_log import printing_to
from meshflow.tasks.step_rows import Rows, is_rows, join_rows
from meshflow.tasks.step_threads import awaiting_threads
from meshflow.volumes.places import folder_of


class FunctionStep(Step):
    """Calls a function in its working folder, and passes on what it returns; instead of None, its row.

    A parameter that is named like one of its files gets the path. One that is named like a placeholder in them gets
    this value. The other parameters get the arguments of the call. Rows for which there is no parameter are only used
    for the names of files.
    """

    _may_call = True
    KINDS = ("code",)
    _takes_values = False

    def __init__(self, name: str, function: Callable[..., object], **options: Unpack[StepOptions]) -> None:
        super().__init__(name, **options)
        self._function = function

    def _has_callees(self) -> bool:
        from meshflow.tasks.callees import find_callees  # Few tasks have named resources.

        return bool(find_callees([self], ""))

    def _set_env(self, env: dict[str, str]) -> None:
        super()._set_env(env)
        vars(self).pop("_job_env", None)
        if env:
            self._job_env = TaskVariables(env)

    @property
    def result_names(self) -> tuple[str, ...]:
        """The key for what the function returns."""
        return (RETURNED,)

    @property
    def value_names(self) -> tuple[str, ...]:
        """The names in its files; of those in its log, only the ones that the function gets."""
        in_log = self._log.name.placeholders if self._log else ()
        return (*self._names_in_files, *(name for name in in_log if name in signature_of(self._function).parameters))

    @property
    def has_declared_inputs_only(self) -> bool:
        """With its context, a function may do anything, unless it only asks for its threads."""
        uses_context = "context" in injected_of(self._function) and not reads_only_cpus(self._function)
        return super().has_declared_inputs_only and not uses_context

    def key_values(self, data: MultiTaskData, store: DataStoreDocument) -> dict[str, object]:
        """The values in the names of its files, and its arguments."""
        assert self._bound is not None
        given = self._by_parameter(self._bound.arguments, self._bound.keywords)
        return super().key_values(data, store) | {f"argument {name}": value for name, value in given.items()}

    def cache_inputs(self, data: MultiTaskData, store: DataStoreDocument) -> object:
        """As for all steps, with its arguments, and the row that its result may be."""
        assert self._bound is not None
        return super().cache_inputs(data, store), self.key_values(data, store), self._bound.rows.row

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> Action:
        """Call the function.

        Raises what it raises, and the errors of `Step._staged`.
        """
        assert self._bound is not None
        files = self.files(data, store)
        variables = self._variables(data, store, files)
        given = self._by_parameter(self._bound.arguments, self._bound.keywords)
        bound = signature_of(self._function).bind_partial()
        for name, parameter in bound.signature.parameters.items():
            if name in given and name not in files.respelt:
                bound.arguments[name] = given[name]
            elif name in files.paths or (name in self.value_names and parameter.default is parameter.empty):
                bound.arguments[name] = variables[name]
        present = {"store": store, "signal": signal, "context": context}
        injected = {name: present[name] for name in injected_of(self._function)}
        observer.recording.is_in_step = self.has_files
        if files.respelt:  # The function does not get the paths of the originals.
            observer.record_values((self._function, bound.arguments), is_staged=True, is_row=bool(self._row))
        with (
            self._staged(data, store, files) as (folder, log),
            chdir(folder) if folder else nullcontext(),
            printing_to(log),
            plot_settings.applied_from(folder),
            awaiting_threads(self.name) if files.outputs else nullcontext(),
        ):
            if folder is not None:
                observer.check_inputs()
            try:
                action = action_of(self.name, self._function(*bound.args, **bound.kwargs, **injected))
            finally:
                if folder is not None:
                    observer.record_step_call(self._function, [bound.arguments])
        returned = action.data[RETURNED]
        if folder is not None and (top := folder_of(self._volume)) is not None:
            returned = moved_paths(returned, str(folder), top)
        data[RETURNED] = returned
        return Action(data, limit=action.limit)

    def _value_lookup(self, data: MultiTaskData, store: DataStoreDocument) -> Callable[[str], Sequence[object]]:
        assert self._bound is not None
        given = self._by_parameter(self._bound.arguments, self._bound.keywords)
        of_run = super()._value_lookup(data, store)
        defaults = {name: each.default for name, each in signature_of(self._function).parameters.items()}

        def lookup(name: str) -> Sequence[object]:
            if name in given:
                return (given[name],)
            return of_run(name) if name in self._names_in_files or name not in defaults else (defaults[name],)

        return lookup

    @property
    def _takes_after(self) -> bool:
        return super()._takes_after or takes(self._function, "after")

    @property
    def _passes_rows(self) -> bool:
        return passes_rows(self._function)

    def _check_call(self) -> None:
        self._by_parameter(self._arguments, self._keywords)

    def _column_names(self) -> list[str]:
        return [name for name in positional_names(self._function) if name not in self._path_names]

    def _lacks_row(self, cells: Sequence[Any]) -> bool:
        return False

    def _by_parameter(self, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> dict[str, Any]:
        """The arguments that the function gets from the call."""
        placeholders = self.value_names
        whole = signature_of(self._function)
        parameters = [each for name, each in whole.parameters.items() if name not in self._path_names]
        kinds = [each.kind for each in parameters if each.name not in keywords]
        if inspect.Parameter.VAR_POSITIONAL not in kinds:
            arguments = arguments[: sum(kind <= inspect.Parameter.POSITIONAL_OR_KEYWORD for kind in kinds)]
        given = {*keywords, *(each.name for each in parameters[: len(arguments)])}
        needed = [each for each in parameters if each.name in given or each.name not in placeholders]
        own = {name: value for name, value in keywords.items() if name in whole.parameters or name not in placeholders}
        bound = bind_call(self.name, self._function, whole.replace(parameters=needed), arguments, own)
        return {
            name: value
            for name, value in bound.arguments.items()
            if not (name in placeholders and name not in keywords and _has_column(value, name))
        }

    def _join(self, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> tuple[Rows, dict[str, Any]]:
        placeholders, parameters = self.value_names, signature_of(self._function).parameters
        named = zip(self._column_names(), arguments, strict=False)
        own = {name: value for name, value in named if name in placeholders and not is_rows(value)}
        defaults = {
            name: each.default
            for name, each in parameters.items()
            if name in placeholders
            and each.default is not each.empty
            and name not in self._column_names()[: len(arguments)]
        }
        return join_rows(self.name, [own, *filter(is_rows, arguments)]), defaults | dict(keywords)


def _has_column(value: Any, name: str) -> bool:
    """Whether it is a row with this name, or a list of such rows."""
    rows = value if isinstance(value, list | tuple) else [value]
    return is_rows(value) and any(row is not None and name in row for row in rows)
