"""Tasks, steps, workflows and calls read their options from one table."""

import inspect
import re
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from meshflow import ContainerTask, ShellTask, task, workflow
from meshflow.errors import UsageError
from meshflow.models import BaseTask
from meshflow.models.option_table import OPTIONS, For, names_for
from meshflow.session.calls.calls import CallOptions, Options
from meshflow.tasks.calls_task import calls_dag
from meshflow.tasks.options import ChangedOptions, TaskOptions


def only_task(step: Callable[[], object], **defaults: Any) -> Any:
    return workflow(**defaults)(lambda: step())().tasks[0]


def nothing() -> None:
    """A function for tasks."""


PLACES: dict[str, Callable[..., Any]] = {
    "class": lambda **options: BaseTask("t", **options),
    "task": lambda **options: only_task(task(**options)(nothing)),
    "changed task": lambda **options: only_task(task(timeout_s=1)(nothing).options(**options)),  # type: ignore[call-overload]
    "step": lambda **options: ShellTask("t", "true", **options),
    "changed step": lambda **options: ShellTask("t", "true", timeout=1).options(**options),
    "workflow": lambda **options: only_task(task(nothing), **options),
    "call": lambda **options: CallOptions().changed(options),
    "durable": lambda **options: calls_dag(abs, [(1,)], **options).tasks[0],
}


@pytest.mark.parametrize("place", PLACES)
def test_durations_have_the_same_spellings_everywhere(place: str) -> None:
    made = PLACES[place](timeout="2h", retries=1, retry_delay=timedelta(seconds=30), duration="01:00:00")
    assert (made.timeout, made.retries, made.retry_delay) == (7200, 1, 30)
    with pytest.raises(UsageError, match="timeout is '8:00', but must be a duration such as"):
        PLACES[place](timeout="8:00")


@pytest.mark.parametrize("place", [*PLACES][:-1])
def test_a_former_name_works_but_not_beside_the_current_one(place: str) -> None:
    assert PLACES[place](timeout_s=5).timeout == 5
    with pytest.raises(UsageError, match="timeout_s is the former name of timeout"):
        PLACES[place](timeout_s=5, timeout=5)


@pytest.mark.parametrize(
    ("place", "option"),
    [("call", "persist"), ("call", "env"), ("task", "remake"), ("workflow", "log"), ("class", "env")],
)
def test_an_option_of_another_place_is_refused(place: str, option: str) -> None:
    with pytest.raises(TypeError, match=f"the option '{option}' does not apply to .*, only to "):
        PLACES[place](**{option: True})


def test_a_container_keeps_its_limit_for_each_command() -> None:
    step = ContainerTask("t", "image", "true", time_limit="1m", timeout="1h")
    assert (step._time_limit_s, step.timeout) == (60, 3600)


def test_env_counts_only_if_it_is_given_and_adds_to_that_of_the_workflow() -> None:
    plain, function = only_task(task(nothing)).fingerprint_parts(), task(env={"A": 1})(nothing)
    assert only_task(function.options(env=None)).fingerprint_parts() == plain
    parts = only_task(function, env={"A": 0, "B": 2}).fingerprint_parts()
    assert parts == {**plain, "_job_env": {"A": "1", "B": "2"}}
    step = ShellTask("t", "true", env={"C": 0}).options(env={"A": 1})
    assert only_task(step, env={"A": 0, "B": 2})._env == {"A": "1", "B": "2"}


def test_types_signatures_and_the_manual_agree_with_the_table() -> None:
    for typed, where in ((TaskOptions, For.TASKS), (ChangedOptions, For.STEPS), (Options, For.CALLS)):
        assert {*typed.__annotations__} == {*names_for(where)}
    for name, parameter in inspect.signature(BaseTask).parameters.items():
        assert parameter.kind is not parameter.KEYWORD_ONLY or parameter.default == OPTIONS[name].default
    page = (Path(__file__).parents[2] / "docs/options.md").read_text()
    assert {*re.findall(r"\w+", " ".join(re.findall(r"(?m)^\| (`.*?) \|", page)))} == {*OPTIONS}
