"""Calling functions on the mesh from a program.

    with Client() as client:
        future = client.submit(math.factorial, 20)
        squares = client.map(lambda x: x * x, range(1000))
        print(future.result(), sum(client.gather(squares)))
        total = client.submit(sum, squares)  # a call of what others return

A call is worth as much as the program that waits for it: when the client is closed, its calls are ended. What is to
outlive the program is a workflow.
"""

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import nullcontext
from dataclasses import fields
from functools import lru_cache
from operator import methodcaller
from typing import Any, Literal, ParamSpec, Protocol, TypedDict, TypeVar, Unpack, overload
from weakref import WeakSet

from meshflow.core.caller.call_batches import Call, Function
from meshflow.core.upkeep.code import keep, note
from meshflow.errors import UsageError
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.packing.calls import ArgumentsAwaited, digest_of, dump_arguments, dump_function, here
from meshflow.packing.placeholders import taken_apart
from meshflow.pickling import manager_proxies, pickler, random_streams
from meshflow.pickling.buffers import are_plain
from meshflow.pickling.kept_value import StandIn
from meshflow.protocol.structs import Struct, replace
from meshflow.rare_collection import rarely_collected
from meshflow.session.calls.dependencies import AwaitedCall, AwaitedCalls
from meshflow.session.calls.future import CallFuture
from meshflow.session.calls.tracing import trace_calls, traced_since
from meshflow.session.connection.call_cache import KeyedCall, arguments_key, function_key
from meshflow.session.connection.mesh import Mesh
from meshflow.sources.program import ProgramCode
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.state import call_settings

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")

_PORTION = 1024
"""The number of calls that are submitted together, so that nodes can start the first calls while the last ones are
pickled."""


class CallOptions(Struct):
    """The options of calls."""

    queue: str = "task"
    """Only nodes that serve this queue run the call."""
    priority: int = 0
    """Among the waiting calls of one client on a queue, calls with a higher priority start first."""
    timeout_s: float | None = None
    """A call that takes longer is ended, and fails. None: there is no time limit."""
    at_most_once: bool = False
    """If the node of the call dies, the call fails. Otherwise it is made again on another node, although it may already
    have started."""
    cache: bool = False
    """If the same code was already called with the same arguments, use the stored result and make no call."""

    def __post_init__(self) -> None:
        """Raises:
        UsageError: an option is out of its range.
        """
        if not isinstance(self.queue, str) or not self.queue:
            raise UsageError(f"queue must be the name of one, not {self.queue!r}")
        if not isinstance(self.priority, int):
            raise UsageError(f"priority must be a whole number, not {self.priority!r}")
        if self.timeout_s is not None and not (isinstance(self.timeout_s, int | float) and self.timeout_s > 0):
            raise UsageError(f"timeout_s must be a number above 0, or None for no limit, not {self.timeout_s!r}")
        for name in ("at_most_once", "cache"):
            if not isinstance(value := getattr(self, name), bool):
                raise UsageError(f"{name} must be True or False, not {value!r}")

    def changed(self, changes: Mapping[str, Any]) -> "CallOptions":
        """The same options with some other values.

        Raises:
            TypeError: there is no such option.
            UsageError: one is out of its range.
        """
        known = [field.name for field in fields(self)]
        for name in changes:
            if name not in known:
                raise TypeError(f"calls have no option {name!r}; there are {', '.join(known)}")
        return replace(self, **changes)


class Options(TypedDict, total=False):
    """The same options as keyword arguments, for type checkers."""

    queue: str
    priority: int
    timeout_s: float | None
    at_most_once: bool
    cache: bool


