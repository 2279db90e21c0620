"""Which options exclude a task from packs and from chains."""

import pytest

from meshflow.core.run.dagrun import DagRun
from meshflow.core.run.grouping import EXCLUDING_OPTIONS, HARMLESS_OPTIONS, may_chain, packs_of
from meshflow.protocol.graph import TaskSpec
from meshflow.protocol.structs import replace
from tests.core.builders import dag


def test_every_field_of_a_task_has_one_decision() -> None:
    excluding = [name for name, _, _ in EXCLUDING_OPTIONS]
    harmless = [name for names, _ in HARMLESS_OPTIONS for name in names]
    assert sorted(excluding + harmless) == sorted(TaskSpec._fields)


@pytest.mark.parametrize(
    ("option", "value", "is_packed", "is_chained"),
    [
        ("retries", 2, True, True),
        ("at_most_once", True, False, False),
        ("timeout_s", 0.0, False, False),
        ("resumes", 1, False, False),
        ("limit", "a 1", False, False),
        ("wait_name", "approval", False, False),
        ("has_files", True, False, False),
        ("splits", (), False, False),
        ("needs", "cpus=2", True, False),
        ("files", ("a.txt",), True, False),
        ("always", True, True, False),
        ("is_builtin", True, True, False),
    ],
)
def test_options_exclude_tasks(option: str, value: object, is_packed: bool, is_chained: bool) -> None:
    tasks = tuple(TaskSpec(name, "task", "code", **{option: value}) for name in "ab")
    run = DagRun(replace(dag("a b"), tasks=tasks))
    assert list(packs_of(run, [0, 1], 2)) == ([[0, 1]] if is_packed else [[0], [1]])
    assert may_chain(run, 0) == is_chained
