"""The memory, devices and named resources that a node takes of its host.

Each node writes what it has taken into a file beside the runtime folders of the meshes, and keeps this file locked. So
nothing is counted twice, and what a killed node had is free again. The first node takes all, unless it is given
amounts. A node that has got less than all takes the rest when it becomes free.
"""

import fcntl
import json
import math
import os
import socket
import tempfile
import time
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import IO

from meshflow.core.lifetime import cut_lead_s
from meshflow.core.worker.bookings import Capacity
from meshflow.errors import UsageError
from meshflow.protocol.resources import MAX_AMOUNT, size_text
from meshflow.protocol.structs import Struct, replace
from meshflow.system import control_groups, host_resources, out_of_memory
from meshflow.system.process_tree import age_s

_PREFIX = ".taken-"

_OFFERED = 0.9
"""The part of the memory that tasks may book. The rest is for the node and the system."""

_MIB = 1024 * 1024

_PAUSE_S = 1.0
"""For each node of a host beyond three, the pause between two looks at their files grows by this time."""

_LOCK_S, _LOCK_POLL_S = 2.0, 0.002
"""A node that was suspended with the lock must not keep others from starting."""


class ShareOptions(Struct):
    """What a node should take."""

    memory_bytes: int | None = None
    """None: all that is free."""
    gpus: int | None = None
    offers: tuple[tuple[str, int], ...] = ()
    """Named resources of this node."""
    host_offers: tuple[tuple[str, int], ...] = ()
    """Those of the settings, which the other nodes of the host read too."""
    lowers_cpus: bool = False
    """Whether a task that needs more cpus than the node has slots runs with fewer."""
    lifetime_s: float | None = None
    """The time after the start of this process at which it must have ended; None: it is no guest."""

    def without(self, names: Container[str]) -> "ShareOptions":
        """The options without these named resources."""
        offers = tuple([each for each in self.offers if each[0] not in names])
        host_offers = tuple([each for each in self.host_offers if each[0] not in names])
        return replace(self, offers=offers, host_offers=host_offers)


class _Taken(Struct):
    node: str
    host: str
    allocation: str
    memory_bytes: int
    devices: list[list[str]]
    offers: dict[str, int]