class PreparedFunction:
    """A function that is ready to be called on the mesh."""

    __slots__ = ("_copies_generators", "_function", "_held", "_key", "_numbers", "_streams", "code", "module_count")

    def __init__(
        self,
        options: CallOptions,
        function: Callable[..., object],
        trailer: bytes = b"",
        module_count: int = 0,
        profile: bytes = b"",
        of_modules: Sequence[random_streams.Stream] = (),
    ) -> None:
        """`trailer` describes the modules that the function imports (`sources/program.py`). It is not older than
        `module_count`. `profile` is that of the program, and `of_modules` are the random generators in its modules.

        Raises:
        TypeError: it cannot be called, or only within an event loop. UsageError: it is a workflow, which is no call.
        PickleFailed: it cannot be pickled.
        """
        if isinstance(function, WorkflowFunction):
            raise UsageError(f"{function.name!r} is a workflow: start a run of it by client.submit(workflow, {{...}})")
        self.module_count = module_count
        managed_count = manager_proxies.pickled_count
        thread, own = call_settings.current(), list[object]()
        digest, self.code = dump_function(function, thread.trailer + trailer, own)
        if options.cache:
            from meshflow.dependencies.calls import ObservedFunction  # Few programs need it.

            digest, self.code = dump_function(ObservedFunction(function), thread.trailer + trailer, [])
        self._streams = thread.generators(own, of_modules)
        self._copies_generators = hasattr(type(function), "copies_generators")
        self._numbers: dict[int, dict[str, int]] = {}
        """Those of the calls that wait for their arguments, by `id`."""
        digest = here(digest)
        self._held = None if managed_count == manager_proxies.pickled_count else function
        name = str(getattr(function, "__name__", "") or type(function).__name__)
        self._function = _described(digest, name, options, profile)
        self._key = function_key(function) if options.cache else None

    def call(
        self,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any] | None = None,
        numbers: dict[str, int] | None = None,
    ) -> Call:
        """One call of the function. `numbers` select its streams of random numbers; None: it gets the next ones.

        Raises:
            ArgumentsAwaited: there are futures among the arguments.
            PickleFailed: an argument cannot be pickled.
        """
        managed_count = manager_proxies.pickled_count
        numbers = numbers or (random_streams.numbers(self._streams) if self._streams else None)
        uses: list[int] | None = None if self._copies_generators else []
        data = dump_arguments(arguments, keywords, numbers, uses)
        if self._key is None:
            call = Call(self._function, data)
        else:
            key = self._key and arguments_key(f"{self._key}{uses or ''}", arguments, keywords or {})
            call = KeyedCall(self._function, data, key=key, stream=str(numbers))
        if self._held is not None or managed_count != manager_proxies.pickled_count:
            call.held = self._held, arguments, keywords
        return call

    def plain_call(self, arguments: tuple[Any, ...]) -> Call | None:
        """The same as `call`, if there is nothing to do but to pickle numbers and short texts; otherwise None."""
        if self._key is None and self._held is None and not self._streams and are_plain(arguments):
            return Call(self._function, pickler.dump_simple((arguments, None)))
        return None

    def bring(self, trailer: bytes, call: Call) -> None:
        """Add the modules that the function imports to a call that was made without them."""
        if not self.code.endswith(trailer):
            before = self._function.digest
            self.code += trailer
            digest = digest_of(self.code)
            self._function = replace(self._function, digest=digest + before[len(digest) :])
        depth = call.function.depth
        call.function = replace(self._function, depth=depth) if depth else self._function

    def blank(self) -> Call:
        """A call without arguments, for use with `fill`."""
        call = Call(self._function, b"") if self._key is None else KeyedCall(self._function, b"")
        if self._streams:  # In the order of submission, not in that of the results.
            self._numbers[id(call)] = random_streams.numbers(self._streams)
        return call

    def fill(self, call: Call, arguments: tuple[Any, ...], keywords: Mapping[str, Any] | None) -> None:
        """Give a call its arguments. Raises as `call`."""
        made = self.call(arguments, keywords, self._numbers.pop(id(call), None))
        call.data, call.held = made.data, made.held
        if isinstance(call, KeyedCall) and isinstance(made, KeyedCall):
            call.key, call.stream = made.key, made.stream


@lru_cache  # Two options are compared quickly if they are the same object.
def _described(digest: str, name: str, options: CallOptions, profile: bytes) -> Function:
    queue, priority, timeout_s = options.queue, options.priority, options.timeout_s
    return Function(digest, name, queue, priority, timeout_s, at_most_once=options.at_most_once, profile=profile)


def program_code(connect: Callable[[], Mesh]) -> ProgramCode:
    """The modules that functions of this program import, saved in the store of a mesh."""

    def store(snapshot: Snapshot) -> None:
        mesh, now = connect(), time.time()
        try:
            if mesh.perform([note(snapshot.name, now)]) != [True]:
                for request in keep(snapshot.name, *snapshot.packed(), now):
                    mesh.perform([request])
        finally:
            mesh.close()

    return ProgramCode(store)


class CallSender(Protocol):
    """Makes calls in its own thread; `client_loop.ClientLoop` is one."""

    def make(self, calls: Sequence[Call], code: bytes) -> None:
        """Make calls of one function with the pickled code `code`. The `mark` of each call is its `Outcome`."""

    def end(self, calls: Sequence[Call]) -> None:
        """Cancel the futures of calls, and end the calls even if they run."""

    def counts(self) -> tuple[int, int]:
        """The number of calls at nodes, and of calls that wait here."""

    def close(self) -> None:
        """End all calls, and release all resources."""


