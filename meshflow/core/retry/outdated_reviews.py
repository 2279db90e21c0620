"""Applies the rule for a wait without `after=` (`sent_values.py`) to the tasks of a dag that have called waits.

Such *reviews* and the tasks after them do not count as results for each other: like orders, they have subjects of their
own. A review that has acted on its answer keeps it, with a warning, because another answer could refund a shipment.
"""

import math
from collections.abc import Collection, Iterator, Mapping

from meshflow.core.retry.call_archive import CallArchive
from meshflow.core.retry.changes import downstream_of
from meshflow.core.retry.selection import OldDag
from meshflow.core.retry.sent_values import result_position
from meshflow.core.run.call_paths import split_root
from meshflow.protocol.earlier_calls import EarlierCall


class OutdatedReviews:
    """For one dag run. Changes its `archive`. `roots` are the tasks of the dag and their instances, by their paths."""

    def __init__(self, dag: OldDag, archive: CallArchive, roots: Mapping[str, int]) -> None:
        self._dag = dag
        self._archive = archive
        self._roots = roots
        self._callers: dict[int, list[str]] = {}
        """For each review whose answers still count, the paths of the callers that have got them."""
        self._settled: dict[int, None] = {}
        """The tasks that have acted on an answer."""
        for caller, calls in archive.calls.items():
            root = roots.get(split_root(caller)[0])
            if root is not None and any(map(_is_answered, calls.values())):
                self._callers.setdefault(root, []).append(caller)
            if root is not None and _has_acted_on_answer(calls.values()):
                self._settled[root] = None
        for number, task in enumerate(dag.history.table.tasks):
            if task.caller is not None and task.wait and task.wait.value:  # A called workflow may have the wait.
                self._callers.setdefault(dag.history.root(number), [])
        self._reviews = {dag.history.place(root)[0]: None for root in self._callers}

    def drop_answers(self) -> list[int]:
        """Returns the old numbers of the reviews that must ask again."""
        roots = [root for root, _ in self._outdated() if root not in self._settled]
        for root in roots:
            for caller in self._callers.pop(root):
                calls = self._archive.calls[caller]
                calls.update({site: call.without_answer() for site, call in calls.items()})
        return roots

    def doubts(self) -> list[str]:
        """A sentence for the plan about the other outdated reviews."""
        name = self._dag.history.name
        return [
            f"{name(root)} {verb} its approval, although {name(subject)} runs again; to ask again, add --again and "
            "the name of the wait."
            for verb, reviews in (("keeps", self._outdated()), ("may keep", self._rows_after_new_results()))
            for root, subject in [*reviews][:1]
        ]

    def _rows_after_new_results(self) -> Iterator[tuple[int, int]]:
        """A row of a map is kept if it gets the same inputs, although these may only be paths or IDs."""
        history = self._dag.history
        rows = [
            root
            for path, root in self._roots.items()
            if history.place(root)[1] is not None and not self._dag.keeps(root) and self._was_answered(path)
        ]
        first_rows = {history.place(root)[0]: root for root in reversed(rows) if history.keepable_end(root)}
        for edge in self._dag.old_spec.edges if first_rows else ():
            is_remade = history.keepable_end(edge.parent) is not None and not self._dag.keeps(edge.parent)
            if edge.child in first_rows and is_remade:
                yield first_rows[edge.child], edge.parent

    def _was_answered(self, path: str) -> bool:
        return any(call.was_answered for call in self._archive.calls.get(path, {}).values())

    def _outdated(self) -> Iterator[tuple[int, int]]:
        """The reviews without parents that have ended after a result that is made again, each with that task."""
        if not self._callers:
            return
        dag = self._dag
        unrelated = self._reviews | dict.fromkeys(downstream_of(dag.old_spec, self._reviews))
        others = [task for task in self._roots.values() if dag.history.place(task)[0] not in unrelated]
        discarded = [(result_position(dag, task), task) for task in others if not dag.keeps(task)]
        position, subject = min(discarded, default=(math.inf, 0))
        children = {edge.child: None for edge in dag.old_spec.edges}
        for root in self._callers:
            if dag.history.place(root)[0] not in children and position < result_position(dag, root):
                yield root, subject


def _is_answered(call: EarlierCall) -> bool:
    return call.wait is not None and call.wait.value is not None


def _has_acted_on_answer(calls: Collection[EarlierCall]) -> bool:
    """For the calls of one caller."""
    answer_turns = [call.turn if _is_answered(call) else call.answer_turn for call in calls]
    first = min(filter(None, answer_turns), default=math.inf)
    return any(call.has_ended and call.wait is None and not call.answer_turn and call.turn > first for call in calls)
