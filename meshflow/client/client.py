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
from os import PathLike
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Literal, Never, ParamSpec, Self, TypedDict, TypeVar, Unpack, overload
from urllib.parse import quote, urlencode

from meshflow.config.config import Config
from meshflow.config.durations import Duration, wait_s
from meshflow.errors import UsageError
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import Request
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.mesh import Mesh
from meshflow.session.runs.handle import RetryOptions, RunHandle
from meshflow.session.runs.session import Session, given_config
from meshflow.system.platforms import require_linux
from meshflow.views.references import LAST

__all__ = ["Client", "PageClient", "given_config"]

if TYPE_CHECKING:
    from meshflow.client.alerts import Alert, AlertOptions
    from meshflow.client.http_client import PageRun
    from meshflow.client.limits import Limits
    from meshflow.client.retry import PlannedRetry
    from meshflow.client.schedules import Schedules
    from meshflow.core.notices import Notice
    from meshflow.models.workflow import Workflow
    from meshflow.models.workflow_function import WorkflowFunction
    from meshflow.packing.submission import Submission
    from meshflow.pickling.kept_value import ArgumentProxy, KeptValue
    from meshflow.session.calls.calls import Calls, CallScope, Options
    from meshflow.session.calls.future import CallFuture
    from meshflow.session.runs.part import Part
    from meshflow.tasks.function_task import TaskFunction

P = ParamSpec("P")
T = TypeVar("T")
K = TypeVar("K")

_alerts_lock = Lock()


class SubmitOptions(TypedDict, total=False):
    """The keywords of `Client.submit` for a workflow."""

    queue: str
    keep_data: bool
    at: datetime | str | None
    warm: bool
    keep_going: bool
    id: str | None
    here: bool
    node_folder: bool
    pool: str | None
    priority: int
    environment: str | Path | None
    remake: bool
    trace: bool
    only: Mapping[str, Any] | Sequence[str] | str | None
    until: Sequence[str] | str | None
    again: Sequence[str] | str | None