class Calls:
    """Makes calls over a mesh. Any thread may use it. `hire` starts the object that makes them, and `outcome` creates
    the future of a call. `program` knows the modules that functions import; None: they only import installed modules.
    `expect` is called with futures whose calls are submitted later, because they wait for others."""

    def __init__(
        self,
        hire: Callable[[], CallSender],
        outcome: Callable[[Call], "CallFuture[Any]"] | None = None,
        *,
        program: ProgramCode | None = None,
        expect: "Callable[[CallFuture[Any]], None]" = lambda _: None,
    ) -> None:
        self._hire = hire
        self._program = program
        self._outcome = outcome or CallFuture
        self._lock = threading.Lock()
        self._maker: CallSender | None = None
        self._expect = expect
        self._awaited = AwaitedCalls()
        self._is_closed = False

    def submit(
        self, options: CallOptions, function: Callable[..., T], arguments: tuple[Any, ...], keywords: Mapping[str, Any]
    ) -> CallFuture[T]:
        """One call.

        Raises:
            PickleFailed: the function or an argument cannot be pickled.
            NoMesh: no node answers.
        """
        prepared = self._prepared(options, function)
        try:
            future = self._future(self._complete(prepared, prepared.call(arguments, keywords)))
        except ArgumentsAwaited:
            return self._submit_later(self.start(), prepared, arguments, keywords)
        self.start().make([future.call], prepared.code)
        return future

    def map(
        self, options: CallOptions, function: Callable[..., T], rows: Iterable[tuple[Any, ...]]
    ) -> list[CallFuture[T]]:
        """Submit a call for each row of arguments. Raises as `submit`, and all exceptions of `rows`. After an
        exception, the calls that were already submitted are cancelled."""
        prepared = self._prepared(options, function)
        maker = self.start()
        made: list[CallFuture[T]] = []
        calls: list[Call] = []
        code, named_count = prepared.code, -1
        try:
            for row in rows:
                if (call := prepared.plain_call(row)) is None:
                    try:
                        call = prepared.call(row)
                    except ArgumentsAwaited:
                        made.append(self._submit_later(maker, prepared, row, {}))
                        continue
                    if (count := len(pickler.named) + len(pickler.mentioned)) != named_count:
                        named_count, call = count, self._complete(prepared, call)
                if prepared.code is not code:
                    if calls:
                        maker.make(calls, code)
                    calls, code = [], prepared.code
                made.append(self._future(call))
                calls.append(call)
                if len(calls) == _PORTION or type(call.data) is not bytes:  # Pickling large values takes long.
                    maker.make(calls, code)
                    calls = []
            if calls:
                maker.make(calls, code)
        except BaseException:
            for future in made:
                future.cancel()
            raise
        return made

    def cancel(self, ended: Iterable[CallFuture[Any]]) -> None:
        """End these calls, even if they are running."""
        cancel_all(ended)

    def end(self, calls: Sequence[Call]) -> None:
        """End calls. Their futures are cancelled where possible."""
        with self._lock:
            maker = self._maker
        if maker is not None and calls:
            maker.end(calls)

    def close(self) -> None:
        """End all calls that have not ended."""
        with self._lock:
            self._is_closed = True
            maker, self._maker = self._maker, None
        if maker is not None:
            maker.close()
        self._awaited.close()

    def told(self) -> str:
        """The number of running and waiting calls, in words."""
        with self._lock:
            maker = self._maker
        return describe_counts(*((0, 0) if maker is None else maker.counts()))

    def start(self) -> CallSender:
        """The object that makes calls. It is started if necessary.

        Raises:
            NoMesh: no node answers.
        """
        with self._lock:
            if self._is_closed:
                raise RuntimeError("cannot call after the client was closed")
            if self._maker is None:
                self._maker = self._hire()
            return self._maker

    def _prepared(self, options: CallOptions, function: Callable[..., object]) -> PreparedFunction:
        if self._program is None:
            return PreparedFunction(options, function)
        count = self._program.module_count()
        trailer, profile = self._program.trailer(function), self._program.profile(function)
        return PreparedFunction(options, function, trailer, count, profile, self._program.values.generators)

    def _complete(self, prepared: PreparedFunction, call: Call) -> Call:
        """Add modules to a call, if one of its arguments belongs to a module that was not sent before. Returns the
        call."""
        if self._program is not None and prepared.module_count != (count := self._program.module_count()):
            prepared.module_count = count
            prepared.bring(self._program.trailer(None), call)
        return call

    def _submit_later(
        self, maker: CallSender, prepared: PreparedFunction, arguments: tuple[Any, ...], keywords: Mapping[str, Any]
    ) -> CallFuture[Any]:
        """Submit a call as soon as the futures among its arguments have results."""
        awaited = AwaitedCall(prepared, arguments, keywords)
        if not all(isinstance(each, futures.Future) for each in awaited.futures):
            raise ArgumentsAwaited("a future of an event loop", "await it, or submit the call with an AsyncClient")
        future = self._future(awaited.call)
        self._expect(future)

        def hand_over() -> None:
            prepared.bring(b"", self._complete(prepared, awaited.call))
            maker.make([awaited.call], prepared.code)

        self._awaited.add(awaited, future, hand_over)
        return future

    def _future(self, call: Call) -> CallFuture[Any]:
        future = call.mark = self._outcome(call)
        future.maker = self
        return future


