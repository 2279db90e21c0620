"""The waiting calls of one function at a client, and the sizes of their batches.

A *call* is one function applied to arguments. A message, a wake-up and a packet for each call would cost more than a
short call itself. So short calls are sent in *batches*: some milliseconds of work in one job. A batch is formed only
when a node has granted credit for it, so its size depends on the latest measurements.

Source: chunked self-scheduling; the limit by the remaining calls is guided self-scheduling (Polychronopoulos & Kuck
1987).
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from meshflow.core.dispatch.constraints import Avoided, Constraints, requirements
from meshflow.ids import NO_NODE, NodeId
from meshflow.protocol.needs import NO_NEEDS, Needs
from meshflow.protocol.profile import profile_key
from meshflow.protocol.records import Value
from meshflow.protocol.structs import Struct, field

if TYPE_CHECKING:
    from meshflow.core.dispatch.host_faults import History

TARGET_S = 0.005
"""Work in one batch, in seconds. More spreads what a message and a wake-up cost over more calls; with less, results
come sooner and work spreads better."""

MAX_CALLS = 2048
"""The maximum number of calls in a batch."""

MAX_BYTES = 256 * 1024
"""The maximum size of the arguments in a batch with more than one call."""

MAX_DEPTH = 63

_GROWTH = 4
"""A batch is at most this number of times as large as a batch that has returned, because the first call may be quick by
chance."""

_SHORTEST_S = 1e-7

_UNKNOWN_S = 1.0

_WEIGHT = 0.3
"""The weight of the latest batch in the average."""


class Repeats(Struct):
    """The options `retries`, `retry_delay`, `backoff` and `retry_on`."""

    count: int
    first_delay_s: float = 0.0
    backoff: float = 1.0
    retry_on: Any = None
    """A `RetryFilter`, which only the code outside the core applies."""

    def delay_s(self, failure_count: int) -> float:
        """The wait after this number of failures, which is at least one."""
        try:
            return self.first_delay_s * self.backoff ** (failure_count - 1)
        except OverflowError:
            return math.inf if self.first_delay_s else 0.0


class Function(Struct):
    """The function of a call, and the options for its calls."""

    digest: str
    """The digest of its code."""
    name: str
    queue: str = "task"
    priority: int = 0
    """Calls with a larger number are sent first."""
    timeout_s: float | None = None
    """A call that takes longer fails. None: no limit."""
    at_most_once: bool = False
    """Whether a call fails if its node is gone and may have started it. Otherwise, it is repeated."""
    profile: bytes = b""
    """See `protocol/profile.py`."""
    depth: int = 0
    """The number of calls in a row that have made its large arguments, up to `MAX_DEPTH`."""
    needs: Needs = NO_NEEDS
    """What each call needs."""
    inputs: str = ""
    """A digest of the results on nodes that it takes. So each place in the line stands for known inputs."""
    is_remake: bool = False
    """Whether it makes a lost result again. This stays on its node, whatever its size."""
    home: NodeId = NO_NODE
    """The node on which it runs best."""
    home_bytes: int = 0
    """How much of its inputs is there."""
    repeats: Repeats | None = None
    """None: a call that fails is not made again."""
    avoided: Avoided = ()
    """The hosts on which the call has failed."""
    here: str = ""
    """The folder of the option `here`."""

    @property
    def has_references(self) -> bool:
        """Whether its calls take or leave results on nodes, which no lease can do."""
        return bool(self.inputs) or self.is_remake

    @property
    def rank(self) -> int:
        """Calls with a larger number are sent first. Within a priority, these are the calls at the end of chains,
        because their arguments stay in memory until they have run."""
        return self.priority * (MAX_DEPTH + 1) + self.depth

    @property
    def lane(self) -> str:
        """Functions share a lease only if this is the same, because the profile chooses the Python."""
        return f"{self.queue} {profile_key(self.profile)}" if self.profile else self.queue

    @property
    def is_alone(self) -> bool:
        """Whether each call is sent separately."""
        return (
            self.timeout_s is not None
            or self.at_most_once
            or self.needs != NO_NEEDS
            or bool(self.avoided)
            or self.has_references
        )

    @property
    def requirements(self) -> Constraints:
        """The constraints that follow from its options."""
        return requirements(self.queue, self.needs, self.at_most_once)


class LargeArguments(Protocol):
    """Pickled arguments that are large; `meshflow.system.memory_file.MemoryFile` is one."""

    def __len__(self) -> int:
        """The total number of bytes."""

    def flatten(self) -> bytes:
        """All of them as bytes."""


class LargeCode(Protocol):
    """A function with large data; `meshflow.packing.calls.CodeData` is one."""

    @property
    def value(self) -> Any:
        """The function, in the form of arguments."""

    def __len__(self) -> int:
        """The total number of bytes."""


Arguments = bytes | LargeArguments


class RunningTotal(Struct, frozen=False, eq=False):
    """Calls of one function, of which each takes the result of the one before, and other results."""

    waiting_count: int = 0
    """How many of them lack only the result of the one before. Any thread may set this."""


class Call(Struct, frozen=False, eq=False):
    """One call, as its client knows it."""

    function: Function
    data: Arguments
    """The pickled arguments."""
    mark: object = None
    """The client's own mark for the call. The core does not use it."""
    loss_count: int = 0
    """How often a node with this call has died."""
    is_alone: bool = False
    """Whether the call is sent separately, because it may have ended a task process."""
    is_cancelled: bool = False
    """Whether nobody waits for the call any more. It is then not sent, or not sent again."""
    held: object = None
    """An object that must exist until the call has ended. The core does not use it."""
    batch: int = 0
    """The number of the batch with which it was sent last; 0: it waits, possibly again."""
    raise_count: int = 0
    """How often it has got more memory."""
    code_data: LargeCode | None = None
    inputs: tuple[Any, ...] = ()
    """The results on nodes that it takes (`session/connection/references.py`)."""
    sent_files: object = None
    """The files from which nodes fetch its arguments. The core does not use them."""
    is_wanted: bool = False
    """Whether the program has asked for its result. Any thread may set this."""
    is_awaited: bool = False
    """Whether a thread has waited for its result. Its function is then not paused while this call is the next."""
    failure_count: int = 0
    """The retries that it has used."""
    history: "History" = ()
    sources: tuple[Function, ...] = ()
    """The functions whose calls have led to its large arguments (`backlogs.py`)."""
    source_bytes: int = 0
    """The size of these arguments, here and on nodes."""
    total: RunningTotal | None = None
    """The one whose next call waits for this call; None once this call has ended. Any thread may set this."""


