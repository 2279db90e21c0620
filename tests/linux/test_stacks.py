"""Which frames of a process are shown."""

import os
import re
import subprocess
import sys

import pytest

from meshflow.system import stacks

RUNNER = ["<string>", "/v/meshflow/processes/runner/runner.py", "/usr/lib/python3.11/contextlib.py"]
INSTALLED = "/usr/lib/python3.11/site-packages"
THREAD = ["/usr/lib/python3.11/threading.py"]


def thread(name, files, *, active=False):
    places = (each.partition(":") for each in reversed(files))
    frames = [{"filename": file, "line": 1, "name": function or "f"} for file, _, function in places]
    return {"thread_name": name, "active": active, "frames": frames, "pid": 7, "os_thread_id": None}


def shown(threads, process=""):
    return {place: re.findall(r"(\w+)\.py|\[", stack) for place, stack in stacks.describe(threads, process)}


def test_stacks_begin_with_the_users_code_and_idle_threads_are_left_out() -> None:
    threads = [
        thread("monitor", [*THREAD, f"{INSTALLED}/tqdm.py"]),
        thread("meshflow-answers", [*THREAD, "/v/meshflow/processes/runner/node_link.py"]),
        thread("motor", [*THREAD, "/lab/motor.py"]),
        thread("reader", [*THREAD, f"{INSTALLED}/h5py.py"], active=True),
        thread("MainThread", [*RUNNER, "/home/meshflow/tasks/fit.py", *THREAD]),
    ]
    assert [*shown(threads).items()] == [
        ("", ["fit", "threading"]),
        ("thread reader", ["h5py"]),
        ("thread motor", ["motor"]),
    ]


def test_fork_is_shown_without_the_frames_of_its_parent() -> None:
    files = [*RUNNER, "/lab/scan.py", "/usr/lib/python3.11/pool.py", "/lab/work.py", "/lab/fit.py", *THREAD]
    assert shown([thread("MainThread", files)], "process 8") == {"process 8": ["work", "fit", "threading"]}


def test_waiting_event_loop_is_named() -> None:
    loop = ["/usr/lib/python3.11/base_events.py:BaseEventLoop._run_once", "/usr/lib/python3.11/selectors.py:select"]
    ((_, stack),) = stacks.describe([thread("MainThread", [*RUNNER, *loop])])
    assert stack.startswith("  [its event loop waits")


def test_equal_stacks_are_shown_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stacks, "tree_of", lambda root: [root])
    monkeypatch.setattr(stacks, "_read", lambda _: [thread(name, [*THREAD, "/lab/motor.py"]) for name in "abc"])
    assert stacks.stacks_of(7).splitlines() == [
        "Stack of thread a and 2 more (most recent call last):",
        '  File "/lab/motor.py", line 1, in f',
    ]


def test_resource_trackers_leave_room_for_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    program = "from multiprocessing.resource_tracker import main; print(flush=True); main(0)"
    command, pipe = [sys.executable, "-c", program], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as tracker:
        assert tracker.stdout is not None
        tracker.stdout.readline()
        monkeypatch.setattr(stacks, "tree_of", lambda root: [root, tracker.pid, tracker.pid, os.getpid()])
        monkeypatch.setattr(stacks, "_read", lambda pid: [thread("MainThread", [f"/lab/{pid}.py"])])
        assert re.findall(r"/lab/(\d+)", stacks.stacks_of(7)) == ["7", str(os.getpid())]


def test_child_that_cannot_be_read_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    def read(pid):
        if pid != 7:
            raise OSError("no ptrace")
        return []

    monkeypatch.setattr(stacks, "tree_of", lambda root: [root, os.getpid()])
    monkeypatch.setattr(stacks, "_read", read)
    assert stacks.stacks_of(7) == f"the stack of process {os.getpid()} cannot be read: no ptrace"


def test_deep_stack_keeps_both_ends() -> None:
    ((_, stack),) = stacks.describe([thread("MainThread", [*RUNNER, *(f"/{depth}.py" for depth in range(900))])])
    lines = stack.splitlines()
    assert (len(lines), lines[15]) == (31, "  [870 more calls]")
    assert '"/0.py"' in lines[0]
    assert '"/899.py"' in lines[-1]


def test_missing_reader_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    assert stacks.stacks_of(os.getpid()) == "its stack cannot be read: its node lacks the package py-spy"
