"""The names that `meshflow.tasks` exports."""

import subprocess
import sys

import pytest

import meshflow.tasks


@pytest.mark.parametrize("name", meshflow.tasks.__all__)
def test_each_exported_name_is_a_task(name: str) -> None:
    assert getattr(meshflow.tasks, name).__name__ == name


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="has no attribute 'TriggerTask'"):
        _ = meshflow.tasks.TriggerTask


def test_importing_python_task_does_not_load_bash_container_or_notebook_modules() -> None:
    script = """
import sys
from meshflow.tasks import PythonTask
assert not {"meshflow.tasks.bash_task", "meshflow.containers", "meshflow.notebooks"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", script], check=True)
