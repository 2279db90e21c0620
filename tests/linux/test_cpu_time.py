"""The time of a process, without the time in which others had the CPU."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from meshflow.system.usage import ProcessClock

pytestmark = pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="the kernel does not count it")

BUSY = "import os, sys; os.sched_setaffinity(0, {int(sys.argv[1])}); print(flush=True)\nwhile True: pass"


@contextmanager
def busy(cpu: int) -> Iterator[int]:
    """A process that never rests, on this CPU; gives its id."""
    with subprocess.Popen([sys.executable, "-c", BUSY, str(cpu)], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        try:
            yield process.pid
        finally:
            process.kill()


def test_own_time_excludes_waiting_for_shared_cpu() -> None:
    cpu = min(os.sched_getaffinity(0))
    with ExitStack() as running:
        pids = [running.enter_context(busy(cpu)) for _ in range(4)]
        began_at = time.monotonic()
        times = [ProcessClock(pid, time.monotonic()) for pid in pids]
        passed_s = 0.0
        while passed_s <= 0.05:
            time.sleep(0.05)
            passed_s = sum(each.passed_s(time.monotonic()) for each in times)
        assert passed_s < 1.5 * (time.monotonic() - began_at)


def test_own_time_includes_sleep() -> None:
    with subprocess.Popen(["sleep", "60"]) as process:
        while " (sleep) S " not in Path(f"/proc/{process.pid}/stat").read_text():
            time.sleep(0.001)
        own_time = ProcessClock(process.pid, 100.0)
        assert own_time.passed_s(107.0) == pytest.approx(7.0, abs=1.0)
        process.kill()


def test_own_time_of_missing_process_is_wall_time() -> None:
    assert ProcessClock(0, 100.0).passed_s(107.0) == 7.0
