"""The form of a job in a `Work` message: one array with the fields of all kinds, as in version 0.1.0.

The fields that a kind does not have are empty, and the kind follows from those that are not. Only the encoding sees
this form; all other code has the classes of `jobs.py`.
"""

from collections.abc import Callable
from operator import attrgetter
from typing import Any, get_args

from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.job_adapter import read_directives, write_directives
from meshflow.protocol.jobs import BatchJob, CalledAs, ChainJob, Input, InstanceJob, Job, LeaseJob, PackJob, TaskJob
from meshflow.protocol.native import refuse
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct, msgspec


class FlatJob(Struct, tag=45):
    """The fields of all kinds of job, in the order of the wire."""

    attempt: Attempt
    name: str
    workflow: str
    queue: str
    payload: str
    inputs: tuple[Input, ...]
    initial: Value | None
    timeout_s: float | None = None
    calls: tuple[bytes, ...] = ()
    socket: str = ""
    mapped: str = ""
    persist: bool = False
    more: tuple[int, ...] = ()
    more_names: tuple[str, ...] = ()
    more_payloads: tuple[str, ...] = ()
    trace: str = ""
    profile: bytes = b""
    is_fetched: bool = False
    transient: tuple[int, ...] = ()
    is_reusing: bool = False
    forced: tuple[str, ...] = ()
    needs: str = ""
    max_inline_bytes: int = 0
    code_data: bytes = b""
    refused_grade: int = 0
    is_resumable: bool = False
    folders: tuple[BoundFolder, ...] = ()
    called: CalledAs | None = None
    maps: tuple[str, ...] = ()
    more_inputs: tuple[tuple[Input, ...], ...] = ()
    expects_large: bool = False
    recomputable: tuple[int, ...] = ()
    more_number: int = 0

    @property
    def directives(self) -> Directives:
        """What `forced` stands for."""
        return read_directives(self.forced)


_EMPTY: dict[str, Any] = {"workflow": "", "payload": "", "inputs": (), "initial": None}
"""The values of the fields without a default, for the kinds that do not have them."""

_FIELDS: dict[type, Callable[[object], Any]] = {kind: attrgetter(*kind.__struct_fields__) for kind in get_args(Job)}
_as_dict: Callable[[Any], dict[str, Any]] = msgspec.structs.asdict


def flatten(job: Job) -> FlatJob:
    """The job as it is sent.

    Raises:
        ValueError: it is not a job.
    """
    if type(job) not in _FIELDS:
        refuse("a job", job)
    fields = _EMPTY | _as_dict(job)
    forced = write_directives(fields.pop("directives", NO_DIRECTIVES))
    return FlatJob(**fields, forced=forced)


def job_row(job: Job) -> tuple[Any, ...]:
    """The fields that are written. The last ones are left out if they are empty. Raises as `flatten`."""
    row = msgspec.structs.astuple(flatten(job))  # type: ignore[arg-type]
    if any(row[-5:]):
        return row
    row = row[:-5]
    if row[-1] or row[-2]:
        return row
    return row[:-2] if any(row[-6:]) else row[:-6] if job.needs else row[:-7]


def unflatten(flat: FlatJob) -> Job:
    """The job that was sent."""
    kind = _kind_of(flat)
    return kind(**dict(zip(kind.__struct_fields__, _FIELDS[kind](flat), strict=True)))


def _kind_of(flat: FlatJob) -> type[Job]:
    if flat.socket:
        return LeaseJob
    if flat.calls:
        return BatchJob
    if flat.more_payloads:
        return ChainJob
    if flat.more or flat.more_names:
        return PackJob
    return InstanceJob if flat.mapped else TaskJob


def read_jobs(message: Any) -> None:
    """Give a message that has just been read its `jobs`. It calls this in its `__post_init__`."""
    if message.jobs and type(message.jobs[0]) is FlatJob:
        msgspec.structs.force_setattr(message, "jobs", tuple(map(unflatten, message.jobs)))
