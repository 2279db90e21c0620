"""Which frames of a process are shown."""

import os

import pytest

from meshflow.system import stacks

RUNNER = ["<string>", "/v/meshflow/processes/runner/runner.py", "/usr/lib/python3.11/contextlib.py"]
THREAD = ["/usr/lib/python3.11/threading.py"]


def thread(name, files, *, active=False):
    frames = [{"filename": file, "line": 1, "name": "f"} for file in reversed(files)]
    return {"thread_name": name, "active": active, "frames": frames}


def test_stacks_begin_with_the_users_code_and_idle_threads_are_left_out() -> None:
    threads = [
        thread("idle", [*THREAD, "/usr/lib/python3.11/concurrent/futures/thread.py"]),
        thread("meshflow-answers", [*THREAD, "/v/meshflow/processes/runner/node_link.py"]),
        thread("reader", [*THREAD, "/usr/lib/python3.11/site-packages/h5py/a.py"], active=True),
        thread("MainThread", [*RUNNER, "/home/meshflow/tasks/fit.py", *THREAD]),
    ]
    assert "\n".join(stacks.describe(threads)).splitlines() == [
        "Stack (most recent call last):",
        '  File "/home/meshflow/tasks/fit.py", line 1, in f',
        '  File "/usr/lib/python3.11/threading.py", line 1, in f',
        "Stack of thread reader (most recent call last):",
        '  File "/usr/lib/python3.11/site-packages/h5py/a.py", line 1, in f',
    ]


def test_deep_stack_keeps_both_ends() -> None:
    (stack,) = stacks.describe([thread("MainThread", [*RUNNER, *(f"/{depth}.py" for depth in range(900))])])
    lines = stack.splitlines()
    assert (len(lines), lines[16]) == (32, "  [870 more calls]")
    assert '"/0.py"' in lines[1]
    assert '"/899.py"' in lines[-1]


def test_missing_reader_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    assert stacks.stacks_of(os.getpid()) == "its stack cannot be read: its node lacks the package py-spy"
