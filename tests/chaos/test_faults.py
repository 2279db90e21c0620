"""Each fault shows whether it is there; what it needs besides a process is in `tests/system/test_chaos.py`."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.errors import StoreUnavailable
from meshflow.system.process_tree import tree_of
from meshflow.testing.chaos.faults import apply, impossible
from meshflow.testing.chaos.hosts import Host, state_of
from meshflow.testing.chaos.schedule import CELLS, Fault
from meshflow.testing.lab import hosts
from tests.system.real_mesh import eventually

PARENT = "import subprocess, sys; subprocess.run([sys.executable, '-c', 'print(flush=True); input()'])"
"""A program that starts another, which says so, and both wait."""

STOPPED_OR_GONE = ("T", "")
"""Whoever goes on may run, sleep, or wait for a disk."""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    """A host whose node is a process that has started another, and does nothing."""
    made = Host(hosts.Host("only", "127.0.0.1", tmp_path, None, None), (), 1, 1, tmp_path)
    made.process = subprocess.Popen([sys.executable, "-c", PARENT], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    yield made
    made.signal_all(signal.SIGKILL)
    made.kill()


def probe() -> None:
    """A store that is there."""


def until(event: int, host: Host) -> None:
    """Wait until the node has stopped (`WSTOPPED`) or goes on (`WCONTINUED`), once more."""
    os.waitid(os.P_PID, host.pid, event)


def test_pause_fault_stops_node_and_its_children(host: Host) -> None:
    assert host.process is not None
    assert host.process.stdout is not None
    host.process.stdout.readline()
    _, child = tree_of(host.pid)
    injury = apply(Fault.PAUSE, [host], 0, probe)
    until(os.WSTOPPED, host)
    # Nobody is told of the states of another's child.
    eventually(lambda: state_of(child) == "T", "what the node has started is stopped")
    assert injury.prove()[0]
    injury.heal()
    until(os.WCONTINUED, host)
    eventually(lambda: state_of(child) not in STOPPED_OR_GONE, "what the node has started goes on")
    assert not injury.prove()[0], "a proof can fail"


def test_slow_fault_stops_node_repeatedly_until_healed(host: Host) -> None:
    injury = apply(Fault.SLOW, [host], 0, probe)
    for _ in range(3):  # the third time, it has been looked at after two
        until(os.WSTOPPED, host)
    assert injury.prove()[0]
    injury.heal()
    until(os.WCONTINUED, host)
    assert state_of(host.pid) not in STOPPED_OR_GONE


def test_a_killed_node_is_gone(host: Host) -> None:
    pid = host.pid
    host.signal_all(signal.SIGKILL)
    assert apply(Fault.KILL, [host], 0, probe).prove() == (True, f"gone: {{'only': {pid}}}")
    assert state_of(pid) == ""


def test_outage_fault_hides_store_file_and_restores_same_file(host: Host) -> None:
    host.store_path.parent.mkdir(parents=True)
    host.store_path.touch()
    inode = os.stat(host.store_path).st_ino

    def look() -> None:
        if not host.store_path.exists():
            raise StoreUnavailable("it has gone")

    injury = apply(Fault.OUTAGE, [host], 0, look)
    assert injury.prove() == (True, "it has gone")
    injury.heal()
    assert injury.prove() == (False, "the store could be read")
    assert os.stat(host.store_path).st_ino == inode


def test_faults_unavailable_without_sandbox_are_listed_with_reasons() -> None:
    assert impossible(in_sandbox=True) == {}
    skipped = impossible(in_sandbox=False)
    assert all(skipped.values())
    assert [fault for fault in CELLS if fault not in skipped] == [
        Fault.NONE,
        Fault.KILL,
        Fault.PAUSE,
        Fault.SLOW,
        Fault.OUTAGE,
        Fault.KILL_ALL,
    ]
