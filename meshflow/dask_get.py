"""Dask collections on the mesh.

    from meshflow.dask_get import get

    total = array.sum().compute(scheduler=get)
    with dask.config.set(scheduler=get):
        ...

Dask processes its graph in this program, and the tasks of the graph are calls on the mesh. Their results return to the
program, and are sent again with the calls that need them. So each of these values must fit into a message, the mesh
should be near, and this program needs enough memory for all values that are in use at the same time.

Source: `dask.local.get_async`, on which dask's own schedulers of threads and processes are based.
"""

import os
import socket
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import dask.config
from dask._task_spec import Alias, GraphNode, convert_legacy_graph, fuse_linear_task_spec
from dask.core import flatten
from dask.local import get_async, get_sync
from dask.optimization import cull
from dask.utils import ensure_dict, key_split

from meshflow.client.adapters import NamedFunction, slot_count
from meshflow.client.client import Client
from meshflow.client.local_mesh import shared_client
from meshflow.errors import PickleFailed
from meshflow.moved import stored_as
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection.task_slot import is_task_process

_TASKS_PER_SLOT = 4
"""The number of submitted tasks for each slot. More of them hide more of the time for messages, and short tasks can
share a message. But dask starts with tasks that free memory, so more submitted tasks need more memory."""

_STORE_KEY = "store-map"
"""The keys of tasks contain this text if `dask.array.store` uses them to write into its target."""

_SHUFFLE_FOLDERS = ("partd", "zpartd")
"""The names of the tasks that make the folder of a shuffle. All that use it must run on one host."""

# Dask chooses the method when it builds a graph, before it knows the scheduler. Its own choice needs one disk.
dask.config.update_defaults({"dataframe": {"shuffle": {"method": "tasks"}}})


def get(
    dsk: Any,
    keys: Any,
    *,
    client: Client | None = None,
    connect: str | None = None,
    queue: str = "task",
    num_workers: int | None = None,
    **kwargs: Any,
) -> Any:
    """The values of `keys`, in the same nested form, computed on a mesh: a scheduler for dask.

    `client` makes the calls, on nodes that serve `queue`; None: the client of this program for `connect`, see
    `shared_client`. `num_workers` is the maximum number of running tasks; None: the value in dask's configuration, else
    some for each slot. Other options of dask's schedulers are passed on; `rerun_exceptions_locally` has no effect.
    Inside a task process, the graph is computed in this process. Tasks that write into an object of this program, such
    as an array or an open file, are computed by one thread of this program. So are tasks that cannot be pickled, and
    shuffles through a folder.

    Raises:
        Any exception of the first task that fails; the other tasks are ended.
        PickleFailed: the result of a task cannot be pickled.
        CallFailed: the input or result of a task is too large for a message, or its process died.
        NoMesh, NodeDidNotStart: there is no mesh.
    """
    graph = _optimized(dsk, keys)
    if is_task_process():
        return get_sync(graph, keys, **kwargs)
    if client is None:
        client = shared_client(connect)
    count = num_workers or dask.config.get("num_workers", None) or _TASKS_PER_SLOT * max(1, slot_count(client, queue))
    scope = client.options(queue=queue)
    pending: set[CallFuture[Any]] = set()
    folders = {key for key in graph if key_split(key) in _SHUFFLE_FOLDERS}

    def submit(function: Callable[..., Any], tasks: list[tuple[Any, ...]]) -> Future[Any]:
        key = tasks[0][0]
        if _STORE_KEY not in str(key) and folders.isdisjoint((key, *graph[key].dependencies)):
            with suppress(PickleFailed):
                future = scope.submit(NamedFunction(function, key_split(key)), tasks)
                pending.add(future)
                future.add_done_callback(pending.discard)  # The future holds its result.
                return future
        return thread.submit(function, tasks)

    # With several threads, the locks that values bring from different processes would not exclude each other.
    with ThreadPoolExecutor(1, "meshflow-dask") as thread:
        try:
            return get_async(submit, count, graph, keys, get_id=_worker_id, **kwargs)
        finally:
            client.cancel(list(pending))


def _optimized(dsk: Any, keys: Any) -> dict[Any, Any]:
    """The necessary part of the graph. Tasks that only wait for one another are combined."""
    graph = ensure_dict(dsk.__dask_graph__() if hasattr(dsk, "__dask_graph__") else dsk)
    needed: dict[Any, Any]
    needed, _ = cull({key: _with_key(key, node) for key, node in convert_legacy_graph(graph).items()}, keys)
    # A value for only one other task need not be sent. Arrays and bags are optimized for this, delayed calls are not.
    try:
        fused: dict[Any, Any] = fuse_linear_task_spec(needed, set(flatten([keys])))
    except Exception:  # Dask's own schedulers do not do this, so it is not tested with all inputs.
        return needed
    return fused


def _with_key(key: Any, node: GraphNode) -> GraphNode:
    """The node with this key. Some collections store it under a key that differs from its own, and such nodes cannot be
    fused."""
    if node.key == key:
        return node
    return Alias(key, node.target) if isinstance(node, Alias) else node.substitute({}, key=key)


@stored_as("meshflow.dask_get", "_place")
def _worker_id() -> str:
    """The node and process of a task, for dask's diagnostics."""
    return f"{socket.gethostname()}/{os.getpid()}"
