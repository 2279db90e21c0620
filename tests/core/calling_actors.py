"""Who there is in `calling_world`: nodes with their task processes, and clients."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from meshflow.core.caller.call_batches import Arguments, Call, Function
from meshflow.core.caller.caller import Caller
from meshflow.core.caller.lease_supply import SendCalls
from meshflow.core.node import Node
from meshflow.ids import NodeId
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.jobs import BatchJob, Job

PARTED_S = 0.03
"""What is behind a call that takes longer is given back."""


@dataclass(eq=False)
class Process:
    """A task process that serves a client, and what goes through the sockets between the two."""

    attempt: Attempt
    fed: list[SendCalls] = field(default_factory=list)
    """Not begun."""
    running: SendCalls | None = None
    answers: list[tuple[int, float, list[bytes]]] = field(default_factory=list)
    """Not read by the client."""
    made: list[bytes] = field(default_factory=list)
    """What came of the calls of the packet that runs, as far as they were made."""
    ends_after: int = 0
    """How many of them it makes; then it has enough."""
    started_count: int = 0
    halted: int = 0
    """The packet of which it is to begin no more."""
    is_hung_up: bool = False
    """The client feeds it no more."""
    is_gone: bool = False
    """Its sockets are closed."""

    @property
    def current(self) -> list[Arguments]:
        """The call that runs, if one does."""
        return [self.running.calls[self.started_count - 1].data] if self.running else []


@dataclass
class Lines:
    """What a client can do about what processes were fed, by lease."""

    lines: dict[int, Process]

    def take_back(self, lease: int) -> list[int]:
        process = self.lines.get(lease)
        if process is None:
            return []
        taken = [feed.packet for feed in process.fed]
        process.fed.clear()
        return taken

    def halt(self, lease: int, packet: int) -> None:
        if lease in self.lines:
            self.lines[lease].halted = packet

    def started_count(self, lease: int, packet: int) -> int:
        process = self.lines.get(lease)
        if process is None:
            return 2**63
        return process.started_count if process.running and process.running.packet == packet else 0

    def results(self, lease: int, packet: int, count: int) -> list[bytes]:
        process = self.lines.get(lease)
        return process.made[:count] if process and process.running and process.running.packet == packet else []


@dataclass(eq=False)
class Host:
    """A node and its task processes."""

    node: Node
    slots: int
    waiting: list[Job] = field(default_factory=list)
    running: dict[Attempt, Job] = field(default_factory=dict)
    started_at: dict[Attempt, float] = field(default_factory=dict)
    processes: dict[Attempt, Process] = field(default_factory=dict)
    """Those of leases."""
    wake_at: float = -1.0

    def runs_any(self, attempt: Attempt, calls: Sequence[bytes]) -> list[Arguments]:
        """Which of these calls of `attempt` run here in another attempt of the same client."""
        both: list[Arguments] = []
        for job in self.running.values():
            if job.attempt.run == attempt.run and job.attempt != attempt:
                process = self.processes.get(job.attempt)
                both += [
                    data
                    for data in (process.current if process else job.calls if isinstance(job, BatchJob) else ())
                    if data in calls
                ]
        return both


@dataclass(eq=False)
class Client:
    """A program that calls; `results` has what came of each call, by its arguments."""

    id: NodeId
    caller: Caller
    results: dict[bytes, list[bytes | str]] = field(default_factory=dict)
    calls: dict[bytes, Call] = field(default_factory=dict)
    knows: list[NodeId] = field(default_factory=list)
    near: tuple[str, ...] = ()
    """How the names of nodes of its host begin."""
    lines: dict[int, Process] = field(default_factory=dict)
    """The processes that have called, by lease."""
    wake_at: float = -1.0


def started_part(job: BatchJob, rng: random.Random) -> tuple[BatchJob, float, float]:
    """A batch with the calls that its process begins: none behind one that takes long. How long these take, and after
    how long the others are given back."""
    times = [rng.choice((1e-4, 1e-4, 1e-3, 0.05)) for _ in job.calls]
    count = next((number for number, seconds in enumerate(times, 1) if seconds > PARTED_S), len(times))
    started = job if count == len(times) else replace(job, calls=job.calls[:count])
    return started, sum(times[:count]), sum(times[: count - 1]) + PARTED_S


def code_of(function: Function) -> bytes:
    return f"code of {function.name}".encode()


def bytes_of(data: Arguments) -> bytes:
    assert isinstance(data, bytes)
    return data
