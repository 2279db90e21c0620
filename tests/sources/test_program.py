"""What functions of a running program import from, as it goes along with their calls."""

import copy
import importlib
import os
import sys
from pathlib import Path
from types import ModuleType

import pytest

from meshflow.interpreter import process_environment
from meshflow.pickling import pickler
from meshflow.sources import program
from meshflow.sources.program import ProgramCode, load_context
from meshflow.sources.snapshot import Snapshot, unpack_files

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("without_suite")]

NAME = "imported_a_moment_ago"


@pytest.mark.parametrize("file", [None, "<stdin>"])
def test_snapshot_includes_module_just_imported_interactively(
    file: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = ModuleType("__main__")
    if file is not None:
        main.__file__ = file
    exec("def call(): pass", vars(main))
    monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.setitem(sys.modules, NAME, main)  # So that it is forgotten after the test.
    del sys.modules[NAME]
    kept: list[Snapshot] = []
    code = ProgramCode(kept.append)
    code.trailer(main.call)

    (tmp_path / f"{NAME}.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module(NAME)
    code.trailer(main.call)

    assert any(path.endswith(f"/{NAME}.py") for path in kept[-1].digests)


def test_snapshot_includes_module_imported_inside_interactive_function(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    main = ModuleType("__main__")
    exec(f"def call():\n    import {NAME}", vars(main))
    monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("")
    (tmp_path / f"{NAME}.py").write_text("")
    kept: list[Snapshot] = []
    code = ProgramCode(kept.append)
    code.trailer(main.call)
    count = code.module_count()
    pickler.dumps(main.call)
    assert code.module_count() > count
    code.trailer(main.call)
    assert any(path.endswith(f"/{NAME}.py") for path in kept[-1].digests)


def test_snapshot_includes_modules_of_argument_classes_for_installed_function(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / f"{NAME}.py").write_text("class Frame: pass")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(pickler, "referenced_modules", set())
    monkeypatch.setattr(pickler, "referenced_names", set())
    kept: list[Snapshot] = []
    code = ProgramCode(kept.append)
    before = code.trailer(copy.copy)
    assert (code.module_count(), kept) == (0, [])
    try:
        pickler.dumps(importlib.import_module(NAME).Frame())
        assert code.module_count() == 1
        assert code.trailer(copy.copy) == code.cached_trailer(copy.copy) != before
    finally:
        del sys.modules[NAME]
    assert any(path.endswith(f"/{NAME}.py") for path in kept[0].digests)


def test_environment_changes_of_program_are_sent_with_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also with functions that are installed, whenever it was set."""
    monkeypatch.setattr(process_environment, "initial_environment", lambda: {b"PATH": b"/bin", b"GONE": b"1"})
    monkeypatch.setattr(os, "environ", os._Environ({b"PATH": b"/bin"}, *[lambda each: each] * 4))  # type: ignore[arg-type]
    monkeypatch.setattr(os, "environb", os.environ)
    code = ProgramCode(lambda _: None)
    told = [code.trailer(copy.copy)]
    for name in (b"DETECTOR", b"MESHFLOW_TASK_PROCESS"):
        os.environb[name] = b"7"
        told.append(code.trailer(copy.copy))
    assert told[1] == told[2] != told[0]

    os.environb.update({b"DETECTOR": b"8", b"GONE": b"2"})
    brought = load_context(pickler.dumps(copy.copy) + told[2])
    assert brought is not None
    assert brought.snapshot is None
    assert os.environb == {b"PATH": b"/bin", b"DETECTOR": b"7", b"MESHFLOW_TASK_PROCESS": b"7"}


def test_edited_module_is_sent_only_after_program_reloads_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    main = ModuleType("__main__")
    main.__file__ = str(tmp_path / "script.py")
    monkeypatch.setitem(sys.modules, "__main__", main)
    file = tmp_path / f"{NAME}.py"
    file.write_text("def call(): return 1")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    module = importlib.import_module(NAME)
    taken: list[Snapshot] = []

    def sent() -> str:
        """By another client, which has seen nothing before; and with a workflow."""
        of_workflow, _ = program.snapshot([module.call])
        ProgramCode(taken.append).trailer(module.call)
        assert of_workflow is not None
        files = [unpack_files(each.pack()[0]) for each in (taken[-1], of_workflow)]
        [one, other] = [data for found in files for path, (_, data) in found.items() if path.endswith(file.name)]
        assert one == other
        return one.decode()

    try:
        assert sent() == "def call(): return 1"
        file.write_text("def call(): return 20")
        assert sent() == "def call(): return 1"
        code = ProgramCode(taken.append)
        code.trailer(module.call)
        importlib.reload(module)
        assert code.cached_trailer(module.call) is None
        assert sent() == "def call(): return 20"
        assert code.cached_trailer(module.call) is None  # Though others have seen it first.
        file.unlink()
        assert sent() == "def call(): return 20"
    finally:
        del sys.modules[NAME]


def test_files_are_read_again_only_after_a_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    main = ModuleType("__main__")
    exec(f"def call():\n    import {NAME}", vars(main))
    monkeypatch.setitem(sys.modules, "__main__", main)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend("")
    monkeypatch.setattr(program, "_SETTLED_S", -1.0)
    monkeypatch.setattr("meshflow.system.file_times.COARSE_TICK_S", -1.0)
    (tmp_path / NAME).mkdir()
    (tmp_path / NAME / "__init__.py").write_text("")
    pickler.dumps(main.call)
    kept: list[Snapshot] = []
    code = ProgramCode(kept.append)
    for _ in range(2):  # The first look imports modules.
        code._until, code._stamp = 0.0, None
        before = code.trailer(main.call)
    with monkeypatch.context() as patched:
        patched.delattr("meshflow.sources.snapshot_builder.take_snapshot")
        code._until = 0.0
        assert code.trailer(main.call) == before
    (tmp_path / NAME / "new.py").write_text("")
    code._until = 0.0
    assert code.trailer(main.call) != before
    assert any(path.endswith("/new.py") for path in kept[-1].digests)
