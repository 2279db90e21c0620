"""ShellTask: values in commands, streams, codes, environment."""

import os
import subprocess
import sys
import threading
from collections import UserString
from collections.abc import Callable
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from meshflow.errors import StopTask, UsageError, WorkflowError
from meshflow.executors import Docker, Subprocess
from meshflow.models.action import Action
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData
from meshflow.system.output_stream import MAX_RECORDED_BYTES
from meshflow.tasks import ShellTask
from meshflow.tasks.shell_template import ShellTemplate
from meshflow.tasks.step_result import StepFailed, StepResult
from meshflow.tasks.variables import UnresolvedName
from tests.tasks.task_fakes import FakeDocument, FakeRun, Watched

Run = Callable[[BaseTask], Action | None]
ARGUMENTS = "import sys; print(sys.argv[1:])"
AWKWARD = ["two words", "it's", 'a "b"', "$HOME `date` $(date)", "a;b|c&d", "*", "\\", "", "new\nline\n", "-n", "ä#!"]


def said(run: Run, command: Any, **options: Any) -> str:
    """What a command wrote to its standard output."""
    action = run(ShellTask("task", [command], arg="said", **options))
    assert action is not None
    text: str = action.data["said"]
    return text


# --- codes and streams ---


def test_21_the_first_command_that_fails_gives_the_code_and_ends_the_task(run: Run, tmp_path: Path) -> None:
    commands = ["echo one; echo two >&2", "echo three; echo four >&2; exit 7", f"touch {tmp_path}/never"]
    with pytest.raises(StepFailed, match=r"'task' ended with code 7; its last lines on stderr:\nfour") as failure:
        run(ShellTask("task", commands))
    assert failure.value.result == StepResult(7, ("one\n", "three\n"), ("two\n", "four\n"))
    assert list(tmp_path.iterdir()) == []


def test_a_failure_survives_a_pickle() -> None:
    again = cloudpickle.loads(cloudpickle.dumps(StepFailed("task", StepResult(7, (), ("why\n",)))))
    assert (again.task, again.code, str(again)) == (
        "task",
        7,
        "task 'task' ended with code 7; its last lines on stderr:\nwhy",
    )


def program(path: Path, text: str) -> Path:
    path.write_text(text)
    path.chmod(0o755)
    return path


def test_a_simple_command_starts_without_a_shell_and_gets_the_same(
    run: Run, data: MultiTaskData, tmp_path: Path
) -> None:
    program(tmp_path / "show", '#!/bin/sh\necho $PPID; tr "\\0" "\\n" < /proc/$$/environ | sort; printf "<%s>" "$@"')
    data["words"], data["none"] = AWKWARD, []
    options: dict[str, Any] = {"env": {"PATH": f"{tmp_path}:/usr/bin:/bin"}, "cwd": tmp_path.resolve()}
    for text, is_direct in (("show  -x=$value ${value}b $none $words", True), ("show a$words", False)):
        parent, _, shown = said(run, text, **options).partition("\n")
        lines = said(run, f"{text}; :", **options).split("\n")[1:]
        assert shown.split("\n") == [each for each in lines if each in shown or not each.startswith(("_=", "SHLVL"))]
        assert parent == str(os.getpid()) or not is_direct


def test_a_simple_command_that_cannot_start_or_is_killed_ends_as_in_the_shell(run: Run, tmp_path: Path) -> None:
    (tmp_path / "plain").touch()
    program(tmp_path / "bare", "echo no first line >&2; exit 4")
    program(tmp_path / "dying", "#!/bin/sh\nkill -9 $$")
    for name, code, message in (
        ("absent", 127, "absent"),
        ("plain", 126, "Permission denied"),
        ("bare", 4, "no first line"),
        ("dying", 137, "Killed"),
    ):
        with pytest.raises(StepFailed, match=message) as failure:
            run(ShellTask("task", f"./{name} $value", cwd=tmp_path))
        assert failure.value.code == code


def test_an_unknown_command_and_a_signal_have_the_codes_of_the_shell(run: Run) -> None:
    for command, code in {"no-such-program": 127, "kill -9 $$$$": -9}.items():
        with pytest.raises(StepFailed) as failure:
            run(ShellTask("task", command))
        assert failure.value.code == code
    assert str(failure.value) == "task 'task' ended with code -9 (Killed)\n(command: kill -9 $$)"


@pytest.mark.slow
def test_list_value_may_exceed_single_argument_size_limit(run: Run, data: MultiTaskData) -> None:
    data["files"] = [f"/data/run/{number:060}.dat" for number in range(5000)]
    assert said(run, "ls $files 2>&1 | wc -l") == "5000"
    assert said(run, ["$python", "-c", "import sys; print(len(sys.argv))", "$files"]) == "5001"


