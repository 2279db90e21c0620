"""The base of `Client`: requests to the store of a mesh; finding, following and starting runs that are already packed.

`Client` also finds workflows by name, plans retries, and calls functions.
"""

import os
import random
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from itertools import islice
from os import getpid
from typing import TYPE_CHECKING, Any, NoReturn, Self

from meshflow.config.config import Config
from meshflow.errors import MeshflowError, UsageError
from meshflow.ids import RunId, matches_user, named_run_id, new_run_id, workflow_of
from meshflow.moved import former_names
from meshflow.protocol.folders import BoundFolder, Ticket, folder_sources
from meshflow.protocol.graph import Placement
from meshflow.protocol.messages import RunOpen
from meshflow.protocol.records import RunRecord
from meshflow.protocol.requests import Answer, GetBlob, ListRuns, LoadRun, Refused, Request
from meshflow.protocol.structs import replace
from meshflow.queue.models import JobEvent
from meshflow.rare_collection import rarely_collected
from meshflow.session.connection.mesh import Mesh, NoMesh
from meshflow.session.connection.pool import Connections
from meshflow.session.connection.subscriptions import MeshSubscription
from meshflow.session.connection.task_slot import is_task_process
from meshflow.session.runs.handle import RetryPlan, RunHandle
from meshflow.session.runs.own_folders import OwnFolders
from meshflow.system.platforms import IS_LINUX
from meshflow.system.users import current_user
from meshflow.views.nodes import NodeReport
from meshflow.views.references import LAST, NotFound, find_node, find_run

if TYPE_CHECKING:
    from meshflow.packing.submission import Submission
    from meshflow.session.runs.part import Only, Part, Steps


_ID_DIGITS = 24
_SUGGESTED_COUNT = 1000
"""The number of the newest runs that are searched for a similar name."""

shared_clients: "dict[tuple[int, str | None], Session]" = {}
"""The clients from `shared_client`, by process, because the threads of a client do not survive a fork, and by
arguments."""