class Client(Session):
    """The connection of a program to a mesh. Use it in a `with` block, or close it yourself. Any thread may use it.

    `Client("https://lab1.example.org:8420", token="...")` uses the dashboard instead, from any operating system.
    It can submit workflows, wait for runs, and read their results and output (`PageClient`)."""

    _calls: "Calls | None" = None
    _alerts: "tuple[Alert, ...]" = ()

    @overload
    def __new__(
        cls, address: str, /, *, token: str = "", certificate: str | PathLike[str] | None = None
    ) -> "PageClient": ...

    @overload
    def __new__(
        cls,
        config: Config | None = None,
        connect: str | None = None,
        *,
        mesh: Mesh | None = None,
        offline: bool = False,
    ) -> Self: ...

    def __new__(cls, config: Any = None, *arguments: Any, **keywords: Any) -> Any:
        """A client; for the address of a page, of the subclass `PageClient`."""
        if not page_address(config, *arguments, keywords.get("connect")) or issubclass(cls, PageClient):
            return super().__new__(cls)
        # Python calls `__init__` only for an instance of `cls`.
        return super().__new__(PageClient) if cls is Client else PageClient(config, *arguments, **keywords)

    def __repr__(self) -> str:
        if self.is_closed:
            return f"<{type(self).__name__}: closed>"
        calls = "no calls yet" if self._calls is None else self._calls.describe()
        return f"<{type(self).__name__}: {self.describe()}; {calls}>"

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

    @property
    def limits(self) -> "Limits":
        """The limits that all runs and calls of the mesh share."""
        from meshflow.client.limits import Limits

        return Limits(self.mesh)

    def on(
        self,
        when: str | Sequence[str],
        call: "Callable[[Notice], object] | None" = None,
        /,
        **options: "Unpack[AlertOptions]",
    ) -> "Alert":
        """Report runs that end or wait from now on, as long as this client is open. `cancel()` of the result ends
        this. A notice that fails is tried again three times, and then logged to `meshflow.client`.

            client.on("failed", print)
            client.on("waiting", longer_than="10m", email="me@lab.example")

        Args:
            when: one or several of `failed`, `completed`, `stopped`, `aborted`, `cancelled`, `ended` (all of these) and
                `waiting`.
            call: a function that gets each `Notice`, in another thread.
            options: `command`, `webhook`, `email`, `smtp`, `sender` and `longer_than`, as in the section `notify` of
                the settings. With `run` or `workflow` (a name), only these runs count; otherwise all of the mesh.

        Raises:
            UsageError: an argument is not valid, or there is no recipient.
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        from meshflow.client.alerts import start_alert

        alert = start_alert(self, when, call, **options)
        with _alerts_lock:
            self._alerts = (*(each for each in self._alerts if each.is_active), alert)
        return alert

    # --- functions ---

    @property
    def calling(self) -> "CallScope":
        """An object that submits functions without further options."""
        from meshflow.session.calls.calls import CallOptions, Calls, CallScope, program_code

        if self._calls is None:  # If two threads come here at once, the later one uses the existing object.
            calls = Calls(self.connections.loop, program_code(self.connections.clone))
            vars(self).setdefault("_calls", calls)
        assert self._calls is not None
        return CallScope(self._calls, CallOptions())

    def options(self, **changes: "Unpack[Options]") -> "CallScope":
        """An object that makes calls with these options: `client.options(queue="gpu").submit(train, 7)`. They are
        `retries`, `timeout`, `cpus` and the others in `docs/options.md`."""
        return self.calling.options(**changes)

    def map(self, function: Callable[..., T], /, *iterables: Iterable[Any], **keywords: Any) -> "list[CallFuture[T]]":
        """Call a function for each element, or for each row of several iterables; the shortest iterable counts. Returns
        the futures of the calls, in order. Each call gets all `keywords`. Short calls are sent together. With the
        option `batch_size`, each call gets a slice, and there is still one future for each row.

        Raises: as `submit` of a function, and a TypeError if the function does not take a keyword.
        """
        return self.calling.map(function, *iterables, **keywords)

    def map_durable(
        self,
        function: Callable[..., Any],
        /,
        *iterables: Iterable[Any],
        name: str | None = None,
        queue: str | None = None,
        retries: int | None = None,
        calls_per_task: int | None = None,
        here: bool = False,
        node_folder: bool = False,
        pool: str | None = None,
        **keywords: Any,
    ) -> RunHandle:
        """Call a function for each element, or for each row of several iterables, as a run. When this returns, the mesh
        will make all calls, even if this program ends. `RunHandle.results` returns their results.

        Each call is made at least once. A task makes up to 256 calls (`calls_per_task`). If its process or node dies,
        all its calls are made again; if it is the process, up to `retries` times, by default twice.

        Args:
            name: the name of the run, for `meshflow status`; None: the name of the function.
            retries: if it is given, a call that raises an error is also made again so often, in the same process.
            here, node_folder: as for `submit`.
            pool: the pool in whose batch jobs they are made; None: on any node.
            keywords: further options of tasks, such as `timeout` and `cpus`. The function gets all other keywords.

        Raises:
            PickleFailed: the function or an argument cannot be pickled.
            UsageError: an option is out of its range.
            NoMesh, StoreUnavailable: as `submit` of a workflow.
        """
        from meshflow.session.runs.durable import pack_calls

        rows = zip(*iterables, strict=False)
        options = {"queue": queue, "calls_per_task": calls_per_task, "retries": retries}
        keywords |= {option: value for option, value in options.items() if value is not None}
        submission = pack_calls(function, rows, name, **keywords)
        return self.submit_packed(submission, here=here, node_folder=node_folder, pool=pool)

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
        """Wait for futures, and return their results in order. For a single future, this is its result. For a dict or
        nested lists, it is the same structure with results in it. Ctrl-C ends the calls.

        Raises:
            The error of the first failed call, unless `return_exceptions` is set: then errors are returned in place of
                results.
        """
        from meshflow.session.calls.calls import gather

        __tracebackhide__ = True  # As in `CallFuture.result`.
        return gather(futures, return_exceptions=return_exceptions)

    def as_completed(
        self, futures: "Iterable[Future[T]]", timeout: Duration | None = None, *, timeout_s: Duration | None = None
    ) -> "Iterator[Future[T]]":
        """The futures in the order in which they end. Ctrl-C while waiting ends the calls.

        Raises:
            TimeoutError: not all have ended after `timeout`.
        """
        from meshflow.session.calls.calls import as_completed

        return as_completed(futures, wait_s(timeout, timeout_s))

    def cancel(self, futures: "CallFuture[Any] | Iterable[CallFuture[Any]]") -> None:
        """End one call or several, even if they are running. Their futures are cancelled, and their processes ended."""
        from meshflow.session.calls.calls import cancel_all

        cancel_all([futures] if isinstance(futures, Future) else futures)

    @overload
    def submit(  # type: ignore[overload-overlap]  # A decorated workflow can be called too: it counts as workflow.
        self,
        workflow: "str | Path | Workflow | WorkflowFunction[...]",
        /,
        arguments: Mapping[str, Any] | None = None,
        **options: Unpack[SubmitOptions],
    ) -> RunHandle: ...

    @overload
    def submit(self, workflow: "TaskFunction[T]", /, *arguments: Any, **keywords: Any) -> "CallFuture[T]": ...

    @overload
    def submit(self, workflow: Callable[P, T], /, *arguments: P.args, **keywords: P.kwargs) -> "CallFuture[T]": ...

    @overload  # With a future or a kept value as one of the first two arguments. For mypy, the one above matches all.
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: "ArgumentProxy", /, *arguments: Any, **keywords: Any
    ) -> "CallFuture[T]": ...

    @overload
    def submit(  # type: ignore[overload-cannot-match]
        self, workflow: Callable[..., T], one: Any, two: "ArgumentProxy", /, *arguments: Any, **keywords: Any
    ) -> "CallFuture[T]": ...

    def submit(self, workflow: Any, /, *arguments: Any, **keywords: Any) -> Any:
        """Send a workflow or a function to the mesh.

        A workflow is given as its name, its file, a decorated function, or a loaded `Workflow`. Its `arguments`, a
        mapping, may follow. `queue` and `keep_data` cannot be used with a loaded workflow, which has its own. If there
        is no script with a name, the newest registered version is used; `fit@2` is version 2. After this has returned,
        the run finishes or reports why it could not, whichever node dies. It starts at once, or at the time `at`
        (without a time zone: local time). If no node is up then, it starts with the next node. With `warm`, it uses the
        processes of earlier warm runs of the same code. With `keep_going`, a failure blocks only the tasks behind it.
        With an `id`, the submission is safe to repeat: it returns the run that has this id already, if there is one.
        Its tasks start in the current folder; with `here`, they never start anywhere else, and with `node_folder`
        they start in the folders of their nodes. With a `pool`, they run
        only in the batch jobs of this pool. `environment` is that of the tasks without their own, as in `NeedOptions`;
        its path starts in the current folder. With `remake`, kept results are made again if they were made with other
        versions of packages or programs. With `trace`, commands run under `strace`, as with that option of steps.
        `only={"sample": "S41"}`, `until="align"` and `again="call"` ask for a part, as the options of the command do.
        `priority` is added to that of each task, so a run with a larger number gets slots first.

        A function is called with the arguments that follow, and its future is returned at once. The call ends when this
        client is closed. If its node dies, the call is made again, unless `options(at_most_once=True)` is used. A
        `@task` function brings its options.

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
        **options: Any,
    ) -> RunHandle:
        from meshflow.client.resolver import find_and_pack

        misplaced = {name: value for name, value in options.items() if name not in SubmitOptions.__annotations__}
        if misplaced or not isinstance(arguments, Mapping | None):
            given = misplaced or {"NAME": arguments}
            raise UsageError(f"arguments of a workflow are given as a mapping: client.submit(workflow, {given!r:.80})")
        packing = {name: options.pop(name) for name in ("queue", "keep_data", "warm", "environment") if name in options}
        submission = find_and_pack(self, workflow, arguments, **packing)
        if "priority" in options and "priority" in submission.arguments and "priority" not in (arguments or {}):
            raise UsageError(
                "priority= is the priority of the run, but the workflow has such a parameter too; give its value "
                'in the mapping: client.submit(workflow, {"priority": ...})'
            )
        return self.submit_packed(submission, **options)

    def _completed_part(self, submission: "Submission", part: "Part") -> "Part":
        from meshflow.client.planner import completed_part
        from meshflow.session.connection.folder_access import folder_access
        from meshflow.volumes.run_folders import using

        with using(submission.spec.folders, folder_access(self.mesh)):
            return completed_part(submission, part)

    def retry(
        self, run: str | RunHandle, arguments: Mapping[str, Any] | None = None, **options: Unpack[RetryOptions]
    ) -> RunHandle:
        """Run the tasks of a run again that did not complete or have changed, as a new run; see `RunHandle.retry`.

        Raises: as `RunHandle.retry`, and:
            NotFound, Ambiguous: as `run`.
        """
        handle = run if isinstance(run, RunHandle) else self.run(run)
        return handle.retry(arguments, **options)

    def plan_retry(
        self, run: str | RunHandle | RunRecord, arguments: Mapping[str, Any] | None = None, **options: Any
    ) -> "PlannedRetry":
        """The tasks that a retry of the run would run again; see `RunHandle.plan_retry`."""
        from meshflow.client.retry import PlannedRetry

        if isinstance(run, str):
            run = self.run(run)
        return PlannedRetry(self, run if isinstance(run, RunRecord) else self.load(run.id), arguments, **options)

    def _debug(self, run: RunHandle, task: str | None, **options: bool) -> Any:
        require_linux("debugging a task")
        from meshflow.client.debugging.start import debug_task

        return debug_task(run, task, **options)


