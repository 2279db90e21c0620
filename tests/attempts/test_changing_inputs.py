"""An input that somebody changes while its task runs, and restores afterwards."""

import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from meshflow.volumes.staging import Staging

SCRIPT = """\
from meshflow import ShellTask, workflow

join = ShellTask("join", "cat raw/* >all.txt", inputs=["raw/"], outputs=["all.txt"], cache=True)

@workflow
def flow():
    join()
"""

CHANGES = {
    "edited": (lambda path: path.write_text("edited\n"), "a\nedited\n"),
    "removed": (Path.unlink, "a\n"),
}


@pytest.mark.parametrize("is_retried", [False, True], ids=["cache", "retry"])
@pytest.mark.parametrize(("change", "changed_output"), CHANGES.values(), ids=CHANGES)
def test_a_step_that_has_got_a_changed_input_runs_again(
    project, client, mesh, monkeypatch, change, changed_output, is_retried
):
    (project / "flow.py").write_text(SCRIPT)
    (project / "raw").mkdir()
    for name in "ab":
        (project / "raw" / name).write_text(f"{name}\n")
    prepare = Staging._prepare

    def change_and_prepare(*arguments):
        change(project / "raw/b")
        prepare(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Staging, "_prepare", change_and_prepare)
        first = mesh.finish(client.submit("flow.py"))
    assert (project / "all.txt").read_text() == changed_output

    (project / "raw/b").write_text("b\n")
    mesh.finish(first.retry() if is_retried else client.submit("flow.py"))
    assert (project / "all.txt").read_text() == "a\nb\n"


READER = """\
import subprocess
from pathlib import Path
from meshflow import task, workflow

def pause():
    subprocess.run("read line <$PAUSE", shell=True, check=True)

@task(cache=True)
def read():
    {body}

@workflow
def flow():
    return read()
"""

READS = {
    "twice": "Path('gain.txt').read_text(); pause(); return Path('gain.txt').read_text()",
    "opened before": "with open('gain.txt') as file: pause(); return file.read()",
    "by a program": "return subprocess.check_output('read line <$PAUSE; cat gain.txt', shell=True, text=True)",
}


@contextmanager
def during_pause(command):
    """Another program runs this command when the task pauses."""
    with subprocess.Popen(["sh", "-c", f"{{ {command}; echo; }} >$PAUSE"]) as program:
        try:
            yield
        finally:
            program.kill()


@pytest.mark.parametrize("is_retried", [False, True], ids=["cache", "retry"])
@pytest.mark.parametrize("body", READS.values(), ids=READS)
def test_a_task_whose_file_was_edited_meanwhile_runs_again(project, client, mesh, monkeypatch, body, is_retried):
    (project / "flow.py").write_text(READER.format(body=body))
    (project / "gain.txt").write_text("low")
    pipe = project.with_name("pause")
    os.mkfifo(pipe)
    monkeypatch.setenv("PAUSE", str(pipe))
    with during_pause("printf high >gain.txt"):
        first = mesh.finish(client.submit("flow.py"))
    assert first.result() == "high"

    (project / "gain.txt").write_text("low")
    with during_pause("true"):
        second = mesh.finish(first.retry() if is_retried else client.submit("flow.py"))
    assert second.result() == "low"
