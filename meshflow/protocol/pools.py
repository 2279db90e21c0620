"""The values of pools. A *pool* starts batch jobs, each with one guest, while tasks wait (`core/pools.py`)."""

from enum import Enum

from meshflow.protocol.structs import Struct, field


def own_queue(queue: str, pool: str) -> str:
    """The queue for those tasks of `queue` that must run in this pool."""
    return f"{queue.removesuffix(f'@{pool}')}@{pool}"


class JobTemplate(Struct):
    """What all jobs of a pool have in common."""

    time_s: int
    idle_s: float
    queues: tuple[str, ...] = ("task",)
    """Those that the user has named, and the `own_queue` for each."""
    resources: str = ""
    """What the user has given to each node (`resources.py`)."""
    commands: tuple[str, str, str] = ("", "", "")
    """For the shell: submit, list, cancel (`machines/batch.py`)."""
    words: tuple[str, ...] = ()
    """The arguments of the first of them."""
    variables: dict[str, str] = field(default_factory=dict)
    """The part of the user's environment that these commands depend on."""
    setup: str = ""
    python: str = ""
    node_words: tuple[str, ...] = ()
    """Further options of `meshflow node`."""
    working_folder: str = ""
    config_file: str = ""
    key_file: str = ""
    path: str = ""
    """The `PATH` of the command that has made the pool, which the login shell of a job may have replaced."""

    def shared_queues(self, pool: str) -> tuple[str, ...]:
        """The queues that the user has named for the pool."""
        return tuple(queue for queue in self.queues if queue != own_queue(queue, pool))


class Pace(Struct):
    """How a pool spares the scheduler. The fields are those of `config.settings.BatchSettings`."""

    wait_s: float
    submit_s: float
    poll_s: float
    timeout_s: float
    max_pending: int


class Phase(Enum):
    """How far a job has come."""

    UNCONFIRMED = "unconfirmed"
    """It has its name, but the batch system may not have it."""
    PENDING = "pending"
    """The batch system has it, and its node has not joined."""
    JOINED = "joined"
    UNUSED = "unused"
    """Its node has joined, but takes none of the tasks that wait for it."""
    WORKING = "working"
    """Its node has had a task."""
    CANCELLED = "cancelled"


class PoolJob(Struct):
    """A batch job. Its node has the same name."""

    number: int
    phase: Phase = Phase.UNCONFIRMED
    id: str = ""
    state: str = ""
    reason: str = ""
    """These three are the words of the batch system; empty: it has not listed the job yet."""
    address: str = ""
    """That of its node; empty: it has not joined."""
    is_late: bool = False
    """Whether it has run for long, and its node has not joined."""
    output: tuple[str, ...] = ()
    """Its last lines, while it is late."""
    is_overdue: bool = False
    """Whether it has been pending for `wait_s`, so that other pools no longer count on this one."""


class Failure(Struct):
    """A job that has ended without being of use."""

    job: PoolJob
    output: tuple[str, ...] = ()
    """Its last lines."""


class Pool(Struct):
    """A pool with its jobs."""

    name: str
    prefix: str
    """The names of its jobs are this and their numbers. Other pools of this name, as in other meshes, have another."""
    mesh: str
    host: str
    """A node of this mesh on this host submits the jobs."""
    folder: str
    """For the output of the jobs, and the addresses that they join."""
    max_jobs: int
    template: JobTemplate
    pace: Pace
    jobs: tuple[PoolJob, ...] = ()
    next_number: int = 1
    first_number: int = 1
    """Jobs with lower numbers are of an earlier template."""
    measured: str = ""
    """What the last node that has joined has had; empty: none has joined."""
    failures: tuple[Failure, ...] = ()
    """The latest ones, if no job was of use after them."""
    problem: str = ""
    """The error of the last command; empty: it had none."""
    is_closed: bool = False
    """Whether it is about to be removed."""

    def job_name(self, job: PoolJob) -> str:
        """The name of a job, and of its node."""
        return f"{self.prefix}{job.number}"

    def number_of(self, name: str) -> int | None:
        """The number in the name of a job or node; None: it is not of this pool."""
        digits = name.removeprefix(self.prefix)
        return int(digits) if digits != name and digits.isdecimal() and len(digits) < 12 else None
