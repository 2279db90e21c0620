"""The form of a job in a `Work` message: one array with the fields of all kinds, as in version 0.1.0.

The fields that a kind does not have are empty, and the kind follows from those that are not. Only the encoding sees
this form; all other code has the classes of `jobs.py`.
"""

from collections.abc import Callable
from typing import Any, get_args

from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import NO_DIRECTIVES
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.job_adapter import read_directives, read_needs, write_directives, write_needs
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
    project: bytes = b""


_EMPTY: dict[str, Any] = {"workflow": "", "payload": "", "inputs": (), "initial": None}
"""The values of the fields without a default, for the kinds that do not have them."""

_DEFAULTS = FlatJob.__struct_defaults__
"""Those of the last fields."""

_KINDS = get_args(Job)
_as_dict: Callable[[Any], dict[str, Any]] = msgspec.structs.asdict


def flatten(job: Job) -> FlatJob:
    """The job as it is sent.

    Raises:
        ValueError: it is not a job.
    """
    if type(job) not in _KINDS:
        refuse("a job", job)
    fields = _EMPTY | _as_dict(job)
    fields["forced"] = write_directives(fields.pop("directives", NO_DIRECTIVES))
    fields["needs"] = write_needs(job.needs)
    return FlatJob(**fields)


def job_row(job: Job) -> list[Any]:
    """The fields that are written: all but the defaults at the end, which the reader adds. Raises as `flatten`."""
    row = list(msgspec.structs.astuple(flatten(job)))  # type: ignore[arg-type]
    for default in reversed(_DEFAULTS):
        if row[-1] != default:
            break
        del row[-1]
    return row


def unflatten(flat: FlatJob) -> Job:
    """The job that was sent."""
    kind = _kind_of(flat)
    fields = _as_dict(flat)
    fields["directives"] = read_directives(flat.forced)
    fields["needs"] = read_needs(flat.needs)
    return kind(**{name: fields[name] for name in kind.__struct_fields__})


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
