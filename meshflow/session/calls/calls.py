"""Calling functions on the mesh from a program.

    with Client() as client:
        future = client.submit(math.factorial, 20)
        squares = client.map(lambda x: x * x, range(1000))
        print(future.result(), sum(client.gather(squares)))
        total = client.submit(sum, squares)  # a call of what others return

A call is worth as much as the program that waits for it: when the client is closed, its calls are ended. What is to
outlive the program is a workflow.

`Calls` is the only implementation. `async_calls.py` adapts it and its futures to an event loop.
"""

import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import nullcontext, suppress
from functools import lru_cache, partial
from types import BuiltinFunctionType, FunctionType
from typing import Any, ParamSpec, Protocol, Self, TypeVar, Unpack, overload
from weakref import WeakSet

from meshflow.config.durations import Duration
from meshflow.core.caller.call_batches import Call, Function, Repeats
from meshflow.core.upkeep.code import save_requests
from meshflow.errors import UsageError
from meshflow.ids import NO_NODE, NodeId, RunId, short_digest
from meshflow.models.job_needs import NeedOptions, RowNeeds, split_needs
from meshflow.models.option_table import For, RetryOn, named_options, read_options
from meshflow.models.workflow_function import WorkflowFunction
from meshflow.packing.calls import (
    PendingArguments,
    call_in_folder,
    check_keywords,
    dump_arguments,
    dump_function,
    folder_trailer,
    unwrap_task,
    with_current_folder,
)
from meshflow.packing.environments import BoundFunction, Environments, Setting
from meshflow.packing.placeholders import extract_futures
from meshflow.passwords import hide_passwords
from meshflow.pickling import manager_proxies, pickler, random_streams
from meshflow.pickling.buffers import are_plain
from meshflow.pickling.kept_value import ArgumentProxy
from meshflow.protocol.catalog import mark_used
from meshflow.protocol.needs import Needs
from meshflow.protocol.profile import Profile
from meshflow.protocol.structs import Struct, replace
from meshflow.rare_collection import rarely_collected
from meshflow.session.calls.dependencies import DeferredCall, DeferredCalls
from meshflow.session.calls.failed_call import name_call, warn_of_exit
from meshflow.session.calls.future import CallFuture
from meshflow.session.connection.call_cache import KeyedCall, arguments_key, function_key
from meshflow.session.connection.call_results import settle
from meshflow.session.connection.mesh import Mesh
from meshflow.sources.import_guard import check_callable
from meshflow.sources.program import ProgramCode, folder_of
from meshflow.sources.script import current_folder
from meshflow.sources.snapshot import Snapshot
from meshflow.sources.state import call_settings
from meshflow.system.file_stamps import stamp

P = ParamSpec("P")
T = TypeVar("T")

_BATCH_COUNT = 1024
"""The number of calls that are submitted together, so that nodes can start the first calls while the last ones are
pickled. An event loop does its other work in between."""

_PLAIN_FUNCTIONS = (FunctionType, BuiltinFunctionType)


