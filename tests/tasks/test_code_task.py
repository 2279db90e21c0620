"""FunctionTask: where its arguments come from, and how a function ends."""

import os
import sys
from collections.abc import Callable
from typing import Any

import pytest

from meshflow.errors import AbortWorkflow, StopTask, UsageError
from meshflow.executors import Executor, Subprocess
from meshflow.models.action import Action
from meshflow.models.task import BaseTask
from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.tasks import FunctionTask
from meshflow.tasks.step_result import StepFailed
from meshflow.tasks.variables import UnresolvedName
from tests.tasks.task_fakes import FakeDocument

Run = Callable[[BaseTask], Action | None]


def returned(run: Run, function: Callable[..., Any] | str, **options: Any) -> Any:
    """What the function returned."""
    action = run(FunctionTask("task", function, arg="result", **options))
    assert action is not None
    return action.data["result"]


# --- arguments ---


def test_20_arguments_are_found_by_name_renamed_or_left_to_their_defaults(
    run: Run, data: MultiTaskData, store: FakeDocument
) -> None:
    def fit(sample: int, /, order: int, value: int = 0, absent: str = "default", *, method: str) -> object:
        return sample, order, value, absent, method

    store.set("order", 3)
    store.set("value", "hidden by the data")
    data.add_dataset("second", TaskData({"method": "lsq"}))
    assert returned(run, fit, varnames={"sample": "value"}) == (5, 3, 5, "default", "lsq")
    assert data["result"] == (5, 3, 5, "default", "lsq")


def test_20_function_mutating_its_arguments_does_not_change_task_data(run: Run, data: MultiTaskData) -> None:
    data["names"] = names = ["a", "b"]
    assert returned(run, lambda names: names.pop()) == "b"
    assert data["names"] is names
    assert names == ["a", "b"]


def test_executor_variables_take_precedence(run: Run) -> None:
    executor = Executor("lab", "code", vars={"value": 7}, env={"LAB": 1})
    assert returned(run, lambda value: (value, os.environ["LAB"]), executor=executor) == (7, "1")
    assert "LAB" not in os.environ


def test_result_is_not_passed_on_without_arg_name(run: Run, data: MultiTaskData) -> None:
    run(FunctionTask("task", lambda value: value))
    assert data.default_dataset.data == {"value": 5}


def test_function_can_be_given_by_import_path(run: Run, data: MultiTaskData) -> None:
    data["path"] = "a/b"
    assert returned(run, "os.path.basename", varnames={"p": "path"}) == "b"
    for wrong in ("os.path.nothing", "no_such_module.function"):
        with pytest.raises(StepFailed, match=f"code 1.*\n'{wrong}' cannot be imported where the task runs: "):
            run(FunctionTask("task", wrong))
    with pytest.raises(UsageError, match=r"task 'task' cannot call 3\.14"):
        run(FunctionTask("task", "math.pi"))


def test_unresolved_parameter_raises_before_call(run: Run) -> None:
    task = FunctionTask("task", lambda missing, value: None, varnames={"missing": "sample"})
    checks: list[Callable[[], object]] = [lambda: task.check(["value"]), lambda: run(task)]
    for check in checks:
        with pytest.raises(UnresolvedName, match=r"parameter 'missing' of task 'task' .* named 'sample'"):
            check()
    task.check(["value", "sample"])


def nobody_iterates():
    """Calling it does nothing."""
    yield


def test_invalid_function_task_raises_at_definition() -> None:
    with pytest.raises(UsageError, match=r"varnames for 'x'; the parameters of .* are: 'value'"):
        FunctionTask("task", lambda value: None, varnames={"x": "value"})
    with pytest.raises(UsageError, match="does not tell its parameters"):
        FunctionTask("task", 5)  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="has `yield`"):
        FunctionTask("task", nobody_iterates)
    with pytest.raises(UsageError, match="kind 'subprocess'; FunctionTask needs one of the kind 'code'"):
        FunctionTask("task", lambda: None, executor=Subprocess("lab"))


# --- how a function ends ---


def test_20_an_exception_is_code_1_with_its_traceback(run: Run) -> None:
    def fail(value: int) -> None:
        raise ValueError(f"{value} is enough")

    with pytest.raises(StepFailed, match="ended with code 1") as failure:
        run(FunctionTask("task", fail))
    assert failure.value.code == 1
    first, *_, last = failure.value.result.stderr[0].splitlines()[1:]
    assert ("in fail" in first, last) == (True, "ValueError: 5 is enough")
    assert isinstance(failure.value.__cause__, ValueError)


def test_20_sys_exit_gives_its_code(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    for given, code in {3: 3, "no data": 1}.items():
        with pytest.raises(StepFailed) as failure:
            returned(run, lambda given=given: sys.exit(given))
        assert failure.value.code == code
    assert capsys.readouterr().err == "no data\n"
    assert returned(run, lambda: sys.exit()) is None
    assert returned(run, lambda: sys.exit(0)) is None


@pytest.mark.parametrize("error", [StopTask, AbortWorkflow])
def test_a_function_may_stop_its_task_and_its_workflow(run: Run, error: type[Exception]) -> None:
    def stop() -> None:
        raise error("enough")

    with pytest.raises(error, match="enough"):
        run(FunctionTask("task", stop))