def test_command_output_is_also_task_output(run: Run, capfd: pytest.CaptureFixture[str]) -> None:
    run(ShellTask("task", ["echo one", "echo two >&2"]))
    assert capfd.readouterr() == ("one\n", "two\n")


def test_passed_on_output_is_complete_and_failure_keeps_only_its_tail(run: Run) -> None:
    command = ["$python", "-c", f"print('x' * {3 * MAX_RECORDED_BYTES} + 'end'); exit($code)"]
    assert len(said(run, command, executor=Subprocess("lab", {"code": 0}))) == 3 * MAX_RECORDED_BYTES + len("end")
    with pytest.raises(StepFailed) as failure:
        run(ShellTask("task", [command], executor=Subprocess("lab", {"code": 1})))
    [text] = failure.value.result.stdout
    assert (len(text), text[-5:]) == (MAX_RECORDED_BYTES, "xend\n")


def test_stdout_of_all_commands_is_concatenated(run: Run, data: MultiTaskData) -> None:
    run(ShellTask("task", ["echo one", "echo two >&2", "echo three; echo"], arg="said"))
    assert data["said"] == "one\nthree"


def test_a_stop_of_the_run_lets_the_commands_finish(run: Run, owner: FakeRun, data: MultiTaskData) -> None:
    owner.stop()
    run(ShellTask("task", ["echo one", "echo two"], arg="said"))
    assert data["said"] == "one\ntwo"


def test_abort_kills_command_and_its_child_processes(
    run: Run, owner: FakeRun, watch: Callable[[int], Watched], tmp_path: Path
) -> None:
    told = tmp_path / "told"
    os.mkfifo(told)
    watched: list[Watched] = []

    def stop_when_started() -> None:
        watched.extend(watch(int(pid)) for pid in told.read_text().split())
        owner.abort()

    stopper = threading.Thread(target=stop_when_started)
    stopper.start()
    with pytest.raises(StopTask):
        run(ShellTask("task", [f"sleep 60 & echo $$$$ $$! > {told}; wait", f"touch {tmp_path}/never"]))
    stopper.join()
    assert [each.has_ended() for each in watched] == [True, True]
    assert not (tmp_path / "never").exists()


# --- values in commands ---


def test_22_executor_variables_override_run_values(run: Run, store: FakeDocument) -> None:
    store.set("value", "store")
    store.set("stored", "store")
    lab = Subprocess("lab", variables={"value": "executor"})
    assert said(run, "echo $value $stored", executor=lab) == "executor store"
    assert said(run, "echo $value $stored") == "5 store"


def test_22_unresolved_placeholder_raises_before_any_command_runs(run: Run, tmp_path: Path) -> None:
    task = ShellTask("task", [f"touch {tmp_path}/never", "fit ${sample}"])
    checks: list[Callable[[], object]] = [lambda: task.check(["other"]), lambda: run(task)]
    for check in checks:
        with pytest.raises(UnresolvedName, match=r"command 'fit \$\{sample\}' .* placeholder 'sample'"):
            check()
    assert list(tmp_path.iterdir()) == []
    task.check(["sample"])


