"""`@workflow`: a function that is run to make a dag, once for each submission, with the arguments of that.

    @workflow
    def counting(sentence: str = "to be or not to be") -> None:
        count(split(sentence))

Its parameters are those of the workflow. What it computes itself, and which tasks it calls, may depend on them; what
tasks return it never sees, only handles (see `wiring.py`).
"""

import dis
import inspect
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial, update_wrapper
from itertools import pairwise
from types import FunctionType, MappingProxyType, SimpleNamespace
from typing import Any, Generic, ParamSpec, TypeVar, get_type_hints, overload

from meshflow.errors import UsageError
from meshflow.interpreter import annotations, byte_code
from meshflow.models.calling import callable_or_inspected_in_tasks
from meshflow.models.dag import Dag
from meshflow.models.idle_script import remind_at_exit
from meshflow.models.job_needs import OfWorkflow
from meshflow.models.named_fields import resolve_field_types
from meshflow.models.option_table import For, named_options, names_for, read_options
from meshflow.models.parameters import Option, Parameters
from meshflow.models.return_task import as_one_result
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Wiring, current_wiring, record_wiring

P = ParamSpec("P")
T = TypeVar("T")

_KEYWORD_KINDS = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)

_OTHER_STARTS = frozenset(("start_dag", "Client", "shared_client"))

ScriptState = tuple[Mapping[str, str], Mapping[str, object]]
"""The environment variables that a script has set, and its settings and seeds."""


class WorkflowFunction(Generic[P]):
    """A function with the decorator `@workflow`. Calling it returns the dag; submitting it creates the dag and starts a
    run."""

    warm = False
    defaults: Mapping[str, Any] = MappingProxyType({})
    _script_state: ScriptState = ({}, {})
    """Only the copy in a flow has one, because it is called far from its script."""

    def __init__(
        self,
        function: Callable[P, object],
        name: str | None = None,
        queue: str = "dag",
        warm: bool = False,
        **defaults: Any,
    ) -> None:
        """`name` is the name of the dag, and of the workflow if it is not in a file; None: the name of the function.
        Only nodes that serve `queue` manage runs of the dag. `warm`: runs of the same code use each other's processes.
        `defaults` are options for the tasks that it calls, unless these have their own.

        Raises:
            UsageError: it is not a plain function, or a parameter is not possible for a workflow.
        """
        if not isinstance(function, FunctionType) or inspect.iscoroutinefunction(function):
            raise UsageError(f"@workflow is for functions made by `def`, without `async`, not for {function!r:.80}")
        if not isinstance(warm, bool):
            raise UsageError(f"warm must be True or False, not {warm!r:.80}")
        update_wrapper(self, function)  # First, because it copies all attributes of the function.
        self.name = function.__name__ if name is None else name
        self.queue = queue
        if warm:  # Otherwise the content key of a registered flow stays as it is.
            self.warm = True
        if defaults:
            self.defaults = _checked_defaults(self.name, defaults)
        self.function = function
        self.docstring = inspect.getdoc(function)
        self.parameters = Parameters(
            _option(self.name, parameter, self.docstring or "", function.__globals__)
            for parameter in annotations.signature(function).parameters.values()
        )
        Dag(self.name, queue=queue)  # Reports errors in these here, and not at each submission.
        remind_at_exit(function)

    @callable_or_inspected_in_tasks
    def __call__(self, /, *arguments: P.args, **keywords: P.kwargs) -> Any:
        """The `Dag` for these arguments, which are taken as they are. In another workflow function, its tasks become
        part of that one's dag instead, and the call returns what the function returns. In a task, its tasks start, and
        the call returns a handle, unless the task inspects the `Dag`, as in `survey(2).tasks`.

        Raises whatever the function raises, and:
            UsageError: the arguments do not fit the function, or a call of a task in it is wrong.
        """
        try:
            bound = annotations.signature(self.function).bind(*arguments, **keywords)
        except TypeError as exc:
            raise UsageError(f"workflow {self.name!r} cannot be called like this: {exc}") from None
        if (outer := current_wiring()) is not None:
            bound.apply_defaults()
            with outer.with_defaults(self.defaults, bound.arguments):
                return self.function(*arguments, **keywords)
        with record_wiring(self.name, sys._getframe()) as wiring, wiring.with_defaults(self.defaults):
            wiring.function = self.function
            plain = {name: value for name, value in bound.arguments.items() if isinstance(value, str | int | float)}
            defaults = {option.name: option.default for option in self.parameters}
            wiring.chosen = {name: value for name, value in plain.items() if str(value) != str(defaults.get(name))}
            returned = self.function(*arguments, **keywords)
        return wiring.dag(self.queue, as_one_result(wiring, returned))

    def parts(self) -> "list[WorkflowFunction[...]]":
        """The other workflow functions that it names, itself, in functions of its module or in its tasks. This is known
        before it is called, because their parameters are not those of the workflow."""
        found, seen = [], {id(self)}
        referenced = [*_referenced_values(self.function)]
        for each in referenced:
            if id(each) in seen:
                continue
            seen.add(id(each))
            if isinstance(each, WorkflowFunction):
                found.append(each)
                referenced += _referenced_values(each.function)
            elif isinstance(each, FunctionType) and each.__globals__ is self.function.__globals__:
                referenced += _referenced_values(each)
            elif (function := _calling_function(each)) is not None:
                referenced += _referenced_values(function)
            elif isinstance(each, partial):
                referenced.append(each.func)
            elif type(each) in (list, tuple, dict):
                referenced += filter(callable, each.values() if isinstance(each, dict) else each)
        return found

    def _examples(self, wiring: Wiring) -> list[BaseTask]:
        """See `tasks/callees.py`, which finds the tasks in its function."""
        return []

    def check_known(self, arguments: Mapping[str, Any]) -> None:
        """Refuse arguments that are not parameters of the function. In a script, other dags may use them; the function
        alone has no other dags.

        Raises:
            WorkflowArgumentError: there is such an argument.
        """
        self.parameters.check_known(arguments, f"workflow {self.name!r}")

    def make_dag(self, arguments: Mapping[str, Any]) -> Dag:
        """The dag for the arguments of a submission, converted to the types of the parameters. Other arguments are
        ignored.

        Raises:
            WorkflowArgumentError: an argument cannot be converted.
        """
        converted = self.parameters.consolidate(arguments)
        make: Callable[..., Dag] = partial(inspect.unwrap(type(self).__call__), self)  # A task may submit workflows.
        known = {option.name: converted[option.name] for option in self.parameters if option.name in converted}
        return Context().run(make, **known) if current_wiring() is not None else make(**known)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"


