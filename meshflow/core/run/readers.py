"""Which instances of later steps may read the temporary outputs of each instance of a map: those that come from it."""

from meshflow.core.run.task_graph import TaskGraph
from meshflow.protocol.graph import AFTER_SLOT
from meshflow.protocol.records import Links

_MAX_LINKS = 1_000_000

_Origins = dict[int, None] | None
"""The numbers of instances of the maker; None: all."""


def remover_links(graph: TaskGraph, remover: int) -> Links:
    """The links of a mapped remover. A reader without any is awaited as a whole."""
    followed = graph.followed(remover)
    readers = [parent for parent, slot in graph.parents(remover) if slot == AFTER_SLOT and parent in followed]
    links: Links = {}
    for maker in (parent for parent in followed if parent not in readers):
        count, search = len(graph.instances(maker)), _Search(graph, maker)
        links[graph.tasks.names[maker]] = tuple([(number,) for number in range(count)])
        for reader in readers:
            origins = [each for each in map(search.origins, graph.instances(reader)) if each is not None]
            if len(origins) < len(graph.instances(reader)) or sum(map(len, origins)) > _MAX_LINKS:
                continue
            rows: list[list[int]] = [[] for _ in range(count)]
            for number, own in enumerate(origins):
                for each in own:
                    rows[each].append(number)
            links[graph.tasks.names[reader]] = tuple(map(tuple, rows))
    return links


class _Search:
    def __init__(self, graph: TaskGraph, maker: int) -> None:
        self._graph = graph
        self._known: dict[int, _Origins] = {task: {at: None} for at, task in enumerate(graph.instances(maker))}
        self._behind = dict.fromkeys([maker, *map(graph.mapped_of, graph.below([maker]))])

    def origins(self, task: int) -> _Origins:
        if task not in self._known:
            self._known[task] = self._find(task)
        return self._known[task]

    def _find(self, task: int) -> _Origins:
        graph, mapped = self._graph, self._graph.mapped_of(task)
        if mapped not in self._behind:
            return {}
        if mapped == task:
            return None
        found: dict[int, None] = {}
        for parent in (*graph.row_sources(mapped), *(parent for parent, _ in graph.parents(task))):
            if (own := self.origins(parent)) is None:
                return None
            found |= own
        return found
