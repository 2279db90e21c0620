"""A process that waits for a disk is told from one that sleeps."""

import os
import signal
import subprocess
import sys

import pytest

from meshflow.core.worker.worker import STUCK_S
from meshflow.node.stalls import Stalls
from meshflow.protocol.attempts import Attempt
from meshflow.protocol.member import NO_DISK
from meshflow.system.hangs import Hangs
from meshflow.system.process_tree import is_running, tree_of
from tests.system.real_mesh import eventually

# The child of `posix_spawn` opens the pipe before it becomes a program. Its parent waits for that as for a disk.
HANG = """
import os, sys
os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, sys.argv[1], os.O_RDONLY, 0)])
"""

HANGING, SLEEPING, WAITING = (Attempt("run", task, 1, 1) for task in range(3))


@pytest.fixture
def pids(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    with (
        subprocess.Popen([sys.executable, "-c", HANG, pipe]) as hanging,
        subprocess.Popen("cat", stdin=subprocess.PIPE) as cat,
    ):
        try:
            eventually(lambda: tree_of(hanging.pid)[1:], "it has a child")
            eventually(lambda: Hangs().look([hanging.pid], 0.0), "it hangs")
            yield {HANGING: hanging.pid, SLEEPING: cat.pid, WAITING: 0}
        finally:
            pipe.open("w").close()


def test_a_hanging_task_is_stuck_and_so_are_those_that_wait_for_a_process(pids):
    stalls = Stalls()
    assert stalls.of_disk(pids, 0.0) == {}
    assert (stalls.of_disk(pids, STUCK_S - 1), stalls.ailment) == ({}, "")
    assert (stalls.of_disk(pids, STUCK_S), stalls.ailment) == ({HANGING: NO_DISK, WAITING: NO_DISK}, NO_DISK)


def test_the_ailment_outlasts_a_task_that_is_killed_for_it(pids):
    stalls = Stalls()
    for now in (0.0, STUCK_S):
        stalls.of_disk(pids, now)
    os.kill(pids[HANGING], signal.SIGKILL)
    eventually(lambda: not is_running(pids[HANGING]), "it has ended")
    assert (stalls.of_disk({}, 30.0), stalls.ailment) == ({}, NO_DISK)
    assert (stalls.of_disk({}, 70.0), stalls.ailment) == ({}, "")
