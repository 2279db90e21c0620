"""A task that sorts a list into groups and starts a dag for each of them.

The match of an item determines its group: the named group `match` of the pattern, or the first group, or the whole
match. Items that do not match belong to no group.

Invariants:
1. Groups start in the order of their first items, and keep the order of the list. No group is empty.
2. The data of the task itself does not change, because each dag gets a copy.
3. If a group may continue with the next list (`flush_on_end=False`), it waits in the store under `chunking_list`, and
   comes first the next time.
"""

import re
from copy import deepcopy
from typing import Unpack

from meshflow.errors import WorkflowError
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData
from meshflow.models.task_parameters import TaskParameters
from meshflow.tasks.options import TaskOptions, ValueOrCallable

_PENDING_KEY = "chunking_list"


class ChunkingTask(BaseTask):
    """Starts `dag_name` once for each group of items in the list `data[in_key]`.

    Each option may also be a function of `(data, store)`.

    Args:
        name: Unique within its dag.
        dag_name: The dag to start.
        match_pattern: A regular expression, which is searched in each item. The matched text is the name of the item's
            group.
        in_key: The key of the list of strings in the data.
        out_key: The key under which the started dag finds its group; None: `in_key`.
        flush_string: An item that ends the group before it, even if the next item has the same match. It belongs to no
            group itself. Only with `force_consecutive`.
        flush_on_end: Whether the end of the list also ends the last group. If not, this group is kept for the next
            list, unless a flush string ended it. Without `force_consecutive`, the end of the list always ends all
            groups.
        force_consecutive: Whether an item of another group ends a group. If not, all items with the same match are one
            group.
        decimate: Keep only every n-th item of a group, beginning with the first; at least 1.
        **options: The options of `BaseTask`.
    """

    def __init__(
        self,
        name: str,
        dag_name: ValueOrCallable[str],
        match_pattern: ValueOrCallable[str],
        in_key: ValueOrCallable[str],
        out_key: ValueOrCallable[str | None] = None,
        flush_string: ValueOrCallable[str] = "|",
        flush_on_end: ValueOrCallable[bool] = True,
        force_consecutive: ValueOrCallable[bool] = True,
        decimate: ValueOrCallable[int] = 1,
        **options: Unpack[TaskOptions],
    ) -> None:
        super().__init__(name, **options)
        self.params = TaskParameters(
            dag_name=dag_name,
            match_pattern=match_pattern,
            in_key=in_key,
            out_key=out_key,
            flush_string=flush_string,
            flush_on_end=flush_on_end,
            force_consecutive=force_consecutive,
            decimate=decimate,
        )

    def run(
        self,
        data: MultiTaskData,
        store: DataStoreDocument,
        signal: TaskSignal,
        context: TaskContext,
        **kwargs: object,
    ) -> None:
        """Start the dags. The task does not wait for their end.

        Raises:
            WorkflowError: there is no list under `in_key`, or `decimate` is less than 1.
            DagNameUnknown: the workflow has no dag of that name.
        """
        params = self.params.eval(data, store)
        if params.decimate < 1:
            raise WorkflowError(f"decimate of task {self.name!r} is {params.decimate!r}, expected at least 1")
        pattern = re.compile(params.match_pattern)
        pending: list[str] = store.get(_PENDING_KEY, [])
        items = pending + self._items(data, params.in_key)
        unfinished: list[str] = []
        if params.force_consecutive:
            groups, is_last_open = _consecutive(items, pattern, params.flush_string)
            if is_last_open and not params.flush_on_end:
                unfinished = groups.pop()
        else:
            groups = _all_equal(items, pattern)
        for group in groups:
            chunk = deepcopy(data)
            chunk[params.in_key if params.out_key is None else params.out_key] = group[:: params.decimate]
            signal.start_dag(params.dag_name, data=chunk)
        # Last, so that an attempt which was lost while it started dags is repeated with the same groups.
        if unfinished != pending:
            store.set(_PENDING_KEY, unfinished)

    def _items(self, data: MultiTaskData, key: str) -> list[str]:
        items = data.default_dataset.get(key)
        if not isinstance(items, (list, tuple)):
            raise WorkflowError(f"task {self.name!r} expects a list in data[{key!r}], and there is {items!r:.80}")
        return list(items)


def _consecutive(items: list[str], pattern: re.Pattern[str], flush_string: str) -> tuple[list[list[str]], bool]:
    """Groups of neighbouring items, and whether the last group could still grow."""
    groups: list[list[str]] = []
    current: str | None = None
    for item in items:
        if item == flush_string:
            current = None
            continue
        name = _group_name(item, pattern)
        if name is None:
            continue
        if name != current:
            groups.append([])
            current = name
        groups[-1].append(item)
    return groups, current is not None


def _all_equal(items: list[str], pattern: re.Pattern[str]) -> list[list[str]]:
    groups: dict[str, list[str]] = {}
    for item in items:
        name = _group_name(item, pattern)
        if name is not None:
            groups.setdefault(name, []).append(item)
    return list(groups.values())


def _group_name(item: str, pattern: re.Pattern[str]) -> str | None:
    """The group that `item` belongs to, or None if it belongs to none."""
    found = pattern.search(item)
    if found is None:
        return None
    if "match" in pattern.groupindex:
        return found["match"]
    return found[1] if pattern.groups else found[0]