@overload
def workflow(function: Callable[P, object], /) -> WorkflowFunction[P]: ...


@overload
def workflow(
    *, name: str | None = None, queue: str = "dag", warm: bool = False, **defaults: Any
) -> Callable[[Callable[P, object]], WorkflowFunction[P]]: ...


def workflow(
    function: Any = None, /, *, name: str | None = None, queue: str = "dag", warm: bool = False, **defaults: Any
) -> Any:
    """Make a workflow from a function that calls tasks: `@workflow`, or `@workflow(name="survey")`. The options are
    those of `WorkflowFunction`.

    Raises:
        UsageError: it is not a plain function, or a parameter cannot be a parameter of a workflow.
    """
    if function is not None:
        return WorkflowFunction(function, name, queue, warm, **defaults)
    return lambda decorated: WorkflowFunction(decorated, name, queue, warm, **defaults)


def _checked_defaults(name: str, defaults: Mapping[str, Any]) -> Mapping[str, Any]:
    """Errors in them are reported here, and not at each submission."""
    named = named_options(For.WORKFLOWS, defaults)
    environment = read_options(f"workflow {name!r}", named).get("environment")
    BaseTask(name, **{option: value for option, value in named.items() if option in names_for(For.TASKS)})
    return {**named, "environment": OfWorkflow(environment)} if environment else named


def _calling_function(value: object) -> FunctionType | None:
    """The function of a `@task`, unless it names workflows to start them in another way than by a call."""
    function = vars(value).get("function") if hasattr(type(value), "_examples") else None
    if not isinstance(function, FunctionType) or byte_code.mentions(function.__code__, _OTHER_STARTS):
        return None
    return function


def _referenced_values(function: Any) -> Iterator[Any]:
    """The global and enclosed values that a function uses, except for their `name`."""
    for code in byte_code.nested(function.__code__):
        for used, then in pairwise(dis.get_instructions(code)):
            if used.opname == "LOAD_GLOBAL" and (then.opname, then.argval) != ("LOAD_ATTR", "name"):
                yield function.__globals__.get(used.argval)
    yield from (*(function.__defaults__ or ()), getattr(function, "__wrapped__", None))
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # It has no value yet.
            yield cell.cell_contents


def without_parts(found: Sequence[T]) -> list[T]:
    """The dags and workflow functions of a script, except the functions that are only parts of others."""
    functions = [each for each in found if isinstance(each, WorkflowFunction)]
    parts: dict[object, Sequence[object]] = {each: each.parts() for each in functions} if len(functions) > 1 else {}
    inner = [part for outer, own in parts.items() for part in own if outer not in parts.get(part, ())]
    return [each for each in found if each not in inner]


def _option(workflow_name: str, parameter: inspect.Parameter, docstring: str, names: dict[str, Any]) -> Option:
    if parameter.kind not in _KEYWORD_KINDS:
        where = f"parameter {parameter.name!r} of workflow {workflow_name!r}"
        raise UsageError(f"{where} cannot be given by its name; use plain parameters only, without *, ** and /")
    is_required = parameter.default is inspect.Parameter.empty
    line = re.search(rf"^\s*{parameter.name}: +(.+)$", docstring, re.MULTILINE)
    default = None if is_required else parameter.default
    kind = _annotation_type(parameter.annotation, names)
    resolve_field_types(kind)
    return Option.of_function(parameter.name, default, line and line[1], kind, is_required=is_required)


def _annotation_type(annotation: Any, names: dict[str, Any]) -> Any:
    """The type of an option; Any if there is no annotation, or if it cannot be understood."""
    if annotation is inspect.Parameter.empty:
        return Any
    try:  # A text, or one within it, as `from __future__ import annotations` leaves them.
        return get_type_hints(SimpleNamespace(__annotations__={"it": annotation}), names, include_extras=True)["it"]
    except Exception:  # It may name types that only type checkers import.
        return Any