class CallScope:
    """Submits functions with certain options; `Client.options` makes one."""

    def __init__(self, calls: Calls, options: CallOptions) -> None:
        self._calls = calls
        self._options = options

    def options(self, **changes: Unpack[Options]) -> "CallScope":
        """The same object with other options; see `CallOptions`."""
        return CallScope(self._calls, self._options.changed(changes))

    @overload
    def submit(self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> CallFuture[T]: ...

    @overload  # With a future or a kept value as one of the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: StandIn, /, *arguments: Any, **keywords: Any
    ) -> CallFuture[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: Any, two: StandIn, /, *arguments: Any, **keywords: Any
    ) -> CallFuture[T]: ...

    def submit(self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> CallFuture[T]:
        """Call a function on the mesh; as `Client.submit`."""
        since_ns = traced_since()
        future = self._calls.submit(self._options, function, arguments, keywords)
        if since_ns:
            trace_calls("call", [future], since_ns)
        return future

    def map(self, function: Callable[..., T], /, *iterables: Iterable[Any]) -> list[CallFuture[T]]:
        """Call a function for each element, or for each row of several iterables; as `Client.map`."""
        since_ns = traced_since()
        # A generator runs code of the user, whose garbage may be large.
        with rarely_collected if all(type(each) in (list, range, tuple) for each in iterables) else nullcontext():
            made = self._calls.map(self._options, function, zip(*iterables, strict=False))
        if since_ns:
            trace_calls("map", made, since_ns)
        return made


def describe_counts(out_count: int, waiting_count: int) -> str:
    """The number of running and waiting calls, in words. Calls that are about to start count as running."""
    return f"{out_count:,} calls run, {waiting_count:,} wait"


def cancel_all(ended: Iterable[CallFuture[Any]]) -> None:
    """End calls of any clients, even if they are running."""
    calls: dict[Calls, list[Call]] = {}
    for future in ended:
        if not future.done():
            calls.setdefault(future.maker, []).append(future.call)
    for maker, own in calls.items():
        maker.end(own)


@overload
def gather(  # type: ignore[overload-overlap]  # A dict may be taken for the list of its keys.
    waited: dict[K, Any], *, return_exceptions: bool = False
) -> dict[K, Any]: ...


@overload
def gather(waited: Iterable[futures.Future[T]], *, return_exceptions: Literal[False] = False) -> list[T]: ...


@overload
def gather(waited: Iterable[futures.Future[T]], *, return_exceptions: Literal[True]) -> list[T | BaseException]: ...


@overload
def gather(waited: futures.Future[T], *, return_exceptions: Literal[False] = False) -> T: ...


@overload
def gather(waited: futures.Future[T], *, return_exceptions: Literal[True]) -> T | BaseException: ...


@overload
def gather(waited: Iterable[Any], *, return_exceptions: bool = False) -> list[Any]: ...


def gather(waited: Any, *, return_exceptions: bool = False) -> Any:
    """Wait for futures, and return their results in order. For a single future, this is its result. For a dict or
    nested lists, it is the same structure with results in it. Ctrl-C ends the calls.

    Raises:
        The error of the first failed call, unless `return_exceptions` is set: then errors are returned in place of
            results.
    """
    __tracebackhide__ = True  # As in `CallFuture.result`.
    waited, put_together = taken_apart(waited)
    try:
        if not return_exceptions:
            return put_together(list(map(methodcaller("result"), waited)))
        futures.wait(waited)
    except KeyboardInterrupt:
        cancel_all(future for future in waited if isinstance(future, CallFuture))
        raise
    return put_together([future.result() if (error := _error_of(future)) is None else error for future in waited])


def as_completed(waited: Iterable[futures.Future[T]], timeout_s: float | None = None) -> Iterator[futures.Future[T]]:
    """The futures in the order in which they end. Ctrl-C while waiting ends the calls.

    Raises:
        TimeoutError: not all have ended after this number of seconds.
    """
    waited = list(waited)
    # A future that was already returned can be released together with its result.
    return _ending_if_interrupted(WeakSet(waited), futures.as_completed(waited, timeout_s))


def _ending_if_interrupted(
    waited: WeakSet[futures.Future[T]], completed: Iterator[futures.Future[T]]
) -> Iterator[futures.Future[T]]:
    try:
        yield from completed
    except KeyboardInterrupt:
        cancel_all(future for future in waited if isinstance(future, CallFuture))
        raise


def _error_of(future: futures.Future[Any]) -> BaseException | None:
    return futures.CancelledError() if future.cancelled() else future.exception()
