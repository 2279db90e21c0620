"""Applies a fault to a host, proves that it is present, and ends it.

Every fault has a proof: a counter of dropped packets, the state of a process in /proc, a write that was refused. If a
fault had no effect, all promises would seem to be kept.
"""

import errno
import json
import math
import os
import shutil
import signal
import socket
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from meshflow.errors import StoreError
from meshflow.testing.chaos.hosts import Host, state_of
from meshflow.testing.chaos.plans import DATA_FILE
from meshflow.testing.chaos.schedule import NETWORK, Fault
from meshflow.testing.chaos.steps import FOLDER_VARIABLE, read_notes
from meshflow.testing.lab.hosts import GIGABIT, INTERFACE, SWITCH, Direction
from meshflow.testing.lab.line_model import Quality
from meshflow.testing.lab.lines import Line
from meshflow.testing.lab.spaces import run

_LOSS_PERCENT = 5

_STOPPED_S, _RUNNING_S = 0.08, 0.02
"""The times for which a slow node stops and runs in turn, so that it has a fifth of its time."""

_STARVED_S = (0.2, 0.5, 1.5)
"""The times for which a starved node may stop instead."""

_PIPE = "rate 2mbit burst 3kb latency 2000ms"
"""The limits of a slow link: a message of a few KiB takes tens of milliseconds, and ten megabytes take as long as the
fault."""

_CRAWL = "rate 256kbit burst 3kb latency 2000ms"
"""Ten megabytes take five minutes."""

_BOTH_WAYS: tuple[Direction, ...] = ("input", "output")

_PROBE = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
    for _ in range(200):
        try:
            probe.sendto(bytes(1000), (sys.argv[1], 9))
        except OSError:
            pass  # a packet that is dropped on its way out is an error, and so is one that nobody waits for
with socket.socket() as call:
    call.settimeout(0.1)
    call.connect_ex((sys.argv[1], 9))
