"""Tasks that differ in nothing but their names, which are pickled once; `test_payload.py` has the rest of bundles."""

import os
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from meshflow import task, workflow
from meshflow.models.action import Named
from meshflow.models.task import BaseTask
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import FOLDER, Bundle, pack_tasks
from meshflow.sources import importer
from meshflow.tasks import PythonTask

SCRIPT: dict[str, Any] = vars(ModuleType("a_script"))
exec("COUNT = 0\ndef count(*given):\n    global COUNT\n    COUNT += 1\n    return COUNT\n", SCRIPT)


class WithList(BaseTask):
    def __init__(self, name: str, items: list[int]) -> None:
        super().__init__(name)
        self.items = items


class Reduced(BaseTask):
    """Says itself what is pickled of it."""

    def __reduce__(self) -> tuple[object, ...]:
        return Reduced, (f"{self.name}!",)


def made(tasks: Sequence[Named]) -> list[Any]:
    """The tasks, as a task process makes them."""
    digests, bundles = pack_tasks(tasks)
    opened = {digest: Bundle(data) for digest, data in bundles.items()}
    return [opened[digest].task(task.name) for digest, task in zip(digests, tasks, strict=True)]


def test_tasks_differing_only_in_name_pack_compactly() -> None:
    _, bundles = pack_tasks([PythonTask(f"task_{number}", SCRIPT["count"]) for number in range(1000)])
    assert sum(map(len, bundles.values())) < 1000 * 24


def test_only_code_that_calls_something_may_draw_random_numbers() -> None:
    for callback, may_draw in ((SCRIPT["count"], False), (eval("lambda *given: given[0].sample()", SCRIPT), True)):
        (bundle,) = map(Bundle, pack_tasks([PythonTask("fit", callback)])[1].values())
        bundle.task("fit")
        assert bundle.may_draw is may_draw


def test_unpacked_tasks_keep_name_class_and_options() -> None:
    found = made([PythonTask(f"task_{number}", SCRIPT["count"], queue="gpu", retries=2) for number in range(3)])
    assert [each.name for each in found] == ["task_0", "task_1", "task_2"]
    assert [(type(each), each.queue, each.job_options.retries) for each in found] == [(PythonTask, "gpu", 2)] * 3


def test_unpacked_tasks_have_separate_function_globals() -> None:
    found = made([PythonTask(name, SCRIPT["count"]) for name in "abc"])
    assert [each.run(None, None, None, None) for each in found for _ in range(2)] == [1, 2, 1, 2, 1, 2]


def test_unpacked_tasks_do_not_share_mutable_attributes() -> None:
    items = [1]
    found = made([WithList(name, items) for name in "abc"])
    found[0].items.append(2)
    assert [each.items for each in found] == [[1, 2], [1], [1]]


def test_tasks_differing_in_other_attributes_stay_distinct() -> None:
    found = made([WithList("a", [1]), WithList("b", [2]), PythonTask("c", queue="x"), PythonTask("d", queue="y")])
    assert [vars(each).get("items", each.queue) for each in found] == [[1], [2], "x", "y"]


def test_custom_reduce_is_called_for_each_task() -> None:
    assert [each.name for each in made([Reduced("a"), Reduced("b")])] == ["a!", "b!"]


def test_similar_tasks_split_across_bundles_round_trip() -> None:
    tasks = [PythonTask(f"{number:01000}", SCRIPT["count"]) for number in range(200)]
    assert len(pack_tasks(tasks)[1]) > 1
    assert [each.name for each in made(tasks)] == [task.name for task in tasks]


def test_script_environment_is_applied_only_in_task_process(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("BEAM", "off")
    monkeypatch.chdir("/")
    environment = {"BEAM": "on", FOLDER: str(tmp_path)}
    (bundle,) = pack_tasks([PythonTask("a", SCRIPT["count"])], environment=environment)[1].values()
    Bundle(bundle).task("a")
    assert (os.environ["BEAM"], os.getcwd()) == ("off", "/")  # This is none.
    monkeypatch.setattr(importer, "provider", object())
    Bundle(bundle).task("a")
    assert (os.environ["BEAM"], os.getcwd()) == ("on", str(tmp_path))


def test_an_instance_does_not_unpickle_the_list_of_its_map() -> None:
    @task
    def scaled(number: int, factors: list[int]) -> int:
        return number * factors[0]

    @workflow
    def many() -> Any:
        return scaled.map(list(range(1000, 5000)), factors=[3])

    (dag,) = Workflow.from_function(many).make_dags({}).values()
    (packed,) = pack_tasks(dag.tasks)[1].values()
    whole, instance = (Bundle(packed).task("scaled", is_instance) for is_instance in (False, True))
    assert len(whole._lists[0]) == 4000
    assert (instance._lists, instance._arguments[1]) == (((),), [3])
    assert instance._function(2, [3]) == 6
