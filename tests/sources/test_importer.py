"""Importing from a snapshot, as task processes do; `tests/system/test_code_of_runs.py` has real ones."""

import multiprocessing
import pickle
import queue
import shutil
import statistics
import sys
from collections.abc import Iterator
from importlib import resources
from pathlib import Path
from types import ModuleType

import click
import pytest

from meshflow.sources import importer, snapshot_builder
from meshflow.sources.importer import Origin, SnapshotProvider, activate, failure_hint
from meshflow.sources.script import Script
from meshflow.sources.snapshot_builder import take_snapshot
from tests.models.conftest import WriteScript


@pytest.fixture
def origin(write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Origin]:
    """Of a folder with a module, which has changed since."""
    script = write_script("flows/flow.py", "import beside_flow, numpy")
    write_script("flows/beside_flow.py", "value = 1\n")
    found = take_snapshot(script, [str(script.parent)])
    files, _ = found.pack()
    write_script("flows/beside_flow.py", "value = 2\n")
    (tmp_path / "code").mkdir()
    monkeypatch.setattr(importer, "provider", SnapshotProvider(lambda name: files, lambda: tmp_path / "code"))
    left_out = ("/x/large.py", "/x/beam/table.npy", "/home/me/")
    yield Origin(found.name, found.roots, found.packages, left_out=left_out, installed=(("numpy", "0.1"),))
    activate(None)


def test_modules_import_from_snapshot_until_it_is_left(origin: Origin) -> None:
    path = list(sys.path)
    assert activate(origin) is activate(origin)
    module = __import__("beside_flow")
    assert (module.value, module.__file__) == (1, f"{origin.roots[0]}/beside_flow.py")
    activate(None)
    assert (sys.path, "beside_flow" in sys.modules) == (path, False)


def test_a_full_disk_does_not_keep_a_task_from_its_code(
    origin: Origin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write(path: Path, data: bytes) -> int:
        return write_bytes(Path("/dev/full") if tmp_path / "code" in path.parents else path, data)

    write_bytes = Path.write_bytes
    monkeypatch.setattr(Path, "write_bytes", write)
    (spare := tmp_path / "spare").mkdir()
    monkeypatch.setattr(importer, "provider", importer.provider._replace(spare_folder=lambda: spare))
    activate(origin)
    assert __import__("beside_flow").value == 1
    assert not [*(tmp_path / "code").iterdir()]


def test_pickles_referring_to_main_resolve_to_script(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = write_script("flows/flow.py", "class Frame:\n    size = 7")
    found = take_snapshot(script, [str(script.parent)])
    files, _ = found.pack()
    (tmp_path / "code").mkdir()
    monkeypatch.setattr(importer, "provider", SnapshotProvider(lambda name: files, lambda: tmp_path / "code"))
    activate(Origin(found.name, found.roots, (), script="flow", file="0/flow.py"))
    pickled = b"c__main__\nFrame\n."
    assert pickle.loads(pickled).size == 7
    activate(None)
    with pytest.raises(AttributeError):
        pickle.loads(pickled)


def test_snapshot_finder_ignores_stdlib_modules(origin: Origin) -> None:
    """As `processes/runner/shared_memory.py` has on shared memory, which a call would delete for its program."""
    activate(origin)
    first = sys.meta_path[0]
    assert first.find_spec("beside_flow", None) is not None
    assert first.find_spec("multiprocessing.shared_memory", multiprocessing.__path__) is None


def test_module_next_to_script_shadows_already_loaded_module(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As `click` is by the command line."""
    write_script("flows/click.py", "value = 'own'")
    script = Script(write_script("flows/flow.py", "import click"))
    with script.import_context():
        found, origin = script.snapshot()
    assert found is not None
    assert script.module.click.value == "own"
    files, _ = found.pack()
    (tmp_path / "code").mkdir()
    monkeypatch.setattr(importer, "provider", SnapshotProvider(lambda name: files, lambda: tmp_path / "code"))
    activate(origin)
    assert __import__("click").value == "own"
    activate(None)
    assert __import__("click") is click


def test_program_module_shadows_stdlib_module_of_same_name(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As `python flow.py` begins in its folder."""
    script = write_script("flows/flow.py", "import statistics, queue")
    write_script("flows/queue.py", "from meshflow import workflow")
    own = ModuleType("statistics")
    own.__file__ = str(write_script("flows/statistics.py", "value = 'own'"))
    with monkeypatch.context() as here:
        here.setitem(sys.modules, "statistics", own)
        found = take_snapshot(script, [str(script.parent)])
    files, _ = found.pack()
    (tmp_path / "code").mkdir()
    monkeypatch.setattr(importer, "provider", SnapshotProvider(lambda name: files, lambda: tmp_path / "code"))
    activate(Origin(found.name, found.roots, found.packages, file="0/flow.py"))
    assert (__import__("statistics").value, __import__("queue")) == ("own", queue)
    activate(None)
    assert __import__("statistics") is statistics


def test_failure_note_explains_what_node_is_missing(origin: Origin) -> None:
    pytest.importorskip("numpy")
    assert failure_hint(ImportError("x")) == ""
    activate(origin)
    assert failure_hint(ValueError("x")) == ""
    assert failure_hint(ModuleNotFoundError(name="numpy")).startswith("install numpy 0.1 on this node")
    assert failure_hint(ModuleNotFoundError(name="large")).startswith("/x/large.py was too large")
    assert failure_hint(ModuleNotFoundError(name="other")).startswith("there is much in /home/me/")
    assert failure_hint(FileNotFoundError(2, "No file", "/code/0/beam/table.npy")).startswith(
        "/x/beam/table.npy was too large"
    )
    assert (
        failure_hint(FileNotFoundError(2, "No file", "/home/me/other.npy"))
        == failure_hint(FileNotFoundError(2, "No file", "other.npy"))
        == ""
    )
    assert "'flow.py' is in the project" in failure_hint(FileNotFoundError(2, "No file", "flow.py"))
    activate(Origin(origin.snapshot, ("/absent",), origin.packages, file=origin.file))
    assert failure_hint(FileNotFoundError(2, "No file", "/absent/dark.txt")).endswith("with --here")


def test_package_data_omitted_from_snapshot_is_read_from_original_path(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_builder, "MAX_BYTES", 1000)
    script = write_script("flows/flow.py", "import large_beam")
    write_script("flows/large_beam/__init__.py", "")
    write_script("flows/large_beam/large.txt", 1000 * "x")
    write_script("flows/large_beam/small.txt", "small")
    found = take_snapshot(script, [str(script.parent)])
    files, _ = found.pack()
    (tmp_path / "code").mkdir()
    monkeypatch.setattr(importer, "provider", SnapshotProvider(lambda name: files, lambda: tmp_path / "code"))
    activate(Origin(found.name, found.roots, found.packages, left_out=found.left_out))
    try:
        data = resources.files("large_beam")
        assert (len(data.joinpath("large.txt").read_text()), data.joinpath("small.txt").read_text()) == (1000, "small")
        shutil.rmtree(script.parent)  # As on another host.
        assert resources.files("large_beam").joinpath("small.txt").read_text() == "small"
    finally:
        activate(None)