class CallOptions(Struct):
    """The options of calls."""

    queue: str = "task"
    """Only nodes that serve this queue run the call."""
    priority: int = 0
    """Among the waiting calls of one client on a queue, calls with a higher priority start first."""
    timeout: float | None = None
    """A call that takes longer is ended, and fails. None: there is no time limit."""
    at_most_once: bool = False
    """If the node of the call dies, the call fails. Otherwise it is made again on another node, although it may already
    have started."""
    cache: bool = False
    """If the same code was already called with the same arguments, use the stored result and make no call."""
    remake: bool = False
    """With `cache`: make the call again if its stored result was made with other versions of packages or programs."""
    here: bool = False
    """The call runs only in the current folder of this program. If its host has no node for the call, other hosts use
    their own folder with this path, and the call fails where there is none."""
    retries: int = 0
    """How often a call is made again after an error or a timeout, on another host if possible."""
    retry_delay: float = 0.0
    backoff: float = 1.0
    resources: tuple[tuple[str, Any], ...] = ()
    """The options `cpus`, `memory`, `gpus`, `duration` and `needs` (`NeedOptions`), which `changed` takes by name."""
    home: NodeId = NO_NODE
    """For adapters that know which results will meet: the node on which the call runs best."""
    environment: str = ""
    """As in `NeedOptions`."""
    explicit: tuple[str, ...] = ()
    """The options that the program has set. They win over those of a `@task` function."""
    retry_on: RetryOn = None
    """Only these exceptions are retried: classes, or a function of the exception. None: all."""
    batch_size: int | None = None
    """`map` gives each call a slice of this many rows, and returns a future for each row. None: each gets one row."""

    def for_function(self, function: Callable[..., T]) -> "tuple[CallOptions, Callable[..., T]]":
        """The options and the plain function for calls of a function that may have `@task`.

        Raises:
            UsageError: the task needs something that calls lack, or the options contradict each other.
        """
        function, own = unwrap_task(function, For.CALLS)
        added = {name: value for name, value in own.items() if name not in self.explicit}
        return self.changed(added) if added else self, function

    def changed(self, changes: Mapping[str, Any]) -> "CallOptions":
        """The same options with some other values.

        Raises:
            TypeError: there is no such option.
            UsageError: one is out of its range.
        """
        # These come with `asdict`.
        inner = {name: changes[name] for name in ("resources", "home", "explicit") if name in changes}
        options = replace(self, **inner)
        named = named_options(For.CALLS, {name: value for name, value in changes.items() if name not in inner})
        given = {"retries": self.retries, "at_most_once": self.at_most_once, **options._resources(), **named}
        given["environment"] = given.get("environment", self.environment) or None
        values = read_options("the call", given)
        environment = values.pop("environment") or ""
        needs = {name: given[name] for name in values if name in NeedOptions.__annotations__}
        options = replace(options, **{name: value for name, value in values.items() if name not in needs})
        split_needs("the call", options.timeout, needs)
        if isinstance(needs.get("needs"), Mapping):  # Options are keys.
            needs["needs"] = tuple(needs["needs"].items())
        explicit = inner.get("explicit", tuple(sorted({*self.explicit, *named})))
        return replace(options, resources=tuple(needs.items()), environment=environment, explicit=explicit)

    def needs(self, name: str) -> tuple[Needs, RowNeeds | None]:
        """What each call of the function with this name needs, and what depends on its arguments, if anything does."""
        needs, functions = split_needs("", self.timeout, self._resources())
        return needs, RowNeeds(f"the call of {name}", self.timeout, functions) if functions else None

    def _resources(self) -> dict[str, Any]:
        return {name: dict(value) if type(value) is tuple else value for name, value in self.resources}


class Options(NeedOptions, total=False):
    """The same options as keyword arguments, for type checkers."""

    queue: str
    priority: int
    timeout: Duration | None
    at_most_once: bool
    cache: bool
    remake: bool
    here: bool
    retries: int
    retry_delay: Duration
    backoff: float
    retry_on: RetryOn
    batch_size: int | None