class PageClient(Client):
    """What `Client(address)` returns: a client of the page at `address`, such as `https://lab1.example.org:8420` or,
    behind a proxy, with a path. It submits the workflows that the page lists, and reads and ends runs. Results and
    lists arrive as JSON. All that needs a connection to a node raises `UsageError`.

    `token` is the one that `meshflow web` has printed; it may also be in the address. `certificate` is a file with the
    certificate of the page or of its authority, if this computer does not trust it already. For a proxy, the address
    may have `USER:PASSWORD@`, or a second `?token=`, as JupyterHub wants.
    """

    _WHY_UNCONNECTED = (
        "a client of a dashboard cannot do this: it has submit (of a workflow's name), run, runs and nodes, and its "
        "runs have state, reason, wait, result, logs, stop, cancel, pause and resume; for the rest, connect to a node: "
        "meshflow.Client(connect='host:port')"
    )

    def __init__(
        self,
        address: str | Config | None = None,
        connect: str | None = None,
        *,
        config: str | Config | None = None,
        token: str = "",
        certificate: str | PathLike[str] | None = None,
    ) -> None:
        """The address may also be given as `connect` or `config`, the parameters of `Client`.

        Raises:
            UsageError: the address is not complete, the certificate cannot be read, or a token would go over the
                network without encryption.
        """
        from meshflow.client.http_client import PageConnection

        self.config = Config()
        self._page = PageConnection(page_address(address, config, connect) or str(address), token, certificate)
        self._is_closed = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self._page.host}>"

    def _ipython_display_(self) -> None:
        print(repr(self))

    def describe(self) -> str:
        """The page, in words."""
        return f"the dashboard at {self._page.host}"

    def close(self) -> None:
        """There is nothing to release: each request has its own connection."""
        self._is_closed = True

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""
        return self._is_closed

    def submit(  # type: ignore[override]  # Only names.
        self,
        workflow: str,
        /,
        arguments: Mapping[str, Any] | None = None,
        *refused: Never,
        id: str | None = None,
        priority: int = 0,
        **options: Never,
    ) -> "PageRun":
        """Submit a workflow by its name. `id` and `priority` are those of `Client.submit`.

        Raises:
            NotFound: the page knows no such workflow.
            UsageError: an argument is wrong, or this is not a name, or there are further options.
            MeshflowError: the page or its mesh does not answer.
        """
        if refused or options or not isinstance(workflow, str | Path):
            raise UsageError(self._WHY_UNCONNECTED)
        content = {"workflow": workflow, "arguments": arguments or {}, "id": id, "priority": priority}
        return self.run(self._page.request("/runs", content)["id"])

    def run(self, reference: str = LAST) -> "PageRun":
        """The run with this id, the beginning of an id, or the name of its workflow.

        Raises:
            NotFound: there is none.
        """
        from meshflow.client.http_client import PageRun

        return PageRun(self, self._page, self._page.request(f"/runs/{quote(reference, safe='')}"))

    def runs(  # type: ignore[override]  # JSON in place of records.
        self, *, is_open: bool | None = None, **filters: str | int | None
    ) -> list[dict[str, Any]]:
        """The newest runs, as in `meshflow status -o json`. `filters`: `workflow`, `user`, `state`, `q`, `limit`."""
        query = {name: value for name, value in filters.items() if value is not None}
        if is_open is not None:
            if "state" in query:
                raise UsageError("give either is_open or state")
            query["state"] = ",".join(state.value for state in State if state.is_final != is_open)
        return list(self._page.request(f"/runs?{urlencode(query)}")["items"])

    def nodes(self) -> list[dict[str, Any]]:  # type: ignore[override]  # As `runs`.
        """The nodes of the mesh, as in `meshflow nodes -o json`."""
        return list(self._page.request("/mesh")["nodes"]["items"])

    def ask(self, path: Request | str, content: Mapping[str, Any] | None = None) -> Any:
        """The answer of the page's API (`docs/http.md`) for a path. With `content`, this is a POST. Raises as
        `submit`."""
        return self._page.request(path, content) if isinstance(path, str) else super().ask(path)

    def events(self, path: str = "") -> Iterator[Any]:
        """The documents of a path of the API that answers with server-sent events. Raises as `submit`."""
        return self._page.stream(path) if path else super().events()


def page_address(*arguments: object) -> str:
    """The address of a page among these arguments of a client; empty if there is none."""
    return next((each for each in arguments if isinstance(each, str) and each.startswith(("https://", "http://"))), "")
