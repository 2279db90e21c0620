"""Who descends from whom, and how an end is told."""

import os
import select
import signal
import subprocess

import pytest

from meshflow.system import linux, process_tree
from meshflow.system.reaper import MARK
from tests.patience import PATIENCE_S


def test_descendants_come_after_their_parents() -> None:
    table = {1: [2, 3], 3: [4], 4: [5, 6], 7: [8]}

    assert process_tree.descendants(1, table) == [2, 3, 4, 5, 6]
    assert process_tree.descendants(4, table) == [5, 6]
    assert process_tree.descendants(8, table) == []


def test_process_table_lists_children_with_unusual_names() -> None:
    # The name of a process is what it was started as, brackets and spaces included.
    with subprocess.Popen(["bash", "-c", "exec -a 'a) S 1 (b' sleep 60"]) as child:
        assert child.pid in process_tree.children_by_parent()[os.getpid()]
        child.kill()


def test_a_whole_tree_is_killed() -> None:
    with subprocess.Popen(["sh", "-c", "setsid sleep 60 & echo $!; wait"], stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        grandchild = linux.pidfd_open(int(child.stdout.readline()))

        process_tree.kill_trees([child.pid])

        assert child.wait(PATIENCE_S) == -signal.SIGKILL
        assert select.select([grandchild], [], [], PATIENCE_S)[0]
        os.close(grandchild)


def test_has_children_sees_the_living_and_reaps_the_dead() -> None:
    pid = os.fork()
    if pid == 0:
        # A process of its own, so that the children of the test runner do not count.
        os._exit(_print_children())
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0


def _print_children() -> int:
    """0 if all is as it should be, else the number of what is not."""
    if process_tree.has_children():
        return 1
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(writer)
        os.read(reader, 1)
        os._exit(0)
    os.close(reader)
    if not process_tree.has_children():
        return 2
    os.close(writer)
    os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
    return 3 if process_tree.has_children() else 0


def test_a_signal_to_a_process_that_is_gone_does_nothing() -> None:
    child = subprocess.Popen(["true"])
    child.wait()

    process_tree.send_signal(child.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (0, "exited with code 0"),
        (3, "exited with code 3"),
        (-9, "was killed by SIGKILL"),
        (-99, "was killed by signal 99"),
    ],
)
def test_exit_codes_are_described_in_words(code: int, text: str) -> None:
    assert process_tree.describe_exit_code(code) == text


def test_environment_mark_is_found_during_exec() -> None:
    """Meanwhile the kernel shows no environment, or a part. The cleaner of a container would be killed."""
    again = 'exec sh -c "$0" "$0"'
    environment = {"PATH": os.defpath, "BEFORE": "x" * 20_000, MARK: "kept"}
    with subprocess.Popen(["sh", "-c", again, again], env=environment) as child:
        try:
            assert {process_tree.mark_of(child.pid) for _ in range(2000)} == {"kept"}
        finally:
            child.kill()


@pytest.mark.parametrize("program", [["sleep", "60"], ["true"]])
def test_mark_of_unmarked_process_returns_without_waiting(program: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_tree, "_EXEC_S", 10 * PATIENCE_S)
    with subprocess.Popen(program, env={"PATH": os.defpath}) as child:
        assert {process_tree.mark_of(child.pid) for _ in range(100)} == {""}
        child.kill()