class PreparedFunction:
    """A function that is ready to be called on the mesh."""

    def __init__(
        self,
        options: CallOptions,
        function: Callable[..., object],
        trailer: bytes = b"",
        module_count: int = 0,
        profile: bytes = b"",
        module_streams: Sequence[random_streams.Stream] = (),
        environment: str = "",
    ) -> None:
        """`trailer` describes the modules that the function imports (`sources/program.py`). It is not older than
        `module_count`. `profile` is that of the program, and `module_streams` are the random generators in its modules.
        `environment` is the digest of the declared one.

        Raises:
        TypeError: it cannot be called. UsageError: it is a workflow, which is no call.
        PickleFailed: it cannot be pickled.
        """
        if isinstance(function, WorkflowFunction):
            raise UsageError(f"{function.name!r} is a workflow: start a run of it by client.submit(workflow, {{...}})")
        self.options, self.module_count = options, module_count
        self.pending_trailer: futures.Future[bytes] | None = None
        """A trailer that a thread is still creating. Calls are sent only with it."""
        managed_count = manager_proxies.pickled_count
        thread, own_generators = call_settings.current(), list[object]()

        def bound(each: Callable[..., object]) -> Callable[..., object]:
            each = partial(call_in_folder, current_folder(), each) if options.here else each
            return BoundFunction(environment, each) if environment else each

        trailer = (folder_trailer(current_folder()) if options.here else b"") + thread.trailer + trailer
        digest, self.code, self._data = dump_function(bound(function), trailer, own_generators)
        if options.cache:
            from meshflow.dependencies.calls import ObservedFunction  # Few programs need it.

            digest, self.code, self._data = dump_function(bound(ObservedFunction(function)), trailer, [])
        self._streams = thread.generators(own_generators, module_streams)
        self._copies_generators = hasattr(type(function), "copies_generators")
        self._numbers: dict[int, dict[str, int]] = {}
        """Those of the calls that wait for their arguments, by `id`."""
        digest = digest if options.here else with_current_folder(digest)
        self._held = None if managed_count == manager_proxies.pickled_count else function
        name = str(getattr(function, "__name__", "") or type(function).__name__)
        self._function = _function_record(digest, name, options, profile)
        if options.here:
            self._function = replace(self._function, here=current_folder())
        self._row_needs = None
        if options.resources:
            needs, self._row_needs = options.needs(name)
            self._function = replace(self._function, needs=needs)
        self._key = function_key(function) if options.cache else None
        self._has_environment = bool(environment)
        if self._key and environment:
            self._key += environment
        if options.home:
            self._function = replace(self._function, home=options.home)

    @property
    def reads_arguments(self) -> bool:
        """Whether the program needs the values of a call's arguments: for its key, or for what it needs."""
        return self._key is not None or self._row_needs is not None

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
        numbers = numbers or (random_streams.next_call_numbers(self._streams) if self._streams else None)
        uses: list[int] | None = None if self._copies_generators else []
        data = dump_arguments(arguments, keywords, numbers, uses)
        if self._key is None:
            call = Call(self._function, data)
        else:
            key = self._key and arguments_key(f"{self._key}{uses or ''}", arguments, keywords or {})
            call = KeyedCall(self._function, data, key=key, stream=str(numbers))
            call.remake, call.has_environment = self.options.remake, self._has_environment
        call.code_data = self._data
        if self._held is not None or managed_count != manager_proxies.pickled_count:
            call.held = self._held, arguments, keywords
        if self._row_needs is not None:
            own = self._row_needs.of(*arguments, **keywords or {})
            call.function = replace(self._function, needs=self._function.needs.updated(own.amounts))
        return call

    def plain_call(self, arguments: tuple[Any, ...]) -> Call | None:
        """The same as `call`, if there is nothing to do but to pickle numbers and short texts; otherwise None."""
        if self._key is None and self._held is None and not (self._streams or self._row_needs) and are_plain(arguments):
            call = Call(self._function, pickler.dump_simple((arguments, None)))
            call.code_data = self._data
            return call
        return None

    def attach(self, trailer: bytes, call: Call) -> None:
        """Add the modules that the function imports to a call that was made without them."""
        if not self.code.endswith(trailer):
            before = self._function.digest
            self.code += trailer
            digest = short_digest(self.code)
            self._function = replace(self._function, digest=digest + before[len(digest) :])
        depth, needs = call.function.depth, call.function.needs
        call.function = replace(self._function, depth=depth, needs=needs) if depth or needs else self._function

    def use_profile(self, profile: bytes, call: Call) -> None:
        """Give a call, and all later ones, this profile."""
        if profile != self._function.profile:
            self._function = replace(self._function, profile=profile)
        if profile != call.function.profile:
            call.function = replace(call.function, profile=profile)

    def empty_call(self) -> Call:
        """A call without arguments, for use with `fill`."""
        call = Call(self._function, b"") if self._key is None else KeyedCall(self._function, b"")
        if self._streams:  # In the order of submission, not in that of the results.
            self._numbers[id(call)] = random_streams.next_call_numbers(self._streams)
        return call

    def fill(self, call: Call, arguments: tuple[Any, ...], keywords: Mapping[str, Any] | None) -> None:
        """Give a call its arguments. Raises as `call`."""
        filled = self.call(arguments, keywords, self._numbers.pop(id(call), None))
        call.data, call.held, call.code_data = filled.data, filled.held, filled.code_data
        if self._row_needs is not None:
            call.function = replace(call.function, needs=filled.function.needs)
        if isinstance(call, KeyedCall) and isinstance(filled, KeyedCall):
            call.key, call.stream = filled.key, filled.stream


