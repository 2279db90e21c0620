"""The arguments of a call or a map in a workflow function, with placeholders instead of handles."""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from meshflow.errors import PickleFailed, UsageError
from meshflow.models.wiring import Handle, ValueOf, Wiring, map_leaves
from meshflow.pickling.pickler import dump_parts
from meshflow.pickling.run_data import MIN_BYTES
from meshflow.tasks.mapping import MAX_ROWS, as_list

_ALWAYS_SENDABLE = (int, float, bool, str, type(None), ValueOf)


def wire_lists(wiring: Wiring, name: str, called: str, lists: Sequence[Any]) -> tuple[list[Any], dict[str, None]]:
    """The positional arguments of `called.map()` for the task `name`, and the tasks from which they come.

    Raises:
        UsageError: there is none, or one is neither a list nor a task.
    """
    if not lists:
        raise UsageError(f"{called}.map() needs something to map over; give it a list or a task as an argument")
    from meshflow.tasks.call_values import as_generated  # Task processes do not need it.

    lists = [as_generated(islice(each, MAX_ROWS + 1)) if isinstance(each, Iterator) else each for each in lists]
    lists = [
        each if isinstance(each, Handle) else as_list(each, f"argument {index} of {called}.map()")
        for index, each in enumerate(lists, 1)
    ]
    parents: dict[str, None] = {}
    wire = wiring.handle_replacer(name, parents)
    return [wire_argument(each, wire, str(index), name) for index, each in enumerate(lists, 1)], parents


def wire_argument(value: Any, wire: Callable[[Any], Any], parameter: str, task: str) -> Any:
    """An argument in which handles were replaced by placeholders. It was checked that it can be sent."""
    try:
        wired = map_leaves(value, wire)
        if type(wired) not in _ALWAYS_SENDABLE:
            dump_parts(wired, MIN_BYTES)
    except RecursionError:
        raise UsageError(f"argument {parameter!r} of task {task!r} is nested too deep, or contains itself") from None
    except PickleFailed as exc:
        if isinstance(exc.__context__, UsageError):  # A handle in a place where it is not allowed.
            raise exc.__context__ from None
        reason = f"{exc.reason}; make it within the task, from something that can be sent"
        raise PickleFailed(f"argument {parameter!r} of task {task!r}", reason) from None
    return wired
