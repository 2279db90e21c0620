"""Dask collections on the mesh.

    from meshflow.dask_get import get

    total = array.sum().compute(scheduler=get)
    with dask.config.set(scheduler=get):
        ...

Dask processes its graph in this program, and the tasks of the graph are calls on the mesh. Their large values go from
node to node. The hosts need share no disk and no lock: a task that needs one of the program runs in the program.

Source: `dask.local.get_async`, on which dask's own schedulers of threads and processes are based.
"""

import itertools
import logging
import socket
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

try:
    import dask.config
    from dask._task_spec import Alias, DataNode
    from dask.local import get_async, get_sync
    from dask.utils import key_split
except ModuleNotFoundError as _missing:
    from meshflow.system.extras import install_advice

    raise ModuleNotFoundError(
        f"{_missing}; for the extra 'dask', {install_advice('dask')}", name=_missing.name
    ) from None

from meshflow.client import dask_task
from meshflow.client.adapters import NamedFunction, serving_members
from meshflow.client.client import Client
from meshflow.client.dask_files import Files, missed_file
from meshflow.client.dask_graph import Plan, plan_of, siblings
from meshflow.client.dask_task import Stamps
from meshflow.client.local_mesh import shared_client
from meshflow.errors import PickleFailed
from meshflow.ids import NO_NODE, NodeId
from meshflow.moved import stored_as
from meshflow.protocol.member import Member
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection.call_results import CallFailed
from meshflow.session.connection.references import HeldResult
from meshflow.session.connection.task_slot import is_task_process

_TASKS_PER_SLOT = 4
"""The number of submitted tasks for each slot. More of them hide more of the time for messages, and short tasks can
share a message. But dask starts with tasks that free memory, so more submitted tasks need more memory."""

_LOG = logging.getLogger("meshflow.dask")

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
    environment: str | None = None,
    **kwargs: Any,
) -> Any:
    """The values of `keys`, in the same nested form, computed on a mesh: a scheduler for dask.

    `client` makes the calls, on nodes that serve `queue`; None: the client of this program for `connect`, see
    `shared_client`. `environment` is that of calls.
    `num_workers` is the maximum number of running tasks; None: the value in dask's configuration, else
    some for each slot. Other options of dask's schedulers are passed on; `rerun_exceptions_locally` and `chunksize`
    have no effect. Inside a task process, the graph is computed in this process. One thread of this program runs the
    tasks that cannot be pickled, and those that need its objects, or files that the nodes do not see.

    Raises:
        Any exception of the first task that fails; the other tasks are ended.
        PickleFailed: the result of a task cannot be pickled.
        CallFailed: the process of a task died.
        NoMesh, NodeDidNotStart: there is no mesh.
    """
    plan = plan_of(dsk, keys)
    if is_task_process():
        return get_sync(plan.graph, keys, **kwargs)
    if client is None:
        client = shared_client(connect)
    members = serving_members(client, queue)
    slots = max(1, sum(member.slots for member in members))
    count = num_workers or dask.config.get("num_workers", None) or _TASKS_PER_SLOT * slots
    kwargs = {name: value for name, value in kwargs.items() if name not in ("chunksize", "dumps", "loads")}
    # With several threads, the locks that values bring from different processes would not exclude each other.
    with Files() as files, ThreadPoolExecutor(1, "meshflow-dask") as thread:
        computation = _Computation(plan, client, {"queue": queue, "environment": environment}, members, files, thread)
        try:
            return _values(get_async(computation.submit, count, plan.graph, keys, chunksize=1, **kwargs), keys)
        finally:
            client.cancel(list(computation.pending))
            thread.shutdown(cancel_futures=True)


class _OnNode(NamedTuple):
    """What Dask has in place of a large value. The node keeps the value as long as this exists."""

    future: CallFuture[tuple[Any, str]]


