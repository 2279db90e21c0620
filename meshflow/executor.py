"""The mesh as a `concurrent.futures.Executor`, for programs and libraries that use this interface.

    with meshflow.Executor() as executor:
        print(list(executor.map(math.factorial, range(10))))

It gives the same guarantees as CPython's `ProcessPoolExecutor`, and is tested with CPython's own tests. There are three
differences:

1. More functions can be sent: lambdas, closures, and functions of a script or a notebook.
2. If a call ends its process, only this call fails, with a `BrokenProcessPool`. The executor is not broken: other calls
   continue, and new ones are accepted. Only an initializer that fails breaks it.
3. Short calls are combined automatically. A `chunksize` is accepted, but not needed.

A `_Pool` connects the program with the thread that makes calls. It has no reference to its `Executor`. So if the
program drops the executor without a `shutdown`, all submitted calls are still performed, and then everything is closed.
"""

import atexit
import logging
import os
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent import futures
from concurrent.futures import process
from concurrent.futures.process import BrokenProcessPool
from contextlib import ExitStack, suppress
from typing import Any, NoReturn, ParamSpec, TypeVar, overload

from meshflow.client.client import Client
from meshflow.client.local_mesh import open_client
from meshflow.config.durations import Duration, wait_s
from meshflow.core.caller.call_batches import Call
from meshflow.errors import PickleFailed
from meshflow.packing.calls import RemoteTraceback
from meshflow.pickling.initializer import InitializerFailed, initializing
from meshflow.pickling.kept_value import ArgumentProxy
from meshflow.session.calls.call_buffer import CallBuffer
from meshflow.session.calls.calls import (
    CallOptions,
    Calls,
    CallSender,
    cancel_all,
    describe_counts,
    program_code,
    want_all,
)
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection.call_results import CallFailed
from meshflow.sources.program import ProgramCode

P = ParamSpec("P")
T = TypeVar("T")

_LOG = logging.getLogger("concurrent.futures")
"""This logger belongs to Python. Users of executors look there for a failed initializer."""


class CallBroke(CallFailed, BrokenProcessPool):
    """A call has no result, usually because its process has ended. The executor can still be used."""


