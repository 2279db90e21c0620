"""Which run keeps which GPUs of a node between two of its jobs.

A device has one task process, so a change to another run ends the process, together with the model that it has loaded.
The consecutive jobs that one process runs on its devices are a *turn*. The *cost* of a turn is the time of its first
job minus that of the shortest later one. These are times in the process: they include its imports and loaders, but not
what is prepared only once, such as a fork server or an environment.

Invariants:
1. While others wait, devices are kept for at most `_TURN_COSTS` times the cost, and for at most `_MAX_TURN_S`. Both
   count from the start of the turn. Only those who have about as many devices of this node may wait longer.
2. A kept device is idle for no longer than the cost. If no job of its run waits or is expected, it is idle for a
   fraction of the cost.
3. No device is kept against a higher priority of the same user, or for a process that is cheap to replace.
"""

import math
from collections import Counter
from collections.abc import Container, Sequence
from typing import NamedTuple

from meshflow.core.worker.recent import Recent
from meshflow.ids import NodeId, RunId, workflow_of
from meshflow.protocol.messages import Want
from meshflow.protocol.needs import Needs, WaitingRun
from meshflow.protocol.structs import Struct, replace

_TURN_COSTS = 10
"""So changes between runs with much work take a tenth of the time of a device."""

_MAX_TURN_S = 600.0

_MIN_COST_S = 0.1
"""Even a first job that loads nothing may take this much longer."""

_LINGER_SHARE = 0.1
"""For this share of its cost, a process waits for a job that the end of its last one makes ready."""

_MAX_LINGER_S = 1.0

_LINGER_PAUSES = 2
"""A process waits for this many times the latest pause between two of its jobs, because pauses vary."""

_MAX_TENANTS = 256
"""The number of tenants whose shortest jobs and pauses are remembered."""

Devices = tuple[str, ...]


class Tenant(NamedTuple):
    """Jobs that can share a process on the same devices. Other `cpus` need another process, because libraries read the
    number of threads at their import."""

    workflow_run: RunId
    needs: Needs

    @staticmethod
    def of(run: RunId, needs: Needs) -> "Tenant":
        """That of a job of this dag run or client."""
        return Tenant(workflow_of(run), replace(needs, memory_bytes=0, duration_s=0))


class DeviceWant(NamedTuple):
    """Jobs that need devices, and wait at an owner."""

    owner: NodeId
    needs: Needs
    want: Want


class KeptDevices(NamedTuple):
    """Free devices that only the next job of their process may get."""

    devices: Devices
    until: float
    wanted_by: DeviceWant | None
    """None: no such job waits yet."""
    waiting: WaitingRun
    """The run of that job, or of the last one."""


class _Turn(Struct, frozen=False):
    tenant: Tenant
    last: WaitingRun | None = None
    """The run of its latest job; None: the owner of that job does not name its runs."""
    first_s: float | None = None
    """The time of its first job; None: that job has not ended."""
    began_at: float = 0.0
    """When that job began in the process."""
    idle_since: float = math.inf
    """Infinite while a job runs."""


