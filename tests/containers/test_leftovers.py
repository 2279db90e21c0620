"""Nothing is left of a container whose task was killed, with its node or without."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshflow.containers import ContainerTask
from meshflow.containers.running import new_container_name, orphan_names
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.system.process_tree import children_by_parent, descendants, send_signal
from tests.containers.conftest import Node
from tests.patience import PATIENCE_S
from tests.skips import STRESS
from tests.source_tree import ROOT
from tests.system.real_mesh import is_running

pytestmark = [pytest.mark.system, pytest.mark.unforked]

LOOP = "trap '' TERM; while true; do date >> alive; sleep 0.1; done"

NODE = f"""
LOOP = {LOOP!r}
import os, sys
from meshflow.containers import ContainerTask
from tests.processes.supervisor_bench import SupervisorBench

image, runtime, workspace = sys.argv[1:]
task = ContainerTask(
    "task", image, LOOP,
    workspace=workspace, runtime=runtime, network=False, callback_init=lambda *_: print(os.getpid()),
)
bench = SupervisorBench()
print(*bench.until_printed(bench.start(task)), flush=True)
bench.until(lambda: False)
"""
"""A node with a container that does not want to end; tells the process of its task."""


@pytest.mark.parametrize("victim", ["node", "task"])
@STRESS
def test_container_is_removed_however_its_task_is_killed(node: Node, tmp_path: Path, victim: str) -> None:
    if node.runtime == "apptainer":
        pytest.skip("its containers are processes of the task")
    alive = tmp_path / "alive"
    with subprocess.Popen(
        [sys.executable, "-c", NODE, node.image, node.runtime, str(tmp_path)], cwd=ROOT, stdout=subprocess.PIPE
    ) as process:
        try:
            assert process.stdout is not None
            task = int(process.stdout.readline())
            while not (alive.exists() and node.container_count()):
                time.sleep(0.05)
            os.kill(process.pid if victim == "node" else task, signal.SIGKILL)
            give_up_at = time.monotonic() + PATIENCE_S
            while node.container_count() and time.monotonic() < give_up_at:
                time.sleep(0.1)
            assert node.container_count() == 0
            size = alive.stat().st_size
            time.sleep(0.3)
            assert alive.stat().st_size == size
        finally:
            process.kill()


@STRESS
def test_orphaned_container_is_removed_by_next_task(node: Node, tmp_path: Path) -> None:
    """Node, task, and what waits for the end of the task are killed together, but the container goes on."""
    if node.runtime == "apptainer":
        pytest.skip("its containers are processes of the task")
    alive = tmp_path / "alive"
    with subprocess.Popen(
        [sys.executable, "-c", NODE, node.image, node.runtime, str(tmp_path)], cwd=ROOT, stdout=subprocess.PIPE
    ) as process:
        while not (alive.exists() and node.container_count()):
            time.sleep(0.05)
        all_below = descendants(process.pid, children_by_parent())
        own = [pid for pid in all_below if not is_of_container(pid)]
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in (process.pid, *own):
                send_signal(pid, number)  # A short-lived one may have ended.
        while any(map(is_running, own)):
            time.sleep(0.01)
    assert node.container_count() == 1
    ContainerTask("next", node.image, "true", runtime=node.runtime, network=False).run(
        MultiTaskData(dataset=TaskData()), Mock(), Mock(stop_fileno=lambda: None), Mock()
    )
    assert node.container_count() == 0
    size = alive.stat().st_size
    time.sleep(0.3)
    assert alive.stat().st_size == size


def is_of_container(pid: int) -> bool:
    """Whether a process is the container, or what the runtime has left with it. Only in there processes end all the
    time."""
    try:
        program, *arguments = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except (FileNotFoundError, ProcessLookupError):
        return True
    return program.endswith((b"conmon", b"sleep", b"date")) or arguments[:2] == [b"-c", LOOP.encode()]


def test_only_containers_whose_owner_process_died_count_as_abandoned() -> None:
    mine = new_container_name()
    place, pid, birth, _ = mine.removeprefix("meshflow-").split("-")
    reborn, foreign = f"meshflow-{place}-{pid}-{int(birth) - 1}-a", f"meshflow-0-{pid}-{int(birth) - 1}-a"
    assert orphan_names([mine, reborn, foreign, "meshflow-of-somebody", "meshflow-a-b-c-d"]) == [reborn]
