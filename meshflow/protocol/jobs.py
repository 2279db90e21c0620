"""Jobs: the units of work that a node is given, one class for each kind. `job_encoding.py` has their form on the wire.

TaskJob       one task                              from the owner of a dag run
InstanceJob   one instance of a mapped task
PackJob       similar tasks, one after the other
ChainJob      tasks in a row, each with the result of the one before
BatchJob      calls of one function                 from a client
LeaseJob      a task process for a client on the same host
"""

from functools import lru_cache
from itertools import takewhile
from typing import Any, Self

from meshflow.protocol.attempts import Attempt
from meshflow.protocol.directives import NO_DIRECTIVES, Directives
from meshflow.protocol.folders import BoundFolder
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct, replace

_NO_VALUE = Value()


class Input(Struct, tag=44):
    """The result of one parent, as the task will get it."""

    task: str
    slot: str | None
    value: Value
    is_item: bool = False
    """Whether this is the next item of a list: the result of an instance of a mapped task. The last input before it
    that is not an item represents the list. An item after a row belongs in this row; `slot` names its mapped task."""
    count: int = 0
    """For a split that follows this parent: the number of its instances, whose results are left out."""


class CalledAs(Struct, tag=199):
    """What a task that another task has called needs to know (`core/run/task_calls.py`)."""

    name: str
    """Its local name. The inputs of the job, and `InstanceJob.mapped`, have local names too."""
    path: str
    code: str
    """Its fingerprint, without the lists of a map. Empty: no earlier result holds, also on a node of version 0.4.0."""
    offer: str = ""
    """In a retry: the `offer_key` under which the run may have an earlier result."""
    depth: int = 0
    """The number of callers above it; 0: unknown."""
    lacks_setup: bool = False
    """Whether it is in or below an `EarlierCall` with this property, and must refuse to run if it is new."""


class _Job(Struct, kw_only=True, tag_field="kind"):
    """What all kinds have. The methods are those of a job with one attempt, and without code or inputs."""

    attempt: Attempt
    name: str
    """That of the task or function."""
    queue: str
    profile: bytes = b""
    """What its code needs of its process (`profile.py`); empty: it is unknown."""
    needs: Needs = NO_NEEDS
    """What its node has booked for it. Packs, chains and leases have none."""
    refused_grade: int = 0
    """The node returns the job if its fit has at least this grade (`software.py`); 0: it runs the job anyway."""
    is_resumable: bool = False
    """Whether a guest ends it as soon as it drains, so that it has time for a checkpoint."""

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """All its attempts, in the order in which they run."""
        return (self.attempt,)

    @property
    def width(self) -> int:
        """The number of its attempts that could run side by side. It takes this much credit."""
        return 1

    @property
    def is_sound(self) -> bool:
        """Whether its fields fit together."""
        return True

    @property
    def payloads(self) -> tuple[str, ...]:
        """The digests of the code that it needs."""
        return ()

    @property
    def blobs(self) -> list[Value]:
        """The values that it needs and that are not inline."""
        return []

    def name_of(self, attempt: Attempt) -> str:
        """The name of the task of one of its attempts."""
        return self.name

    def persists(self, attempt: Attempt) -> bool:
        """Whether a large result of one of its attempts is saved in the store at once."""
        return False


class _DagJob(_Job, kw_only=True):
    """What the jobs of dag runs have. For several tasks, `attempt`, `name` and `payload` are those of the first."""

    workflow: str
    payload: str
    """The digest of the pickled task."""
    inputs: tuple[Input, ...] = ()
    persist: bool = False
    """Whether a large result is saved in the store at once. If not, it stays on the node, and may have to be created
    again."""
    trace: str = ""
    """The `trace` of its run."""
    directives: Directives = NO_DIRECTIVES
    folders: tuple[BoundFolder, ...] = ()
    """Those of its dag."""
    called: CalledAs | None = None
    """None: the task is part of its dag. Packs and chains have only such tasks."""

    @property
    def payloads(self) -> tuple[str, ...]:
        return (self.payload,)

    @property
    def blobs(self) -> list[Value]:
        return [item.value for item in self.inputs if item.value.blob]

    def persists(self, attempt: Attempt) -> bool:
        return self.persist