@lru_cache  # Two options are compared quickly if they are the same object.
def _function_record(digest: str, name: str, options: CallOptions, profile: bytes) -> Function:
    function = Function(digest, name, options.queue, options.priority, options.timeout, profile=profile)
    repeats = (
        Repeats(options.retries, options.retry_delay, options.backoff, options.retry_on) if options.retries else None
    )
    return replace(function, at_most_once=options.at_most_once, repeats=repeats)


def program_code(connect: Callable[[], Mesh]) -> ProgramCode:
    """The modules that functions of this program import, saved in the store of a mesh."""

    def store(snapshot: Snapshot) -> None:
        mesh, now = connect(), time.time()
        try:
            if mesh.perform([mark_used(RunId(snapshot.name), now)]) != [True]:
                for request in save_requests(snapshot.name, *snapshot.pack(), now):
                    mesh.perform([request])
        finally:
            mesh.close()

    return ProgramCode(store)


class CallSender(Protocol):
    """Sends calls to nodes, in a thread of its own; `ClientLoop` is one."""

    @property
    def is_own_thread(self) -> bool:
        """Whether this is its thread, which also runs the callbacks of futures."""

    def send(self, calls: Sequence[Call], code: bytes) -> None:
        """Send calls of one function with the pickled code `code`. The `mark` of each call is its `ResultReceiver`."""

    def cancel(self, calls: Sequence[Call]) -> None:
        """Cancel the futures of calls, and end the calls even if they run."""

    def counts(self) -> tuple[int, int]:
        """The number of calls at nodes, and of calls that wait here."""

    def close(self) -> None:
        """End all calls, and release all resources."""


