"""What is taken along when a workflow is submitted, and what is not."""

import os
import sys
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

import pytest

from meshflow.interpreter.loaded_modules import is_installed
from meshflow.sources import snapshot_builder
from meshflow.sources.snapshot import Snapshot, SnapshotOutdated, unpack_digests, unpack_files
from meshflow.sources.snapshot_builder import take_snapshot


def write(folder: Path, *names: str, text: str = "") -> Path:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder / names[0]


def take(script: Path, *libraries: Path) -> Snapshot:
    return take_snapshot(script, [str(script.parent), *map(str, libraries)])


def inside(found: Snapshot) -> list[str]:
    return [path.partition("/")[2] for path in found.digests]


def test_snapshot_includes_modules_and_package_data_but_not_loose_files(tmp_path: Path) -> None:
    script = write(tmp_path, "flow.py", "peaks.py", "beam/__init__.py", "beam/table.csv", "beam/raw/mask.npy")
    write(tmp_path, "tools/plot.py", "tools/notes.txt", "frames.tif", "data/frame.tif", "beam/__pycache__/x.pyc")
    write(tmp_path, "env/pyvenv.cfg", "env/lib/x.py", ".git/hook.py", "lib/site-packages/numpy/__init__.py")
    found = take(script)
    packages = ["beam/__init__.py", "beam/raw/mask.npy", "beam/table.csv", "flow.py", "peaks.py", "tools/plot.py"]
    assert (inside(found), found.packages, found.left_out) == (packages, ("beam",), ())


def test_snapshot_name_depends_on_content_not_location(tmp_path: Path) -> None:
    names = [take(write(tmp_path / folder, "flow.py", text="x = 1")).name for folder in ("one", "two")]
    changed = take(write(tmp_path / "two", "flow.py", text="x = 2")).name
    assert names[0] == names[1] != changed


def test_library_folders_are_ordered_after_script_folder(tmp_path: Path) -> None:
    library = write(tmp_path / "lib", "calibration.py").parent
    assert list(take(write(tmp_path / "flows", "flow.py"), library).digests) == ["0/flow.py", "1/calibration.py"]


def test_snapshot_of_large_folder_includes_only_imported_modules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_builder, "_SMALL_FILES", 3)
    script = write(tmp_path, "flow.py", text="def f():\n    from peaks import find")
    write(tmp_path, "peaks.py", text="import os, widths as w")
    write(tmp_path, "widths.py", *(f"other_{number}.py" for number in range(4)))
    assert inside(take(script)) == ["flow.py", "peaks.py", "widths.py"]


def test_snapshot_of_large_folder_includes_module_named_in_string(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_builder, "_SMALL_FILES", 3)
    script = write(tmp_path, "flow.py", text="def f(kind):\n    return import_module(f'shapes.{kind}')")
    write(tmp_path, "shapes/gauss.py", *(f"other_{number}.py" for number in range(4)))
    found = take(script)
    assert (inside(found), found.left_out) == (["flow.py", "shapes/gauss.py"], (f"{tmp_path}/",))


def test_large_data_folders_are_skipped_without_hiding_modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_builder, "MAX_FILES", 5)
    monkeypatch.setattr(snapshot_builder, "_MAX_SCANNED", 8)
    frames = [f"{number}.tif" for number in range(10)]
    write(tmp_path, *(f"beam/a/{frame}" for frame in frames), "beam/__init__.py", "beam/core.py")
    write(tmp_path, *(f"scans/a/{frame}" for frame in frames), "scans/a/late.py", "scans/b/fit.py", "scans/tools.py")
    script = write(tmp_path, "flow.py", text="import beam.core\nfrom scans.b import fit")
    found = take(script)
    assert inside(found) == ["beam/__init__.py", "beam/core.py", "flow.py", "scans/b/fit.py"]
    assert f"{tmp_path}/beam/a" in found.left_out


def test_module_shadowed_by_stdlib_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    script = write(tmp_path, "flow.py", text="import statistics, queue, os")
    write(tmp_path, "statistics.py", "token.py", "os.py")
    write(tmp_path, "queue.py", text="from meshflow import workflow")
    for _ in range(2):
        take(script)
    told = f"{tmp_path}/statistics.py is not imported, because Python has another module 'statistics'; rename it"
    assert caplog.messages == [told]