class DeviceTurns:
    """The latest turn on each device of a node."""

    def __init__(self) -> None:
        self._turns: dict[Devices, _Turn] = {}
        self._shortest_s: Recent[Tenant, float] = Recent(_MAX_TENANTS)
        """Among the jobs that were not the first of a turn."""
        self._paused_since: Recent[Tenant, float] = Recent(_MAX_TENANTS)
        """The end of the last job of each tenant that has had no work since."""
        self._pause_s: Recent[Tenant, float] = Recent(_MAX_TENANTS)
        """The latest time from the end of a job until another one was ready."""

    def note_waiting(self, tenant: Tenant, now: float) -> None:
        """A job of this tenant is ready."""
        if tenant in self._paused_since:
            self._pause_s.note(tenant, now - self._paused_since.get(tenant, now))
            self._paused_since.drop(tenant)

    def choose(self, tenant: Tenant, free: Sequence[str], kept: Container[str], now: float) -> Devices:
        """The devices for a job, from the `free` ones: those of its process, or those whose loss costs least."""
        losses: dict[str, float] = {}
        for devices, turn in self._turns.items():
            if turn.tenant == tenant and sum(device in free for device in devices) == tenant.needs.gpus:
                return devices
            if now < turn.idle_since + self._length_s(turn):
                losses.update(dict.fromkeys(devices, self._cost_s(turn)))
        chosen = sorted(free, key=lambda device: (device in kept, losses.get(device, 0.0)))[: tenant.needs.gpus]
        return tuple([device for device in free if device in chosen])

    def job_began(self, tenant: Tenant, devices: Devices, waiting: WaitingRun | None, now: float) -> None:
        """A job has got these devices. `waiting` is None if its owner cannot be asked for a job of a certain run."""
        self.note_waiting(tenant, now)
        turn = self._turns.get(devices)
        if turn is None or turn.tenant != tenant:
            self._turns = {
                others: each for others, each in self._turns.items() if not any(device in devices for device in others)
            }
            turn = _Turn(tenant)
            self._turns[devices] = turn
        turn.last = waiting
        turn.idle_since = math.inf

    def job_left(self, devices: Devices, now: float) -> None:
        """The job with these devices has ended, or was returned."""
        turn = self._turns[devices]
        turn.idle_since = now
        self._paused_since.note(turn.tenant, now)

    def note_duration(self, devices: Devices, took_s: float, now: float) -> None:
        """The job with these devices has just ended, after this time in its process."""
        turn = self._turns[devices]
        if turn.first_s is None:
            turn.first_s = took_s
            turn.began_at = now - took_s
        else:
            self._shortest_s.note(turn.tenant, min(took_s, self._shortest_s.get(turn.tenant, math.inf)))

    def kept(self, wants: Sequence[DeviceWant], free: Container[str], now: float) -> list[KeptDevices]:
        """Those of the `free` devices that stay with their processes for now."""
        found = []
        for devices, turn in self._turns.items():
            cost_s = self._cost_s(turn)
            if turn.last is None or not cost_s or not all(device in free for device in devices):
                continue
            wanted_by, waiting = _next_job(turn.tenant, wants) or (None, turn.last)
            if any(_is_outranked(waiting, each.want) for each in wants):
                continue
            idle_s = cost_s if wanted_by else self._linger_s(turn.tenant, cost_s, wants)
            until = turn.idle_since + idle_s
            if not self._is_shared_evenly(turn.tenant, wants):
                until = min(until, turn.began_at + self._length_s(turn))
            if now < until:
                found.append(KeptDevices(devices, until, wanted_by, waiting))
        return found

    def _linger_s(self, tenant: Tenant, cost_s: float, wants: Sequence[DeviceWant]) -> float:
        """For how long a process waits for a job that is not ready yet. If other jobs of the same workflow run or
        client wait for devices, that job may depend on them."""
        least_s = min(_LINGER_SHARE * cost_s, _MAX_LINGER_S)
        pause_s = self._pause_s.get(tenant, math.inf)
        waiting_runs = (workflow_of(waiting.run) for each in wants for waiting in each.want.runs)
        if pause_s >= cost_s or tenant.workflow_run in waiting_runs:
            return least_s
        return max(least_s, min(_LINGER_PAUSES * pause_s, cost_s))

    def _cost_s(self, turn: _Turn) -> float:
        """Until a second job shows otherwise, all of the first one counts as preparation. One process of a tenant is
        enough to test this guess."""
        if turn.tenant not in self._shortest_s:
            started = (each for each in self._turns.values() if each.tenant == turn.tenant and each.first_s is not None)
            if turn is not min(started, key=lambda each: each.began_at, default=None):
                return 0.0
        cost_s = (turn.first_s or 0.0) - self._shortest_s.get(turn.tenant, 0.0)
        return cost_s if cost_s >= _MIN_COST_S else 0.0

    def _length_s(self, turn: _Turn) -> float:
        return min(_TURN_COSTS * self._cost_s(turn), _MAX_TURN_S)

    def _is_shared_evenly(self, tenant: Tenant, wants: Sequence[DeviceWant]) -> bool:
        """Whether all who wait have devices here, and about as many as the tenant. A change would only swap them."""
        counts = Counter(turn.tenant for devices, turn in self._turns.items() for _ in devices)
        least = max(1, counts[tenant] - 1)
        return all(
            0 < each.want.run_count == len(each.want.runs)
            and all(counts[Tenant.of(waiting.run, each.needs)] >= least for waiting in each.want.runs)
            for each in wants
        )


def _next_job(tenant: Tenant, wants: Sequence[DeviceWant]) -> tuple[DeviceWant, WaitingRun] | None:
    """None: no job of the tenant is known to wait."""
    runs = ((each, waiting) for each in wants for waiting in each.want.runs)
    return next(((each, waiting) for each, waiting in runs if Tenant.of(waiting.run, each.needs) == tenant), None)


def _is_outranked(waiting: WaitingRun, want: Want) -> bool:
    rivals: list[Want | WaitingRun] = [want, *want.runs]
    return any(rival.user == waiting.user and rival.priority > waiting.priority for rival in rivals)
