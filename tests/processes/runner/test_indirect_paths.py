"""A record holds until a file changes that the task has missed, or has reached through a link or a conversion."""

from pathlib import Path

import pytest

from meshflow.dependencies.check import first_change, own_view
from meshflow.dependencies.paths import CodeVersion
from meshflow.dependencies.strace_log import read_log, start_of
from tests.processes.runner.test_deferred_paths import record_of
from tests.processes.supervisor_bench import SupervisorBench


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for folder in ("a", "b"):
        (tmp_path / folder / "inner").mkdir(parents=True)
        (tmp_path / folder / "99.h5").write_text(folder)
    (tmp_path / "latest").symlink_to("a/inner")
    return tmp_path


def change_of(found) -> str:
    return first_change(found, own_view(CodeVersion())._replace(folder=lambda each: each.state))


def assert_depends(found, file: Path) -> None:
    assert not change_of(found)
    file.write_text("edited")
    assert file.name in change_of(found)


@pytest.mark.parametrize(
    ("module", "call"),
    [
        ("h5py", "File(pathlib.Path(path))"),
        ("h5py", "File(path, 'r+')"),
        ("pyarrow.parquet", "read_table(path)"),
        ("pyarrow.parquet", "ParquetFile(path)"),
    ],
)
def test_a_file_that_a_library_has_missed_counts(single: SupervisorBench, root: Path, module: str, call: str) -> None:
    pytest.importorskip(module)
    code = f"import {module}\nfor path in build('a', 20):\n try: {module}.{call}\n except FileNotFoundError: pass"
    assert_depends(record_of(single, root, code), root / "a/19.h5")


def test_a_task_may_write_the_file_that_it_has_missed(single: SupervisorBench, root: Path) -> None:
    pytest.importorskip("h5py")
    code = "import h5py\ntry: h5py.File('new.h5')\nexcept OSError: h5py.File('new.h5', 'w').close()"
    assert_depends(record_of(single, root, code), root / "new.h5")


def test_a_temporary_file_of_a_library_does_not_count(single: SupervisorBench, root: Path) -> None:
    pytest.importorskip("h5py")
    code = "import h5py, shutil; os.mkdir('t'); h5py.File('t/new.h5', 'w').close(); shutil.rmtree('t')"
    assert not [each for each in record_of(single, root, code) if each.name.endswith("new.h5")]


def test_a_path_that_was_only_built_may_get_a_file(single: SupervisorBench, root: Path) -> None:
    found = record_of(single, root, "[os.path.abspath(os.fsdecode(pathlib.Path(each))) for each in build('a')]")
    for name in ("0.h5", "50.h5"):
        (root / "a" / name).touch()
    assert not change_of(found)


@pytest.mark.parametrize(
    "code",
    [
        "open('latest/../99.h5').close()",
        "os.path.join('latest/./../inner/..', '99.h5')",
        "build('latest/..')",
        "build(f'{root}/latest/..')",
        "subprocess.run(['cat', 'latest/../99.h5'])",
        "subprocess.run('cat latest/../*.h5', shell=True)",
        "subprocess.run(['cat', '../99.h5'], cwd='latest')",
        "subprocess.run(['cat', '99.h5'], cwd='latest/..')",
    ],
)
def test_dots_after_a_link_start_from_its_target(single: SupervisorBench, root: Path, code: str) -> None:
    found = record_of(single, root, code)
    assert_depends(found, root / "a/99.h5")
    (root / "a/99.h5").write_text("a")
    assert not change_of(found)
    (root / "latest").unlink()
    (root / "latest").symlink_to("b/inner")
    assert change_of(found)


@pytest.mark.parametrize(
    "code", ["[*map(os.path.abspath, build('latest/../b'))]", "os.system('cd latest/../b; cat 99.h5')"]
)
def test_dots_after_a_link_may_also_be_removed_as_text(single: SupervisorBench, root: Path, code: str) -> None:
    assert_depends(record_of(single, root, code), root / "b/99.h5")


@pytest.mark.parametrize(
    "code",
    [
        "os.symlink('../a', 't/in'); subprocess.run(['cat', 't/in/99.h5'])",
        "os.symlink('../a', 't/in'); subprocess.run(['grep', '-R', 'x', 't'])",
        "os.symlink('../a', 't/in'); os.system('echo new > t/in/99.h5')",
        "os.symlink('../a', 't/in'); os.symlink('in/99.h5', 't/next'); subprocess.run(['cat', 't/next'])",
        "os.link('a/99.h5', 't/in'); subprocess.run(['cat', 't/in'])",
        "build('t/in'); os.symlink('../a', 't/in'); os.remove('t/in'); os.symlink('inner', 't/in')",
    ],
)
def test_a_file_behind_a_temporary_link_counts(single: SupervisorBench, root: Path, code: str) -> None:
    found = record_of(single, root, f"import shutil; os.mkdir('t'); {code}; shutil.rmtree('t')")
    assert_depends(found, root / "a/99.h5")


def test_a_trace_has_the_file_behind_a_temporary_link(root: Path) -> None:
    lines = [f"1 {start_of(str(root))}\n", f'1 open("gone/99.h5", O_RDONLY) = 3<{root}/a/99.h5>\n']
    assert f"{root}/a/99.h5" in read_log(lines).read


@pytest.mark.parametrize("convert", ["os.fsdecode", "os.path.normpath", "os.path.realpath", "pathlib.Path.as_posix"])
def test_a_path_that_python_turns_into_text_counts(single: SupervisorBench, root: Path, convert: str) -> None:
    found = record_of(single, root, f"build('a', make=lambda *parts: {convert}(pathlib.Path(*parts)))")
    assert_depends(found, root / "a/99.h5")


@pytest.mark.parametrize("swap", ["ln -sfn b current", "mv a old; mv b a"])
def test_no_record_holds_if_a_path_leads_to_another_file_at_the_end(
    single: SupervisorBench, root: Path, swap: str
) -> None:
    (root / "current").symlink_to("a")
    code = f"os.path.join('current', '99.h5'); subprocess.run('sh', input=b'{swap}')"
    assert "99.h5" in change_of(record_of(single, root, code))
