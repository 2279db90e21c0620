"""Workflow functions that call each other."""

from pathlib import Path
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.errors import UsageError
from meshflow.models import Dag, Workflow


@task
def scale(value: int, factor: int) -> int:
    return value * factor


@workflow
def scaled(value: Any, factor: int = 2) -> Any:
    return scale(value, factor)


@workflow
def twice(value: Any) -> Any:
    return scaled(scaled(value), factor=3)


def test_inner_workflows_become_part_of_the_dag_and_return_their_handles() -> None:
    @workflow
    def outer() -> Any:
        result = twice(1)
        scaled(result)
        return result

    spec = outer().spec()
    assert [each.name for each in spec.tasks] == ["scale", "scale_2", "scale_3"]
    assert [(edge.parent, edge.child) for edge in spec.edges] == [(0, 1), (1, 2)]
    assert outer().result_task == "scale_2"
    assert isinstance(scaled(1), Dag)


def test_wrong_arguments_of_an_inner_workflow_are_refused() -> None:
    with pytest.raises(UsageError, match="workflow 'scaled' cannot be called like this"):
        workflow(lambda: scaled(1, 2, 3))()  # type: ignore[call-arg]


def test_a_submission_within_a_workflow_function_has_its_own_dag() -> None:
    made = []
    assert workflow(lambda: made.append(scaled.make_dag({"value": 1})))().tasks == ()
    assert len(made[0].tasks) == 1


@pytest.mark.parametrize(
    ("body", "names"),
    [
        ("inner(1)", ["other", "outer"]),
        ("[inner(each) for each in (1, 2)]", ["other", "outer"]),
        ("helper()", ["other", "outer"]),
        ("CHOICES['a'](1)", ["other", "outer"]),
        ("show(inner.name)", ["inner", "other", "outer"]),
    ],
)
def test_nested_workflow_does_not_autostart(tmp_path: Path, body: str, names: list[str]) -> None:
    script = tmp_path / "nested.py"
    script.write_text(
        "from meshflow import task, workflow\n"
        "@task\ndef show(value): print(value)\n"
        "@workflow\ndef inner(value): show(value)\n"
        "def helper(): inner(1)\n"
        "CHOICES = {'a': inner}\n"
        "@workflow\ndef other(): show(0)\n"
        f"@workflow\ndef outer(): {body}\n"
    )
    loaded = Workflow()
    loaded.load(str(script), validate_arguments=False)
    assert list(loaded.definitions) == names
    assert [option.name for option in loaded.parameters] == (["value"] if "inner" in names else [])
    assert "inner" in loaded.dag_names, "a program may have submitted it alone, and a retry looks for it"
    loaded.narrow("inner")
    assert loaded.dag_names == ("inner",)
