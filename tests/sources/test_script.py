"""Importing workflow scripts: from their file, with what lies beside them, and leaving no trace."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType
from zipfile import ZipFile

import pytest

from meshflow.errors import InvalidGraph, WorkflowImportError, WorkflowNotFound
from meshflow.pickling import pickler
from meshflow.sources import script as script_module
from meshflow.sources.script import Script, find_script, import_script, list_scripts
from tests.models.conftest import WriteScript

TASK = "from meshflow.models import BaseTask\n"


@pytest.fixture(autouse=True)
def _no_trace_is_left() -> object:
    """Every import of a script leaves `sys.path` and `sys.modules` as they were, but for what is installed."""
    path, modules = list(sys.path), dict(sys.modules)
    yield
    assert sys.path == path
    new = [name for name in sys.modules if name not in modules]
    assert not [name for name in new if "pytest-of" in str(getattr(sys.modules[name], "__file__", ""))]
    assert [name for name, module in modules.items() if sys.modules.get(name) is not module] == []


# --- finding ---


def test_the_first_folder_that_has_the_script_wins(write_script: WriteScript, tmp_path: Path) -> None:
    write_script("two/flow.py", "")
    assert find_script("flow", [tmp_path / "missing", tmp_path / "two"]) == tmp_path / "two" / "flow.py"
    one = write_script("one/flow.py", "")
    assert find_script("flow", [str(tmp_path / "one"), tmp_path / "two"]) == one


def test_without_folders_sys_path_is_searched(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_script("a_flow_on_sys_path.py", "")
    with pytest.raises(WorkflowNotFound):
        find_script("a_flow_on_sys_path", None)
    with monkeypatch.context() as patch:
        patch.syspath_prepend(str(tmp_path))
        assert find_script("a_flow_on_sys_path", None) == path
    monkeypatch.chdir(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "path", [""])
        assert find_script("a_flow_on_sys_path", None).resolve() == path


def test_explicit_path_is_used_without_search(write_script: WriteScript, tmp_path: Path) -> None:
    path = write_script("flow.py", "")
    assert find_script(str(path), []) == path
    with pytest.raises(WorkflowNotFound, match="there is no workflow file"):
        find_script(str(tmp_path / "other.py"), [tmp_path])
    with pytest.raises(WorkflowNotFound, match=r"there is no workflow file './flow'"):
        find_script("./flow", [tmp_path])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_script_with_windows_encoding_and_uppercase_extension_loads(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "SCAN.PY"
    mark = "# -*- coding: latin-1 -*-\r\n" if encoding == "latin-1" else ""
    path.write_bytes(f"{mark}size = 'Größe'\r\n".encode(encoding))
    assert find_script("SCAN", [tmp_path]) == find_script(str(path), []) == path
    assert list(list_scripts([tmp_path])) == [path]
    assert import_script(path).size == "Größe"


def test_unknown_name_error_suggests_similar_name_and_lists_searched_folders(
    write_script: WriteScript, tmp_path: Path
) -> None:
    write_script("simple.py", "")
    with pytest.raises(WorkflowNotFound) as raised:
        find_script("simpel", [tmp_path])
    assert str(raised.value) == f"there is no workflow 'simpel'; did you mean 'simple'?; looked in {tmp_path}"
    with pytest.raises(WorkflowNotFound, match=f"there is no workflow 'xyz'; looked in {tmp_path}$"):
        find_script("xyz", [tmp_path])
    with pytest.raises(WorkflowNotFound, match=r"looked in no folder$"):
        find_script("xyz", [])
    with pytest.raises(WorkflowNotFound, match=r"looked in .* and 3 more$"):
        find_script("xyz", [tmp_path / str(index) for index in range(8)])


def test_unknown_name_error_suggests_matching_yaml_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "nightly.YML").touch()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(WorkflowNotFound, match=r"did you mean 'nightly\.YML'"):
        find_script("nightly", [])


def test_scripts_are_listed_folder_by_folder_in_order_of_name(write_script: WriteScript, tmp_path: Path) -> None:
    for name in ("two/b.py", "two/a.py", "one/c.py", "two/sub/d.py", "two/e.txt"):
        write_script(name, "")
    folders = [tmp_path / "two", tmp_path / "missing", tmp_path / "one"]
    assert [path.name for path in list_scripts(folders)] == ["a.py", "b.py", "c.py"]


# --- importing ---


def test_script_sees_argv_of_plain_start(write_script: WriteScript) -> None:
    before = list(sys.argv)
    path = write_script("flow.py", "import sys\narguments = sys.argv\nsys.argv = None")
    assert import_script(path).arguments == [str(path)]
    assert sys.argv == before


def test_chdir_in_script_does_not_leak_to_importer(write_script: WriteScript, tmp_path: Path) -> None:
    before = os.getcwd()
    script = Script(write_script("flow.py", f"import os\nos.chdir({str(tmp_path)!r})"))
    assert (os.getcwd(), script.working_folder) == (before, str(tmp_path))
    with script.import_context():
        assert os.getcwd() == str(tmp_path)
    assert os.getcwd() == before


def test_a_script_may_import_from_a_package_of_its_own_name(write_script: WriteScript) -> None:
    write_script("flow/__init__.py", "")
    write_script("flow/core.py", "x = 1")
    assert import_script(write_script("flow.py", "from flow.core import x")).x == 1


def test_script_module_is_named_after_its_file(write_script: WriteScript) -> None:
    path = write_script(
        "a_flow.py",
        "import sys\nname, file = __name__, __file__\nis_known = vars(sys.modules[__name__]) is globals()\n",
    )
    module = import_script(path)
    assert (module.name, module.file, module.is_known) == ("a_flow", str(path), True)
    assert "a_flow" not in sys.modules


@pytest.mark.parametrize("name", ["queue", "json", "pytest", "bisect"])
def test_script_named_like_installed_module_does_not_shadow_it(name: str, write_script: WriteScript) -> None:
    path = write_script(f"{name}.py", f"own = 1\nimport {name}\nother = {name}\nimport asyncio\nname = __name__\n")
    installed = __import__(name)
    module = import_script(path)
    assert module.own == 1
    assert module.other is installed
    assert module.name == f"{name}_workflow"


def test_dataclasses_with_postponed_annotations_work_in_a_script(write_script: WriteScript) -> None:
    text = "from __future__ import annotations\nfrom dataclasses import KW_ONLY, dataclass\n"
    text += "@dataclass\nclass Point:\n    x: int\n    _: KW_ONLY\n    y: int = 0\n"
    assert import_script(write_script("flow.py", text)).Point(1, y=2).y == 2


def test_reimport_sees_edit_with_same_size_within_one_second(
    write_script: WriteScript,
) -> None:
    path = write_script("flow.py", "x = 1")
    assert import_script(path).x == 1
    write_script("flow.py", "x = 2")
    assert import_script(path).x == 2
    assert not (path.parent / "__pycache__").exists()


def test_sibling_modules_and_packages_are_importable(write_script: WriteScript) -> None:
    write_script("beside.py", "value = 1")
    write_script("package/__init__.py", "from package.inner import value")
    write_script("package/inner.py", "value = 2")
    path = write_script(
        "flow.py", "import beside\nfrom package import value\nimport package.inner\nfirst = beside.value"
    )
    module = import_script(path)
    assert (module.first, module.value) == (1, 2)
    assert not {"beside", "package", "package.inner", "flow"} & set(sys.modules)


def test_each_folder_has_its_own_modules(write_script: WriteScript) -> None:
    for folder in ("one", "two"):
        write_script(f"{folder}/beside.py", f"value = {folder!r}")
        write_script(f"{folder}/flow.py", "from beside import value")
    values = [
        import_script(write_script(f"{folder}/flow.py", "from beside import value")).value for folder in ("one", "two")
    ]
    assert values == ["one", "two"]


def test_folder_with_same_name_prefix_is_not_treated_as_script_folder(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_script("folder2/elsewhere.py", "value = 1")
    path = write_script("folder/flow.py", "import elsewhere")
    monkeypatch.syspath_prepend(tmp_path / "folder2")
    try:
        import_script(path)
        assert "elsewhere" in sys.modules
    finally:
        sys.modules.pop("elsewhere", None)


def test_previously_imported_module_is_restored(write_script: WriteScript, monkeypatch: pytest.MonkeyPatch) -> None:
    beside = write_script("beside_before.py", "value = 1")
    before = ModuleType("beside_before")
    before.__file__ = str(beside)
    monkeypatch.setitem(sys.modules, "beside_before", before)
    module = import_script(write_script("flow.py", "import beside_before"))
    assert module.beside_before is not before
    assert module.beside_before.value == 1
    assert sys.modules["beside_before"] is before


def test_sibling_module_is_reloaded_after_replacing_foreign_module(
    write_script: WriteScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    beside = write_script("beside.py", "value = 1")
    path = write_script("flow.py", "import beside\nvalue = beside.value")
    foreign, old = ModuleType("beside"), ModuleType("beside")
    foreign.value, old.__file__ = 5, str(beside)
    monkeypatch.setitem(sys.modules, "beside", foreign)
    assert import_script(path).value == 5
    monkeypatch.setitem(sys.modules, "beside", old)
    assert import_script(path).value == 1
    assert sys.modules["beside"] is old


def test_meshflow_is_not_treated_as_sibling_module_in_its_checkout(write_script: WriteScript) -> None:
    import meshflow

    root = Path(meshflow.__file__).parent.parent
    path = root / "no_such_script.py"
    with pytest.raises(WorkflowImportError, match="FileNotFoundError"):
        import_script(path)
    assert sys.modules["meshflow"] is meshflow


def test_installed_modules_are_not_siblings_of_installed_script(write_script: WriteScript) -> None:
    write_script("site-packages/library.py", "value = 1")
    path = write_script("site-packages/flow.py", "import library\nvalue = library.value")
    try:
        assert import_script(path).value == 1
        assert "library" in sys.modules
    finally:
        sys.modules.pop("library", None)


def test_sys_path_changes_of_script_are_reverted(write_script: WriteScript, tmp_path: Path) -> None:
    before = list(sys.path)
    import_script(write_script("flow.py", f"import sys\nsys.path.remove({str(tmp_path)!r})"))
    assert sys.path == before


def test_folders_and_archives_added_to_sys_path_are_in_snapshot(write_script: WriteScript, tmp_path: Path) -> None:
    write_script("lib/shapes.py", "width = 1")
    write_script("lib/later.py", "")
    with ZipFile(tmp_path / "more.zip", "w") as archive:
        archive.writestr("packed.py", "height = 2")
    text = "import sys, os\nhere = os.path.dirname(__file__)\nsys.path.insert(0, here + '/../lib')\nimport shapes\n"
    path = write_script(
        "work/flow.py", f"{text}sys.path.append(here + '/../more.zip')\nsys.path.remove(here + '/../lib')"
    )
    script = Script(path)
    assert script.module.shapes.width == 1
    with script.import_context():
        snapshot, _ = script.snapshot()
        assert __import__("packed").height + __import__("later").__name__.count("later") == 3
    assert snapshot is not None
    assert sorted(snapshot.digests) == ["0/flow.py", "1/later.py", "1/shapes.py", "2/"]
    write_script("lib/shapes.py", "width = 5")
    assert import_script(path).shapes.width == 5


def test_script_folder_is_last_on_sys_path_without_site_packages(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "path", [entry for entry in sys.path if "-packages" not in entry])
        module = import_script(write_script("flow.py", "import sys\nlast = sys.path[-1]"))
    assert module.last == str(tmp_path)


# --- failing ---


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("x = 1\n\ndef f(:\n", "line 3: invalid syntax"),
        ("x = 1\nimport no_such_module_anywhere\n", "line 2: ModuleNotFoundError: No module named 'no_such_module_an"),
        ("def f():\n    return 1 / 0\n\nf()\n", "line 2: ZeroDivisionError: division by zero"),
        ("y\n", "line 1: NameError: name 'y' is not defined"),
        ("import sys\nsys.exit(3)\n", "line 2: SystemExit: 3"),
        ("x = '\0'\n", "source code string cannot contain null bytes"),
        (TASK + "BaseTask('t', retries=-1)\n", "line 2: UsageError: task 't': retries is -1"),
        ("import json\njson.loads('x')\n", "line 2: JSONDecodeError"),
    ],
)
def test_script_error_is_reported_with_file_line_and_reason(text: str, reason: str, write_script: WriteScript) -> None:
    path = write_script("flow.py", text)
    with pytest.raises(WorkflowImportError) as raised:
        import_script(path)
    message = str(raised.value)
    assert message.startswith(f"workflow 'flow' cannot be imported: {path}")
    assert reason in message
    assert "\n" not in message


def test_syntax_error_in_sibling_module_is_reported_with_its_location(write_script: WriteScript) -> None:
    beside = write_script("beside.py", "x = (")
    with pytest.raises(WorkflowImportError, match=f"cannot be imported: {beside}, line 1: '\\(' was never closed"):
        import_script(write_script("flow.py", "import beside"))


def test_missing_script_is_reported_without_line_number(tmp_path: Path) -> None:
    with pytest.raises(WorkflowImportError, match=f"cannot be imported: {tmp_path / 'flow.py'}: FileNotFoundError"):
        import_script(tmp_path / "flow.py")


def test_invalid_graph_error_propagates_unwrapped(write_script: WriteScript) -> None:
    text = "from meshflow.models import BaseTask, Dag\na = BaseTask('a')\nDag('d').define({a: a})"
    with pytest.raises(InvalidGraph, match="a -> a"):
        import_script(write_script("flow.py", text))


def test_keyboard_interrupt_propagates_unwrapped(write_script: WriteScript) -> None:
    with pytest.raises(KeyboardInterrupt):
        import_script(write_script("flow.py", "raise KeyboardInterrupt"))


# --- shipping ---

NEIGHBOURS = {
    "module": {"beside.py": "import math\nOFFSET = 10\ndef shift(x):\n    return math.floor(x) + OFFSET\n"},
    "package": {
        "beside/__init__.py": "from beside.inner import shift\n",
        "beside/inner.py": "def shift(x):\n    return int(x) + 10\n",
    },
    "package whose modules mention each other": {
        "beside/__init__.py": "from beside.inner import shift\n",
        "beside/inner.py": "import beside.other\ndef shift(x):\n    return beside.other.plus(int(x))\n",
        "beside/other.py": "import beside.inner\ndef plus(x):\n    return x + 10 if beside.inner.shift else 0\n",
    },
    "package without an __init__ file": {
        "beside/shift.py": "def shift(x):\n    return int(x) + 10\nshift.shift = shift\n"
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", NEIGHBOURS)
def test_functions_of_script_and_sibling_modules_are_pickled_by_value(kind: str, write_script: WriteScript) -> None:
    for name, text in NEIGHBOURS[kind].items():
        write_script(name, text)
    head = "import beside.shift\nbeside.shift = beside.shift.shift\n" if "without" in kind else "import beside\n"
    module = import_script(write_script("flow.py", head + "def f(x):\n    return beside.shift(x)\n"))
    code = "import sys; from meshflow.pickling.pickler import loads; print(loads(sys.stdin.buffer.read())(1.5))"
    done = subprocess.run([sys.executable, "-c", code], input=pickler.dumps(module.f), capture_output=True, check=True)
    assert done.stdout == b"11\n"


def test_namespace_package_partly_outside_script_folder_stays_imported(
    write_script: WriteScript, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_script("one/shared/a.py", "")
    write_script("two/shared/b.py", "")
    monkeypatch.syspath_prepend(tmp_path / "two")
    try:
        import_script(write_script("one/flow.py", "import shared.a, shared.b\n"))
        assert "shared" in sys.modules
    finally:
        for name in ("shared", "shared.a", "shared.b"):
            sys.modules.pop(name, None)


def test_environment_changes_of_script_do_not_leak_to_importer(
    write_script: WriteScript, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BEAM", "off")
    text = "import os\nos.environ.update(BEAM='on', MESHFLOW_CONNECT='x')\nimport beside\n"
    write_script("beside.py", "import os\nbeam = os.environ['BEAM']")
    script = Script(write_script("flow.py", text))
    assert (script.module.beside.beam, os.environ["BEAM"], "MESHFLOW_CONNECT" in os.environ) == ("on", "off", False)
    assert script.environment == {"BEAM": "on"}
    with script.import_context():
        assert os.environ["BEAM"] == "on"
    assert os.environ["BEAM"] == "off"


def test_import_caches_are_invalidated_by_one_thread_at_a_time(write_script: WriteScript, monkeypatch) -> None:
    """Two threads in `importlib.invalidate_caches` delete the same entry, and one gets a KeyError."""
    could_enter = []

    def invalidate():
        with ThreadPoolExecutor(1) as other:
            could_enter.append(other.submit(script_module._import_lock.acquire, False).result())
            if could_enter[-1]:
                other.submit(script_module._import_lock.release)

    monkeypatch.setattr("importlib.invalidate_caches", invalidate)
    import_script(write_script("empty.py", ""))
    assert could_enter == [False]