@former_names(
    ending="connections.wait_in_loop",
    listen="connections.dedicated",
    loop="connections.loop",
    shared_mesh="connections.shared",
    told="describe",
)
class Session:
    """The connection of a program to a mesh. Use it in a `with` block, or close it yourself. Any thread may use it."""

    _WHY_UNCONNECTED = "this client is not connected"
    _connections: Connections | None = None

    def __init__(
        self,
        config: Config | None = None,
        connect: str | None = None,
        *,
        mesh: Mesh | None = None,
        offline: bool = False,
    ) -> None:
        """`connect` is `host:port` of a node, or `ssh://host`; None: the node in the configuration, or else a node of
        this host, or else that of `shared_client`. `mesh` is an existing connection. `offline`: while no node is up,
        runs are read from the store of this host.

        Raises:
            NoMesh: no node answered.
            WrongKey: a node was found, but refuses the key of this client.
            OnlyImported: the client is created by a script that is only imported to read its workflows.
        """
        from meshflow.sources.import_guard import check_client_allowed  # Nodes import this module, but need no models.

        check_client_allowed()
        is_given = mesh is not None
        if offline and mesh is None:
            from meshflow.session.connection.offline import open_offline

            config = given_config(config)
            mesh = open_offline(config, connect)
        if mesh is None:
            self.config, mesh = _connect(config, connect)
        else:
            self.config = given_config(config)
            mesh.connect()
        self._own_folders = OwnFolders(self, connect or self.config.settings.mesh.connect)
        self._connections = Connections(mesh)
        folder_sources.add(self)
        self._reported_queues: set[str] = set()
        if IS_LINUX and not is_given:
            self._end_interrupted_runs(mesh)

    def _end_interrupted_runs(self, mesh: Mesh) -> None:
        """The runs of a `meshflow run` that was killed with its node would otherwise seem to be running."""
        from meshflow.network.folder import state_path  # A client of the page has no ZeroMQ.
        from meshflow.session.history import locks

        with suppress(MeshflowError):  # The next client tries again.
            state = state_path(self.config.settings.mesh.name, os.environ)
            if locks.has_commands(state):
                from meshflow.session.history.interrupted import end_runs_of_dead_commands
                from meshflow.system.file_locks import lock_folder

                end_runs_of_dead_commands(mesh.writable_store, lock_folder(state))

    @property
    def connections(self) -> Connections:
        """The connections to the mesh, for tools that send their own messages. Their methods block.

        Raises:
            UsageError: this client has none.
        """
        if self._connections is None:
            raise UsageError(self._WHY_UNCONNECTED)
        return self._connections

    @property
    def mesh(self) -> Mesh:
        """The one of `connections` for the requests of this thread.

        Raises:
            UsageError: the client was closed.
        """
        return self.connections.current()

    def _ipython_display_(self) -> None:
        """In a notebook: the nodes and the open runs, which are updated in place."""
        from meshflow.session.runs.notebook import show_client

        show_client(self)

    def describe(self) -> str:
        """The living nodes, in words."""
        living = self.connections.first.living()
        return f"{sum(member.slots for member in living)} slots on {', '.join(member.name for member in living)}"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client cannot be sent to another process; create one there: meshflow.Client()")

    def close(self) -> None:
        """Leave the mesh. Runs continue."""
        folder_sources.discard(self)
        if self._connections is not None:
            self._own_folders.close()
            self._connections.close()

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""
        return self._connections is None or self._connections.is_closed

    @rarely_collected
    def submit_packed(
        self,
        submission: "Submission",
        *,
        at: datetime | str | None = None,
        keep_going: bool = False,
        id: str | None = None,
        here: bool = False,
        node_folder: bool = False,
        pool: str | None = None,
        priority: int = 0,
        remake: bool = False,
        trace: bool = False,
        only: "Only" = None,
        until: "Steps" = None,
        again: "Steps" = None,
    ) -> RunHandle:
        """Submit a packed workflow, to start at once or at the time `at`. The options are those of `Client.submit`.

        Raises:
            NoMesh, StoreUnavailable: the mesh or its store did not answer. The run may have been accepted; the message
                contains its id.
            UsageError: the store refuses the arguments, the time has passed, or the `id` is that of another submission.
        """
        from meshflow.session.runs.creation import creation_requests, run_id_in_errors, save_code
        from meshflow.session.runs.data import save_data
        from meshflow.session.runs.fit_check import warn_of_misfits
        from meshflow.session.runs.part import Part
        from meshflow.session.runs.placement import prioritized, remaking
        from meshflow.session.runs.start_times import start_of
        from meshflow.session.runs.unserved_queues import warn_of_unserved_queues
        from meshflow.sources.script import current_folder

        _check_id(id)
        now, run = time.time(), new_run_id(random.SystemRandom()) if id is None else named_run_id(id)
        start_at = None if at is None else start_of(at, now, self.config.settings.cli.time_format)
        self.mesh.connect()  # Without a node, nothing was accepted, and the error need not mention the run.
        self._check_python(submission)
        part = Part.of(only, until, again)
        placement = Placement(current_folder(), bool(here), pool or "", bool(trace))
        submission = prioritized(self._placed(submission, part, placement, node_folder=node_folder), priority)
        submission = remaking(submission) if remake else submission
        record, requests = creation_requests(
            submission, run, now, start_at=start_at, keep_going=keep_going, user=self._user()
        )
        if earlier := self._submitted_before(id, record, submission):
            return earlier
        save_code(self, submission)
        save_data(self.mesh, run, submission.data)
        with self._own_folders.serving(run, submission.spec.folders), run_id_in_errors(record.run):
            for request in requests:
                answer = self.ask(request)
                if isinstance(answer, Refused):
                    raise UsageError(f"workflow {record.name!r} cannot be submitted: {answer.reason}")
        self.mesh.hint(RunOpen(record.run))
        warn_of_unserved_queues(submission, self.mesh, self._reported_queues)
        warn_of_misfits(run, submission.dags.values(), self.mesh)
        if submission.has_needs:
            from meshflow.session.runs.unmet_needs import warn_of_unmet_needs

            warn_of_unmet_needs(submission.dags.values(), self.mesh)
        earlier = None if answer is True else self._submitted_before(id, record, submission)
        return earlier or RunHandle(self, record, submission.dags)

    def _placed(
        self, submission: "Submission", part: "Part", placement: Placement, *, node_folder: bool
    ) -> "Submission":
        """The part of the submission, with its folders and its project."""
        from meshflow.session.runs.folders import with_folders
        from meshflow.session.runs.part import restricted
        from meshflow.session.runs.placement import check_placement, placed
        from meshflow.session.runs.project import with_project

        submission = with_folders(submission, self.mesh, may_serve=not node_folder)
        part = self._completed_part(submission, part) if part.only else part
        placement = placement._replace(only=part.only, until=part.until)
        check_placement(submission, placement, self.mesh)
        submission = with_project(submission, self.mesh, placement, node_folder=node_folder)
        return placed(restricted(submission, part), placement)

    def _check_python(self, submission: "Submission") -> None:
        if self.mesh.route.is_remote:
            from meshflow.session.runs.python_check import check_python

            check_python(submission.spec.name, submission.dags.values(), self.mesh.living())

    def _user(self) -> str:
        """The user for whom this client acts. In a task, this is the user of the task's run."""
        return current_user(self._user_of_task)

    def _user_of_task(self) -> str:
        if not is_task_process():
            return ""
        from meshflow.volumes.fence import fence

        record = fence.run and self.ask(LoadRun(workflow_of(fence.run)))
        return record.user if isinstance(record, RunRecord) else ""

    def _completed_part(self, submission: "Submission", part: "Part") -> "Part":
        """A `Client` looks at the rows that it asks for."""
        return part

    def _folders_at(self, path: str) -> Iterator[BoundFolder]:
        from meshflow.session.connection.folder_access import folders_at

        return folders_at(self.mesh, path)

    def _folder_ticket(self, folder: BoundFolder) -> Ticket:
        from meshflow.session.connection.folder_access import ticket_for

        return ticket_for(self.mesh, folder)

    def _submitted_before(self, id: str | None, record: RunRecord, submission: "Submission") -> RunHandle | None:
        from meshflow.session.runs.creation import check_same

        if id is None or not isinstance(stored := self.ask(LoadRun(record.run)), RunRecord):
            return None
        check_same(id, stored, record, submission, self.ask(GetBlob(record.run, "workflow")))
        return RunHandle(self, stored)

    def plan_retry(self, run: RunRecord, arguments: Mapping[str, Any] | None = None, **options: Any) -> RetryPlan:
        """Raises:
        UsageError: a retry must load the workflow again, which only a `Client` can do.
        """
        raise UsageError(f"run {run.run} is retried by a client: meshflow.Client().retry({run.run!r})")

    def _debug(self, run: RunHandle, task: str | None, **options: bool) -> Any:
        raise UsageError(f"a task is debugged by a client: meshflow.Client().run({run.id!r}).debug({task!r})")

    def run(self, reference: str = LAST) -> RunHandle:
        """The run with this id or beginning of an id, or `@last`, or the newest run of the workflow with this name, or
        the run that was submitted with this `id`. `@last` is never a run that is part of another one. It and a name
        mean runs of the project in the current folder, if that has any.

        Raises:
            NotFound: there is no such run.
            Ambiguous: several runs match.
        """
        return self._run_with_id(reference) or self._run_in_project(reference) or self._named_run(reference)

    def _run_anywhere(self, reference: str) -> RunHandle:
        """As `run`, for a server, whose folder is not that of its users."""
        return self._run_with_id(reference) or self._named_run(reference)

    def _run_with_id(self, reference: str) -> RunHandle | None:
        record = self.ask(LoadRun(RunId(reference))) if len(reference) == _ID_DIGITS else None
        return RunHandle(self, record) if isinstance(record, RunRecord) and record.schedule is None else None

    def _run_in_project(self, reference: str) -> RunHandle | None:
        from meshflow.session.runs.project_runs import newest_in_project  # Most programs have ids.

        own = newest_in_project(self, None if reference == LAST else reference)
        return None if own is None else RunHandle(self, self.with_current_counts([own.record])[0])

    def _named_run(self, reference: str) -> RunHandle:
        matches = self.runs(limit=1) if reference == LAST else self.runs(workflow=reference, limit=1)
        if not matches and reference != LAST:
            if isinstance(named := self.ask(LoadRun(named_run_id(reference))), RunRecord):
                return RunHandle(self, named)
            matches = self._list(ListRuns(workflows_only=True, begins=reference))
        found = find_run(reference, matches or self.runs(limit=_SUGGESTED_COUNT))
        while reference == LAST and found.part_of is not None:
            if not isinstance(parent := self.ask(LoadRun(found.part_of)), RunRecord):
                break  # It was removed.
            found = parent
        return RunHandle(self, found)

    def handle(self, record: RunRecord) -> RunHandle:
        """The handle of the run with this record."""
        return RunHandle(self, record)

    def runs(
        self,
        *,
        is_open: bool | None = None,
        workflow: str | None = None,
        limit: int | None = None,
        user: str | None = None,
    ) -> list[RunRecord]:
        """Workflow runs, newest first. `is_open`: True for open runs, False for ended ones, None for all. `user` is an
        account, or `account@host`."""
        request = ListRuns(is_open=is_open, workflows_only=True, workflow=workflow, limit=limit)
        if user is None:
            return self._list(request)
        from meshflow.session.runs.pages import run_pages

        records = (each for page in run_pages(self, request) for each in page if matches_user(each.user, user))
        return self.with_current_counts([*islice(records, limit)])

    def _list(self, request: ListRuns) -> list[RunRecord]:
        found = self.ask(request)
        assert isinstance(found, tuple)
        return self.with_current_counts(list(found))

    def with_current_counts(self, records: list[RunRecord]) -> list[RunRecord]:
        """The records. Open runs get the current counts from their dag runs, because their own counts are only written
        at the end."""
        open_runs = [record.run for record in records if not record.state.is_final and not _is_delayed(record)]
        answers = self.mesh.perform([ListRuns(parent=run) for run in open_runs])
        dags = {run: dags for run, dags in zip(open_runs, answers, strict=True) if isinstance(dags, tuple)}
        return [
            replace(record, total=sum(dag.total for dag in own), done=sum(dag.done for dag in own))
            if (own := dags.get(record.run)) is not None
            else record
            for record in records
        ]

    def open_jobs(self) -> list[RunRecord]:
        """All workflow runs and dag runs that have not ended, newest first."""
        found = self.ask(ListRuns(is_open=True))
        assert isinstance(found, tuple)
        return list(found)

    def nodes(self) -> list[NodeReport]:
        """The nodes of the mesh, with their current work."""
        return self.mesh.nodes()

    def stop_node(self, reference: str) -> bool:
        """Drain a node, given by its name or id: it finishes or returns its tasks, and leaves the mesh. Returns whether
        the node has answered.

        Raises:
            NotFound: there is no such node.
            Ambiguous: several nodes match.
        """
        return self.mesh.drain(find_node(reference, self.mesh.living()))

    def events(self) -> Iterator[JobEvent]:
        """The events of all runs from now on, without end."""
        return (
            event
            for event in MeshSubscription(self.connections.dedicated()).until_done()
            if isinstance(event, JobEvent)
        )

    def ask(self, request: Request) -> Answer:
        """Send one request to the store of the mesh.

        Raises:
            NoMesh, StoreUnavailable: the mesh or its store did not answer.
        """
        return self.mesh.perform((request,))[0]

    def load(self, run: RunId) -> RunRecord:
        """The record of a run.

        Raises:
            NotFound: it was removed.
        """
        record = self.ask(LoadRun(run))
        if not isinstance(record, RunRecord):
            raise NotFound(f"there is no run {run!r}; it may have been removed")
        return record