class _Computation:
    """Runs the tasks of one graph, each as a call or in the `thread`."""

    def __init__(
        self,
        plan: Plan,
        client: Client,
        options: Mapping[str, Any],
        members: Sequence[Member],
        files: Files,
        thread: ThreadPoolExecutor,
    ) -> None:
        self.pending: set[CallFuture[Any]] = set()
        self._plan = plan
        self._files = files
        self._thread = thread
        self._names = {member.id: member.name for member in members}
        homes: dict[NodeId, Any] = {node: {**options, "home": node} for node in (NO_NODE, *self._names)}
        self._scopes = {node: client.options(**each) for node, each in homes.items()}
        self._is_spread = any(member.host != socket.gethostname() for member in members)
        self._siblings = siblings(plan.graph) if self._is_spread else {}
        self._homes: dict[Any, NodeId] = {}
        turns = sorted((slot / member.slots, member.id) for member in members for slot in range(member.slots))
        self._next_homes = itertools.cycle([node for _, node in turns] or [NO_NODE])
        self._unseen: set[str] = set()
        """The files that some node does not see as the program does."""
        self._warned: set[str] = set()

    def submit(self, _: object, batch: list[tuple[Any, ...]]) -> Future[Any]:
        """Start the only task of a batch of `get_async`."""
        ((key, (task, data), *_),) = batch
        answer: Future[Any] = Future()
        end = partial(_end, answer, key)
        if isinstance(task, Alias):
            end(data[task.target], dask_task.worker_id())
            return answer
        run_here = partial(self._run_here, task, data, answer, end)
        if (stamps := self._stamps(key, task, data)) is not None and self._unseen.isdisjoint(stamps):
            with suppress(PickleFailed):
                future = self._call(key, task, data, stamps)
                future._when_made(partial(self._on_made, key, stamps, future, answer, run_here))
                return answer
        run_here()
        return answer

    def _stamps(self, key: Any, task: Any, data: Mapping[Any, Any]) -> Stamps | None:
        """What a node must see to run a task; None: it runs in the program."""
        if key in self._plan.shuffles:
            self._warn("a shuffle through a folder runs in this program; on the mesh it needs the method 'tasks'")
        if key in self._plan.shuffles or key in self._plan.joins:
            return None
        given = {each: data[each] for each in data if isinstance(self._plan.graph.get(each), DataNode)}
        if key in self._plan.writes:
            return self._files.of_writer(task, given)
        return self._files.of_reader(task, given) if self._is_spread else {}

    def _call(self, key: Any, task: Any, data: Mapping[Any, Any], stamps: Stamps) -> CallFuture[Any]:
        if key in self._siblings and key not in self._homes:
            self._homes |= dict.fromkeys(self._siblings[key], next(self._next_homes))
        held = {each: value.future for each, value in data.items() if type(value) is _OnNode}
        here = {each: value for each, value in data.items() if each not in held}
        scope = self._scopes[self._homes.get(key, NO_NODE)]
        future = scope.submit(NamedFunction(dask_task.run, key_split(key)), task, here, held, stamps)
        if key in self._plan.wanted:
            future._want()
        self.pending.add(future)
        return future

    def _on_made(
        self,
        key: Any,
        stamps: Stamps,
        future: CallFuture[Any],
        answer: Future[Any],
        run_here: Callable[[], None],
        held: HeldResult | None,
    ) -> None:
        self.pending.discard(future)
        if held is not None:
            _end(answer, key, _OnNode(future), self._names.get(holder := held.reference.value.holder, holder))
        elif future.cancelled():
            answer.cancel()
        elif (error := future.exception()) is None:
            _end(answer, key, *future.result())
        elif path := missed_file(error):
            self._unseen.add(path)
            if key not in self._plan.writes:
                self._warn(f"a node lacks {path} or has another version, so this program reads it", key_split(key))
            run_here()
        elif isinstance(error, CallFailed) and error._needs_project:
            self._unseen.update(stamps)
            if key not in self._plan.writes:
                self._warn("no node sees the folder of this program, so this program uses its files", key_split(key))
            run_here()
        else:
            answer.set_exception(error)

    def _run_here(self, task: Any, data: Mapping[Any, Any], answer: Future[Any], end: Callable[..., None]) -> None:
        def run() -> None:
            try:
                end(task({key: _value(value) for key, value in data.items()}), dask_task.worker_id())
            except BaseException as error:
                answer.set_exception(error)

        _want(list(data.values()))
        with suppress(RuntimeError):  # Another task has failed.
            self._thread.submit(run)

    def _warn(self, text: str, kind: str = "") -> None:
        if self._is_spread and kind not in self._warned:
            self._warned.add(kind)
            _LOG.warning("%s", text)


def _end(answer: Future[Any], key: Any, value: object, worker: str) -> None:
    answer.set_result([(key, (value, worker), False)])


def _want(values: Sequence[object]) -> None:
    for value in values:
        if type(value) is _OnNode:
            value.future._want()


def _value(value: Any) -> Any:
    return value.future.result()[0] if type(value) is _OnNode else value


def _values(found: Any, keys: Any) -> Any:
    return tuple(map(_values, found, keys)) if isinstance(keys, list) else _value(found)


@stored_as("meshflow.dask_get", "_place")
def _worker_id() -> str:
    """Programs of earlier versions send this function with each task."""
    return dask_task.worker_id()
