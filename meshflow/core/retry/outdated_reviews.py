"""Applies the rule for a wait without `after=` (`sent_values.py`) to the tasks of a dag that have called waits.

Such *reviews* do not count as results for each other: like orders, they have subjects of their own.
"""

import math
from collections.abc import Mapping

from meshflow.core.retry.call_archive import CallArchive
from meshflow.core.retry.selection import OldDag
from meshflow.core.retry.sent_values import result_position
from meshflow.core.run.call_paths import split_root


class OutdatedReviews:
    """For one dag run. Changes its `archive`. `roots` are the tasks of the dag and their instances, by their paths."""

    def __init__(self, dag: OldDag, archive: CallArchive, roots: Mapping[str, int]) -> None:
        self._dag = dag
        self._archive = archive
        history = dag.history
        self._roots = roots
        self._callers: dict[int, list[str]] = {}
        """For each review whose answers still count, the paths of the callers that have got them."""
        for caller, calls in archive.calls.items():
            root = self._roots.get(split_root(caller)[0])
            if root is not None and any(call.wait and call.wait.value for call in calls.values()):
                self._callers.setdefault(root, []).append(caller)
        for number, task in enumerate(history.table.tasks):
            if task.caller is not None and task.wait and task.wait.value:  # A called workflow may have the wait.
                self._callers.setdefault(history.root(number), [])
        self._reviews = {history.place(root)[0]: None for root in self._callers}

    def drop_answers(self) -> list[int]:
        """Returns the old numbers of the reviews without parents that have ended after a result that is made again."""
        if not self._callers:
            return []
        dag = self._dag
        others = [task for task in self._roots.values() if dag.history.place(task)[0] not in self._reviews]
        first = min((result_position(dag, task) for task in others if not dag.keeps(task)), default=math.inf)
        children = {edge.child: None for edge in dag.old_spec.edges}
        unordered = [root for root in self._callers if dag.history.place(root)[0] not in children]
        outdated = [root for root in unordered if first < result_position(dag, root)]
        for root in outdated:
            for caller in self._callers.pop(root):
                calls = self._archive.calls[caller]
                calls.update({site: call.without_answer() for site, call in calls.items()})
        return outdated
