"""joblib on the mesh, and all libraries that use joblib to run in parallel, such as scikit-learn.

    import meshflow.joblib_backend

    with joblib.parallel_config("meshflow"):
        search.fit(X, y)

Importing this module registers the name with joblib. Each of joblib's batches is one call on the mesh.

Invariants:
1. Any error of a batch, even while it is submitted, becomes the result of its future. joblib submits most batches in a
   callback, where an error would be lost and the caller would wait for ever.
2. joblib's callbacks, which read from the user's generator, run in their own threads, because the thread of the client
   must answer nodes. A waiting callback does not block others: it may be reading from another `Parallel`.
3. After calls were ended, joblib receives all their results before it continues. Otherwise, it would treat later ones
   as a part of the next work of the same `Parallel`. It would do so with the batches that it has made and not yet
   submitted too, so these are removed.
4. Inside a task process nothing is submitted, so no call waits for the slot that it uses itself.

Source: joblib, "Custom backend API" (1.5).
"""

import os
import socket
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from threading import Condition
from typing import Any

try:
    from joblib.parallel import AutoBatchingMixin, BatchedCalls, ParallelBackendBase, register_parallel_backend
except ModuleNotFoundError as _missing:
    from meshflow.system.extras import install_advice

    raise ModuleNotFoundError(
        f"{_missing}; for the extra 'joblib', {install_advice('joblib')}", name=_missing.name
    ) from None

from meshflow.client.adapters import NamedFunction, serving_members, slot_count
from meshflow.client.client import Client
from meshflow.client.local_mesh import shared_client
from meshflow.pickling.arrays import memory_map_of, shared_view
from meshflow.pickling.initializer import initializing
from meshflow.session.calls.calls import CallOptions
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection.task_slot import is_task_process
from meshflow.sources.state.call_settings import BatchCallerState

NAME = "meshflow"
"""The name of this backend in joblib."""

_MIN_JOBS = 2
"""With 1, joblib would submit nothing, although the single slot may be on another host."""

_MAX_THREADS = 1024
"""The limit for the threads of callbacks. A new one is started only if all others wait."""

_ABORT_S = 2.0
"""The time limit for reporting ended calls to joblib. This takes almost no time, unless a callback waits for the
generator of the user."""

Callback = Callable[[Future[Any]], object]


class MeshflowBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Makes the calls of `joblib.Parallel` on a mesh.

    joblib makes its batches for `n_jobs` simultaneous calls, and submits twice as many at a time. The default is the
    number of slots of the mesh. With 1, the program itself makes the calls. The nodes determine how many calls run at
    the same time.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_inner_max_num_threads = True

    def __init__(
        self,
        nesting_level: int | None = None,
        *,
        connect: str | None = None,
        client: Client | None = None,
        inner_max_num_threads: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        idle_worker_timeout: float | None = None,
        **options: Any,
    ) -> None:
        """`client` makes the calls; None: the client of this program for `connect`, see `shared_client`. `options` are
        fields of `CallOptions`, for example `queue`.

        As for loky, `initializer` is called with `initargs` in each process before its first batch, and libraries such
        as BLAS use `inner_max_num_threads` in a call. `idle_worker_timeout` has no effect, because the nodes determine
        how long idle processes stay.
        """
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        self._connect = connect
        self._client = client
        self._with_initializer = initializing(initializer, initargs)
        self._options = CallOptions().changed(options)
        if self._options.batch_size:
            raise TypeError("joblib makes its own batches; write Parallel(batch_size=...)")
        self._pending: set[Future[Any]] = set()
        """The batches whose results joblib does not know yet."""
        self._caller: BatchCallerState | None = None
        self._is_near: bool | None = None
        """Whether calls can share the memory maps of the program; None: this `Parallel` has had none."""
        self._reported = Condition()
        self._callbacks = ThreadPoolExecutor(_MAX_THREADS, "meshflow-joblib")

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """The number of simultaneous calls for which joblib makes its batches."""
        if n_jobs == 0:
            raise ValueError("n_jobs is 0; expected a number above, or below to count from the slots of the mesh")
        if n_jobs == 1 or is_task_process():
            return 1
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        slots = slot_count(self._get_client(), self._options.queue)
        return max(_MIN_JOBS, slots + 1 + (-1 if n_jobs is None else n_jobs))

    def start_call(self) -> None:
        """A `Parallel` begins. All its batches have the settings that this thread has now."""
        self._caller, self._is_near = BatchCallerState(), None

    def submit(self, func: BatchedCalls, callback: Callback | None = None) -> Future[Any]:
        """Submit a batch. `callback` is called with its future after its end."""
        try:
            future = self._submit_batch(func)
        except Exception as problem:  # Invariant 1.
            future = Future()
            future.set_exception(problem)
        if callback is not None:
            self._pending.add(future)
            future.add_done_callback(lambda ended: self._ended(ended, callback))
        return future

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        """The result of a batch."""
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """End all submitted batches that have not ended."""
        out = list(self._pending)
        if out:
            self._get_client().cancel([future for future in out if isinstance(future, CallFuture)])
            with self._reported:
                self._reported.wait_for(lambda: self._pending.isdisjoint(out), _ABORT_S)
        parallel = getattr(self, "parallel", None)  # The last one that has used this backend.
        if getattr(parallel, "_aborting", False) and (ready := getattr(parallel, "_ready_batches", None)) is not None:
            ready.queue.clear()

    def terminate(self) -> None:
        """Clean up after the end of a `Parallel`."""
        self.reset_batch_stats()

    def _get_client(self) -> Client:
        if self._client is None:
            self._client = shared_client(self._connect)
        return self._client

    def _submit_batch(self, batch: BatchedCalls) -> Future[Any]:
        function = batch.items[0][0]
        threads = self.inner_max_num_threads
        runner = self._with_initializer(make_batch if threads is None else partial(make_batch_with, threads))
        kind = NamedFunction(runner, getattr(function, "__name__", type(function).__name__))
        caller = self._caller or BatchCallerState()
        functions = caller.numbered([each[0] for each in batch.items])
        batch.items = [
            (each, tuple(map(self._argument, arguments)), {name: self._argument(keywords[name]) for name in keywords})
            for each, (_, arguments, keywords) in zip(functions, batch.items, strict=True)
        ]
        with caller.submitting():
            return self._get_client().options(**asdict(self._options)).submit(kind, batch)

    def _argument(self, value: object) -> object:
        """With joblib, calls may return their results in a memory map. What they write to a copy would be lost."""
        if memory_map_of(value) is None:
            return value
        if self._is_near is None:
            hosts = {member.host for member in serving_members(self._get_client(), self._options.queue)}
            self._is_near = hosts == {socket.gethostname()} and not self._options.cache
        return shared_view(value, is_near=self._is_near)

    def _ended(self, future: Future[Any], callback: Callback) -> None:
        try:
            self._callbacks.submit(self._report, future, callback)
        except RuntimeError:  # The program ends, and nobody waits any more.
            self._pending.discard(future)

    def _report(self, future: Future[Any], callback: Callback) -> None:
        try:
            callback(future)
        finally:
            with self._reported:
                self._pending.discard(future)
                self._reported.notify_all()


def make_batch(batch: BatchedCalls) -> Any:
    """Make the calls of a batch."""
    return batch()


def make_batch_with(max_threads: int, batch: BatchedCalls) -> Any:
    """Make the calls of a batch. Libraries such as BLAS use at most `max_threads` threads."""
    # Libraries that are loaded later, and new programs, read the environment.
    os.environ.update(dict.fromkeys(ParallelBackendBase.MAX_NUM_THREADS_VARS, str(max_threads)))
    try:
        from threadpoolctl import threadpool_limits
    except ImportError:
        return batch()
    with threadpool_limits(max_threads):
        return batch()


register_parallel_backend(NAME, MeshflowBackend)