def test_snapshot_without_script_includes_only_imported_modules_of_large_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_builder, "_FEW_FILES", 3)
    monkeypatch.syspath_prepend(tmp_path)
    write(tmp_path, "trials/__init__.py", "trials/deep/__init__.py", "trials/frame.tif", "trials/other.py")
    write(
        tmp_path,
        "trials/deep/trial.py",
        text="from . import (  # both\n  near,\n  gone)\nfrom ..tools.knife import cut",
    )
    write(tmp_path, "trials/deep/near.py", text="import small")
    write(tmp_path, "trials/tools/knife.py", "small/__init__.py", "small/table.csv")
    module = ModuleType("trials.deep.trial")
    found = inside(take_snapshot(None, [], [module], include_all=False, only_imported=True))
    assert found == [
        *("small/__init__.py", "small/table.csv", "trials/__init__.py", "trials/deep/__init__.py"),
        *("trials/deep/near.py", "trials/deep/trial.py", "trials/tools/knife.py"),
    ]


def test_oversized_files_are_omitted_and_listed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_builder, "MAX_BYTES", 1000)
    script = write(tmp_path, "flow.py", text="import beam, peaks")
    write(tmp_path, "beam/__init__.py", "beam/small.csv", "peaks.py")
    large = [write(tmp_path, name, text=1000 * "#") for name in ("beam/large.csv", "peaks.py")]
    found = take(script)
    assert (inside(found), found.packages) == (["beam/__init__.py", "beam/small.csv", "flow.py"], ())
    assert found.left_out == tuple(map(str, reversed(large)))


def test_symlink_loop_and_fifo_do_not_block_snapshot(tmp_path: Path) -> None:
    script = write(tmp_path, "flow.py", "beam/__init__.py")
    (tmp_path / "beam" / "again").symlink_to(tmp_path)
    os.mkfifo(tmp_path / "pipe.py")
    assert inside(take(script)) == ["beam/__init__.py", "flow.py"]


def test_files_round_trip_and_concurrent_change_raises(tmp_path: Path) -> None:
    script = write(tmp_path, "flow.py", text="x = 'µ'")
    write(tmp_path, "tools/__init__.py", "tools/run.sh").parent.joinpath("run.sh").chmod(0o755)
    found = take(script)
    files, told = found.pack()
    assert unpack_digests(told) == found.digests
    assert unpack_files(files) == {
        **{"0/flow.py": (False, "x = 'µ'".encode()), "0/tools/__init__.py": (False, b"")},
        "0/tools/run.sh": (True, b""),
    }
    (tmp_path / "tools" / "run.sh").unlink()
    assert unpack_files(found.pack()[0])["0/tools/run.sh"] == (False, b"")
    write(tmp_path, "flow.py", text="x = 'a'")
    with pytest.raises(SnapshotOutdated, match="changes while"):
        found.pack()


def test_snapshot_does_not_trigger_lazy_version_attribute(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as `click.__version__`, which warns."""

    def compute(name: str) -> object:
        assert name != "__version__"
        raise AttributeError(name)

    module = ModuleType("instrument")
    vars(module)["__getattr__"] = compute
    module.__spec__ = ModuleSpec("instrument", None)
    monkeypatch.setitem(sys.modules, "instrument", module)
    assert take(write(tmp_path, "scan.py", text="import instrument")).installed == ()


def test_modules_in_pip_target_folder_count_as_installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filled, own = write(tmp_path, "lib/x.py", "lib/x-1.dist-info/RECORD"), write(tmp_path, "own/y.py")
    monkeypatch.setenv("PYTHONPATH", f"{own.parent}:{filled.parent}:/nowhere")
    assert [is_installed(str(each)) for each in (filled, own)] == [True, False]


@pytest.mark.parametrize(
    "text",
    [
        b"import os; import calib",
        b"import os, \\\n    calib",
        b"# \xc5ngstr\xf6m\nimport calib",
        b"import os, sys\nrun(f'''\nimport calib\nprint({x})''')",
        b"from importlib import import_module as load\nload('calib.gain')",
        "import calib".encode("utf-16"),
    ],
)
def test_large_folder_gives_module_however_its_import_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: bytes
) -> None:
    monkeypatch.setattr(snapshot_builder, "_SMALL_FILES", 0)
    script = write(tmp_path, "flow.py", "calib.py", "other.py")
    script.write_bytes(text)
    assert inside(take(script)) == ["calib.py", "flow.py"]
