"""A step waits for the threads that may write its outputs, as Python does at its exit."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import meshflow
from meshflow.tasks import step_threads
from meshflow.tasks.step_threads import awaiting_threads
from tests.volumes.test_project_scripts import completed, packed, write

FLOW = """
import threading, time
from pathlib import Path
from meshflow import FunctionTask, task, workflow

def save(name):
    def finish():
        time.sleep(0.3)
        Path(name).write_text("whole")

    Path(name).write_text("part")
    threading.Thread(target=finish).start()

@workflow
def main():
    task(lambda: save("a"), name="a", outputs=["a"])()
    FunctionTask("b", lambda: save("b"), outputs=["b"])()
"""


@pytest.mark.system
def test_an_output_has_all_that_a_thread_writes(tmp_path: Path) -> None:
    write(tmp_path, {"flow.py": FLOW})
    with meshflow.local(2) as client:
        completed(client.submit_packed(packed(tmp_path)))
    assert [(tmp_path / name).read_text() for name in "ab"] == ["whole", "whole"]


@pytest.mark.parametrize("is_daemon", [False, True])
def test_a_thread_that_outlasts_the_wait_is_named(
    is_daemon: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(step_threads, "WAIT_S", 0.01)
    end = threading.Event()
    with ThreadPoolExecutor(thread_name_prefix="pool") as pool, awaiting_threads("train"):
        pool.submit(int).result()
        threading.Thread(target=end.wait, name="saver", daemon=is_daemon).start()
    end.set()
    assert ("the thread saver of task 'train' is still running" in caplog.text) != is_daemon
    assert "pool" not in caplog.text