class Share:
    """The share of the node with this name. `folder` is common to all nodes of the user."""

    def __init__(self, options: ShareOptions, node: str, folder: Path, now: float) -> None:
        """Raises:
        UsageError: other nodes have taken what the options ask for, or the host does not have it.
        """
        self._options, self._node, self._folder = options, node, folder
        self._allocation = host_resources.allocation()
        self._limit_bytes = host_resources.memory_bytes()
        self._devices = [] if options.gpus == 0 else host_resources.devices(are_wanted=bool(options.gpus))
        self.dies_with_tasks = out_of_memory.kills_all()
        """Whether the kernel kills the node too if a task runs out of memory."""
        self._file: IO[str] | None = None
        self._take_at = now
        """When this node looks again for what has become free; never if it has all."""
        self._told_s = math.inf
        left_s = host_resources.end_time() - time.time()
        self.lifetime_s = 0
        """As in `Member`."""
        if options.lifetime_s is not None:
            left_s = min(left_s, options.lifetime_s - age_s())
            self.lifetime_s = max(1, round(left_s))
            left_s -= cut_lead_s(self.lifetime_s)
        self.capacity = Capacity(ends_at=now + left_s, max_cpus=MAX_AMOUNT if options.lowers_cpus else 0)
        self._take(now, is_first=True)

    @property
    def has_own_limit(self) -> bool:
        """Whether the user has said how much memory it has."""
        return self._options.memory_bytes is not None

    def update(self, now: float) -> bool:
        """Take what has become free. Returns whether other nodes should be told of `capacity` again, also because its
        time runs out."""
        before, left_s = self.capacity, max(1.0, self.capacity.ends_at - now)
        if now >= self._take_at:
            self._take(now, is_first=False)
        if self.capacity == before and not left_s < 0.95 * self._told_s:
            return False
        self._told_s = left_s
        return True

    def close(self) -> None:
        """Give everything back."""
        if self._file is not None:
            with suppress(OSError):
                os.unlink(self._file.name)
            self._file.close()
            self._file = None

    def _take(self, now: float, *, is_first: bool) -> None:
        with _locked(self._folder, _LOCK_S if is_first else 0.0) as is_locked:
            if not (is_locked or is_first):
                return
            others = self._others()
            wanted = self._portion(others, is_first=is_first)
            has_all = wanted == self._portion([], is_first=False)
            self._take_at = math.inf if has_all else now + _PAUSE_S * max(0, len(others) - 2)
            if is_first or wanted != self.capacity:
                self.capacity = wanted
                with suppress(OSError):  # The disk is full. Later nodes then count too much, but this one works.
                    self._write()

    def _portion(self, others: list[_Taken], *, is_first: bool) -> Capacity:
        """What this node has if these nodes have theirs. It never has less than before."""
        options, own = self._options, self.capacity
        near = [each for each in others if each.allocation == self._allocation]
        memory_bytes = options.memory_bytes
        if memory_bytes is None:
            memory_bytes = max(own.memory_bytes, self._free_bytes(others, near, _OFFERED) // _MIB * _MIB)
        elif is_first and memory_bytes > (free_bytes := self._free_bytes(others, near, 1.0)):
            taken = "".join(f"; node {each.node} has {size_text(each.memory_bytes)}" for each in others)
            fix = "; give each node its part with --memory" if others else ""
            raise UsageError(f"--memory is {size_text(memory_bytes)}, but {size_text(free_bytes)} are free{taken}{fix}")
        # Batch systems number the devices of each job from 0.
        job = self._allocation.partition(" ")[0]
        same_job = [each for each in others if each.allocation.partition(" ")[0] == job]
        holders = {name: each.node for each in same_job for device in each.devices for name in device}
        holder_of = {each.name: holders.get(each.name) or holders.get(each.number) for each in self._devices}
        free = [name for name, holder in holder_of.items() if holder is None]
        if is_first and (options.gpus or 0) > len(free):
            listed = ", ".join(f"{name} ({f'node {node}' if node else 'free'})" for name, node in holder_of.items())
            searched = f"none in {' or '.join(host_resources.DEVICE_VARIABLES)}, or by nvidia-smi -L"
            raise UsageError(f"--gpus is {options.gpus}, but {len(free)} are free; devices: {listed or searched}")
        devices = tuple(dict.fromkeys((*own.devices, *free)))[: options.gpus]
        left = {name: count - sum(each.offers.get(name, 0) for each in others) for name, count in options.host_offers}
        offers = {name: count for name, count in (left | dict(own.offers) | dict(options.offers)).items() if count > 0}
        return replace(own, memory_bytes=memory_bytes, devices=devices, offers=tuple(sorted(offers.items())))

    def _free_bytes(self, others: list[_Taken], near: list[_Taken], part: float) -> int:
        of_host = part * control_groups.host_bytes() - sum(each.memory_bytes for each in others)
        return max(0, int(min(of_host, part * self._limit_bytes - sum(each.memory_bytes for each in near))))

    def _others(self) -> list[_Taken]:
        found = []
        for path in self._folder.glob(f"{_PREFIX}*"):
            if self._file is not None and str(path) == self._file.name:
                continue
            with suppress(OSError, ValueError, TypeError), path.open(encoding="utf-8") as file:
                if _try_lock(file.fileno()):
                    path.unlink()  # Its node has ended.
                elif (taken := _Taken(**json.load(file))).host == _host():
                    found.append(taken)
        return found

    def _write(self) -> None:
        own = self.capacity
        devices = [list(each) for each in self._devices if each.name in own.devices]
        taken = _Taken(self._node, _host(), self._allocation, own.memory_bytes, devices, dict(own.offers))
        self.close()
        self._file = tempfile.NamedTemporaryFile("w", prefix=_PREFIX, dir=self._folder, delete=False)  # noqa: SIM115
        _try_lock(self._file.fileno())
        json.dump(asdict(taken), self._file)
        self._file.flush()


def _host() -> str:
    """Hosts may share the folder. Their names may change, and differ between containers."""
    return control_groups.read("/proc/sys/kernel/random", "boot_id") or socket.gethostname()


def _try_lock(fileno: int) -> bool:
    try:
        fcntl.flock(fileno, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@contextmanager
def _locked(folder: Path, wait_s: float) -> Iterator[bool]:
    """One node at a time takes its share. False: the lock was not to be had in this time."""
    fileno, is_locked, give_up_at = -1, False, time.monotonic() + wait_s
    try:
        with suppress(OSError):
            fileno = os.open(folder, os.O_RDONLY)
            while not (is_locked := _try_lock(fileno)) and time.monotonic() < give_up_at:
                time.sleep(_LOCK_POLL_S)
        yield is_locked
    finally:
        if fileno >= 0:
            os.close(fileno)
