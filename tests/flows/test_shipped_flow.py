"""A flow that is packed where flows are put together, and gets its arguments later."""

import shutil
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from meshflow.config.config import Config
from meshflow.errors import WorkflowArgumentError
from meshflow.flows import Flow
from meshflow.flows.shipped_flow import ShippedFlow
from meshflow.models.workflow import Workflow
from meshflow.packing.submission import Submission, pack
from meshflow.pickling import pickler
from meshflow.protocol.profile import Profile, profile_of
from meshflow.sources.importer import changed_values_in


def shipped(config: Config, name: str, queue: str = "task") -> ShippedFlow:
    """As it arrives in a task."""
    flow = pickler.loads(pickler.dumps(replace(Flow(name).ship(config), queue=queue)))
    assert isinstance(flow, ShippedFlow)
    return flow


def test_given_arguments_are_converted_and_mapped_values_are_not(config: Config) -> None:
    packed = shipped(config, "reduce").pack({"scale": "4"}, {"image": [1, 2]})
    assert packed.arguments == {"scale": 4, "image": [1, 2], "note": "-"}
    assert shipped(config, "reduce").pack({}, {"image": 1, "scale": 2.5}).arguments["scale"] == 2.5


def test_the_dag_of_a_function_is_made_for_the_arguments(config: Config) -> None:
    packed = shipped(config, "acquire").pack({"count": "4"})
    assert [task.name for task in packed.dags["acquire"].spec.tasks] == ["frame", "nothing"]
    assert packed.spec.autostart == ("acquire",)


def test_a_label_is_the_queue_of_the_tasks(config: Config) -> None:
    [dag] = shipped(config, "reduce", "gpu").pack({"image": 1}).dags.values()
    assert {task.queue for task in dag.spec.tasks} == {"gpu"}


def test_missing_argument_error_names_argument(config: Config) -> None:
    with pytest.raises(WorkflowArgumentError, match="'image'"):
        shipped(config, "reduce").pack({})


DRAWING = """
import decimal, random
import numpy as np
from numpy.random import normal
from random import uniform
from meshflow import task, workflow
from drawing_kit import parts

{top}

@task(cache=True)
def use(value):
    return value, parts.gain

@workflow(warm=True)
def drawing(gain: int = 1):
    parts.gain = gain
    use({value})
"""


def write_drawing(folder: Path, top: str = "", value: str = "0") -> str:
    (folder / "drawing_kit").mkdir(exist_ok=True)
    for name, text in {"__init__.py": "", "parts.py": "gain = 1", "table.csv": "1"}.items():
        (folder / "drawing_kit" / name).write_text(text)
    (folder / "drawing.py").write_text(DRAWING.format(top=top, value=value))
    return str(folder / "drawing.py")


def fingerprints(packed: Submission) -> list[str]:
    return [task.fingerprint for task in packed.dags["drawing"].spec.tasks]


@pytest.mark.parametrize(
    ("top", "value", "is_repeatable"),
    [
        ("random.seed(1); np.random.seed(2)", "[uniform(0, 1), normal(), np.random.rand()]", True),
        ("a, b = np.random.default_rng(1), np.random.RandomState(2)", "[a.random(), b.rand()]", True),
        ("decimal.getcontext().prec = 5; parts.name = 'a'", "[decimal.Decimal(1) / 3, parts.name]", True),
        ("a = np.random.default_rng()", "a.random()", False),
        ("a = random.Random()", "a.random()", False),
        ("", "uniform(0, 1)", False),
    ],
)
def test_a_flow_makes_the_tasks_of_its_script(config, tmp_path, top, value, is_repeatable) -> None:
    path, search_path = write_drawing(tmp_path, top, value), [*sys.path]
    flow, of_script = shipped(config, "drawing"), pack(Workflow.from_name(path), {"gain": 3})
    shutil.rmtree(tmp_path / "drawing_kit")
    first, second = flow.pack({"gain": 3}), flow.pack({"gain": 3})
    assert (fingerprints(first) == fingerprints(second)) == is_repeatable
    assert (fingerprints(first) == fingerprints(of_script)) == is_repeatable
    assert changed_values_in(first.origin.changes, "drawing_kit.parts")["gain"] == 3
    assert profile_of(first.dags["drawing"].spec.profile).warm
    assert "drawing_kit" not in sys.modules
    assert sys.path == search_path


def test_a_flow_keeps_the_packages_of_its_author(config, tmp_path) -> None:
    write_drawing(tmp_path, value="np.pi")
    flow = shipped(config, "drawing")
    assert "numpy" in [each.name for each in flow.frozen.software.packages]
    other = replace(flow.frozen.software, python="/other/bin/python")
    flow = replace(flow, script=pickler.dumps(replace(flow.frozen, profile=Profile(software=other).encoded())))
    assert profile_of(flow.pack({}).dags["drawing"].spec.profile).software == other


def test_a_module_that_needs_the_folder_of_its_author_is_sent_by_value(config, tmp_path, monkeypatch, caplog) -> None:
    write_drawing(tmp_path)
    (tmp_path / "drawing_kit/parts.py").write_text("import os\ngain = os.path.getsize('drawing.py')")
    monkeypatch.chdir(tmp_path)
    assert shipped(config, "drawing").pack({}).snapshot is None
    assert "runs with copies" in caplog.text