class Calls:
    """Submits calls, from any thread. `start_sender` is called for the first one. `program` knows the modules that
    functions import; None: they only import installed modules."""

    def __init__(self, start_sender: Callable[[], CallSender], program: ProgramCode | None = None) -> None:
        self.is_closed = False
        self._start_sender = start_sender
        self._program = program
        self._profiles: dict[str, tuple[Profile, object, bytes, str]] = {}
        """By the option `environment`: the program's profile, the state of the file, and the result of `_profile`."""
        self._folder = folder_of()
        self._lock = threading.Lock()
        self._sender: CallSender | None = None
        self._deferred = DeferredCalls()

    def submit(
        self,
        options: CallOptions,
        function: Callable[..., Any],
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
    ) -> Any:
        """Submit one call, and return its future.

        Raises:
            PickleFailed: the function or an argument cannot be pickled.
            NoMesh: no node answers.
        """
        if type(function) not in _PLAIN_FUNCTIONS:  # This saves short calls some time.
            options, function = options.for_function(function)
        prepared = self._prepare(options, function)
        try:
            call = prepared.call(arguments, keywords)
        except PendingArguments:
            return self._defer(prepared, arguments, keywords)
        self._add_modules(prepared, call)
        future = self._create_future(call)
        if prepared.pending_trailer is None:
            self._send(call, prepared.code)
        else:
            _send_with_trailer(self.sender(), prepared, call)
        return future

    def map(
        self,
        options: CallOptions,
        function: Callable[..., T],
        rows: Iterable[tuple[Any, ...]],
        keywords: Mapping[str, Any] | None = None,
    ) -> list[CallFuture[T]]:
        """Submit a call for each row of arguments. Raises as `map_steps`."""
        submitted: list[CallFuture[T]] = []
        for _ in self.map_steps(options, function, rows, submitted, keywords or {}):
            pass
        return submitted

    def map_steps(
        self,
        options: CallOptions,
        function: Callable[..., Any],
        rows: Iterable[tuple[Any, ...]],
        submitted: list[Any],
        keywords: Mapping[str, Any],
    ) -> Generator[futures.Future[bytes] | None, None, None]:
        """Submit a call for each row, and append its future to `submitted`. This yields None after each batch, and a
        pending trailer when it needs one. Raises as `submit`, and all exceptions of `rows`; then, and if it is closed
        early, the calls are cancelled."""
        options, function = options.for_function(function)
        check_keywords(function, keywords, For.CALLS)
        prepared = self._prepare(options, function)
        if (pending := prepared.pending_trailer) is not None:
            yield pending  # With the modules, the random generators in them become known.
            prepared = self._prepare_with(options, function, pending.result(), prepared.module_count)
        sender = self.sender()
        batch: list[Call] = []
        code, named_count = prepared.code, -1
        try:
            for row in rows:
                if named_count < 0 or keywords or (call := prepared.plain_call(row)) is None:
                    try:
                        call = prepared.call(row, keywords)
                    except PendingArguments:
                        submitted.append(self._defer(prepared, row, keywords))
                        if len(submitted) % _BATCH_COUNT == 0:
                            yield None
                        continue
                    if (count := len(pickler.referenced_modules) + len(pickler.referenced_names)) != named_count:
                        named_count = count
                        self._add_modules(prepared, call)
                        if (pending := prepared.pending_trailer) is not None:
                            yield pending
                            prepared.attach(pending.result(), call)
                if prepared.code is not code or (
                    batch and call.function is not (last := batch[-1].function) and call.function != last
                ):
                    if batch:
                        sender.send(batch, code)
                    batch, code = [], prepared.code
                submitted.append(self._create_future(call))
                batch.append(call)
                if len(batch) == _BATCH_COUNT or type(call.data) is not bytes:  # Pickling large values takes long.
                    self.sender().send(batch, code)
                    batch = []
                    yield None
            if batch:
                sender.send(batch, code)
        except BaseException:
            for future in submitted:
                future.cancel()
            raise

    def cancel(self, calls: Sequence[Call]) -> None:
        """End calls, even if they run. Their futures are cancelled where possible."""
        with self._lock:
            sender = self._sender
        if sender is not None and calls:
            sender.cancel(calls)

    def close(self) -> None:
        """End all calls that have not ended."""
        with self._lock:
            self.is_closed = True
            sender, self._sender = self._sender, None
        if sender is not None:
            sender.close()
        self._deferred.close()

    def check_wait(self) -> None:
        """Raises UsageError: no call can end while this thread waits."""
        if (sender := self._sender) is not None and sender.is_own_thread:
            raise UsageError("a callback cannot wait for a call of its client; give that call a callback too")

    def describe(self) -> str:
        """The number of running and waiting calls, in words."""
        with self._lock:
            sender = self._sender
        return describe_counts(*((0, 0) if sender is None else sender.counts()))

    def sender(self) -> CallSender:
        """The object that sends the calls. It is started if necessary.

        Raises:
            NoMesh: no node answers.
            RuntimeError: the client was closed.
        """
        with self._lock:
            if self.is_closed:
                raise RuntimeError("cannot call after the client was closed")
            if self._sender is None:
                self._sender = self._start_sender()
            return self._sender

    def _prepare(self, options: CallOptions, function: Callable[..., object]) -> PreparedFunction:
        check_callable(function)
        if self._program is None:
            return PreparedFunction(options, function)
        count, trailer = self._program.module_count(), self._trailer(self._program, function)
        if isinstance(trailer, bytes):
            return self._prepare_with(options, function, trailer, count)
        prepared = self._prepare_with(options, function, b"", count)
        prepared.pending_trailer = trailer
        return prepared

    def _prepare_with(
        self, options: CallOptions, function: Callable[..., object], trailer: bytes, module_count: int
    ) -> PreparedFunction:
        assert self._program is not None
        profile, environment = self._profile(options, function)
        generators = self._program.values.generators
        return PreparedFunction(options, function, trailer, module_count, profile, generators, environment)

    def _profile(self, options: CallOptions, function: object = None) -> tuple[bytes, str]:
        """The profile for calls with these options, and the digest of their declared environment."""
        assert self._program is not None
        common, name = self._program.profile(function), options.environment
        # Its file may be edited at any moment; what this includes, or a folder, is looked at once a second.
        state = name and (stamp(os.path.join(self._folder, name)), int(time.monotonic()))
        if (known := self._profiles.get(name)) is None or known[0] is not common or known[1] != state:
            setting = Environments().setting(name, self._folder, runs_functions=True) if name else Setting()
            known = self._profiles[name] = common, state, setting.applied(common).encoded(), setting.digest
        return known[2:]

    def _add_modules(self, prepared: PreparedFunction, call: Call) -> None:
        """Add modules to a call, if one of its arguments belongs to a module that was not sent before."""
        if self._program is not None and prepared.module_count != (count := self._program.module_count()):
            prepared.module_count = count
            if isinstance(trailer := self._trailer(self._program, None), bytes):
                prepared.pending_trailer = None
                prepared.attach(trailer, call)
            else:
                prepared.pending_trailer = trailer
        if self._program is not None:
            prepared.use_profile(self._profile(prepared.options)[0], call)

    def _defer(self, prepared: PreparedFunction, arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> Any:
        """Submit a call as soon as the futures among its arguments have results."""
        sender, deferred = self.sender(), DeferredCall(prepared, arguments, keywords)
        deferred.futures = list(map(self._dependency, deferred.futures))
        future = self._create_deferred_future(deferred.call)

        def send() -> None:
            self._add_modules(prepared, deferred.call)
            _send_with_trailer(sender, prepared, deferred.call)

        self._deferred.add(deferred, send)
        return future

    # --- what an event loop or an executor does differently ---

    def _create_future(self, call: Call) -> Any:
        """The future for the program. The `mark` of the call becomes its `CallFuture`."""
        call.mark = CallFuture(call, self)
        return call.mark

    def _create_deferred_future(self, call: Call) -> Any:
        return self._create_future(call)

    def _trailer(self, program: ProgramCode, function: object) -> bytes | futures.Future[bytes]:
        """`ProgramCode.trailer`, which may read files and write to the store."""
        return program.trailer(function)

    def _dependency(self, future: Any) -> Any:
        """What a call waits for if this future is among its arguments."""
        if not isinstance(future, futures.Future):
            raise PendingArguments("a future of an event loop", "await it, or submit the call with an AsyncClient")
        return future

    def _send(self, call: Call, code: bytes) -> None:
        self.sender().send([call], code)


def _send_with_trailer(sender: CallSender, prepared: PreparedFunction, call: Call) -> None:
    """Send a call with the latest modules of its function, as soon as no trailer is pending. An error goes to its
    future. A sender that is closed by then ends the call."""

    def send(pending: futures.Future[bytes] | None = None) -> None:
        try:
            prepared.attach(b"" if pending is None else pending.result(), call)
            sender.send([call], prepared.code)
        except Exception as problem:
            settle(call, False, problem)

    if (pending := prepared.pending_trailer) is None:
        send()
    else:
        pending.add_done_callback(send)


class BaseCallScope:
    """What the scopes of both clients share."""

    def __init__(self, calls: Calls, options: CallOptions) -> None:
        self._calls = calls
        self._options = options

    def options(self, **changes: Unpack[Options]) -> Self:
        """The same scope with other options; see `CallOptions`."""
        return type(self)(self._calls, self._options.changed(changes))

    def _submit(self, function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]) -> Any:
        since_ns = traced_since()
        future = self._calls.submit(self._options, function, arguments, keywords)
        if since_ns:
            trace_calls("call", [future], since_ns)
        return future


