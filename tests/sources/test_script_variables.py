"""Environment variables in task processes: those that a script has removed, read, or keeps in a file."""

import os
import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

from meshflow.interpreter import process_environment
from meshflow.models.workflow import Workflow
from meshflow.packing.bundles import load_task
from meshflow.packing.submission import pack
from meshflow.sources import importer
from meshflow.sources.state import settings
from tests.models.conftest import WriteScript

SCRIPT = """
from meshflow import task, workflow
@task
def look(): pass
@workflow
def main(): look()
"""

Submit = Callable[[str], Callable[[], object]]


@pytest.fixture
def submit(write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Submit]:
    """Packs a script with this top. Calling the result makes this process one of its task."""

    def submit(top: str) -> Callable[[], object]:
        packed = pack(Workflow.from_name(str(write_script("flows/flow.py", top + SCRIPT))))
        assert packed.snapshot is not None
        files, (dag,) = packed.snapshot.pack()[0], packed.dags.values()
        monkeypatch.setattr(importer, "provider", importer.SnapshotProvider(lambda _: files, lambda: tmp_path))
        monkeypatch.setattr(settings, "apply", lambda _: None)
        return lambda: load_task(*dag.payloads.values(), "look")

    monkeypatch.setenv("PYTHONPATH", os.environ.get("PYTHONPATH", ""))
    yield submit
    importer.activate(None)


def test_variable_removed_by_script_is_removed_in_task_process(submit: Submit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PROXY", "far")
    load = submit("import os\ndel os.environ['PROXY']")
    assert "PROXY" in os.environ
    load()
    assert not {"PROXY", process_environment.REMOVED} & {*os.environ}


def test_module_import_in_task_sees_variables_it_read_at_submission(
    submit: Submit, write_script: WriteScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = "types.SimpleNamespace(found=[*map(lambda name: os.getenv(name), ('GAIN', 'HOME', 'DARK'))])"
    write_script("flows/rig.py", f"import os, types\nconfig = {made}")
    monkeypatch.setenv("GAIN", "1")
    load = submit("import rig")
    for name in ("GAIN", "HOME", "DARK"):
        monkeypatch.setenv(name, "/node")
    load()
    assert (import_module("rig").config.found, os.environ["GAIN"]) == (["1", "/node", "/node"], "/node")


def test_pydantic_settings_use_environment_of_submission(
    submit: Submit, write_script: WriteScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("pydantic_settings")
    text = "import pydantic_settings\nclass Config(pydantic_settings.BaseSettings):\n  gain: int = 0\nconfig = Config()"
    write_script("flows/rig.py", text)
    monkeypatch.setenv("GAIN", "1")
    load = submit("import rig")
    monkeypatch.delenv("GAIN")
    load()
    assert import_module("rig").config.gain == 1


def test_dotenv_searches_next_to_calling_code(write_script: WriteScript, monkeypatch: pytest.MonkeyPatch) -> None:
    dotenv = pytest.importorskip("dotenv")
    monkeypatch.setitem(sys.modules, "__main__", ModuleType("__main__"))
    monkeypatch.setattr(sys, "gettrace", lambda: None)
    monkeypatch.setattr(dotenv.main, "__import__", __import__, raising=False)
    monkeypatch.chdir(write_script("here/.env", "").parent)
    beside, file = write_script("flows/.env", ""), write_script("flows/flow.py", "")
    process_environment.patch_dotenv_search(dotenv.main)
    found = [eval(compile("find()", name, "eval"), {"find": dotenv.find_dotenv}) for name in (file, "<cell>")]
    assert found == [str(beside), os.path.abspath(".env")]
