"""The data that tasks pass to each other: datasets with aliases.

Invariants:
1. A task passes on only flattened data: one dataset, to which every alias refers.
2. If the same key has several values, the default dataset has priority; among the others, the one with the higher
   index.
3. A composed input has at least one dataset, so `data[key]` always has a meaning.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from typing import Any, Self

from meshflow.errors import DataInvalidAlias, DataInvalidIndex, DataMergeConflict
from meshflow.models.slices import SliceResult, results_in

RETURNED = "meshflow.returned"
"""The key for the result of a decorated task. The value is a tuple with one element, which is never merged."""


class TaskData:
    """One dataset: a dictionary, and the names of the tasks that have contributed to it."""

    _is_plain_data = True

    def __init__(self, data: dict[Any, Any] | None = None, *, task_history: list[str] | None = None) -> None:
        self._data = data if data is not None else {}
        self._task_history = task_history if task_history is not None else []

    @property
    def data(self) -> dict[Any, Any]:
        """The dictionary itself, not a copy."""
        return self._data

    @property
    def task_history(self) -> list[str]:
        """Names of the tasks that contributed, oldest first."""
        return self._task_history

    def add_task_history(self, task_name: str) -> None:
        """Note that `task_name` contributed."""
        self._task_history.append(task_name)

    def get(self, key: Any, default: Any = None) -> Any:
        """The value under `key`, or `default` if there is none."""
        return self._data.get(key, default)

    def set(self, key: Any, value: Any) -> None:
        """Put `value` under `key`."""
        self._data[key] = value

    def merge(self, dataset: "TaskData") -> None:
        """Merge `dataset` into this one: its values replace existing ones, nested dictionaries are merged, and lists
        are replaced.

        Raises:
            DataMergeConflict: one value is a dictionary and the other one is not. Everything before it was merged.
        """
        _merge(dataset.data, self._data, "")
        known = set(self._task_history)
        self._task_history += [name for name in dict.fromkeys(dataset.task_history) if name not in known]

    @property
    def _is_flat(self) -> bool:
        """Whether merging it into an empty dataset would create the same data again."""
        return (
            type(self) is TaskData
            and type(self._data) is dict
            and not (self._data and any(isinstance(value, dict) for value in self._data.values()))
            and (not self._task_history or len(set(self._task_history)) == len(self._task_history))
        )

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return type(self)(deepcopy(self._data, memo), task_history=list(self._task_history))

    def __getitem__(self, key: Any) -> Any:
        return self._data[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._data[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._data[key]

    def __contains__(self, key: object) -> bool:
        return key in self._data

    # Without this, Python would try the integers 0, 1, ... as keys.
    __iter__ = None

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._data})"

    def __str__(self) -> str:
        return str(self._data)


class MultiTaskData:
    """The input and output of a task: one or more datasets, each with an index and any number of aliases.

    `data[key]` means the default dataset, `data("alias")` names one, and iterating yields all.
    """

    _is_plain_data = True

    def __init__(self, *, dataset: TaskData | None = None, aliases: Sequence[str] | None = None) -> None:
        self._datasets = [] if dataset is None else [dataset]
        self._aliases: dict[str, int] = dict.fromkeys(aliases, 0) if aliases else {}
        self._default_index = 0

    @property
    def default_index(self) -> int:
        """The index of the dataset that `data[key]` refers to; 0 unless it was set."""
        return self._default_index

    @property
    def default_dataset(self) -> TaskData:
        """The dataset that `data[key]` refers to.

        Raises:
            DataInvalidIndex: there is no dataset at all.
        """
        index, datasets = self._default_index, self._datasets
        return datasets[index] if 0 <= index < len(datasets) else self.get_by_index(index)

    def add_dataset(
        self, task_name: str, dataset: TaskData | None = None, *, aliases: Sequence[str] | None = None
    ) -> None:
        """Append a dataset (an empty one if None) under the name of the task it came from, and under `aliases`."""
        index = len(self._datasets)
        self._datasets.append(dataset if dataset is not None else TaskData())
        self._aliases[task_name] = index
        for alias in aliases or ():
            self._aliases[alias] = index

    def add_alias(self, alias: str, index: int) -> None:
        """Make `alias` a further name of the dataset at `index`.

        Raises:
            DataInvalidIndex: there is no such dataset.
        """
        self._aliases[alias] = self._normalize_index(index)

    def get_by_index(self, index: int) -> TaskData:
        """The dataset at `index`; negative ones count from the end.

        Raises:
            DataInvalidIndex: there is no such dataset.
        """
        return self._datasets[self._normalize_index(index)]

    def get_by_alias(self, alias: str) -> TaskData:
        """The dataset known as `alias`: the name of the task it came from, or of the slot it was put into.

        Raises:
            DataInvalidAlias: there is no such dataset.
        """
        return self.get_by_index(self._index_of(alias))

    def has_alias(self, alias: str) -> bool:
        """Whether there is a dataset known as `alias`."""
        return alias in self._aliases

    def set_default_by_index(self, index: int) -> None:
        """Use the dataset at `index` for `data[key]` from now on.

        Raises:
            DataInvalidIndex: there is no such dataset.
        """
        self._default_index = self._normalize_index(index)

    def set_default_by_alias(self, alias: str) -> None:
        """Use the dataset with the alias `alias` for `data[key]` from now on.

        Raises:
            DataInvalidAlias: there is no such dataset.
        """
        self._default_index = self._index_of(alias)

    def add_task_history(self, task_name: str) -> None:
        """Note in every dataset that `task_name` contributed."""
        for dataset in self._datasets:
            dataset.add_task_history(task_name)

    def flatten(self, in_place: bool = True) -> "MultiTaskData | None":
        """Merge all datasets into one. The default dataset comes last, so its values have priority. All aliases then
        refer to the merged dataset.

        If `in_place` is False, this object does not change, and the merged data is returned; otherwise this returns
        None.

        Raises:
            DataInvalidIndex: there is no dataset.
            DataMergeConflict: a dictionary would be merged with a value of another type.
        """
        if in_place and len(self._datasets) == 1 and self._datasets[0]._is_flat:
            return None
        default = self.default_dataset
        datasets = [*(other for other in self._datasets if other is not default), default]
        merged = TaskData(task_history=list({name: None for each in datasets for name in each.task_history}))
        for dataset in datasets:
            _merge(dataset.data, merged.data, "")
        if not in_place:
            return MultiTaskData(dataset=merged, aliases=list(self._aliases))
        self._datasets = [merged]
        self._aliases = dict.fromkeys(self._aliases, 0)
        self._default_index = 0
        return None

    def _normalize_index(self, index: int) -> int:
        """`index`, counted from the start."""
        count = len(self._datasets)
        if not -count <= index < count:
            raise DataInvalidIndex(f"there is no dataset with index {index}; this task data has {count}")
        return index % count

    def _index_of(self, alias: str) -> int:
        if alias not in self._aliases:
            known = ", ".join(map(repr, self._aliases)) or "none"
            raise DataInvalidAlias(f"there is no dataset with the alias {alias!r}; the aliases are: {known}")
        return self._aliases[alias]

    def __call__(self, alias: str) -> TaskData:
        return self.get_by_alias(alias)

    def __iter__(self) -> Iterator[TaskData]:
        return iter(self._datasets)

    def __getitem__(self, key: Any) -> Any:
        return self.default_dataset[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self.default_dataset[key] = value

    def __delitem__(self, key: Any) -> None:
        del self.default_dataset[key]

    def __contains__(self, key: object) -> bool:
        return key in self.default_dataset

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._datasets}, aliases={self._aliases}, default={self._default_index})"


Parts = tuple[list[tuple[dict[Any, Any], list[str]]], dict[str, int], int]
"""Datasets with their histories, aliases, and the default index."""


def to_parts(data: MultiTaskData) -> Parts | MultiTaskData:
    """The data in built-in containers, which are pickled ten times as fast. Data of user-defined classes is returned
    unchanged."""
    if type(data) is not MultiTaskData:
        return data
    datasets = []
    for each in data._datasets:
        if type(each) is not TaskData:
            return data
        datasets.append((each._data, each._task_history))
    return datasets, data._aliases, data._default_index


def from_parts(parts: Parts | MultiTaskData) -> MultiTaskData:
    """The data from the result of `to_parts`."""
    if isinstance(parts, MultiTaskData):
        return parts
    data = MultiTaskData()
    datasets, data._aliases, data._default_index = parts
    data._datasets = [TaskData(content, task_history=history) for content, history in datasets]
    return data


def compose(inputs: Sequence[tuple[str, str | None, MultiTaskData]], *, task_name: str) -> MultiTaskData:
    """The input of the task `task_name`, from the results of its parents.

    `inputs` are `(parent task, slot or None, its result)` for each parent that was not skipped, in edge order. The
    first one becomes the default. The default dataset of each result is used without copying it. Without any parent,
    the input is one empty dataset under the task's own name.
    """
    data = MultiTaskData()
    if not inputs:
        data.add_dataset(task_name)
    for parent, slot, result in inputs:
        data.add_dataset(parent, result.default_dataset, aliases=[slot] if slot else None)
    return data


def empty_map_result() -> MultiTaskData:
    """The initial result of a mapped task: a list to which the results of its instances are added."""
    return MultiTaskData(dataset=TaskData({RETURNED: ([],)}))


def append_instance_result(items: MultiTaskData, result: MultiTaskData) -> None:
    """Append the `instance_results` of the next instance to a list that `empty_map_result` has made."""
    items.default_dataset[RETURNED][0].extend(instance_results(result))


def instance_results(result: MultiTaskData) -> list[Any]:
    """What an instance adds to the result of its map: its value, or None if it was stopped; for a slice, the result for
    each row."""
    held = result.default_dataset.get(RETURNED, (None,))
    return results_in(held.value) if type(held) is SliceResult else [held[0]]


def element_of(result: MultiTaskData) -> Any:
    """What an instance passes to the instance that follows it: its value, or the results of its slice."""
    held = result.default_dataset.get(RETURNED, (None,))
    return results_in(held.value) if type(held) is SliceResult else held[0]


def returned_by(result: MultiTaskData) -> Any:
    """The value that an instance has returned, or None if it was stopped."""
    return result.default_dataset.get(RETURNED, (None,))[0]


def returned_length(result: MultiTaskData) -> int:
    """The length of the list that a task has returned; 0: it has returned none."""
    value = returned_by(result)
    return len(value) if type(value) in (list, tuple) else 0


def value_of(data: MultiTaskData) -> Any:
    """The returned value, if this is the result of a decorated task; otherwise the data itself."""
    dataset = data.default_dataset
    return dataset[RETURNED][0] if RETURNED in dataset else data


def _merge(source: Mapping[Any, Any], target: dict[Any, Any], path: str) -> None:
    for key, value in source.items():
        if not isinstance(value, dict):
            target[key] = value
            continue
        key_path = f"{path}[{key!r}]"
        nested = target.setdefault(key, {})
        if not isinstance(nested, dict):
            raise DataMergeConflict(
                f"datasets cannot be merged: {key_path} is a dictionary in one and {type(nested).__name__} in another; "
                "use different keys, or delete one of the two"
            )
        _merge(value, nested, key_path)
