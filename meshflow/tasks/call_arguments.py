"""The arguments of a call or a map in a workflow function, with placeholders instead of handles."""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

from meshflow.errors import PickleFailed, UsageError
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Handle, PartOf, ValueOf, Wiring, map_leaves
from meshflow.pickling.pickler import dump_parts
from meshflow.pickling.run_data import MIN_BYTES
from meshflow.tasks.mapping import as_list, max_rows, slice_size_of

_ALWAYS_SENDABLE = (int, float, bool, str, type(None), ValueOf)

_MAX_DIVIDED_SIZE = 128
"""Single rows follow slices up to this size, because each row unpickles its whole slice."""


def wire_lists(
    wiring: Wiring,
    name: str,
    called: str,
    lists: Sequence[Any],
    slice_size: int | None = None,
    *,
    may_divide: bool = False,
) -> tuple[list[Any], dict[str, None]]:
    """The positional arguments of `called.map()` for the task `name`, and the tasks from which they come. `slice_size`
    is its `batch_size`. `may_divide`: its single rows can follow slices.

    Raises:
        UsageError: there is none, or one is neither a list nor a task.
    """
    if not lists:
        raise UsageError(f"{called}.map() needs something to map over; give it a list or a task as an argument")
    from meshflow.tasks.call_values import as_generated  # Task processes do not need it.

    most = max_rows(slice_size)
    lists = [as_generated(islice(each, most + 1)) if isinstance(each, Iterator) else each for each in lists]
    lists = [
        each if isinstance(each, Handle) else as_list(each, f"argument {index} of {called}.map()", slice_size)
        for index, each in enumerate(lists, 1)
    ]
    parents: dict[str, None] = {}
    wire = wiring.handle_replacer(name, parents)
    wired = [wire_argument(each, wire, str(index), name) for index, each in enumerate(lists, 1)]
    return [_whole_unless_aligned(wiring, each, slice_size, may_divide=may_divide) for each in wired], parents


def _whole_unless_aligned(wiring: Wiring, wired: Any, slice_size: int | None, *, may_divide: bool) -> Any:
    """A map can follow instances that have the same rows as its own. Slices can also be made of other instances, and
    small ones can be divided. For a `PartOf`, it waits for all of them."""
    if type(wired) is not ValueOf:
        return wired
    parent = wiring.task(wired.task)
    parent_size = slice_size_of(parent)
    if parent_size == slice_size:
        return wired
    may_regroup = slice_size or (may_divide and parent_size and parent_size <= _MAX_DIVIDED_SIZE)
    return wired if may_regroup and _keeps_positions(wiring, parent) else PartOf(wired.task, ())


def follows_slices(wiring: Wiring, lists: Sequence[Any]) -> bool:
    """Whether a map with this result of `wire_lists` follows one with a `batch_size`."""
    return any(type(each) is ValueOf and slice_size_of(wiring.task(each.task)) for each in lists)


def _keeps_positions(wiring: Wiring, parent: BaseTask) -> bool:
    """Whether it is the map of a function or a step, whose rows keep their positions in its result."""
    if parent.splits is None or parent._job_role == "builtin":
        return False
    return not any(each.skips_failed for each in _maps_up_to(wiring, parent.name))


def check_pairing(wiring: Wiring, called: str, lists: Sequence[Any], slice_size: int | None = None) -> None:
    """For the result of `wire_lists`, if the lists are paired by position.

    Raises:
        UsageError: they may lack different rows, and are joined because of a `batch_size`, which closes the gaps.
    """
    origins = [_maps_up_to(wiring, each.task) for each in lists if isinstance(each, ValueOf)] if len(lists) > 1 else []
    gaps = {frozenset(each.name for each in maps if each.skips_failed) for maps in origins} - {frozenset[str]()}
    if len(gaps) > 1 and (slice_size or any(slice_size_of(each) for maps in origins for each in maps)):
        names = ", ".join(map(repr, sorted(set[str]().union(*gaps))))
        raise UsageError(
            f"{called}.map() pairs lists that may lack different rows, because {names} have skip_failed; with "
            "batch_size, their rows would not match, so let one map return all values of a row"
        )


def _maps_up_to(wiring: Wiring, name: str) -> list[BaseTask]:
    """The maps among this task and those whose results are split for it, directly or not."""
    names = [name]
    for each in names:
        names += [parent for parent in wiring.task(each).splits or () if parent not in names]
    return [task for task in map(wiring.task, names) if task.splits is not None]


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