class CallQueue(Struct, frozen=False):
    """The waiting calls of one function, in order."""

    function: Function
    code: bytes = b""
    """The pickled function."""
    waiting: deque[Call] = field(default_factory=deque)
    places: list[int] = field(default_factory=list)
    """The numbers of the batches that wait for credit."""
    out_count: int = 0
    """The number of batches that nodes have."""
    _call_s: float | None = None
    """The duration of a call, as a running average."""
    _limit: int = 1
    """The maximum number of calls in a batch, according to the batches that have returned."""

    @property
    def is_idle(self) -> bool:
        """Whether no call of the function is waiting, and no node has any."""
        return not self.waiting and not self.out_count

    def note_duration(self, seconds: float, call_count: int) -> None:
        """Note the duration of a batch with this number of calls."""
        each_s = seconds / call_count
        if self._call_s is None or each_s > 2 * self._call_s:
            # Long calls reduce the size of batches at once, and short ones increase it gradually.
            self._call_s, self._limit = each_s, _GROWTH * call_count
        else:
            self._call_s += _WEIGHT * (each_s - self._call_s)
            self._limit = max(self._limit, _GROWTH * call_count)

    def note_truncation(self, call_count: int) -> None:
        """Only this number of calls of a batch was performed, because their results were large."""
        self._limit = call_count

    def batch_count(self, slots: int) -> int:
        """The number of batches for the waiting calls, on a mesh with this number of slots."""
        return -(-len(self.waiting) // self._count(slots))

    def work_s(self, call_count: int) -> float:
        """The expected duration of this number of calls. It is high while nothing is known."""
        return call_count * (_UNKNOWN_S if self._call_s is None else self._call_s)

    def take(self, slots: int, work_s: float = TARGET_S) -> list[Call]:
        """The next batch, with about this amount of work. It has at least one call, unless all waiting calls are
        cancelled."""
        count = self._count(slots, work_s)
        batch: list[Call] = []
        size_bytes = 0
        while self.waiting and len(batch) < count:
            call = self.waiting[0]
            size_bytes += len(call.data)
            if batch and (call.is_alone or size_bytes > MAX_BYTES):
                break
            self.waiting.popleft()
            if not call.is_cancelled:
                batch.append(call)
                if call.is_alone:
                    break
        return batch

    def _count(self, slots: int, work_s: float = TARGET_S) -> int:
        if self._call_s is None or self.function.is_alone:
            return 1
        count = min(MAX_CALLS, int(work_s / max(self._call_s, _SHORTEST_S)), self._limit)
        return max(1, min(count, -(-len(self.waiting) // (2 * max(1, slots)))))


class SerializedBatch(Struct):
    """The calls of a batch in the form in which a node gets them: fields of a `BatchJob`."""

    arguments: tuple[bytes, ...]
    code_data: bytes = b""
    blobs: tuple[Value, ...] = ()


Serializer = Callable[[Sequence[Call], NodeId], SerializedBatch]
"""Serializes calls for a node. Raises OSError."""
