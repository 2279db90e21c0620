"""The host for attempts without a mesh (`attempts/host.py`). One store holds the run and the cache.

The files that a task uses are only recorded after `observer.listen`, whose hooks stay in the process.
"""

from collections.abc import Callable
from functools import partial
from typing import cast

from meshflow.attempts import pipeline
from meshflow.attempts.attempt import AttemptEnd, TaskAttempt
from meshflow.attempts.recording_host import RecordingHost
from meshflow.attempts.run_client import CACHE, RunClient
from meshflow.dependencies.observer import observer
from meshflow.errors import RequestFailed
from meshflow.ids import dag_run_name, workflow_of
from meshflow.models import calling
from meshflow.models.datastore import DataStoreDocument
from meshflow.models.signal import Request as Signal
from meshflow.models.signal import Response, TaskSignal
from meshflow.packing.bundles import Bundle
from meshflow.processes.runner.task_caller import TaskCaller
from meshflow.protocol.jobs import SingleJob
from meshflow.protocol.requests import Answer, GetBlob, PutBlob, Request
from meshflow.store.base import Store

Owner = Callable[[str, dict[str, object]], object]
"""Answers a request of a task to its run, given as an action and its arguments."""


def _no_owner(action: str, arguments: dict[str, object]) -> object:
    raise RequestFailed(f"there is no run for the request {action!r}")


class MemoryClient(RunClient):
    """Uses a store directly."""

    def __init__(self, store: Store, owner: Owner = _no_owner) -> None:
        self._store = store
        self._owner = owner

    def ask(self, request: Request) -> Answer:
        """Perform one request."""
        return self._store.perform([request])[0]

    def cached(self, key: str) -> bytes | None:
        """The result for a key in the cache."""
        answer = self.ask(GetBlob(CACHE, key))
        return answer if isinstance(answer, bytes) else None

    def save_cached(self, key: str, data: bytes) -> None:
        """Store a result in the cache."""
        self.ask(PutBlob(CACHE, key, data))

    @property
    def cache(self) -> Store:
        """The same store."""
        return self._store

    @property
    def is_stopping(self) -> bool:
        """Nobody tells the task to stop."""
        return False

    def send(self, request: Signal) -> Response:
        """Send a signal to the owner."""
        self.has_signalled = True
        answer = self._owner(request.action, request.payload)
        return Response(True, request.uid, payload=answer if isinstance(answer, dict) else {})

    def ask_owner(self, action: str, request: bytes) -> bytes:
        """Send a request about the calls of the task."""
        self.has_signalled = True
        return cast(bytes, self._owner(action, {"request": request}))

    def save_data(self, key: str, content: memoryview) -> None:
        """Raises RequestFailed."""
        raise RequestFailed("large arguments of calls need a node")


class MemoryHost(RecordingHost, frozen=False, kw_only=True):
    """All values are inline."""

    client: MemoryClient
    caller: TaskCaller | None = None
    """None: the task has called no task. Otherwise its `conclude` must follow the attempt."""

    @classmethod
    def for_job(cls, job: SingleJob, code: bytes, client: MemoryClient) -> "MemoryHost":
        """`code` is the payload of the job."""
        run = workflow_of(job.attempt.run)
        dag = dag_run_name(job.attempt.run)
        store = DataStoreDocument(client.perform, run)
        return cls(bundle=Bundle(code), run=run, dag=dag, store=store, signal=TaskSignal(client, dag), client=client)

    def attempt(self, job: SingleJob) -> AttemptEnd:
        """Take the job through the pipeline. Raises what its task raises."""
        if not observer.enter_run(job.attempt.run):
            observer.clear_caches()
        try:
            return pipeline.run(pipeline.load(job, self), self)
        finally:
            observer.end()
            calling.caller = None
            calling.make_caller = None

    def begin(self, attempt: TaskAttempt) -> None:
        """Let the task call tasks."""
        if attempt.may_call:
            calling.make_caller = partial(self._make_caller, attempt)
            if attempt.job.directives.first_attempt:
                calling.caller = self._make_caller(attempt)

    def _make_caller(self, attempt: TaskAttempt) -> TaskCaller:
        self.caller = TaskCaller(self.client, attempt, may_forward=False)
        return self.caller
