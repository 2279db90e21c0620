"""Information about nodes, jobs and events in Lightflow's classes, for `workers`, `workflows` and the command line.

Attributes and arguments have Lightflow's names and order. `from_celery` accepts the information from Celery about its
workers, for programs that watch both systems. There is no broker: `BrokerStats` describes the address of the node
itself.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from typing import Any, ClassVar, Self

from meshflow.protocol.structs import Struct
from meshflow.queue.const import JobEventName


class BrokerStats(Struct):
    """The address of a node."""

    hostname: str
    port: int
    transport: str = "tcp"
    virtual_host: str = ""
    """The name of the mesh."""

    @classmethod
    def from_celery(cls, broker_dict: Mapping[str, Any]) -> Self:
        """Created from the information of Celery about a broker."""
        return cls(*(broker_dict[key] for key in ("hostname", "port", "transport", "virtual_host")))

    def to_dict(self) -> dict[str, object]:
        """The attributes under their names."""
        return asdict(self)


class QueueStats(Struct):
    """A queue that a node serves. The routing key is the name of the queue."""

    name: str
    routing_key: str

    @classmethod
    def from_celery(cls, queue_dict: Mapping[str, Any]) -> Self:
        """Created from the information of Celery about a queue."""
        return cls(queue_dict["name"], queue_dict["routing_key"])

    def to_dict(self) -> dict[str, object]:
        """The attributes under their names."""
        return asdict(self)


class WorkerStats(Struct):
    """One node. Its `name` is unique in the mesh, and is the argument for `stop_worker`."""

    name: str
    broker: BrokerStats
    pid: int
    process_pids: list[int]
    concurrency: int
    """The number of slots."""
    job_count: int
    """The number of task attempts that have ended on the node so far."""
    queues: list[QueueStats]

    @classmethod
    def from_celery(cls, name: str, worker_dict: Mapping[str, Any], queues: list[QueueStats]) -> Self:
        """Created from the information of Celery about a worker."""
        pool = worker_dict["pool"]
        return cls(
            name=name,
            broker=BrokerStats.from_celery(worker_dict["broker"]),
            pid=worker_dict["pid"],
            process_pids=pool["processes"],
            concurrency=pool["max-concurrency"],
            job_count=pool["writes"]["total"],
            queues=queues,
        )

    def to_dict(self) -> dict[str, object]:
        """The attributes under their names. Nested objects become dicts."""
        return asdict(self)


@dataclass(frozen=True, slots=True, init=False)
class JobStats:
    """One job: a workflow run or dag run on the node that manages it, or a task attempt on the node that runs it."""

    name: str
    id: str
    type: str
    workflow_id: str
    queue: str
    start_time: datetime | None
    """The start time in UTC; None for dags and tasks, as in Lightflow."""
    arguments: dict[str, object]
    acknowledged: bool
    func_name: str
    hostname: str
    worker_name: str
    """The node of the job; empty while the job waits for one."""
    worker_pid: int
    routing_key: str

    def __init__(
        self,
        name: str,
        job_id: str = "",
        job_type: str = "",
        queue: str = "",
        workflow_id: str = "",
        start_time: datetime | None = None,
        arguments: Mapping[str, object] | None = None,
        acknowledged: bool = True,
        func_name: str = "",
        hostname: str = "",
        worker_name: str = "",
        worker_pid: int = 0,
        routing_key: str = "",
        **named: str,
    ) -> None:
        """Two arguments have other names than their attributes, as in Lightflow. `id` and `type` are accepted, too."""
        given = {
            "name": name,
            "id": named.pop("id", job_id),
            "type": named.pop("type", job_type),
            "workflow_id": workflow_id,
            "queue": queue,
            "start_time": start_time,
            "arguments": dict(arguments or {}),
            "acknowledged": acknowledged,
            "func_name": func_name,
            "hostname": hostname,
            "worker_name": worker_name,
            "worker_pid": worker_pid,
            "routing_key": routing_key,
        }
        if named:
            raise TypeError(f"JobStats has no {next(iter(named))!r}; it has {', '.join(given)}")
        for attribute, value in given.items():
            object.__setattr__(self, attribute, value)

    @classmethod
    def from_celery(cls, worker_name: str, job_dict: Mapping[str, Any], celery_app: Any) -> Self:
        """Created from the information of Celery about a job, and from its result, which that app finds.

        Raises:
            JobStatInvalid: the job has no id.
        """
        if not isinstance(job_dict, Mapping) or "id" not in job_dict:
            from meshflow.models.exceptions import JobStatInvalid

            raise JobStatInvalid(f"a job is described by a dictionary with its 'id'; got {job_dict!r:.200}")
        found = celery_app.AsyncResult(job_dict["id"]).info
        info = found if isinstance(found, dict) else {}
        return cls(
            name=info.get("name", ""),
            job_id=job_dict["id"],
            job_type=info.get("type", ""),
            queue=info.get("queue", ""),
            workflow_id=info.get("workflow_id", ""),
            start_time=info.get("start_time"),
            arguments=info.get("arguments"),
            acknowledged=job_dict["acknowledged"],
            func_name=job_dict["type"],
            hostname=job_dict["hostname"],
            worker_name=worker_name,
            worker_pid=job_dict["worker_pid"],
            routing_key=job_dict["delivery_info"]["routing_key"],
        )

    def to_dict(self) -> dict[str, object]:
        """The attributes under their names."""
        return asdict(self)


_SPARSE_KEYS = ("label", "instances", "cause", "caused_by")
"""The plain form of an event has these keys only if they have a value."""


class JobEvent(Struct):
    """An event of a job. The subclass determines the kind; `event` is its name in `JobEventName`."""

    event: ClassVar[str] = ""

    uuid: str
    """The job id: a run id, or `<dag run id>/<task>#<attempt>`."""
    type: str
    """A `JobType`."""
    queue: str
    hostname: str
    """The node; empty if no node is involved."""
    pid: int | None
    name: str
    workflow_id: str
    event_time: datetime
    """UTC, with its time zone."""
    duration: float | None
    """The seconds from start to end. None, unless the job has started and ended."""
    dag: str = ""
    """Dag run name of a dag or task, for example `main_dag:1`."""
    attempt: int = 0
    """The attempt of a task, from 1; 0 if no attempt is involved."""
    reason: str = ""
    """The reason, for the user; empty if none is needed."""
    retry: bool = False
    """Whether a further attempt of the task follows."""
    label: str = ""
    """For an instance of a mapped task: its input, such as `scan=S41`."""
    instances: int = 0
    """For the end of a mapped task's own attempt: the number of instances into which it was split."""
    cause: str = ""
    """For an end: why it has happened, such as `cached` or `timeout`; empty for a normal completion."""
    caused_by: str = ""
    """The task whose failure or abort has ended this run, or has kept this task from starting."""

    @property
    def word(self) -> str:
        """The event in one word, for example `started`."""
        return self.event.rpartition("-")[2]

    @classmethod
    def from_event(cls, event: Mapping[str, object]) -> Self:
        """The model for an event in the form of `to_event`. Lightflow's keys are required, and the additional ones are
        optional."""
        optional = {key: event[key] for key in ("dag", "attempt", "reason", "retry", *_SPARSE_KEYS) if key in event}
        return cls(
            uuid=str(event["uuid"]),
            type=str(event["job_type"]),
            queue=str(event["queue"]),
            hostname=str(event["hostname"]),
            pid=event["pid"],  # type: ignore[arg-type]
            name=str(event["name"]),
            workflow_id=str(event["workflow_id"]),
            event_time=_instant(event["time"]),
            duration=event["duration"],  # type: ignore[arg-type]
            **optional,  # type: ignore[arg-type]
        )

    def to_event(self) -> dict[str, object]:
        """The plain form of the event, with the keys of Lightflow's event stream."""
        return {
            "type": self.event,
            "uuid": self.uuid,
            "job_type": self.type,
            "queue": self.queue,
            "hostname": self.hostname,
            "pid": self.pid,
            "name": self.name,
            "workflow_id": self.workflow_id,
            "time": self.event_time,
            "duration": self.duration,
            "dag": self.dag,
            "attempt": self.attempt,
            "reason": self.reason,
            "retry": self.retry,
            **{key: value for key in _SPARSE_KEYS if (value := getattr(self, key))},
        }


