"""NotebookTask with real kernels."""

import json
import os
import pickle
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from meshflow.core.run import notes
from meshflow.errors import StopTask, UsageError, WorkflowError
from meshflow.executors import Executor, ExecutorPool
from meshflow.models import task_notes
from meshflow.models.action import Action
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.notebooks import NotebookTask
from meshflow.protocol.outcomes import ErrorKind
from meshflow.system.error_analysis import classify_error
from meshflow.tasks.step_result import StepFailed
from meshflow.tasks.variables import UnresolvedName
from meshflow.volumes import Volume
from tests.containers.conftest import put_stand_in
from tests.system.real_mesh import eventually, is_running
from tests.tasks.task_fakes import FakeDocument, FakeRun

pytest.importorskip("nbclient")
pytest.importorskip("ipykernel")

Run = Callable[[BaseTask], Action | None]


def write(path: Path, *sources: str, tags: dict[int, str] | None = None) -> None:
    """A notebook with one cell for each source."""
    cells: list[dict[str, Any]] = [
        {
            "cell_type": "code",
            "execution_count": None,
            "id": f"cell-{index}",
            "metadata": {"tags": [tags[index]]} if tags and index in tags else {},
            "outputs": [],
            "source": source,
        }
        for index, source in enumerate(sources)
    ]
    path.write_text(json.dumps({"nbformat": 4, "nbformat_minor": 5, "metadata": {}, "cells": cells}))


def printed(path: Path) -> list[str]:
    """What each cell of an executed notebook has printed."""
    cells: list[dict[str, Any]] = json.loads(path.read_text())["cells"]
    return ["".join("".join(output.get("text", "")) for output in cell["outputs"]) for cell in cells]


def test_25_failing_cell_gives_code_1_error_on_stderr_and_partial_notebook(
    run: Run, tmp_path: Path, store: FakeDocument
) -> None:
    write(tmp_path / "x.ipynb", "print('before')", "print('now'); 1 / 0", "print('after')")
    earlier = json.loads((tmp_path / "x.ipynb").read_text())
    earlier["cells"][2]["outputs"] = [{"output_type": "stream", "name": "stdout", "text": "of its author"}]
    (tmp_path / "x.ipynb").write_text(json.dumps(earlier))
    with pytest.raises(StepFailed) as caught:
        run(NotebookTask("task", "x.ipynb", workspace=tmp_path))
    assert caught.value.code == 1
    assert str(caught.value) == "task 'task' ended with code 1: cell 2 raised ZeroDivisionError: division by zero"
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    assert caught.value.result.stdout == ("before\nnow\n",)
    assert "ZeroDivisionError: division by zero" in caught.value.result.stderr[0]
    assert "\x1b" not in caught.value.result.stderr[0]
    assert printed(tmp_path / "x.out.ipynb") == ["before\n", "now\n", ""]
    failed = json.loads((tmp_path / "x.out.ipynb").read_text())["cells"][1]
    assert failed["outputs"][1]["ename"] == "ZeroDivisionError"
    kept = json.loads(store.notebooks["main_dag:1/task"])
    assert kept["metadata"] == {"name": "x.out.ipynb"}
    assert "ZeroDivisionError" in kept["cells"][1]["outputs"][1]["traceback"][-1]


def test_25_successful_notebook_gets_params_returns_results_and_is_saved(
    run: Run, tmp_path: Path, data: MultiTaskData, monkeypatch: pytest.MonkeyPatch
) -> None:
    (scratch := tmp_path / ("a" * 100)).mkdir()  # Too long for the path of a socket in it.
    monkeypatch.setenv("TMPDIR", str(scratch))
    write(tmp_path / "x.ipynb", "value, factor = 0, 2", "total = value * factor; print(total)", tags={0: "parameters"})
    original = (tmp_path / "x.ipynb").read_text().encode("utf-8-sig")  # As some editors of Windows save it.
    (tmp_path / "x.ipynb").write_bytes(original)
    run(NotebookTask("task", "x.ipynb", params=["value", "factor"], results=["total"], workspace=tmp_path))
    assert data["total"] == 10
    assert printed(tmp_path / "x.out.ipynb") == ["", "", "10\n"]
    assert (tmp_path / "x.ipynb").read_bytes() == original


