"""Which task is ended when memory is short, and which failures come from a lack of it."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from meshflow.processes.runner import grant
from meshflow.processes.supervisor.memory_watch import Running, find_victim
from meshflow.system.control_groups import read_numbers
from meshflow.system.error_analysis import KilledAtLimit
from meshflow.system.out_of_memory import OomKills
from meshflow.tasks.step_result import StepFailed, StepResult

MB = 1 << 20

HOLD = "held = bytearray(b'x') * (60 << 20)"


@pytest.fixture
def start() -> Iterator[Callable[[str], int]]:
    """Starts a program that runs this code, and then waits for the end of the test."""
    with ExitStack() as opened:

        def start(code: str) -> int:
            program = [sys.executable, "-S", "-c", f"import os, mmap\n{code}\nprint(flush=True)\nos.read(0, 1)"]
            process = opened.enter_context(subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            assert process.stdout is not None
            process.stdout.readline()
            return process.pid

        yield start


def test_the_task_furthest_above_its_request_is_ended_only_if_memory_is_short(start: Callable[[str], int]) -> None:
    in_child = f"if os.fork():\n os.wait()\n os._exit(0)\n{HOLD}"
    tasks = [Running(start(HOLD), 50 * MB), Running(start(in_child), 10 * MB)]
    assert find_victim(tasks, 200 * MB) is None
    victim = find_victim(tasks, 100 * MB)
    assert victim is not None
    assert (victim.place, victim.used_bytes > 60 * MB) == (1, True)


def test_mapped_files_do_not_count(start: Callable[[str], int], tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(bytes(60 * MB))
    code = f"held = mmap.mmap(os.open({str(tmp_path / 'large')!r}, 0), 0, prot=mmap.PROT_READ); held.find(b'x')"
    assert find_victim([Running(start(code), 0)], 40 * MB) is None


@pytest.mark.skipif("Pss_Anon:" not in read_numbers("/proc/self", "smaps_rollup"), reason="the kernel cannot tell")
def test_pages_that_forks_share_count_once(start: Callable[[str], int]) -> None:
    forks = f"{HOLD}\nif not os.fork():\n os.read(0, 1)\n os._exit(0)"
    assert find_victim([Running(start(forks), 0)], 100 * MB) is None


@pytest.mark.parametrize(
    ("error", "kill_count", "expected"),
    [
        (StepFailed("t", StepResult(137), command="x"), 1, True),
        (subprocess.CalledProcessError(-9, "x"), 1, True),
        (StepFailed("t", StepResult(137), command="x"), 0, False),
        (StepFailed("t", StepResult(1), command="x"), 1, False),
        (StepFailed("t", StepResult(KilledAtLimit(137)), command="x"), 1, False),
    ],
)
def test_a_killed_program_has_run_out_of_memory_only_if_the_kernel_has_counted_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception, kill_count: int, expected: bool
) -> None:
    monkeypatch.setattr(grant, "oom_kills", OomKills(str(tmp_path)))
    (tmp_path / "proc").mkdir()
    (tmp_path / "proc/vmstat").write_text(f"oom_kill {kill_count}\n")
    assert grant.is_out_of_memory(error) is expected


def test_input_that_a_writer_shares_does_not_count(start: Callable[[str], int]) -> None:
    pid = start(f"{HOLD}\nif not os.fork():\n os.fork() or os.read(0, 1)\n os._exit(0)\nos.wait()")
    assert find_victim([Running(pid, 0)], 20 * MB) is not None
    assert find_victim([Running(pid, 0, 60 * MB)], 20 * MB) is None