def test_22_double_dollar_escapes_shell_dollar(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    assert said(run, "echo $$HOME \"$$HOME\" '$$HOME' \\$$HOME $$(echo a)") == "/home/me /home/me $HOME $HOME a"
    assert said(run, ["echo", "$$HOME"]) == "$HOME"


@pytest.mark.slow
@pytest.mark.parametrize("value", AWKWARD)
def test_22_a_value_is_one_argument_whatever_it_contains(run: Run, data: MultiTaskData, value: str) -> None:
    data["x"] = value
    whole, within = f"{[value]}", f"{[f'a {value} b']}"
    program = f"$python -c '{ARGUMENTS}'"
    assert said(run, f"{program} $x") == whole
    assert said(run, f'{program} "$x"') == whole
    assert said(run, f"{program} '$x'") == whole
    assert said(run, f'{program} "a ${{x}} b" # isn\'t this fine?') == within
    assert said(run, f"{program} 'a ${{x}} b'") == within
    assert said(run, f'{program} "a $$(printf "%s." $x) b"') == f"{[f'a {value}. b']}"
    assert said(run, ["$python", "-c", ARGUMENTS, "$x"]) == whole
    assert said(run, ["$python", "-c", ARGUMENTS, "a $x b"]) == within


def test_a_list_is_several_arguments(run: Run, data: MultiTaskData) -> None:
    data["files"], data["none"] = ["a b", "c"], []
    assert said(run, f"$python -c '{ARGUMENTS}' $none $files \"$files\"") == "['a b', 'c', 'a b c']"
    assert said(run, ["$python", "-c", ARGUMENTS, "$none", "$files", "x$files"]) == "['a b', 'c', 'xa b c']"


def test_placeholder_works_in_shell_arithmetic(run: Run) -> None:
    assert said(run, "echo $$(( ($value + 1) * 2 )) $value") == "12 5"


@pytest.mark.parametrize("command", ["echo $(date)", "awk '{print $1}'", "echo $", r"echo \$value", ["echo", "$1"]])
def test_stray_dollar_is_rejected_with_escape_hint(command: Any) -> None:
    with pytest.raises(UsageError, match=r"write .*\$\$"):
        ShellTask("task", [command])


def test_a_placeholder_in_a_here_document_is_refused(run: Run) -> None:
    with pytest.raises(UsageError, match="here-document"):
        ShellTask("task", "cat <<END\n$value\nEND")
    assert said(run, "cat <<END\nplain $$((1 << 2))\nEND") == "plain 4"


@pytest.mark.parametrize("commands", [[], [[]], [["echo", 1]]])
def test_invalid_command_is_rejected(commands: Any) -> None:
    with pytest.raises(UsageError, match="command"):
        ShellTask("task", commands)


# --- surroundings ---


def test_23_environment_combines_task_executor_and_allowed_node_variables(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SECRET", "of the node")
    lab = Subprocess("lab", env={"THREADS": 2, "SITE": "lab"})
    task_env = {"SITE": "mine", "COUNT": 3}
    printed = said(run, ["env"], executor=lab, env=task_env).splitlines()
    assert {"THREADS=2", "SITE=mine", "COUNT=3", f"PATH={os.environ['PATH']}"} <= set(printed)
    assert not [line for line in printed if line.startswith("SECRET")]
    assert "SECRET=of the node" in said(run, ["env"], inherit=["PATH", "SECRET"]).splitlines()


def test_inherit_adds_to_the_default_variables(run, monkeypatch):
    monkeypatch.setenv("GAIN", "3")
    assert {"GAIN=3", f"PATH={os.environ['PATH']}"} <= set(said(run, ["env"], inherit=["GAIN"]).splitlines())


def test_command_inherits_node_thread_count_unless_overridden(run, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    assert "OMP_NUM_THREADS=3" in said(run, ["env"], inherit=["PATH"]).splitlines()
    assert "OMP_NUM_THREADS=8" in said(run, ["env"], env={"OMP_NUM_THREADS": 8}).splitlines()


def test_python_and_java_placeholders_default_to_node_and_executor_can_override(
    run: Run, data: MultiTaskData, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("JAVA_HOME", "/opt/java")
    data["python"] = "of the run"
    assert said(run, "echo $python $java") == f"{sys.executable} /opt/java/bin/java"
    assert said(run, "echo $python", executor=Subprocess("lab", {"python": "python9"})) == "python9"


@pytest.mark.parametrize("value", [7, "", "a b", "{0}{value}", "it's $HOME"])
@pytest.mark.parametrize(
    "text", ["cat -n$value ${value}x", "true", "awk '{print $$1, $value}' \"$value\" | { echo $${x:-$value}; }"]
)
def test_texts_and_numbers_give_the_same_command_as_other_values(text: str, value: object) -> None:
    plain, other = (ShellTemplate(text).render({"value": each}) for each in (value, UserString(value)))
    assert (plain, getattr(plain, "words", None)) == (other, getattr(other, "words", None))


def test_command_runs_in_given_cwd(run: Run, tmp_path: Path) -> None:
    assert said(run, "pwd", cwd=tmp_path) == f"{tmp_path}"
    with pytest.raises(WorkflowError, match=r"could not be started.*check cwd="):
        run(ShellTask("task", "pwd", cwd=tmp_path / "none"))


def test_an_executor_of_another_kind_is_refused() -> None:
    with pytest.raises(UsageError, match=r"'box', which is of the kind 'docker'; ShellTask needs .* 'subprocess'"):
        ShellTask("task", "true", executor=Docker("box"))


def test_a_placeholder_may_follow_a_here_document() -> None:
    command = ShellTemplate("cat <<END\na # $kept\nEND\necho $value").render({"value": "a  b"})
    assert subprocess.check_output(["sh", "-c", command], text=True) == "a # \na  b\n"


def test_parts_of_a_template_stay_as_stored_fingerprints_have_them() -> None:
    parts = ShellTemplate("a\\ $$(($n)) '\\$m' # $c")._parts
    assert parts == ("a", "\\ ", "$((", ("n", '"'), *")) '\\", ("m", "'"), *"' ", "# $c")
