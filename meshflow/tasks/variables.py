"""Finds the value of a name in a step.

The order of the search: the variables of the executor, which nothing can replace; the data from the parents, first the
default dataset and then the others from the last to the first, as when they are merged; and the data store, which
contains the arguments of the workflow.
"""

from collections.abc import Mapping
from typing import Any

from meshflow.errors import WorkflowError
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.task_data import MultiTaskData

_ABSENT = object()


class UnresolvedName(WorkflowError):
    """A step needs a value, but there is no value with this name."""


class Variables:
    """Values by name; `fixed` are those of the executor."""

    def __init__(self, fixed: Mapping[str, Any], data: MultiTaskData, store: DataStoreDocument) -> None:
        self._fixed = fixed
        self._data = data
        self._store = store

    def get(self, name: str) -> Any:
        """The value in a tuple; an empty tuple if there is no value with this name."""
        try:
            return (self[name],)
        except KeyError:
            return ()

    def __getitem__(self, name: str) -> Any:
        """Raises:
        KeyError: there is no value with this name.
        """
        if name in self._fixed:
            return self._fixed[name]
        if name in (values := self._data.default_dataset.data):
            return values[name]
        for dataset in reversed(list(self._data)):
            if name in dataset:
                return dataset[name]
        value = self._store.get(name, _ABSENT)
        if value is _ABSENT:
            raise KeyError(name)
        return value