def test_25_concurrent_notebooks_use_separate_folders(run: Run, tmp_path: Path) -> None:
    source = "import os, time\nopen('mine', 'w').write(name)\ntime.sleep(0.5)\nprint(open('mine').read(), os.listdir())"

    def work(folder: Path) -> None:
        run(NotebookTask("task", "x.ipynb", params={"name": folder.name}, workspace=folder))

    threads = []
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        write(tmp_path / name / "x.ipynb", source)
        threads.append(threading.Thread(target=work, args=(tmp_path / name,)))
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    for name in ("a", "b"):
        assert (tmp_path / name / "mine").read_text() == name
        assert printed(tmp_path / name / "x.out.ipynb")[1].startswith(f"{name} [")


def test_31_concurrent_runs_of_one_notebook_keep_their_own_parameters(run: Run, tmp_path: Path) -> None:
    """They began from the same file, in which the second had put its own."""
    write(tmp_path / "x.ipynb", "print(a, flush=True)")
    task = NotebookTask("task", "x.ipynb", params=["a"], output="$a.ipynb", workspace=tmp_path)
    with pytest.raises(UnresolvedName, match=r"file '\$a.ipynb' of task 'task' has the placeholder 'a'"):
        task.check([])

    def work(value: int) -> None:
        data = MultiTaskData(dataset=TaskData({"a": value}))
        task.run(data, FakeDocument(), Mock(stop_fileno=lambda: None), Mock())

    threads = [threading.Thread(target=work, args=(value,)) for value in (1, 2)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    assert [printed(tmp_path / f"{value}.ipynb")[1] for value in (1, 2)] == ["1\n", "2\n"]


def test_abort_kills_kernel_and_keeps_finished_cells(run: Run, tmp_path: Path, owner: FakeRun) -> None:
    endless = "import os, time\nopen('new', 'w').write(str(os.getpid()))\nos.rename('new', 'alive')\ntime.sleep(600)"
    write(tmp_path / "x.ipynb", "print('done')", endless)

    def stop() -> None:
        while not (tmp_path / "alive").exists():
            time.sleep(0.05)
        owner.abort()

    threading.Thread(target=stop, daemon=True).start()
    with pytest.raises(StopTask):
        run(NotebookTask("task", "x.ipynb", workspace=tmp_path))
    kernel = int((tmp_path / "alive").read_text())
    eventually(lambda: not is_running(kernel), "the kernel has ended")
    assert printed(tmp_path / "x.out.ipynb")[0] == "done\n"


def test_missing_result_variable_fails_task(run: Run, tmp_path: Path) -> None:
    write(tmp_path / "x.ipynb", "a = 1")
    with pytest.raises(StepFailed, match="no variable 'b'"):
        run(NotebookTask("task", "x.ipynb", results=["a", "b"], workspace=tmp_path))
    assert len(printed(tmp_path / "x.out.ipynb")) == 1


def test_notebook_with_image_runs_in_container(
    run: Run, tmp_path: Path, data: MultiTaskData, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stand-in for a runtime sees no more than the workspace does."""
    programs, records, folder = tmp_path / "bin", tmp_path / "records", tmp_path / "work"
    for each in (programs, records, folder):
        each.mkdir()
    put_stand_in(programs, "podman")
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    monkeypatch.setenv("STAND_IN_RECORDS", str(records))
    monkeypatch.setenv("OF_THE_NODE", "secret")
    write(folder / "x.ipynb", "import os; seen = [os.environ.get('OF_THE_NODE'), os.environ['SITE'], a]")
    lab = Executor("lab", "nbdocker", {"SITE": "lab", "PATH": f"{Path(sys.executable).parent}:/bin"})
    options: dict[str, Any] = {"params": {"a": 1}, "results": ["seen"], "workspace": folder}
    run(NotebookTask("task", "x.ipynb", image="box", executor=lab, **options))
    assert data["seen"] == [None, "lab", 1]
    assert sorted(each.name for each in folder.iterdir()) == ["x.ipynb", "x.out.ipynb"]
    put_stand_in(programs, "docker")
    for runtime, told in ((None, "podman"), ("docker", "docker")):
        with pytest.raises(StepFailed, match=f"{told}: another: no such image"):
            run(NotebookTask("task", "x.ipynb", image="another", runtime=runtime, **options))


def test_image_requires_nbdocker_executor_and_output_visible_in_container() -> None:
    assert ExecutorPool().get(NotebookTask("task", "x.ipynb", image="box")).kind == "nbdocker"
    with pytest.raises(UsageError, match="NotebookTask needs one of the kind 'notebook'"):
        NotebookTask("task", "x.ipynb", executor=Executor("lab", "nbdocker"))
    with pytest.raises(UsageError, match="its container cannot see"):
        NotebookTask("task", "x.ipynb", image="box", output="/elsewhere/x.ipynb")


def test_dead_or_missing_kernel_fails_task(run: Run, tmp_path: Path) -> None:
    write(tmp_path / "x.ipynb", "a = 1", "import os; os._exit(1)")
    with pytest.raises(StepFailed, match="the kernel died in code cell 2"):
        run(NotebookTask("task", "x.ipynb", workspace=tmp_path))
    with pytest.raises(StepFailed, match="this node has no kernel 'forth'; choose by kernel=: 'python3'") as caught:
        run(NotebookTask("task", "x.ipynb", kernel="forth", workspace=tmp_path))
    assert classify_error(caught.value).kind is ErrorKind.HOST, "another host may have it, so the task goes on there"


def test_kernel_startup_failure_is_reported_briefly(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As if ipykernel were missing."""
    write(tmp_path / "x.ipynb", "a = 1")
    spec = tmp_path / "kernels" / "broken" / "kernel.json"
    spec.parent.mkdir(parents=True)
    spec.write_text('{"argv": ["sh", "-c", "echo no ipykernel >&2; exit 1"], "display_name": "", "language": "python"}')
    monkeypatch.setenv("JUPYTER_PATH", str(tmp_path))
    with pytest.raises(StepFailed) as caught:
        run(NotebookTask("task", "x.ipynb", kernel="broken", workspace=tmp_path))
    assert caught.value.code == 2
    told = caught.value.result.stderr[0].splitlines()
    assert told[0] == "no ipykernel"
    assert told[1].startswith("the kernel 'broken' does not start")
    assert len(told) == 2


def test_missing_notebook_file_raises(run: Run, tmp_path: Path) -> None:
    with pytest.raises(WorkflowError, match=r"the notebook of task 'task' cannot be read .*x.ipynb"):
        run(NotebookTask("task", "x.ipynb", workspace=tmp_path))


def test_25_executed_notebook_is_saved_to_volume_even_if_failed_or_undeclared(run: Run, tmp_path: Path) -> None:
    volume = Volume("disk", str(tmp_path))
    write(tmp_path / "x.ipynb", "print(open('in.txt').read())", "1 / 0")
    (tmp_path / "in.txt").write_text("seen")
    task = NotebookTask("task", "x.ipynb", inputs=["x.ipynb", "in.txt"], outputs=["plot.svg"], volume=volume)
    with pytest.raises(StepFailed):
        run(task)
    assert printed(tmp_path / "x.out.ipynb") == ["seen\n", ""]


def test_fingerprint_depends_on_notebook_code_not_outputs(tmp_path: Path) -> None:
    task = NotebookTask("fit", "fit.ipynb", workspace=tmp_path)
    assert task.fingerprint_parts()["notebook"] is None
    write(tmp_path / "fit.ipynb", "x = 1")
    first = task.fingerprint_parts()
    content = json.loads((tmp_path / "fit.ipynb").read_text())
    content["cells"][0]["outputs"] = [{"output_type": "stream", "name": "stdout", "text": "1"}]
    (tmp_path / "fit.ipynb").write_text(json.dumps(content))
    assert task.fingerprint_parts() == first
    write(tmp_path / "fit.ipynb", "x = 2")
    assert task.fingerprint_parts() != first


@pytest.mark.parametrize("now", ["mean = 1", "mean = 2"])
def test_run_is_told_of_a_notebook_that_was_edited_after_its_submission(run: Run, tmp_path: Path, now: str) -> None:
    write(tmp_path / "x.ipynb", "mean = 1")
    task = pickle.loads(pickle.dumps(NotebookTask("task", "x.ipynb", workspace=tmp_path)))
    write(tmp_path / "x.ipynb", now)
    task_notes.take()
    run(task)
    assert ("changed after they were submitted: x.ipynb;" in "".join(notes.sentences(task_notes.take()))) == (
        "2" in now
    )