def _check_id(id: object) -> None:
    if id is not None and not (isinstance(id, str) and id.strip()):
        raise UsageError(f"the id of a submission is {id!r}, but must be a non-empty string, such as 'scan-42'")


def _is_delayed(record: RunRecord) -> bool:
    """Whether a run waits for its time, and so has no dag runs. There may be thousands of them."""
    return record.start_at is not None and record.owner is None and record.retry_of is None


def _connect(config: Config | None, connect: str | None) -> tuple[Config, Mesh]:
    """A connection to the requested mesh. If no mesh is running and none was named, this is the mesh of
    `shared_client`."""
    from meshflow.session.connection.connect import open_mesh

    resolved = given_config(config)
    mesh = open_mesh(resolved.settings, connect)
    try:
        mesh.connect()
    except NoMesh:
        mesh.end()
        own = None if config is not None else find_shared_client(connect)
        if own is None:
            raise
        mesh = own.mesh.clone()
        mesh.connect()
        return own.config, mesh
    return resolved, mesh


def given_config(config: Config | None) -> Config:
    """This configuration; None: the configuration of the command line.

    Raises:
        UsageError: it is something else.
    """
    if config is None:
        return Config.from_file(None, strict=False)
    if not isinstance(config, Config):
        raise UsageError(
            f"config is {config!r:.80}, not a Config; a node is given as connect='host:port', and the configuration in "
            "a file as config=Config.from_file(path)"
        )
    return config


def find_shared_client(connect: str | None) -> Session | None:
    """The client that `shared_client` has created for `connect`, if it is open."""
    own = shared_clients.get((getpid(), connect))
    return None if own is None or own.is_closed else own