def _instant(value: object) -> datetime:
    """A datetime from a datetime, or from the ISO 8601 text in Lightflow's events. Without a time zone, it is UTC."""
    instant = value if isinstance(value, datetime) else datetime.fromisoformat(str(value))
    return instant if instant.tzinfo is not None else instant.replace(tzinfo=UTC)


class JobStartedEvent(JobEvent):
    """A node has started to manage a run for the first time, or has received an attempt."""

    event: ClassVar[str] = JobEventName.Started


class JobSucceededEvent(JobEvent):
    """The job completed."""

    event: ClassVar[str] = JobEventName.Succeeded


class JobStoppedEvent(JobEvent):
    """The task raised StopTask, or was not started because its run was stopped; or the run was stopped."""

    event: ClassVar[str] = JobEventName.Stopped


class JobAbortedEvent(JobEvent):
    """The task raised AbortWorkflow, or the run ended for that reason."""

    event: ClassVar[str] = JobEventName.Aborted


class JobFailedEvent(JobEvent):
    """The attempt, or the run, failed; `reason` says why."""

    event: ClassVar[str] = JobEventName.Failed


class JobSkippedEvent(JobEvent):
    """No parent selected the task, so it does not run."""

    event: ClassVar[str] = JobEventName.Skipped


class JobQueuedEvent(JobEvent):
    """The job waits for a node."""

    event: ClassVar[str] = JobEventName.Queued


class JobLostEvent(JobEvent):
    """The node in `hostname` is gone. The run continues on another node; the attempt is repeated or fails."""

    event: ClassVar[str] = JobEventName.Lost


class JobCancelledEvent(JobEvent):
    """The job was ended by `cancel`."""

    event: ClassVar[str] = JobEventName.Cancelled


class JobNotedEvent(JobEvent):
    """A warning for the user in `reason`. It has no effect on the job."""

    event: ClassVar[str] = JobEventName.Noted