class TaskJob(_DagJob, kw_only=True):
    """An attempt at one task. For a mapped task, it splits the lists into rows."""

    initial: Value | None = None
    """The MultiTaskData given to `start_dag`, for root tasks of that dag run; None: build it from `inputs`."""
    timeout_s: float | None = None

    @property
    def blobs(self) -> list[Value]:
        """The values that it needs and that are not inline."""
        return [*super().blobs, self.initial] if self.initial and self.initial.blob else super().blobs


class InstanceJob(_DagJob, kw_only=True):
    """An attempt at one instance of a mapped task. Its `inputs` are its row, its elements, and its shared inputs."""

    mapped: str
    """The name of the mapped task, whose code it uses."""
    timeout_s: float | None = None
    is_reusing: bool = False
    """Whether the run may have a result for its row (`keys.reuse_key`)."""

    @property
    def row(self) -> Value:
        """Its part of the lists."""
        return self.inputs[0].value

    @property
    def elements(self) -> list[Input]:
        """The results of the instances that it follows."""
        return list(takewhile(lambda each: each.is_item, self.inputs[1:]))

    @property
    def shared_inputs(self) -> tuple[Input, ...]:
        """The results of the parents that all instances get."""
        return self.inputs[1 + len(self.elements) :]


class GroupJob(_DagJob, kw_only=True):
    """The base of packs and chains: several tasks that run one after the other in one process, each as an attempt with
    the same epoch, and usually the same number. They have no timeout."""

    more: tuple[int, ...]
    """The tasks after the first."""
    more_names: tuple[str, ...]
    initial: Value | None = None
    """As in `TaskJob`."""

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """All its attempts, in the order in which they run."""
        return _attempts(self.attempt, self.more)

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all its tasks."""
        return (self.name, *self.more_names)

    @property
    def is_sound(self) -> bool:
        """Whether each task appears once, and has a name."""
        return len(self.more_names) == len(self.more) == len({self.attempt.task, *self.more}) - 1

    def name_of(self, attempt: Attempt) -> str:
        """The name of the task of one of its attempts."""
        return self.name if attempt == self.attempt else self.more_names[self.more.index(attempt.task)]

    def single(self, place: int) -> "SingleJob":
        """A job for only one of its tasks, with the code and the inputs of the first."""
        attempt = self.attempts[place]
        return TaskJob(
            **shared_fields(self),
            attempt=attempt,
            name=self.more_names[place - 1] if place else self.name,
            payload=self.payload,
            inputs=self.inputs,
            persist=self.persists(attempt),
            initial=self.initial,
        )


class PackJob(GroupJob, kw_only=True):
    """Tasks that differ only in their numbers and names (`core/run/packs.py`). Their values are inline."""

    @property
    def width(self) -> int:
        """The number of its attempts."""
        return 1 + len(self.more)

    def parts(self, size: int) -> "list[Self | SingleJob]":
        """The same tasks in jobs of about `size` attempts each, at least 1."""
        count = self.width
        size = -(-count // max(1, round(count / max(1, size))))
        return [self] if count <= size else [self._part(at, min(count, at + size)) for at in range(0, count, size)]

    def _part(self, start: int, end: int) -> "Self | SingleJob":
        if end == start + 1:
            return self.single(start)
        attempt, rest = self.attempts[start], slice(start, end - 1)
        return replace(
            self, attempt=attempt, name=self.names[start], more=self.more[rest], more_names=self.more_names[rest]
        )


class ChainJob(GroupJob, kw_only=True):
    """Tasks of which each gets the result of the one before (`core/run/chains.py`)."""

    more_payloads: tuple[str, ...]
    """The `payload` of each task after the first."""
    transient: tuple[int, ...] = ()
    """The tasks to which `persist` does not apply."""
    maps: tuple[str, ...] = ()
    """For each task, including the first: `InstanceJob.mapped`, or an empty name. Empty: no task is an instance."""
    more_inputs: tuple[tuple[Input, ...], ...] = ()
    """The inputs of each task after the first. The input with the name of the previous task has no value yet. Empty,
    for one task or for all: that input is the only one."""
    expects_large: bool = False
    """Whether its tasks will probably pass on large values. Such a chain may take longer."""
    recomputable: tuple[int, ...] = ()
    """Ignored, because a node keeps every result. Only owners of version 0.4.0 fill it."""
    more_number: int = 0
    """The number of the attempts after the first; 0: that of the first."""

    @property
    def attempts(self) -> tuple[Attempt, ...]:
        """All its attempts, in the order in which they run."""
        if not self.more_number:
            return _attempts(self.attempt, self.more)
        return (self.attempt, *self.attempt._replace(attempt=self.more_number).at(self.more))

    @property
    def is_sound(self) -> bool:
        """Whether each task appears once, and has a name, code and inputs."""
        count = len(self.more)
        has_columns = len(self.maps) in (0, count + 1) and len(self.more_inputs) in (0, count)
        return super().is_sound and len(self.more_payloads) == count and has_columns

    @property
    def blobs(self) -> list[Value]:
        """The values that its tasks need from outside the chain, and that are not inline."""
        found = [item.value for inputs in (self.inputs, *self.more_inputs) for item in inputs if item.value.blob]
        return [*found, self.initial] if self.initial and self.initial.blob else found

    @property
    def payloads(self) -> tuple[str, ...]:
        """The digests of the code of its tasks."""
        return (self.payload, *self.more_payloads)

    def persists(self, attempt: Attempt) -> bool:
        """Whether a large result of one of its attempts is saved in the store at once."""
        return self.persist and attempt.task not in self.transient

    def single(self, place: int, result: Value = _NO_VALUE) -> "SingleJob":
        """The job for the task at `place`, when the one before it has returned this result."""
        attempt, name, payload, inputs = self.attempt, self.name, self.payload, self.inputs
        if place:
            attempt = Attempt(attempt.run, self.more[place - 1], self.more_number or attempt.attempt, attempt.epoch)
            previous = self.more_names[place - 2] if place > 1 else name
            name, payload = self.more_names[place - 1], self.more_payloads[place - 1]
            inputs = (Input(previous, None, result),)
            if self.more_inputs and (given := self.more_inputs[place - 1]):
                inputs = tuple([replace(item, value=result) if item.task == previous else item for item in given])
        fields: dict[str, Any] = {
            **shared_fields(self),
            "attempt": attempt,
            "name": name,
            "payload": payload,
            "inputs": inputs,
            "persist": self.persists(attempt),
        }
        if self.maps and self.maps[place]:
            return InstanceJob(**fields, mapped=self.maps[place])
        return TaskJob(**fields, initial=None if place else self.initial)


class BatchJob(_Job, kw_only=True):
    """Calls of one function (`core/caller/call_batches.py`)."""

    payload: str
    """The digest of the pickled function."""
    calls: tuple[bytes, ...]
    """The pickled arguments of each call; at least one."""
    timeout_s: float | None = None
    is_fetched: bool = False
    """Whether the client fetches a result that is too large for a message, which then stays on the node."""
    inputs: tuple[Input, ...] = ()
    """The blobs to which its calls and `code_data` refer (`packing/references.py`)."""
    max_inline_bytes: int = 0
    """A larger result stays on the node; 0: see `is_fetched`."""
    code_data: bytes = b""
    """The function, in the form of a call's arguments, if it is too large for its code."""
    project: bytes = b""
    """The encoded `Project` of a program on another host; empty: there is none."""
    directives: Directives = NO_DIRECTIVES
    """Only `start` is used. With `Start.ANYWHERE`, calls start in the folder of the node."""

    @property
    def blobs(self) -> list[Value]:
        """The values that it needs and that are not inline."""
        return [each.value for each in self.inputs]

    @property
    def payloads(self) -> tuple[str, ...]:
        """The digest of its function."""
        return (self.payload,)


class LeaseJob(_Job, kw_only=True):
    """A task process that runs the calls which a client sends to it directly (`core/caller/leases.py`)."""

    socket: str
    """The name of the Unix socket at which the client waits for the process."""


SingleJob = TaskJob | InstanceJob

DagJob = SingleJob | PackJob | ChainJob
"""The jobs that the owner of a dag run sends."""

Job = DagJob | BatchJob | LeaseJob


def shared_fields(job: _DagJob) -> dict[str, Any]:
    """The fields that are the same for a pack or chain, and for each of its tasks."""
    return {
        "queue": job.queue,
        "profile": job.profile,
        "refused_grade": job.refused_grade,
        "workflow": job.workflow,
        "trace": job.trace,
        "directives": job.directives,
        "folders": job.folders,
    }


@lru_cache(maxsize=8)
def _attempts(first: Attempt, more: tuple[int, ...]) -> tuple[Attempt, ...]:
    """A node asks for those of a pack several times."""
    return (first, *first.at(more))
