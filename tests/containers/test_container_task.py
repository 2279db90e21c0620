"""ContainerTask on each runtime: what the command sees, what it leaves, and how it ends."""

import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import cloudpickle
import pytest

from meshflow import workflow
from meshflow.containers import ContainerTask, Mount
from meshflow.containers.order import ContainerSpec
from meshflow.containers.running import adapt_spec
from meshflow.containers.runtimes import Runtime
from meshflow.errors import StopTask, UsageError, WorkflowError
from meshflow.executors import Executor
from meshflow.interpreter.process_environment import pinned_variables
from meshflow.models.action import Action
from meshflow.models.signal import TaskSignal
from meshflow.models.task import BaseTask
from meshflow.models.task_context import TaskContext
from meshflow.models.task_data import MultiTaskData, TaskData, compose, value_of
from meshflow.tasks.step_result import StepFailed
from meshflow.tasks.variables import UnresolvedName
from meshflow.volumes import Volume, save_file
from tests.containers.conftest import Node, put_stand_in
from tests.patience import promised
from tests.tasks.task_fakes import FakeDocument, FakeRun

Run = Callable[[BaseTask], Action | None]

HUNGRY = ["dd", "if=/dev/zero", "of=/dev/null", "bs=100000000", "count=1000000"]
"""Takes 100 MB, and has no end that a test would wait for."""


@pytest.fixture
def contain(run: Run, node: Node) -> Callable[..., Action | None]:
    """Run commands in a container."""

    def run_commands(*commands: Any, **options: Any) -> Action | None:
        given: dict[str, Any] = {"image": node.image, "runtime": node.runtime, "network": False} | options
        return run(ContainerTask("task", commands=commands, **given))

    return run_commands


Contain = Callable[..., Action | None]


@pytest.fixture
def limits(node: Node) -> None:
    """The node is one that can limit memory."""
    try:
        adapt_spec(
            Runtime(node.runtime), ContainerSpec(node.image, (), (), {}, os.geteuid(), os.getegid(), memory_bytes=1)
        )
    except WorkflowError as exc:
        pytest.skip(str(exc))


def test_24_a_file_at_the_top_of_the_workspace_is_visible_and_outputs_belong_to_the_caller(
    contain: Contain, tmp_path: Path, data: MultiTaskData
) -> None:
    (tmp_path / "top.txt").write_text("seen")
    contain("cat top.txt; mkdir made; cp top.txt made/copy", workspace=tmp_path, arg="text")
    assert data["text"] == "seen"
    for path in (tmp_path / "made", tmp_path / "made" / "copy"):
        assert (path.stat().st_uid, path.stat().st_gid) == (os.geteuid(), os.getegid())