"""

SLOW_LINE = Quality(round_trip_s=0.2, jitter_s=0.1)
"""As between continents, and at most a large part of the time limit of a probe."""

_CLOSED_PORT = 9
"""The port of the discard service, which no host offers."""

_ANSWER_S = 10.0

_CHUNK_BYTES = 1024 * 1024
_WRITTEN_BYTES = 64 * _CHUNK_BYTES
"""The last of the free space is written; the rest is only reserved, which is quicker."""

_COMPACT_S = 10.0
"""The time limit for the lock of the store."""

Proof = tuple[bool, str]
"""Whether the fault was present, and the evidence."""


@dataclass(frozen=True, slots=True)
class ActiveFault:
    """A fault that was applied."""

    nodes: tuple[str, ...]
    prove: Callable[[], Proof]
    """Call this before `heal`."""
    heal: Callable[[], object]


def impossible(*, in_sandbox: bool) -> dict[Fault, str]:
    """`{fault: reason why it is impossible here}`."""
    if in_sandbox:
        return {}
    skipped = dict.fromkeys(NETWORK, "all nodes share the loopback interface")
    return skipped | {Fault.DISK_FULL: "the nodes have no disks of their own"}


def apply(fault: Fault, hosts: Sequence[Host], choice: int, probe: Callable[[], object]) -> ActiveFault:
    """Apply a fault to these hosts. `choice` determines the open details of the fault; `probe` reads from the file of
    the store.

    Raises:
        ChaosFailed: a required program has failed.
    """
    if fault is Fault.NONE:
        return ActiveFault((), lambda: (True, "nothing was done"), lambda: None)
    host = hosts[0]
    ways: dict[Fault, Callable[[], _Pair]] = {
        Fault.KILL: lambda: _kill(hosts),
        Fault.KILL_ALL: lambda: _kill(hosts),
        Fault.PAUSE: lambda: _pause(host),
        Fault.SLOW: lambda: _slow(host),
        Fault.PARTITION: lambda: _drop(host, _BOTH_WAYS),
        Fault.ONE_WAY: lambda: _drop(host, [_BOTH_WAYS[choice % 2]]),
        Fault.LOSS: lambda: _drop(host, _BOTH_WAYS, _LOSS_PERCENT),
        Fault.LINK_DOWN: lambda: _link_down(host),
        Fault.SLOW_LINK: lambda: _throttle(host),
        Fault.DELAY: lambda: _delay(host, choice),
        Fault.OUTAGE: lambda: _outage(host, probe),
        Fault.DISK_FULL: lambda: _fill(host),
        Fault.WIPE: lambda: _vanish(host, host.wipe),
        Fault.MOVE: lambda: _vanish(host, host.move),
        Fault.DEAF: lambda: _drop(host, ["input"], only_new=True),
        Fault.DEAF_NEWCOMER: lambda: _drop(host, ["input"], only_new=True),
        Fault.MUTE: lambda: _drop(host, ["output"]),
        Fault.NO_DIALLING: lambda: _drop(host, ["output"], only_new=True),
        Fault.CUT_LINK: lambda: _drop(host, _BOTH_WAYS, peer=hosts[1]),
        Fault.CRAWLING_LINK: lambda: _throttle(host, _CRAWL, _CRAWL),
        Fault.STARVED: lambda: _slow(host, _STARVED_S[choice % len(_STARVED_S)]),
        Fault.HANGING_DISK: lambda: _freeze(host),
        Fault.NO_DATA: lambda: _hide_data(host),
    }
    prove, heal = ways[fault]()
    if fault is Fault.DEAF_NEWCOMER:
        host.start()
    return ActiveFault(tuple(each.name for each in hosts), prove, heal)


def lose(fault: Fault, host: Host) -> ActiveFault:
    """Apply a fault that takes away a whole host. Raises as `apply`."""
    if fault is Fault.KILL:
        return ActiveFault((host.name,), *_vanish(host, lambda: None))
    return apply(fault, [host], 0, lambda: None)


_Pair = tuple[Callable[[], Proof], Callable[[], object]]


# --- processes ---


def _kill(hosts: Sequence[Host]) -> _Pair:
    pids = {host.name: host.pid for host in hosts}
    for host in hosts:
        host.kill()

    def prove() -> Proof:
        left = [name for name, pid in pids.items() if state_of(pid)]
        return not left, f"still there: {left}" if left else f"gone: {pids}"

    def heal() -> None:
        for host in hosts:
            host.start()
        for host in hosts:
            host.await_ready()

    return prove, heal


def _vanish(host: Host, change: Callable[[], object]) -> _Pair:
    """A power cut, and `change` before the host returns. Packets are dropped first, because the kernel would tell the
    peers of a killed process at once."""
    prove_silence, end_silence = _drop(host, _BOTH_WAYS)
    pids = host.signal_all(signal.SIGKILL)
    host.kill()

    def prove() -> Proof:
        is_silent, text = prove_silence()
        left = [pid for pid in pids if state_of(pid)]
        return is_silent and not left, f"{text}; {len(left)} of its {len(pids)} processes are left"

    def heal() -> None:
        change()
        end_silence()
        host.start()
        host.await_ready()

    return prove, heal


def _pause(host: Host) -> _Pair:
    pids = host.signal_all(signal.SIGSTOP)

    def prove() -> Proof:
        state, awake = state_of(host.pid), [pid for pid in pids if state_of(pid) in ("R", "S")]
        return state == "T" and not awake, f"process {host.pid} is in state {state!r}; awake of {len(pids)}: {awake}"

    return prove, lambda: host.signal_all(signal.SIGCONT)


def _slow(host: Host, stopped_s: float = _STOPPED_S) -> _Pair:
    is_over = threading.Event()
    seen: list[str] = []

    def alternate() -> None:
        while not is_over.is_set():
            host.signal_all(signal.SIGSTOP)
            is_over.wait(stopped_s)
            seen.append(state_of(host.pid))
            host.signal_all(signal.SIGCONT)
            is_over.wait(_RUNNING_S)

    thread = threading.Thread(target=alternate, name="slow", daemon=True)
    thread.start()

    def prove() -> Proof:
        count = seen.count("T")
        return count > 1, f"process {host.pid} was in state T at {count} of {len(seen)} checks"

    def heal() -> None:
        is_over.set()
        thread.join()
        host.signal_all(signal.SIGCONT)

    return prove, heal


# --- the network ---


def _drop(
    host: Host, directions: Sequence[Direction], percent: int = 100, *, only_new: bool = False, peer: Host | None = None
) -> _Pair:
    host.host.drop(*directions, percent=percent, only_new=only_new, peer=peer.ip if peer else "")

    def prove() -> Proof:
        _send_probes(host, peer)
        counts = host.host.dropped()
        # With few packets, it may happen that none is lost in one direction.
        is_applied = any(counts.values()) if percent < 100 else all(counts.get(each) for each in directions)
        return is_applied, f"packets dropped by {host.name}: {counts}"

    return prove, host.host.drop


def _send_probes(host: Host, peer: Host | None = None) -> None:
    """Send packets between the host and another (None: the experiment), both ways, so that there are some to drop."""
    host.host.run(sys.executable, "-c", _PROBE, peer.ip if peer else SWITCH)
    run_on_peer = peer.host.run if peer else run
    run_on_peer(sys.executable, "-c", _PROBE, host.ip)


def _link_down(host: Host) -> _Pair:
    host.host.plug(is_in=False)

    def prove() -> Proof:
        (link,) = json.loads(host.host.run("ip", "-j", "link", "show", INTERFACE))
        return link["operstate"] == "DOWN", f"the interface of {host.name} is {link['operstate']}"

    return prove, lambda: host.host.plug(is_in=True)


def _throttle(host: Host, sending: str = _PIPE, receiving: str = GIGABIT) -> _Pair:
    def delayed_count() -> int:
        (queue,) = json.loads(host.host.run("tc", "-s", "-j", "qdisc", "show", "dev", INTERFACE))
        return int(queue["overlimits"])

    host.host.limit(sending, receiving)
    before = delayed_count()

    def prove() -> Proof:
        _send_probes(host)
        count = delayed_count() - before
        return count > 0, f"packets that had to wait at {host.name}: {count}"

    return prove, host.host.limit


def _delay(host: Host, seed: int) -> _Pair:
    before_s = round_trip_s(host)
    line = Line(host.host, SLOW_LINE, seed)

    def prove() -> Proof:
        now_s = round_trip_s(host)
        text = (
            f"from the experiment to {host.name} and back: {1000 * before_s:.1f} ms before, {1000 * now_s:.1f} ms now"
        )
        return before_s < SLOW_LINE.round_trip_s <= now_s < math.inf, text

    return prove, line.close


def round_trip_s(host: Host) -> float:
    """The time for a packet from the experiment to this host and back. It is the shortest of several measurements,
    because a busy machine adds to them. Infinity: there was no answer."""
    return min(_refused_after_s(host) for _ in range(5))


def _refused_after_s(host: Host) -> float:
    """The time until the kernel of the host has refused a connection to a closed port."""
    began = time.monotonic()
    try:
        socket.create_connection((host.ip, _CLOSED_PORT), timeout=_ANSWER_S).close()
    except ConnectionRefusedError:
        return time.monotonic() - began
    except OSError:
        pass
    return math.inf


# --- the store and the disk ---


def _outage(host: Host, probe: Callable[[], object]) -> _Pair:
    away = host.store_path.with_suffix(".away")
    host.store_path.rename(away)

    def prove() -> Proof:
        try:
            probe()
        except StoreError as problem:
            return not host.store_path.exists(), str(problem)
        return False, "the store could be read"

    return prove, lambda: away.rename(host.store_path)


def _freeze(host: Host) -> _Pair:
    frozen = ExitStack()
    frozen.enter_context(host.host.frozen_disk())
    writer, began = host.host.start("touch", "written"), time.monotonic()

    def prove() -> Proof:
        if writer.poll() is not None:
            return False, f"a file could be written to the disk of {host.name}"
        return True, f"a write to the disk of {host.name} has not returned for {time.monotonic() - began:.1f} s"

    def heal() -> None:
        frozen.close()
        writer.wait()

    return prove, heal


def _hide_data(host: Host) -> _Pair:
    folder, began = (host.host.home / DATA_FILE).parent, time.monotonic()
    away = folder.rename(folder.with_suffix(".away"))

    def prove() -> Proof:
        notes = read_notes(Path(host.environment[FOLDER_VARIABLE]))
        own = [each for each in notes if each["node"] == host.name and each["at"] > began and "/read" in each["task"]]
        count = sum(1 if each["kind"] == "start" else -1 for each in own)
        return not folder.exists(), f"{host.name} has no {folder.name}/; tasks that have failed there: {count}"

    return prove, lambda: away.rename(folder)


_FILL_ATTEMPTS = 3


def _fill(host: Host) -> _Pair:
    filler = host.folder / "filler"
    if host.store_path.exists() and not host.host.has_real_disk:
        _compact(host.store_path)
    _write_until_full(filler)

    def prove() -> Proof:
        # Space that a node has freed meanwhile is filled first. Then the next byte must be refused.
        try:
            for _ in range(_FILL_ATTEMPTS):  # It may free more between these two writes.
                _write_until_full(filler)
                with (host.folder / "probe").open("wb", buffering=0) as file:
                    file.write(b"x")
                (host.folder / "probe").unlink()
        except OSError as problem:
            return problem.errno == errno.ENOSPC, f"a byte written to the disk of {host.name}: {problem.strerror}"
        return False, f"a byte could be written to the disk of {host.name}"

    def heal() -> None:
        filler.unlink()
        (host.folder / "probe").unlink(missing_ok=True)

    return prove, heal


def _compact(store: Path) -> None:
    """Remove the unused space of the store: the free part of its file, and its log."""
    with closing(sqlite3.connect(store, timeout=_COMPACT_S, isolation_level=None)) as connection:
        connection.execute("VACUUM")
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def _write_until_full(path: Path) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    size_bytes = _CHUNK_BYTES
    try:
        if (most_bytes := shutil.disk_usage(path).free - _WRITTEN_BYTES) > 0:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, most_bytes)
        while size_bytes:
            try:
                os.write(descriptor, bytes(size_bytes))
            except OSError as problem:
                if problem.errno != errno.ENOSPC:
                    raise
                size_bytes //= 2
    finally:
        os.close(descriptor)
