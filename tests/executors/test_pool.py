"""ExecutorPool: which task runs on which executor."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshflow.config.document import BadDocument
from meshflow.errors import UsageError
from meshflow.executors import (
    BadExecutor,
    Code,
    Docker,
    Executor,
    ExecutorPool,
    Notebook,
    Subprocess,
    UnknownExecutor,
    UnknownVolume,
    WorkerPool,
    WorkerSpec,
    create_worker,
)
from meshflow.models import BaseTask, DataStoreDocument, MultiTaskData, TaskData
from meshflow.tasks import FunctionTask, PythonTask, ShellTask
from meshflow.tasks.variables import UnresolvedName
from meshflow.volumes import BadVolume, Volume
from tests.tasks.task_fakes import FakeDocument

LAB = Subprocess("lab", variables={"site": "lab"}, env={"THREADS": 2})


class NoStop:
    """A signal of a run that nobody stops."""

    def stop_fileno(self) -> None:
        """There is none."""


def test_executor_mapping_for_unknown_task_warns() -> None:
    pool = ExecutorPool([LAB], {"cuont": "lab", "sort": "lab"})
    with pytest.warns(UserWarning, match="no such task") as told:
        pool.check([ShellTask("count", "true"), ShellTask("other", "true")])
    assert [str(each.message) for each in told] == [
        "the pool has an executor for task 'cuont', and there is no such task; did you mean 'count'?",
        "the pool has an executor for task 'sort', and there is no such task",
    ]


def test_create_worker_accepts_executor_or_mapping() -> None:
    assert create_worker(LAB) is LAB
    assert create_worker({"name": "a", "type": "code"}) == Code("a")


def output(task: BaseTask, store: DataStoreDocument) -> str:
    """What the command of a task wrote, which it hands on as `out`."""
    action = task.run(MultiTaskData(dataset=TaskData()), store, NoStop(), None)  # type: ignore[arg-type]
    assert action is not None
    text: str = action.data["out"]
    return text


def test_19_a_task_that_is_not_mapped_gets_the_default_of_its_kind() -> None:
    pool = ExecutorPool([LAB], {"other": "lab"})
    assert pool.get(ShellTask("task", "true")) == Executor("subprocess", "subprocess")
    assert pool.get(FunctionTask("task", len)) == Executor("code", "code")


def test_19_a_task_gets_the_executor_that_it_is_mapped_to_or_else_its_own() -> None:
    own = Subprocess("own")
    pool = ExecutorPool([LAB], {"task": "lab"})
    assert pool.get(ShellTask("task", "true", executor=own)) is LAB
    assert pool.get(ShellTask("other", "true", executor=own)) == own


def test_19_undeclared_executor_raises() -> None:
    with pytest.raises(UnknownExecutor, match="'task' is to run on executor 'moon'; declared are: 'lab'"):
        ExecutorPool([LAB], {"task": "moon"}).check([ShellTask("task", "true")])


def test_19_an_executor_of_the_wrong_kind_is_refused() -> None:
    with pytest.raises(UsageError, match=r"'task' cannot run on executor 'lab', .* 'subprocess'; FunctionTask needs"):
        ExecutorPool([LAB], {"task": "lab"}).check([FunctionTask("task", len)])


def test_task_type_without_executors_is_left_unchanged() -> None:
    task = PythonTask("task")
    assert ExecutorPool().place(task) is task
    with pytest.raises(UsageError, match="PythonTask, which runs without an executor"):
        ExecutorPool().get(task)


def test_22_name_check_includes_outputs_of_earlier_steps() -> None:
    pool = ExecutorPool([LAB], {"fit": "lab"})
    tasks = [FunctionTask("read", lambda path: path, arg="sample"), ShellTask("fit", "fit $site $sample")]
    pool.check(tasks, ["path"])
    with pytest.raises(UnresolvedName, match="parameter 'path' of task 'read'"):
        pool.check(tasks)
    with pytest.raises(UnresolvedName, match=r"command 'fit .*' of task 'fit' has the placeholder 'sample'"):
        pool.check(tasks[1:], ["path"])


def test_31_placements_of_one_task_do_not_influence_each_other() -> None:
    template = ShellTask("task", "echo $site $value ${THREADS_SEEN} $$THREADS", arg="out")
    special = ExecutorPool([LAB], {"task": "lab"}).place(template)
    first, second = FakeDocument(), FakeDocument()
    first.fields = {"site": "home", "value": 1, "THREADS_SEEN": "-"}
    second.fields = {"site": "home", "value": 2, "THREADS_SEEN": "-"}
    assert output(special, first) == "lab 1 - 2"
    assert output(ExecutorPool().place(template), second) == "home 2 -"
    assert output(template, first) == "home 1 -"
    assert template.executor is None


def test_a_step_with_files_gets_the_volume_of_its_executor() -> None:
    disk, other = Volume("disk", "/data"), Volume("default", "/other")
    pool = ExecutorPool([Subprocess("lab", volume="disk"), Subprocess("moon", volume="far")], {"task": "lab"}, [disk])
    task, plain = ShellTask("task", "true", outputs=["a"]), ShellTask("plain", "true", executor=Subprocess("own"))
    pool.check([task, plain])
    assert (pool.place(task).volume, pool.place(plain).volume, task.volume) == (disk, None, None)
    assert ExecutorPool(volumes=[other]).place(task).volume == other
    assert ExecutorPool(volumes=[other]).place(ShellTask("task", "true", outputs=["a"], volume=disk)).volume == disk
    with pytest.raises(UnknownVolume, match="volume 'far' of executor 'moon'; declared are: 'disk'"):
        pool.check([ShellTask("a", "true", outputs=["a"], executor=Subprocess("moon", volume="far"))])
    with pytest.raises(UsageError, match="'task' has outputs, but no volume for them"):
        ExecutorPool().check([task])
    with pytest.raises(BadVolume, match="two volumes with the name 'disk'"):
        ExecutorPool(volumes=[disk, disk])


def test_two_executors_of_one_name_are_refused() -> None:
    with pytest.raises(BadExecutor, match="two executors with the name 'lab'"):
        ExecutorPool([LAB, Code("lab")])


def test_a_pool_is_the_same_from_a_file_a_text_and_a_mapping(tmp_path: Path) -> None:
    text = "executors:\n- {name: lab, type: subprocess, vars: {site: lab}, env: {THREADS: 2}}\ntasks: {task: lab}\n"
    path = tmp_path / "pool.yaml"
    path.write_text(text)
    entry = {"id": "lab", "type": "subprocess", "variables": [{"key": "site", "value": "lab"}], "env": {"THREADS": 2}}
    for source in (text, path, str(path), {"executors": [entry], "tasks": {"task": "lab"}}):
        assert ExecutorPool.from_yaml(source).get(ShellTask("task", "true")) == LAB


@pytest.mark.parametrize("source", ["[]", "a: b: c", "pool: 1", "executors: {}", "tasks: [a]", "tasks: {a: 1}", "5\n"])
def test_invalid_pool_document_is_rejected(source: str) -> None:
    with pytest.raises((BadExecutor, BadDocument)):
        ExecutorPool.from_yaml(source)


@pytest.mark.parametrize(
    ("make", "kind"), [(Code, "code"), (Subprocess, "subprocess"), (Docker, "docker"), (Notebook, "notebook")]
)
def test_flowserv_aliases_create_executors(make: Callable[..., Executor], kind: str) -> None:
    made = make(identifier="a", volume="disk")
    assert made == WorkerSpec(kind, "a", volume="disk") == Executor("a", kind, volume="disk")
    assert make().name != make().name
    assert WorkerPool(workers=[made, {"name": "b", "type": kind}], managers={}).get(ShellTask("task", "true"))


def test_fields_of_an_executor_are_checked_in_python_too() -> None:
    wrong: list[dict[str, Any]] = [{"name": ""}, {"kind": "ssh"}, {"env": {"A": 1.5}}, {"vars": []}, {"volume": ""}]
    fields: dict[str, Any] = {"name": "lab", "kind": "code"}
    for each in wrong:
        with pytest.raises(BadExecutor):
            Executor(**fields | each)
