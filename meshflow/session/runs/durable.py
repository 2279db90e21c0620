"""Calls of a function as a run: `Client.map_durable` creates it, and `RunHandle.results` reads it."""

import dataclasses
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from meshflow.labels import label_of
from meshflow.models.option_table import FORMER_NAMES, For, named_options, names_for
from meshflow.models.task_data import value_of
from meshflow.packing.calls import accepts, check_keywords, load_results, unpack_flat, unwrap_task
from meshflow.packing.datasets import load_data
from meshflow.packing.submission import Submission, pack_dag
from meshflow.passwords import hide_passwords
from meshflow.pickling.pickler import format_error
from meshflow.protocol.records import State
from meshflow.protocol.row_inputs import pack_inputs, unpack_inputs
from meshflow.protocol.structs import replace
from meshflow.session.runs.results import Ask, Fetch, failure_of, result_readers
from meshflow.tasks.calls_task import DAG_NAME, calls_dag, calls_of
from meshflow.tasks.function_task import TaskFunction
from meshflow.tasks.mapping import columns_of
from meshflow.tasks.signatures import positional_names
from meshflow.views.references import NotFound
from meshflow.views.rows import Row, row_of
from meshflow.views.run import RunView, TaskView

if TYPE_CHECKING:
    from meshflow.session.runs.session import Session

CALLS_DAG = f"{DAG_NAME}:1"


def pack_calls(
    function: Callable[..., object], rows: Iterable[tuple[Any, ...]], name: str | None = None, /, **keywords: Any
) -> Submission:
    """The workflow that calls the function with each row of arguments. The `keywords` are options; the function gets
    the others, also `rate`, `concurrency` and the former name of an option if it takes them. They win over the
    options of a `@task` function.

    Raises:
        PickleFailed: the function or an argument cannot be pickled.
        UsageError: an option is out of its range.
    """
    task_name = function.name if isinstance(function, TaskFunction) else None
    function, task_options = unwrap_task(function, For.DURABLE_CALLS)
    taken = [word for word in (*FORMER_NAMES, "rate", "concurrency") if word in keywords and accepts(function, word)]
    names = [word for word in (*names_for(For.DURABLE_CALLS), *FORMER_NAMES) if word not in taken]
    options = named_options(For.DURABLE_CALLS, {word: keywords.pop(word) for word in names if word in keywords})
    check_keywords(function, keywords, For.DURABLE_CALLS)
    _warn_of_taken(function, {"name": name, **options})
    rows = list(rows)
    dag = calls_dag(function, rows, keywords=keywords, **{**task_options, **options})
    function_name: str = getattr(function, "__name__", type(function).__name__)
    packed = pack_dag(name or task_name or function_name, dag, function=function)
    definition = packed.dags[DAG_NAME]
    spec = replace(definition.spec, call_inputs=pack_inputs(columns_of(positional_names(function), rows)))
    return dataclasses.replace(packed, dags={DAG_NAME: replace(definition, spec=spec)})


def _warn_of_taken(function: Callable[..., object], options: dict[str, Any]) -> None:
    """`Client.map` would give these keywords to the function."""
    for word, value in options.items():
        is_given = value is not None and (word, value) != ("queue", "task")
        if is_given and accepts(function, word) and not accepts(function, "any other keyword"):
            warnings.warn(
                f"{word}={value!r:.80} is an option of map_durable, and the function does not get it, although it has "
                f"such a parameter; to pass it on, map functools.partial(function, {word}=...)",
                stacklevel=4,
            )


def has_calls(view: RunView) -> bool:
    """Whether `map_durable` has started this run."""
    return list(view.dags) == [CALLS_DAG] and all(
        task.name.replace("-", "").isdigit() for task in view.dags[CALLS_DAG].tasks
    )


def results_of(ask: Ask, view: RunView, *, return_exceptions: bool = False, fetch: "Fetch | None" = None) -> list[Any]:
    """The result of each call of a run that has ended, in order; as `RunHandle.results`."""
    if not has_calls(view):
        raise NotFound(
            f"run {view.run} has no results of calls; only runs that map_durable has started have. What a task has "
            "returned is read by result(TASK)"
        )
    if view.state is not State.COMPLETED and not return_exceptions:
        raise failure_of(view)
    results: list[Any] = []
    for task, outcomes in _outcomes(ask, view, view.dags[CALLS_DAG].tasks, fetch):
        if outcomes is None:
            results += [failure_of(view) for _ in calls_of(task.name)]
        for is_returned, result in outcomes or ():
            if not is_returned and not return_exceptions:
                raise result
            results.append(result)
    return results


def read_calls(client: "Session", view: RunView, name: str | None = None) -> Iterator[Row]:
    """A row for each call of a run that `has_calls`, or of its task with this name.

    Raises:
        NotFound: it has no such task.
    """
    dag = view.dags[CALLS_DAG]
    tasks = [each for each in dag.tasks if name in (None, DAG_NAME, each.name)]
    if dag.tasks and not tasks:
        raise NotFound(f"run {view.run} has no task {name!r}; for all its calls, leave it out")
    count = calls_of(dag.tasks[-1].name).stop if dag.tasks else 0
    known = dag.spec.call_inputs if dag.spec else None
    inputs = unpack_inputs(known, count) if known else [{"call": number} for number in range(count)]
    for task, outcomes in _outcomes(client.ask, view, tasks, client.mesh.fetch):
        own = [row_of(task, inputs[each])._replace(label=label_of(inputs[each])) for each in calls_of(task.name)]
        for place, (is_returned, result) in enumerate(outcomes or ()):
            if is_returned:
                own[place] = own[place]._replace(value=result)
            else:
                error = hide_passwords(format_error(result)).partition("\n")[0]
                own[place] = own[place]._replace(state=State.FAILED.value, error=error)
        yield from own


def errors_of(client: "Session", view: RunView, tasks: Sequence[TaskView]) -> Iterator[tuple[int, str, str]]:
    """The number, the message and the traceback of each call of these tasks that has raised an error. No object of
    the user is unpickled."""
    readers = result_readers(client.ask, view, CALLS_DAG, {each.name for each in tasks})
    for task in (each for each in tasks if each.name in readers):
        results = unpack_flat(value_of(load_data(readers[task.name](None, client.mesh.fetch))))
        for number, result in zip(calls_of(task.name), results, strict=False):
            if isinstance(result, list):
                yield number, hide_passwords(result[1]), hide_passwords(result[2])


def _outcomes(
    ask: Ask, view: RunView, tasks: Sequence[TaskView], fetch: "Fetch | None"
) -> Iterator[tuple[TaskView, Iterator[tuple[bool, Any]] | None]]:
    """Each task with what `load_results` gives for its calls; None: it has not completed."""
    readers = result_readers(ask, view, CALLS_DAG, {each.name for each in tasks})
    for task in tasks:
        read = readers.pop(task.name, None)
        yield task, None if read is None else load_results(unpack_flat(value_of(load_data(read(None, fetch)))))
