"""What `meshflow.models` offers."""

import importlib

import pytest

import meshflow.models
from meshflow.errors import StopTask

LIGHTFLOW_NAMES = """
    Workflow Parameters Option Dag DagSignal BaseTask TaskStatus TaskParameters TaskSignal Action TaskData MultiTaskData
    DataStoreDocumentSection DataStoreDocument AbortWorkflow StopTask
"""


@pytest.mark.parametrize("name", LIGHTFLOW_NAMES.split())
def test_lightflow_names_are_exported(name: str) -> None:
    assert getattr(meshflow.models, name).__name__ == name
    assert name in meshflow.models.__all__
    assert name in dir(meshflow.models)


def test_names_are_identical_across_import_paths() -> None:
    assert meshflow.models.StopTask is StopTask
    for place, name in (
        ("task_signal", "TaskSignal"),
        ("dag_signal", "DagSignal"),
        ("datastore", "DataStore"),
    ):
        assert getattr(importlib.import_module(f"meshflow.models.{place}"), name) is getattr(meshflow.models, name)
    assert importlib.import_module("meshflow.models.utils").find_indices("abca", "a") == [0, 3]


@pytest.mark.parametrize("name", ["Server", "Client", "SignalConnection"])
def test_removed_name_raises_import_error_with_migration_hint(name: str) -> None:
    with pytest.raises(ImportError, match=f"no '{name}': signals no longer go through a server.*docs/migration.md"):
        exec(f"from meshflow.models import {name}")


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match=r"module 'meshflow.models' has no attribute 'Nonsense'"):
        _ = meshflow.models.Nonsense