class CallScope(BaseCallScope):
    """Submits functions with certain options; `Client.options` makes one."""

    @overload
    def submit(self, function: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> CallFuture[T]: ...

    @overload  # With a future or a kept value among the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: ArgumentProxy, /, *arguments: Any, **keywords: Any
    ) -> CallFuture[T]: ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, function: Callable[..., T], one: Any, two: ArgumentProxy, /, *arguments: Any, **keywords: Any
    ) -> CallFuture[T]: ...

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Call a function on the mesh; as `Client.submit`."""
        return self._submit(function, arguments, keywords)

    def map(self, function: Callable[..., T], /, *iterables: Iterable[Any], **keywords: Any) -> list[CallFuture[T]]:
        """Call a function for each element, or for each row of several iterables; as `Client.map`."""
        since_ns = traced_since()
        options, function = self._options.for_function(function)
        # A generator runs code of the user, whose garbage may be large.
        with rarely_collected if all(type(each) in (list, range, tuple) for each in iterables) else nullcontext():
            if options.batch_size:
                from meshflow.session.calls.sliced_map import RowFuture, SlicedMap  # Few programs need it.

                sliced = SlicedMap(function, iterables, options.batch_size)
                submitted = self._calls.map(options, function, sliced.arguments(), keywords)
                returned: list[Any] = [row for each in submitted for row in sliced.row_futures(each, RowFuture)]
            else:
                submitted = self._calls.map(options, function, zip(*iterables, strict=False), keywords)
                returned = submitted
        if since_ns:
            trace_calls("map", submitted, since_ns)
        return returned


def describe_counts(running_count: int, waiting_count: int) -> str:
    """The number of running and waiting calls, in words. Calls that are about to start count as running."""
    return f"{running_count:,} calls run, {waiting_count:,} wait"


# --- waiting in a thread ---


def cancel_all(cancelled: Iterable[CallFuture[Any]]) -> None:
    """End calls of any clients, even if they are running."""
    by_owner: dict[Calls, list[Call]] = {}
    for future in cancelled:
        if not future.done():
            _refuse_async([future])
            by_owner.setdefault(future.owner, []).append(future.call)
    for owner, calls in by_owner.items():
        owner.cancel(calls)


def gather(given: Any, *, return_exceptions: bool = False) -> Any:
    """`Client.gather`."""
    __tracebackhide__ = True  # As in `CallFuture.result`.
    awaited, rebuild = extract_futures(given)
    pending = awaited
    if any(map(_is_async, set(map(type, awaited)))):
        _refuse_async(pending := [future for future in awaited if not future.done()])
    want_all(awaited)
    try:
        if return_exceptions:
            futures.wait(pending)
        return rebuild(results_of(awaited, futures.CancelledError if return_exceptions else None, given))
    except KeyboardInterrupt:
        cancel_all(future for future in awaited if isinstance(future, CallFuture))
        raise


def want_all(wanted: Iterable[Any]) -> None:
    """Let the results of these futures come to the program as soon as they exist, side by side."""
    for future in wanted:
        if isinstance(future, CallFuture) and (future._held is not None or not future.call.is_wanted):
            future._want()


def results_of(awaited: Sequence[Any], cancelled: type[BaseException] | None, given: object = None) -> list[Any]:
    """The results of futures of either kind. With `cancelled`, the error for a cancelled future, errors are returned in
    place of results; otherwise the first one is raised. `given` is for `name_call`."""
    __tracebackhide__ = True
    if cancelled is not None:
        return [cancelled() if future.cancelled() else _result_or_error(future) for future in awaited]
    results: list[Any] = []
    try:
        for future in awaited:  # Not `map`, which would take a call's StopIteration for the end.
            results.append(future.result())  # noqa: PERF401
    except Exception as error:
        name_call(error, awaited, len(results), given)
        raise
    except SystemExit as error:
        warn_of_exit(error, awaited, len(results))
        raise
    return results


def _result_or_error(future: Any) -> Any:
    if getattr(future, "_held", None) is not None:
        with suppress(Exception):  # The future keeps it.
            future.result()
    error = future.exception()
    return future.result() if error is None else error


def as_completed(awaited: Iterable[futures.Future[T]], timeout_s: float | None = None) -> Iterator[futures.Future[T]]:
    """`Client.as_completed`."""
    awaited = list(awaited)
    _refuse_async(awaited)
    # A future that was already returned can be released together with its result.
    return _cancel_on_interrupt(WeakSet(awaited), futures.as_completed(awaited, timeout_s))


def _is_async(kind: type) -> bool:
    return hasattr(kind, "get_loop")  # Most programs do not import asyncio.


def _refuse_async(given: Iterable[object]) -> None:
    if any(map(_is_async, set(map(type, given)))):
        raise UsageError("a Client cannot take a future of an event loop; await it, or give it to an AsyncClient")


def _cancel_on_interrupt(
    awaited: WeakSet[futures.Future[T]], completed: Iterator[futures.Future[T]]
) -> Iterator[futures.Future[T]]:
    try:
        yield from completed
    except KeyboardInterrupt:
        cancel_all(future for future in awaited if isinstance(future, CallFuture))
        raise


# --- spans of OpenTelemetry, in the trace of the program ---


def traced_since() -> int:
    """The wall clock in nanoseconds, if the caller is in a span; otherwise 0. A program without OpenTelemetry pays one
    look-up in `sys.modules`."""
    if "opentelemetry.trace" not in sys.modules:
        return 0
    from opentelemetry import trace

    return time.time_ns() if trace.get_current_span().get_span_context().is_valid else 0


def trace_calls(verb: str, traced: Sequence[Any], since_ns: int) -> None:
    """Start a child of the current span at `since_ns`, which ends with the last of these calls of one function."""
    from opentelemetry import trace

    if not traced:
        return
    function = traced[0].call.function
    attributes: dict[str, str | int] = {"meshflow.queue": function.queue, "meshflow.calls": len(traced)}
    tracer = trace.get_tracer("meshflow")
    span = tracer.start_span(f"{verb} {function.name}", None, trace.SpanKind.CLIENT, attributes, start_time=since_ns)
    if not span.is_recording():
        return
    lock, counts, total = threading.Lock(), Counter[str](), len(traced)

    def ended(future: Any) -> None:
        error = future._exception  # After `exception()`, asyncio would not warn of an error that nobody has seen.
        end = "cancelled" if future.cancelled() else "returned" if error is None else "failed"
        with lock:
            counts[end] += 1
            if end == "failed" and counts[end] == 1:
                span.set_status(
                    trace.StatusCode.ERROR, hide_passwords(f"{type(error).__name__}: {error}").partition("\n")[0]
                )
            if counts.total() == total:
                span.set_attributes({f"meshflow.{word}": counts[word] for word in counts if word != "returned"})
                span.end()

    for future in traced:
        future._when_done(ended)
