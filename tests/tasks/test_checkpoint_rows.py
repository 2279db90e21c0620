"""The rows that a search behind a map gives for instances with and without a result."""

from meshflow.models.task_data import MultiTaskData, TaskData
from meshflow.tasks.checkpoint import MapResults
from meshflow.tasks.foresight import FORESIGHT_KEY, INSTANCES_KEY, PLACEHOLDER, Foresight
from meshflow.volumes.output_files import OutputFiles
from meshflow.volumes.patterns import Pattern


def test_only_the_placeholder_row_of_an_instance_without_a_result_is_linked_to_it(monkeypatch):
    monkeypatch.setattr(OutputFiles, "matching", lambda *_: ["a/1", "a/2"])
    foresight = Foresight([{"sample": "a"}, {"sample": "b"}], True)
    made = TaskData({FORESIGHT_KEY: foresight, INSTANCES_KEY: {"bin[0]": MultiTaskData(dataset=TaskData())}})
    results = MapResults({"bin": made}, Pattern("$sample/$part"))
    found = results.found({("a", "1"): ["a/1"], ("a", "2"): ["a/2"]}, ["bin"], [])
    assert [(row["sample"], PLACEHOLDER in row) for row in found.rows] == [("a", False), ("a", False), ("b", True)]
    assert found.blockers == [[], [], [("bin", 1)]]