def test_a_container_gets_the_devices_of_its_task(
    contain: Contain, data: MultiTaskData, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(pinned_variables, "CUDA_VISIBLE_DEVICES", "x,y")
    contain("echo $$CUDA_VISIBLE_DEVICES", gpus=2, arg="text")
    assert data["text"] == "x,y"


def test_a_command_may_be_longer_than_an_argument(contain: Contain, tmp_path: Path, data: MultiTaskData) -> None:
    data["names"] = [f"{number:0100}" for number in range(1500)]
    (workspace := tmp_path / "workspace").mkdir()
    contain("set -- $names; echo $$#", workspace=workspace, arg="count")
    assert (data["count"], list(workspace.iterdir())) == ("1500", [])


def test_24_the_command_runs_in_the_named_image(contain: Contain, node: Node, data: MultiTaskData) -> None:
    if not node.is_real:
        with pytest.raises(WorkflowError, match="no such image"):
            contain("true", image="another")
        return
    contain("ls /", arg="text")
    assert "bin" in data["text"].split()
    assert "home" not in data["text"].split()


@pytest.mark.usefixtures("limits")
def test_24_exceeding_memory_limit_fails_with_that_reason(contain: Contain) -> None:
    with pytest.raises(WorkflowError, match="memory limit"):
        contain(HUNGRY, memory="32m")


@pytest.mark.usefixtures("limits")
def test_24_task_fails_if_subprocess_is_oom_killed_and_shell_continues(contain: Contain, node: Node) -> None:
    if node.runtime == "apptainer":
        pytest.skip("apptainer keeps no record that could tell")
    with pytest.raises(StepFailed, match="a part of it, at its memory limit") as caught:
        contain(f"{' '.join(HUNGRY)}; echo done", memory="32m")
    assert caught.value.code == 137


def test_24_exceeding_time_limit_fails_with_that_reason(contain: Contain, node: Node) -> None:
    with pytest.raises(StepFailed, match="ended at its time limit of 1 s") as caught:
        contain("sleep 600; true", time_limit=1)
    assert caught.value.code == 124
    assert node.container_count() == 0


def test_time_limit_is_enforced_on_podman_3(
    contain: Contain, node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if node.is_real or node.runtime != "podman":
        pytest.skip("there is the stand-in for it")
    monkeypatch.setenv("STAND_IN_VERSION", "3")
    with pytest.raises(StepFailed, match="time limit of 1 s"):
        contain("trap '' TERM; while true; do date >> alive; sleep 0.1; done", workspace=tmp_path, time_limit=1)
    assert node.container_count() == 0
    size = (tmp_path / "alive").stat().st_size
    time.sleep(0.3)
    assert (tmp_path / "alive").stat().st_size == size


def test_failed_container_removal_is_reported(
    contain: Contain, node: Node, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    if node.is_real or node.runtime == "apptainer":
        pytest.skip("real ones remove theirs")
    monkeypatch.setenv("STAND_IN_VERSION", "stuck")
    contain("true")
    (name,) = node.records.iterdir()
    assert f"{node.runtime}: container {name.name} could not be removed, and may still run" in capfd.readouterr().err


def test_24_missing_runtime_fails_task_instead_of_running_on_host(run: Run, bare_path: Path, tmp_path: Path) -> None:
    with pytest.raises(WorkflowError, match=r"no container runtime \(looked for podman, docker, apptainer\)"):
        run(ContainerTask("task", "box", ["echo > ran"], workspace=tmp_path))
    assert not (tmp_path / "ran").exists()


def test_first_available_runtime_is_used(
    run: Run, bare_path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STAND_IN_RECORDS", str(tmp_path))
    put_stand_in(bare_path, "docker")
    put_stand_in(bare_path, "apptainer")
    with pytest.raises(WorkflowError, match="was not run: docker failed"):
        run(ContainerTask("task", "another", [["true"]]))
    with pytest.raises(WorkflowError, match="looked for podman"):
        run(ContainerTask("task", "box", [["true"]], runtime="podman"))
    with pytest.raises(WorkflowError, match="unknown container runtime 'rocket'"):
        run(ContainerTask("task", "box", [["true"]], runtime="rocket"))


def test_first_failing_command_skips_the_rest(contain: Contain, tmp_path: Path, node: Node) -> None:
    commands = ("echo 1 >> log; echo good >&2", "echo 2 >> log; echo bad >&2; exit 7", "echo 3 >> log")
    with pytest.raises(StepFailed, match=r"bad\n.*the command ended with exit code 7") as caught:
        contain(*commands, workspace=tmp_path)
    assert caught.value.code == 7
    assert caught.value.result.stderr[0] == "good\n"
    assert (tmp_path / "log").read_text() == "1\n2\n"
    assert node.container_count() == 0


def test_command_exit_code_125_is_not_mistaken_for_runtime_error(contain: Contain, node: Node) -> None:
    if node.runtime == "apptainer":
        pytest.skip("apptainer keeps no record that could tell")
    with pytest.raises(WorkflowError, match="the command ended with exit code 125"):
        contain("exit 125")


def test_program_missing_from_image_is_reported(contain: Contain, node: Node) -> None:
    code = 255 if node.runtime == "apptainer" else 127
    with pytest.raises(WorkflowError, match=f"exit code {code}"):
        contain(["no-such-program"])


def test_container_gets_only_given_environment(
    contain: Contain, data: MultiTaskData, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OF_THE_NODE", "secret")
    env = {"COUNT": 3, "TEXT": 'a, "b"=c\n d', "TMPDIR": "/tmp", "DOCKER_HOST": "mine"}
    contain('echo "$$COUNT|$$TEXT|$$TMPDIR|$$DOCKER_HOST|$$OF_THE_NODE|"', env=env, arg="text")
    assert data["text"] == '3|a, "b"=c\n d|/tmp|mine||'


def test_list_arguments_are_passed_verbatim(contain: Contain, data: MultiTaskData) -> None:
    contain(["printf", "%s;", "a b", "$$HOME", "'", ""], arg="text")
    assert data["text"] == "a b;$HOME;';;"


def test_mounted_host_folder_is_read_only(contain: Contain, node: Node, tmp_path: Path, data: MultiTaskData) -> None:
    if not node.is_real:
        pytest.skip("the stand-in mounts nothing but the workspace")
    (tmp_path / "file").write_text("content")
    contain("cat /input/file; echo > /input/new || true", mounts=[Mount(str(tmp_path), "/input")], arg="text")
    assert data["text"] == "content"
    assert not (tmp_path / "new").exists()


def test_executor_and_data_values_are_each_passed_as_one_argument(contain: Contain, data: MultiTaskData) -> None:
    data["title"] = "it's; echo $HOME"
    executor = Executor("box", "docker", env={"A": 1, "B": 2}, vars={"value": "fixed"})
    contain('printf "%s|" $title $value $$A $$B', env={"B": 3}, executor=executor, arg="text")
    assert data["text"] == "it's; echo $HOME|fixed|1|3|"


def test_a_stop_lets_the_container_finish(contain: Contain, owner: FakeRun, data: MultiTaskData) -> None:
    owner.stop()
    contain("echo done", arg="text")
    assert data["text"] == "done"


def test_pipeline_fails_if_its_first_program_fails(contain: Contain) -> None:
    with pytest.raises(StepFailed, match=r"(?s)ended with code 1.*its part 1 \(cat\)"):
        contain("yes | head -n 1; cat missing | sort")


def test_an_abort_ends_the_container_within_five_seconds(
    contain: Contain, node: Node, owner: FakeRun, tmp_path: Path
) -> None:
    stopped_at = []

    def stop() -> None:
        while not (tmp_path / "alive").exists():
            time.sleep(0.01)
        stopped_at.append(time.monotonic())
        owner.abort()

    threading.Thread(target=stop, daemon=True).start()
    with pytest.raises(StopTask):
        contain("trap '' TERM; while true; do date >> alive; sleep 0.1; done", workspace=tmp_path)
    assert time.monotonic() - stopped_at[0] < promised(5.0)
    size = (tmp_path / "alive").stat().st_size
    time.sleep(0.3)
    assert (tmp_path / "alive").stat().st_size == size
    assert node.container_count() == 0


def test_concurrent_tasks_get_separate_workspaces(node: Node) -> None:
    texts: dict[int, str] = {}

    def work(number: int) -> None:
        data = MultiTaskData(dataset=TaskData())
        commands = f"echo {number} > mine; sleep 0.3; cat mine; ls"
        task = ContainerTask("task", node.image, commands, runtime=node.runtime, network=False, arg="text")
        task.run(data, Mock(), Mock(stop_fileno=lambda: None), Mock())
        texts[number] = data["text"]

    threads = [threading.Thread(target=work, args=(number,)) for number in (1, 2)]
    for each in threads:
        each.start()
    for each in threads:
        each.join()
    assert texts == {1: "1\nmine", 2: "2\nmine"}


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"commands": []}, "task 'task' has no command"),
        ({"commands": "echo $"}, "no placeholder"),
        ({"memory": "much"}, "memory is 'much'"),
        ({"cpus": 0}, "task 'task': cpus is 0, but must be a number above 0"),
        ({"time_limit": -1}, "task 'task': time_limit is -1, but must be a duration"),
        ({"image": ""}, "the image of task 'task' is ''"),
        ({"executor": Executor("local", "subprocess")}, "cannot run on executor 'local'"),
    ],
)
def test_invalid_option_raises_at_task_definition(options: dict[str, Any], told: str) -> None:
    given: dict[str, Any] = {"image": "box", "commands": "true"} | options
    with pytest.raises(UsageError, match=told):
        ContainerTask("task", **given)


def test_mount_rejects_relative_paths_colons_and_commas() -> None:
    for path in ("here", "/a:b", "/a,b"):
        with pytest.raises(UsageError, match="cannot mount"):
            Mount(path, "/there")


def test_missing_workspace_or_placeholder_value_raises(run: Run, bare_path: Path) -> None:
    put_stand_in(bare_path, "podman")
    with pytest.raises(WorkflowError, match="the workspace '/no/such' of task 'task' is not a folder"):
        run(ContainerTask("task", "box", "true", workspace="/no/such"))
    task = ContainerTask("task", "box", ["true", "echo $missing"])
    with pytest.raises(UnresolvedName, match="placeholder 'missing'"):
        run(task)
    with pytest.raises(UnresolvedName, match="placeholder 'missing'"):
        task.check(["other"])


def test_container_task_is_picklable() -> None:
    task = cloudpickle.loads(cloudpickle.dumps(ContainerTask("task", "box", ["true"], arg="text", retries=2)))
    assert (task.result_names, task.retries) == (("text",), 2)


def test_24_files_of_a_volume_are_in_the_workspace(contain: Contain, tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    volume = Volume("disk", str(tmp_path / "disk"))
    save_file("seen", "docs/top.txt", volume)
    contain("cat docs/top.txt > made.txt", inputs=["docs/"], outputs=["made.txt"], volume=volume)
    assert (tmp_path / "disk" / "made.txt").read_text() == "seen"
    with pytest.raises(UsageError, match="leave out workspace"):
        contain("true", workspace=tmp_path, inputs=["docs/"], volume=volume)


def test_linked_inputs_can_be_read_but_not_changed(contain: Contain, node: Node, tmp_path: Path) -> None:
    if not node.is_real:
        pytest.skip("the stand-in mounts nothing but the workspace")
    for name in ("disk", "archive"):
        (tmp_path / name).mkdir()
    (tmp_path / "archive/raw").write_text("seen")
    (tmp_path / "disk/raw").symlink_to("../archive/raw")
    files: dict[str, Any] = {"inputs": ["raw"], "outputs": ["made"], "volume": Volume("disk", str(tmp_path / "disk"))}
    contain("test -L raw && cat raw > made && ! (echo more >> raw)", copy_inputs=False, **files)
    assert [(tmp_path / name).read_text() for name in ("disk/made", "archive/raw")] == ["seen", "seen"]


def test_an_instance_of_a_mapped_container_gets_its_row_and_its_files(
    node: Node, tmp_path: Path, store: FakeDocument, signal: TaskSignal, context: TaskContext
) -> None:
    (lab := tmp_path / "lab").mkdir()
    (lab / "a b.txt").write_text("seen\n")
    files: dict[str, Any] = {"inputs": {"raw": "$sample.txt"}, "outputs": {"out": "$sample.out"}, "log": "$sample.log"}
    step = ContainerTask("copy", node.image, "cp $raw $out; echo $word", runtime=node.runtime, **files)
    [mapped] = workflow(volume=Volume("lab", str(lab)))(lambda: step.map([{"sample": "a b"}], word="done"))().tasks
    mapped.bind_instance("copy[0]", mapped.split(compose([], task_name="copy"))[0])
    result = mapped._run(mapped.bind_inputs(compose([], task_name="copy[0]")), store, signal, context)
    assert value_of(result.data) == {"sample": "a b", "out": "a b.out"}
    assert [(lab / name).read_text() for name in ("a b.out", "a b.log")] == ["seen\n", "done\n"]