class Executor(futures.Executor):
    """Makes calls on a mesh, with the interface of a `ProcessPoolExecutor`."""

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: object = None,
        *,
        client: Client | None = None,
        connect: str | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        queue: str | None = None,
        priority: int | None = None,
        timeout_s: Duration | None = None,
        at_most_once: bool | None = None,
        cache: bool | None = None,
        **options: Any,
    ) -> None:
        """The executor uses the mesh of `client`, or of the node at `connect` (`host:port`), or the one that the
        configuration names or that runs on this host. If there is none, it starts a local mesh, which ends with the
        executor.

        `max_workers` limits the number of calls that run at the same time; a local mesh gets this number of slots.
        None: as many as the mesh accepts; for a local mesh, one slot for each core.

        Each task process calls `initializer` with `initargs` once, before its first call for this executor. If both the
        initializer and a function come from a script or notebook, it is called once for each such function, because
        each has its own globals. `queue`, `priority`, `at_most_once`, `cache` and further `options`, such as `timeout`
        and `retries`, are those of `Client.options`. They win over the options of a `@task` function.

        `mp_context` exists for programs that were written for a `ProcessPoolExecutor`. It has no effect, because nodes
        start the processes.

        Raises:
            NoMesh: no node answers at `connect`, or at the address of the configuration.
            WrongKey: a node is there, but refuses the key of this client.
            NodeDidNotStart: there is no mesh, and none could be started.
            PickleFailed: `initargs` cannot be pickled.
        """
        if not isinstance(max_workers, int | None):
            raise TypeError(f"max_workers must be a whole number, not {max_workers!r}; a client is given as client=...")
        if max_workers is not None and max_workers <= 0:
            raise ValueError(f"max_workers must be greater than 0, not {max_workers}")
        if initializer is not None and not callable(initializer):
            raise TypeError(f"initializer must be a callable, not {initializer!r}")
        named = {
            "queue": queue,
            "priority": priority,
            "at_most_once": at_most_once,
            "cache": cache,
            "timeout_s": timeout_s,
        }
        options |= {name: value for name, value in named.items() if value is not None}
        self._options = CallOptions().changed(options)
        queue = self._options.queue
        self._with_initializer = initializing(initializer, initargs)
        with ExitStack() as resources:
            is_local = False
            if client is None:
                client, is_local = open_client(resources, connect, slots=max_workers, queues=[queue])
            sender = client.mesh.start_loop(None if is_local else max_workers)
            resources.callback(sender.close)
            slots = sum(member.slots for member in client.mesh.living() if queue in member.queues)
            self._max_workers = max_workers or max(1, slots)  # Libraries such as dask read this attribute.
            self._pool = pool = _Pool(sender, self._max_workers, resources.pop_all())
            program = program_code(client.mesh.clone)
        self._calls = _ExecutorCalls(pool, program)
        weakref.finalize(self, pool.shut_down, wait=False).atexit = False

    def __reduce__(self) -> NoReturn:
        raise TypeError("an executor cannot be sent to another process; make one there: meshflow.Executor()")

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self._pool.describe()}>"

    @property
    def _broken(self) -> str:
        """The reason why no more calls are accepted; empty if they are. The name is known from CPython's pools."""
        return self._pool.broken

    @overload
    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> futures.Future[T]: ...

    @overload  # As in `Client`.
    def submit(  # type: ignore[overload-cannot-match]
        self, fn: Callable[..., T], one: ArgumentProxy, /, *args: Any, **kwargs: Any
    ) -> futures.Future[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, fn: Callable[..., T], one: Any, two: ArgumentProxy, /, *args: Any, **kwargs: Any
    ) -> futures.Future[T]: ...

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> futures.Future[T]:
        """Call a function, and return its future. If an argument cannot be pickled, the future has this error.

        Raises:
            RuntimeError: the executor was shut down.
            BrokenExecutor: its initializer failed.
        """
        self._pool.check()
        options, fn = self._options.for_function(fn)
        try:
            future: futures.Future[T] = self._calls.submit(options, self._with_initializer(fn), args, kwargs)
        except PickleFailed as problem:
            future = futures.Future()
            future.set_exception(problem)
        return future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: Duration | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Call a function for each row of the iterables, and return the results in order. If a call fails, or the
        iterator is closed, calls that have not started are cancelled.

        All calls are submitted at once. With `buffersize`, as in Python 3.14, only this number is submitted, and one
        more for each result that is taken. Then the iterables may be endless. With the option `batch_size`, it counts
        slices.

        Raises:
            ValueError: `chunksize` or `buffersize` is less than 1.
            TimeoutError: from the iterator: a result does not exist `timeout` seconds after this was called.
            PickleFailed: an argument cannot be pickled; no call is made. With a `buffersize`: from the iterator.
            RuntimeError, BrokenExecutor: as `submit`.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and buffersize < 1:
            raise ValueError(f"buffersize must be at least 1, or None for no limit, not {buffersize}")
        timeout_s = wait_s(timeout)
        until = None if timeout_s is None else time.monotonic() + timeout_s
        self._pool.check()
        options, fn = self._options.for_function(fn)
        if not options.batch_size:
            return self._map(options, fn, zip(*iterables, strict=False), until, buffersize)
        from meshflow.session.calls.sliced_map import SlicedMap  # Few programs need it.

        sliced = SlicedMap(fn, iterables, options.batch_size)
        return sliced.row_results(self._map(options, fn, sliced.arguments(), until, buffersize))

    def _map(
        self,
        options: CallOptions,
        fn: Callable[..., T],
        rows: Iterator[tuple[Any, ...]],
        until: float | None,
        buffersize: int | None,
    ) -> Generator[T, None, None]:
        function = self._with_initializer(fn)

        def submit(rows: Iterable[tuple[Any, ...]]) -> list[CallFuture[T]]:
            want_all(submitted := self._calls.map(options, function, rows))
            return submitted

        if buffersize is None:
            return _in_order(deque(submit(rows)), until)
        buffer = CallBuffer(rows, submit, buffersize)
        # The iterator keeps this executor alive, because it must submit more.
        return _in_order(buffer.futures, until, buffer.refill)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls, and close everything when all calls have ended. With `wait`, wait for this. With
        `cancel_futures`, cancel all calls except the first `max_workers` unfinished ones. A client that you have
        provided stays open."""
        self._pool.shut_down(wait=wait, cancel_futures=cancel_futures)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        """Wait for all calls and shut down. An interrupted program ends the calls instead of waiting."""
        if kind is not None and not issubclass(kind, Exception):
            self._pool.cancel_all()
        self.shutdown()


class _Pool:
    """The calls of one executor. This is a `CallSender` in front of another one, and knows the calls that have not
    ended."""

    def __init__(self, sender: CallSender, max_workers: int, resources: ExitStack) -> None:
        self.broken = ""
        """The reason why no more calls are made; empty if they are."""
        self._sender = sender
        self._max_workers = max_workers
        self._resources = resources
        self._lock = threading.Lock()
        self._closing = threading.Lock()
        self._pending: dict[Call, CallFuture[Any]] = {}
        self._pid = os.getpid()
        self._is_shut_down = False
        self._is_done = threading.Event()
        # Registered after the exit function of the sender, which ends all calls. Exit functions run in reverse order.
        atexit.register(self._at_exit)

    def check(self) -> None:
        """Raise the exception of `submit` if no more calls are accepted."""
        if self.broken:
            raise futures.BrokenExecutor(self.broken)
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def describe(self) -> str:
        """A short description of the state."""
        state = "broken, " if self.broken else "shut down, " if self._is_shut_down else ""
        return state + describe_counts(*self.counts())

    @property
    def is_own_thread(self) -> bool:
        """As in `CallSender`."""
        return self._sender.is_own_thread

    def counts(self) -> tuple[int, int]:
        """The number of calls on nodes, and of those that wait here."""
        return self._sender.counts()

    def expect(self, future: CallFuture[Any]) -> None:
        """Accept a call that waits for other calls. It will be submitted even after a shutdown."""
        with self._lock:
            self.check()
            self._pending[future.call] = future
        future._when_done(self._ended)

    def send(self, calls: Sequence[Call], code: bytes) -> None:
        """Send calls."""
        with self._lock:
            if self.broken or calls[0] not in self._pending:
                self.check()
            accepted = [call.mark for call in calls if isinstance(call.mark, CallFuture)]
            self._pending.update(zip(calls, accepted, strict=True))
        try:
            self._sender.send(calls, code)
        except BaseException:
            self._forget(calls)
            raise
        for future in accepted:
            future._when_done(self._ended)

    def cancel(self, calls: Sequence[Call]) -> None:
        """End calls, even if they run."""
        self._sender.cancel(calls)

    def close(self) -> None:
        """Do nothing, because `shut_down` closes the sender after the last call."""

    def _ended(self, future: futures.Future[Any]) -> None:
        assert isinstance(future, CallFuture)
        self._forget([future.call])

    def _forget(self, calls: Sequence[Call]) -> None:
        with self._lock:
            for call in calls:
                self._pending.pop(call, None)
            if self._is_shut_down and not self._pending:
                self._is_done.set()

    def set_broken(self, problem: InitializerFailed) -> None:
        """Let all calls fail, because their processes cannot be prepared."""
        if self.broken:
            return
        _LOG.critical("Exception in initializer", exc_info=problem)
        with self._lock:
            self.broken = str(problem)
            pending = dict(self._pending)
        for future in pending.values():
            with suppress(futures.InvalidStateError):
                future.set_exception(problem)
        self._sender.cancel(list(pending))

    def shut_down(self, *, wait: bool = True, cancel_futures: bool = False) -> None:
        """As `Executor.shutdown`. Without `wait`, a thread closes everything, and the program ends only after that."""
        if os.getpid() != self._pid:
            return  # A fork has neither the calls nor the objects to close.
        with self._lock:
            self._is_shut_down = True
            pending = list(self._pending.values())
            if not pending:
                self._is_done.set()
        # The first calls are running, or will soon: it takes a moment until a node reports free slots.
        for future in pending[self._max_workers :] if cancel_futures else ():
            future.cancel()
        if wait or not threading.main_thread().is_alive():  # A program that ends cannot start threads.
            self._finish()
        else:
            threading.Thread(target=self._finish, name="meshflow-executor").start()

    def _at_exit(self) -> None:
        """Shut down at the end of the program: after all calls, unless the program was interrupted."""
        if isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
            self.cancel_all()
        self.shut_down()

    def cancel_all(self) -> None:
        """End all calls, including running ones."""
        self._sender.cancel(list(self._pending))

    def _finish(self) -> None:
        try:
            self._is_done.wait()
        except KeyboardInterrupt:
            self.cancel_all()
            raise
        with self._closing:
            self._resources.close()
        atexit.unregister(self._at_exit)


class _ExecutorCalls(Calls):
    """Calls that are sent through a pool, which also knows those that wait for their arguments."""

    def __init__(self, pool: _Pool, program: ProgramCode) -> None:
        super().__init__(lambda: pool, program)
        self.pool = pool

    def _create_future(self, call: Call) -> "_ExecutorFuture":
        future = call.mark = _ExecutorFuture(call, self)
        return future

    def _create_deferred_future(self, call: Call) -> "_ExecutorFuture":
        future = self._create_future(call)
        self.pool.expect(future)
        return future


class _ExecutorFuture(CallFuture[Any]):
    """The future of a call. Its exceptions are those that users of executors know."""

    owner: _ExecutorCalls

    def set_exception(self, exception: BaseException | None) -> None:
        """Fail with an exception, or with the matching one that users of executors know."""
        if isinstance(exception, InitializerFailed):
            broken = futures.BrokenExecutor(str(exception))
            broken.__cause__ = exception
            super().set_exception(broken)
            self.owner.pool.set_broken(exception)
        elif isinstance(exception, CallFailed):
            super().set_exception(CallBroke(exception.message))
        else:
            if exception is not None and isinstance(exception.__cause__, RemoteTraceback):
                cause = process._RemoteTraceback(str(exception.__cause__))  # type: ignore[arg-type]  # It is a text.
                BaseException.__setattr__(exception, "__cause__", cause)
            super().set_exception(exception)


def _in_order(
    waiting: deque[CallFuture[T]], until: float | None, refill: Callable[[], None] = lambda: None
) -> Generator[T, None, None]:
    __tracebackhide__ = True  # As in `CallFuture.result`.
    try:
        refill()
        while waiting:
            # In a function, so that nothing here keeps a reference to the returned result.
            yield _result(waiting.popleft(), until)
            refill()
    except KeyboardInterrupt:
        cancel_all(waiting)
        raise
    finally:
        for each in waiting:
            each.cancel()


def _result(future: CallFuture[T], until: float | None) -> T:
    __tracebackhide__ = True  # As in `CallFuture.result`.
    try:
        return future.result(None if until is None else until - time.monotonic())
    except KeyboardInterrupt:
        cancel_all([future])
        raise
    finally:
        future.cancel()
