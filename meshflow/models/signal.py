"""The requests that a running task can send to its run.

A signal is one request and one answer. The task process sends it (`processes/runner/runner.py`); this module knows only
its function `send`. Nothing polls: `join_dags` waits until the run answers, and with `stop_fileno` a waiting task can
sleep until it is told to stop.

A refusal is a response without success. Its payload contains `error`, the sentence for the user, and possibly `kind`,
the name of the exception to raise. A response without success and without `error` is a normal answer.
"""

import functools
import os
from collections.abc import Iterable, Mapping
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Protocol

from meshflow.errors import DagNameUnknown, RequestActionUnknown, RequestFailed
from meshflow.models.action import Named, name_of
from meshflow.models.task_data import MultiTaskData

if TYPE_CHECKING:
    from redis import Redis

_UID_BYTES = 8


class Request:
    """Something asked of the run: an action with its payload, and a uid that the response repeats."""

    def __init__(self, action: str, *, payload: Mapping[str, Any] | None = None) -> None:
        self.action = action
        self.payload: dict[str, Any] = dict(payload or {})
        self.uid = os.urandom(_UID_BYTES).hex()


class Response:
    """The answer to the request of the same uid."""

    def __init__(self, success: bool, uid: str, *, payload: Mapping[str, Any] | None = None) -> None:
        self.success = success
        self.uid = uid
        self.payload: dict[str, Any] = dict(payload or {})


class SignalClient(Protocol):
    """Carries requests to the run. It may also have a method `stop_fileno`, see `TaskSignal.stop_fileno`."""

    def send(self, request: Request) -> Response:
        """Return the answer to `request`, however long it takes to come."""


class TaskSignal:
    """The `signal` argument of every task and callback.

    Each method raises RequestFailed if the run refuses the request.
    """

    def __init__(self, client: SignalClient, dag_name: str) -> None:
        """`dag_name` is the name of the task's own dag run, for example `main_dag:1`."""
        self._client = client
        self._dag_name = dag_name

    def start_dag(self, dag: str | Named, *, data: MultiTaskData | None = None) -> str | None:
        """Start a new run of a dag of this workflow, and return its name, for example `sub_dag:1`.

        `dag` is a Dag or its name. `data` becomes the input of its first tasks; anything except a MultiTaskData is
        ignored, as in Lightflow. If the workflow is stopping, nothing starts, and this returns None. If an earlier
        attempt of this task has started the dag with equal data, this returns the name of that dag run.

        Raises:
            DagNameUnknown: the workflow has no dag with this name.
            RequestFailed: an earlier attempt has given other data, and the dag has a task with `at_most_once`.
        """
        given = data if isinstance(data, MultiTaskData) else None
        name: str | None = self._request("start_dag", name=name_of(dag), data=given)["dag_name"]
        return name

    def join_dags(self, names: str | Iterable[str | None] | None = None) -> bool:
        """Wait until none of the dag runs `names` is running, then return True.

        `names` may be a single name. Unknown and ended dag runs count as done, and so does a None in the list, which
        `start_dag` may have returned. Without names, or with None, this waits for all other dag runs of the workflow,
        except those whose running tasks are all waiting in this way themselves.
        """
        listed: list[str] | None = None
        if names is not None:
            listed = [name for name in ([names] if isinstance(names, str) else names) if name is not None]
        self._request("join_dags", names=listed)
        return True

    def is_completed(self, name: str) -> bool:
        """Whether the dag run `name` (as returned by `start_dag`) has ended in any way. True for unknown names."""
        return bool(self._request("is_dag_completed", name=name)["is_completed"])

    def stop_dag(self, name: str | None = None) -> bool:
        """Ask the dag run `name` (None: the task's own) to start no new tasks. Returns True, also for unknown names. If
        a task stops its own dag run, none of its successors starts."""
        self._request("stop_dag", name=self._dag_name if name is None else name)
        return True

    def stop_workflow(self) -> bool:
        """Ask the workflow and all its dag runs to start no new tasks. Returns True. After that, no successor of the
        task starts."""
        self._request("stop_workflow")
        return True

    @property
    def is_stopped(self) -> bool:
        """Whether the task's own dag run was asked to stop. A long task should check this regularly, and return."""
        return bool(self._request("is_dag_stopped", dag_name=self._dag_name)["is_stopped"])

    @property
    def is_aborted(self) -> bool:
        """Whether a task has aborted the run, which is more urgent than a stop."""
        return bool(self._request("is_aborted")["is_aborted"])

    @property
    def redis(self) -> "Redis":
        """The Redis keys that all tasks of the mesh share, as a client of the package `redis`. No Redis server is
        needed, because the nodes store the keys.

        Raises:
            RequestFailed: the package is missing, or this task does not run on a node.
        """
        return keyspace()

    def stop_fileno(self) -> int | None:
        """A file descriptor that becomes readable when the task's own dag run is asked to stop, for `select` and
        similar functions. A waiting task can use it instead of polling `is_stopped`. Do not read from it, and do not
        close it. None if this client does not support it."""
        fileno = getattr(self._client, "stop_fileno", None)
        return None if fileno is None else fileno()

    def _request(self, action: str, **payload: Any) -> dict[str, Any]:
        return _send(self._client, Request(action, payload=payload))


class DagSignal:
    """The requests that are possible for a dag run."""

    def __init__(self, client: SignalClient, dag_name: str) -> None:
        self._client = client
        self._dag_name = dag_name

    def stop_workflow(self) -> bool:
        """Ask the workflow and all its dag runs to start nothing new; returns True."""
        _send(self._client, Request("stop_workflow"))
        return True

    @property
    def is_stopped(self) -> bool:
        """Whether the dag run has been asked to stop."""
        request = Request("is_dag_stopped", payload={"dag_name": self._dag_name})
        return bool(_send(self._client, request)["is_stopped"])


@functools.cache
def keyspace() -> "Redis":
    """One client for all tasks of this process, which may use it in several threads.

    Raises:
        RequestFailed: this process cannot have a client.
    """
    path = os.environ.get("MESHFLOW_REDIS_SOCKET")
    if path is None:
        raise RequestFailed("signal.redis works in tasks that a node runs")
    missing = [name for name in ("redis", "hiredis", "sortedcontainers", "uvloop") if find_spec(name) is None]
    if missing:
        from meshflow.system.extras import install_advice

        raise RequestFailed(f"signal.redis needs {' and '.join(missing)}; on the node, {install_advice('redis')}")
    from redis import Redis

    return Redis(unix_socket_path=path)


def _send(client: SignalClient, request: Request) -> dict[str, Any]:
    response = client.send(request)
    if not response.success and "error" in response.payload:
        reason = str(response.payload["error"])
        match response.payload.get("kind"):
            case "DagNameUnknown":
                raise DagNameUnknown(reason)
            case "RequestActionUnknown":
                raise RequestActionUnknown(reason)
            case _:
                raise RequestFailed(reason)
    return response.payload
