"""Submitting, following and ending runs, for the command line and Python programs.

    with Client() as client:
        run = client.submit("simple")
        run.wait()
        for line in run.logs():
            print(line.task, line.text)

Runs are read and written in the store of the mesh, through any node. When `submit` returns, the run is saved. Other
messages to nodes are only hints, and may be lost. A client may stop waiting at any time: the run continues without it.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, Self, TypeVar, Unpack, overload

from meshflow.errors import UsageError
from meshflow.protocol.records import RunRecord
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.handle import RunHandle
from meshflow.session.runs.session import Session, given_config

__all__ = ["Client", "given_config"]

if TYPE_CHECKING:
    from meshflow.client.alerts import Alert, AlertOptions
    from meshflow.client.retry import PlannedRetry
    from meshflow.client.schedules import Schedules
    from meshflow.config.config import Config
    from meshflow.core.notices import Notice
    from meshflow.models.workflow import Workflow
    from meshflow.models.workflow_function import WorkflowFunction
    from meshflow.pickling.kept_value import KeptValue, StandIn
    from meshflow.session.calls.calls import Calls, CallScope, Options
    from meshflow.session.calls.future import CallFuture

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")


class Client(Session):
    """The connection of a program to a mesh. Use it in a `with` block, or close it yourself. Any thread may use it.

    `Client("https://lab1.example.org:8420", token="...")` uses the page of a mesh instead, from any operating system.
    It can submit workflows, wait for runs, and read their results and output (`PageClient`)."""

    _calls: "Calls | None" = None
    _alerts: "tuple[Alert, ...]" = ()

    @overload
    def __new__(cls, address: str, /, *, token: str = "", certificate: str | None = None) -> Self: ...

    @overload
    def __new__(
        cls, config: "Config | None" = None, connect: str | None = None, *, mesh: Mesh | None = None
    ) -> Self: ...

    def __new__(cls, config: Any = None, *arguments: Any, **keywords: Any) -> Any:
        """The client, or one of a page."""
        if isinstance(config, str) and config.startswith(("https://", "http://")):
            from meshflow.client.http_client import PageClient

            return PageClient(config, *arguments, **keywords)
        return super().__new__(cls)

    def __repr__(self) -> str:
        if self._is_closed:
            return f"<{type(self).__name__}: closed>"
        calls = "no calls yet" if self._calls is None else self._calls.told()
        return f"<{type(self).__name__}: {self.told()}; {calls}>"

    def told(self) -> str:
        """The living nodes, in words."""
        living = self._first.living()
        return f"{sum(member.slots for member in living)} slots on {', '.join(member.name for member in living)}"

    def close(self) -> None:
        """Disconnect from the mesh. Runs continue; calls that have not ended are ended. Alerts (`on`) send their last
        notices."""
        for alert in self._alerts:
            alert.close()
        if self._calls is not None:
            self._calls.close()
        super().close()

    @property
    def schedules(self) -> "Schedules":
        """The schedules of the mesh, which start runs regularly."""
        from meshflow.client.schedules import Schedules

        return Schedules(self)

    def on(
        self,
        when: str | Sequence[str],
        call: "Callable[[Notice], object] | None" = None,
        /,
        **options: "Unpack[AlertOptions]",
    ) -> "Alert":
        """Tell of runs that end or wait from now on, as long as this client is open. `cancel()` of the result takes
        this back. What fails is tried again three times, then the logger `meshflow.client` says so.

            client.on("failed", print)
            client.on("waiting", longer_than="10m", email="me@lab.example")

        Args:
            when: one or several of `failed`, `completed`, `stopped`, `aborted`, `cancelled`, `ended` (all of these) and
                `waiting`.
            call: a function that gets each `Notice`, in another thread.
            options: `command`, `webhook`, `email`, `smtp`, `sender` and `longer_than`, as in the section `notify` of
                the settings. With `run` or `workflow` (a name), only these runs count; otherwise all of the mesh.

        Raises:
            UsageError: an argument is not valid, or nobody would be told.
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        from meshflow.client.alerts import start_alert

        alert = start_alert(self, when, call, **options)
        with self._lock:
            self._alerts = (*(each for each in self._alerts if each.is_active), alert)
        return alert

    # --- functions ---

    @property
    def calling(self) -> "CallScope":
        """An object that submits functions without further options."""
        from meshflow.session.calls.calls import CallOptions, Calls, CallScope, program_code

        if self._calls is None:  # If two threads come here at once, the later one uses the existing object.
            made = Calls(self.loop, program=program_code(self._another))
            vars(self).setdefault("_calls", made)
        assert self._calls is not None
        return CallScope(self._calls, CallOptions())

    def _another(self) -> Mesh:
        return self.mesh.clone()

    def options(self, **changes: "Unpack[Options]") -> "CallScope":
        """An object that makes calls with these options: `client.options(queue="gpu").submit(train, 7)`. The options
        are the fields of `calls.CallOptions`."""
        return self.calling.options(**changes)

    def map(self, function: Callable[..., T], /, *iterables: Iterable[Any]) -> "list[CallFuture[T]]":
        """Call a function for each element, or for each row of several iterables; the shortest iterable counts. Returns
        the futures of the calls, in order. Short calls are sent together.

        Raises: as `submit` of a function.
        """
        return self.calling.map(function, *iterables)

    def map_durable(
        self,
        function: Callable[..., Any],
        /,
        *iterables: Iterable[Any],
        name: str | None = None,
        queue: str = "task",
        retries: int = 2,
        calls_per_task: int | None = None,
    ) -> RunHandle:
        """Call a function for each element, or for each row of several iterables, as a run. When this returns, the mesh
        will make all calls, even if this program ends. `RunHandle.results` returns their results.

        Each call is made at least once. A task makes up to 256 calls (`calls_per_task`). If its process or node dies,
        all its calls are made again; if it is the process, up to `retries` times.

        Args:
            name: the name of the run, for `meshflow status`; None: the name of the function.

        Raises:
            PickleFailed: the function or an argument cannot be pickled.
            UsageError: an option is out of its range.
            NoMesh, StoreUnavailable: as `submit` of a workflow.
        """
        from meshflow.session.runs.durable import pack_calls

        rows = zip(*iterables, strict=False)
        return self.submit_packed(
            pack_calls(function, rows, name, calls_per_task=calls_per_task, queue=queue, retries=retries)
        )

    def keep(self, value: T) -> "KeptValue[T]":
        """A value for use in many calls: `client.map(fit, [kept] * 1000, parameters)`. It is pickled now, and only
        once. The calls get the value itself. Later changes of it have no effect.

        Raises:
            PickleFailed: it cannot be pickled.
        """
        from meshflow.pickling.kept_value import KeptValue

        return KeptValue(value)

    @overload
    def gather(  # type: ignore[overload-overlap]  # A dict may be taken for the list of its keys.
        self, futures: dict[K, Any], *, return_exceptions: bool = False
    ) -> dict[K, Any]: ...

    @overload
    def gather(self, futures: "Iterable[Future[T]]", *, return_exceptions: Literal[False] = False) -> list[T]: ...

    @overload
    def gather(
        self, futures: "Iterable[Future[T]]", *, return_exceptions: Literal[True]
    ) -> "list[T | BaseException]": ...

    @overload
    def gather(self, futures: "Future[T]", *, return_exceptions: Literal[False] = False) -> T: ...

    @overload
    def gather(self, futures: "Future[T]", *, return_exceptions: Literal[True]) -> "T | BaseException": ...

    @overload
    def gather(self, futures: Iterable[Any], *, return_exceptions: bool = False) -> list[Any]: ...

    def gather(self, futures: Any, *, return_exceptions: bool = False) -> Any:
        """Wait for futures, and return their results in order. For a single future, a dict or nested lists, see
        `calls.gather`."""
        from meshflow.session.calls.calls import gather

        __tracebackhide__ = True  # As in `CallFuture.result`.
        return gather(futures, return_exceptions=return_exceptions)

    def as_completed(self, futures: "Iterable[Future[T]]", timeout_s: float | None = None) -> "Iterator[Future[T]]":
        """The futures in the order in which they end; see `calls.as_completed`."""
        from meshflow.session.calls.calls import as_completed

        return as_completed(futures, timeout_s)

    def cancel(self, futures: "CallFuture[Any] | Iterable[CallFuture[Any]]") -> None:
        """End one call or several, even if they are running. Their futures are cancelled, and their processes ended."""
        if self._calls is not None:
            self._calls.cancel([futures] if isinstance(futures, Future) else futures)

    @overload
    def submit(  # type: ignore[overload-overlap]  # A decorated workflow can be called too: it counts as workflow.
        self,
        workflow: "str | Path | Workflow | WorkflowFunction[...]",
        /,
        arguments: Mapping[str, Any] | None = None,
        *,
        queue: str = "workflow",
        keep_data: bool = False,
        at: datetime | None = None,
        warm: bool = False,
    ) -> RunHandle: ...

    @overload
    def submit(self, workflow: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> "CallFuture[T]": ...

    @overload  # With a future or a kept value as one of the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: "StandIn", /, *arguments: Any, **keywords: Any
    ) -> "CallFuture[T]": ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: Any, two: "StandIn", /, *arguments: Any, **keywords: Any
    ) -> "CallFuture[T]": ...

    def submit(self, workflow: Any, /, *arguments: Any, **keywords: Any) -> Any:
        """Send a workflow or a function to the mesh.

        A workflow is given as its name, its file, a decorated function, or a loaded `Workflow`. Its `arguments`, a
        mapping, may follow. `queue` and `keep_data` cannot be used with a loaded workflow, which has its own. If there
        is no script with a name, the newest registered version is used; `fit@2` is version 2. After this has returned,
        the run finishes or reports why it could not, whichever node dies. It starts at once, or at the time `at`
        (without a time zone: local time). If no node is up then, it starts with the next node. With `warm`, it uses the
        processes of earlier warm runs of the same code.

        A function is called with the arguments that follow, and its future is returned at once. The call ends when this
        client is closed. If its node dies, the call is made again, unless `options(at_most_once=True)` is used.

        Raises:
            PickleFailed: the function or an argument cannot be pickled.
            WorkflowError, WorkflowArgumentError: the workflow or its arguments have an error (see
                `resolver.prepare`); nothing was stored.
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        from meshflow.models.workflow import Workflow
        from meshflow.models.workflow_function import WorkflowFunction

        if isinstance(workflow, str | Path | Workflow | WorkflowFunction):
            return self._submit_workflow(workflow, *arguments, **keywords)
        return self.calling.submit(workflow, *arguments, **keywords)

    @rarely_collected
    def _submit_workflow(
        self,
        workflow: "str | Path | Workflow | WorkflowFunction[...]",
        arguments: Mapping[str, Any] | None = None,
        *,
        queue: str = "workflow",
        keep_data: bool = False,
        at: datetime | None = None,
        warm: bool = False,
        **misplaced: Any,
    ) -> RunHandle:
        from meshflow.client.resolver import find_and_pack

        if misplaced or not isinstance(arguments, Mapping | None):
            given = misplaced or {"NAME": arguments}
            raise UsageError(f"arguments of a workflow are given as a mapping: client.submit(workflow, {given!r:.80})")
        submission = find_and_pack(self, workflow, arguments, queue=queue, keep_data=keep_data, warm=warm)
        return self.submit_packed(submission, at=at)

    def retry(
        self,
        run: str | RunHandle,
        arguments: Mapping[str, Any] | None = None,
        *,
        same_code: bool = False,
        rerun_at_most_once: bool = False,
        again: str | Sequence[str] = (),
    ) -> RunHandle:
        """Run the tasks of a run again that did not complete or have changed, as a new run; see `RunHandle.retry`.

        Raises: as `RunHandle.retry`, and:
            NotFound, Ambiguous: as `run`.
        """
        handle = run if isinstance(run, RunHandle) else self.run(run)
        return handle.retry(arguments, same_code=same_code, rerun_at_most_once=rerun_at_most_once, again=again)

    def plan_retry(self, run: RunRecord, arguments: Mapping[str, Any] | None = None, **options: Any) -> "PlannedRetry":
        """The tasks that a retry of the run would run again; see `RunHandle.plan_retry`."""
        from meshflow.client.retry import PlannedRetry

        return PlannedRetry(self, run, arguments, **options)
