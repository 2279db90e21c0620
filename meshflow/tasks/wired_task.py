"""The base class of tasks that are made by a call in a workflow function, whose arguments may be results of others."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import Any

from meshflow.models.task import BaseTask
from meshflow.models.task_data import RETURNED, MultiTaskData
from meshflow.models.wiring import ValueOf, map_leaves
from meshflow.pickling import random_streams
from meshflow.tasks.named_folders import named_folders


class WiredTask(BaseTask):
    """In its arguments, a `ValueOf` is the placeholder for the result of one of its parents."""

    _arguments: tuple[Any, ...] = ()
    _keywords: Mapping[str, Any] = MappingProxyType({})
    _parents: tuple[str, ...] = ()
    _shared: tuple[str, ...] = ()
    """The parents whose results other tasks get too."""

    def _used_folders(self) -> list[tuple[str, bool, bool]]:
        return named_folders(getattr(self, "_function", None), [*self._arguments, *self._keywords.values()])

    @staticmethod
    def _find_callees(tasks: Sequence[BaseTask], project: str) -> list[tuple[list[BaseTask], list[BaseTask]]]:
        from meshflow.tasks.callees import find_callees  # Task processes do not need it.

        return find_callees(tasks, project)

    def fingerprint_parts(self) -> dict[str, object]:
        """The same as for all tasks, except that parents are described by their positions, because their names may
        change."""
        positions = {parent: str(index) for index, parent in enumerate(self._parents)}

        def by_position(leaf: Any) -> Any:
            return replace(leaf, task=positions[leaf.task]) if isinstance(leaf, ValueOf) else leaf

        found = super().fingerprint_parts()
        for name in ("_parents", "_splits", "_shared"):  # The edges of the dag already describe the parents.
            found.pop(name, None)
        return {name: map_leaves(value, by_position) if positions else value for name, value in found.items()}

    def pin_values(self, states: dict[str, Any]) -> Callable[[], None] | None:
        """Note the values of its call as they are now. Returns the function that gives them back to it; None: they
        cannot change. `states` is the same for all tasks of a workflow function."""
        from meshflow.tasks.call_values import States  # Task processes do not need it.

        known: States = states.get("known") or states.setdefault("known", States())
        own, keywords = vars(self), self._keywords
        places: list[tuple[str, Any, Any]] = [
            *((name, at, each) for name in ("_arguments", "_lists") for at, each in enumerate(own.get(name, ()))),
            *(("_keywords", name, each) for name, each in keywords.items()),
            ("_function", None, own.get("_function")),
        ]
        pinned = [(*place, state) for place in places if (state := known.of(place[2]))]

        def restore() -> None:
            for name, key, value, state in pinned:
                if (earlier := known.as_it_was(value, state)) is value:
                    continue
                if name == "_keywords":
                    earlier = {**own[name], key: earlier}
                elif key is not None:
                    earlier = (*own[name][:key], earlier, *own[name][key + 1 :])
                own[name] = earlier

        return restore if pinned else None

    def mark_shared(self, parents: Sequence[str]) -> None:
        """The random generators in their results give this task its own streams."""
        self._shared = tuple(parents)

    def _pop_parent_results(self, data: MultiTaskData) -> dict[str, Any]:
        """The results of the parents, by name. They are removed from the data, so that a stopped task does not pass on
        the result of a parent as its own."""
        values = {}
        for parent in self._parents:
            if data.has_alias(parent) and RETURNED in data(parent):
                (values[parent],) = data(parent)[RETURNED]
                del data(parent)[RETURNED]
        if self._shared:
            random_streams.reseed_shared(map(values.get, self._shared))
        return values

    def _fill_arguments(self, data: MultiTaskData) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The arguments and keywords, with the results that are taken from the data. A missing result is None."""
        values = self._pop_parent_results(data)

        def fill(leaf: Any) -> Any:
            return self._substitute(leaf, values)

        return map_leaves(self._arguments, fill), map_leaves(self._keywords, fill)

    def _substitute(self, leaf: Any, values: Mapping[str, Any]) -> Any:
        """A part of the arguments, with the values of the parents filled in."""
        return leaf.value_in(values) if isinstance(leaf, ValueOf) else leaf
