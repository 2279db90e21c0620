"""Prepares a graph of Dask for several hosts, which share no disk, no lock and no memory.

Dask fuses the work on a chunk with the task that writes it, or that joins all chunks. Here these ends become tasks of
their own, so that they can run in the program while the work runs on the mesh.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from dask._task_spec import (
    Alias,
    DataNode,
    GraphNode,
    Task,
    TaskRef,
    _execute_subgraph,
    convert_legacy_graph,
    fuse_linear_task_spec,
)
from dask.core import flatten
from dask.optimization import cull
from dask.tokenize import tokenize
from dask.utils import ensure_dict

from meshflow.protocol.structs import Struct

Graph = dict[Any, Any]

_WRITES = re.compile(
    r"(.*-)?store-map|to-(npy-stack|textfiles|hdf|orc|avro)-|toparquet|(to_sql|_write_csv|write_json_partition)-"
)
"""The names of the tasks by which Dask's collections write into files, or into objects of the program."""

_JOINS = re.compile(r"finalize-hlg|repartitiontofewer-")
"""Those of the last task of a computation, which makes one value of all chunks."""

_SHUFFLE_FOLDER = re.compile(r"z?partd-")

_MAX_SIBLINGS = 4


class Plan(Struct):
    """A graph, and where its tasks must run."""

    graph: Graph
    writes: set[Any]
    joins: set[Any]
    shuffles: set[Any]
    """The tasks that shuffle through a folder."""
    wanted: set[Any]
    """The values that will come to the program."""


def plan_of(dsk: Any, keys: Any) -> Plan:
    """The necessary part of a graph. Tasks that only wait for one another are combined."""
    given = convert_legacy_graph(ensure_dict(dsk.__dask_graph__() if hasattr(dsk, "__dask_graph__") else dsk))
    needed, _ = cull({key: _with_key(key, node) for key, node in given.items()}, keys)
    results = set(flatten([keys]))
    last = results | {needed[key].target for key in results if isinstance(needed[key], Alias)}
    graph: Graph = {}
    joins: set[Any] = set()
    for key, node in needed.items():
        has_join = key in last and _contains(key, node, _JOINS)
        pieces = dict(_pieces(key, node)) if has_join or _contains(key, node, _WRITES) else {key: node}
        graph |= pieces
        joins.update(_named(pieces, _JOINS) if has_join else ())
    writes, folders = _named(graph, _WRITES), _named(graph, _SHUFFLE_FOLDER)
    shuffles = folders | {key for key, node in graph.items() if folders and not folders.isdisjoint(node.dependencies)}
    ends = writes | joins | shuffles
    inputs = {each for key in ends for each in graph[key].dependencies}
    for key in (inputs & graph.keys()) - needed.keys():  # Within a task, a part of a bag is an iterator.
        if isinstance(graph[key], Task):
            graph[key] = Task(key, _listed, graph[key])
    # A value for only one other task need not be sent. Arrays and bags are optimized for this, delayed calls are not.
    with suppress(Exception):  # Dask's own schedulers do not do this, so it is not tested with all inputs.
        graph = fuse_linear_task_spec(graph, results | ends | inputs)
    wanted = results | {each for key in joins | shuffles for each in graph[key].dependencies}
    wanted |= {graph[key].target for key in wanted if isinstance(graph.get(key), Alias)}
    return Plan(graph, writes, joins, shuffles, wanted)


def siblings(graph: Mapping[Any, GraphNode]) -> dict[Any, Sequence[Any]]:
    """For tasks that need no other task: the small group of those whose values will meet."""
    groups: dict[Any, Sequence[Any]] = {}

    def source(key: Any) -> Any:
        return source(node.target) if isinstance(node := graph.get(key), Alias) and node.target != key else key

    for key, node in graph.items():
        if isinstance(node, Task) and all(isinstance(graph.get(each), DataNode) for each in node.dependencies):
            groups[key] = (key,)
    for node in graph.values():
        met = {member for each in node.dependencies for member in groups.get(source(each), ())}
        if 1 < len(met) <= _MAX_SIBLINGS:
            groups |= dict.fromkeys(met, tuple(met))
    return {key: group for key, group in groups.items() if len(group) > 1}


def _with_key(key: Any, node: GraphNode) -> GraphNode:
    """The node with this key. Some collections store it under a key that differs from its own, and such nodes cannot be
    fused."""
    if node.key == key:
        return node
    return Alias(key, node.target) if isinstance(node, Alias) else node.substitute({}, key=key)


def _name(key: Any) -> str:
    return str(key[0] if isinstance(key, tuple) else key)


def _is_fused(node: object) -> bool:
    return isinstance(node, Task) and node.func is _execute_subgraph


def _named(graph: Graph, names: re.Pattern[str]) -> set[Any]:
    return {key for key, node in graph.items() if isinstance(node, Task) and names.match(_name(key))}


def _contains(key: Any, node: Any, names: re.Pattern[str]) -> bool:
    """Whether a fused task has such a part."""
    inner: Graph = node.args[0] if _is_fused(node) else {}
    return any(names.match(_name(each)) or _contains(each, inner[each], names) for each in inner)


def _pieces(key: Any, node: Any) -> Iterator[tuple[Any, Any]]:
    """The parts of a fused task, with new keys, and its own key as another name of the last one."""
    inner, last, parameters, *arguments = node.args
    token = tokenize(key)
    names = {each: (f"{_name(each)}-{token}", number) for number, each in enumerate(inner)}
    values: dict[Any, Any] = dict(names)
    for parameter, argument in zip(parameters, arguments, strict=True):
        is_node = isinstance(argument, GraphNode | TaskRef)
        values[parameter] = argument.key if isinstance(argument, TaskRef) else argument
        values[parameter] = values[parameter] if is_node else DataNode(None, argument)
    for each, part in inner.items():
        piece = _with_key(names[each], part.substitute(values))
        has_end = _contains(each, piece, _WRITES) or _contains(each, piece, _JOINS)
        yield from _pieces(names[each], piece) if has_end else [(names[each], piece)]
    yield key, Alias(key, names[last])


def _listed(value: object) -> object:
    return list(value) if isinstance(value, Iterator) else value
