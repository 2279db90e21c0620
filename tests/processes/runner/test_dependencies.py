"""The records of tasks in real task processes; `tests/system/test_any_edit.py` has their consequences."""

import multiprocessing
import os
import subprocess
import traceback
from pathlib import Path

import pytest

from meshflow.dependencies import recording
from meshflow.dependencies.check import RecordedResult, first_change, own_view
from meshflow.dependencies.paths import CodeVersion
from meshflow.protocol.dependencies import ABSENT, FILE, Dependency, Kind, Record, decode, encode
from tests.processes.supervisor_bench import SupervisorBench, data_of


def recorded(bench: SupervisorBench, work):
    end = bench.run(lambda *_: [work(), None][1])
    assert not end.reason
    return decode(end.dependencies).dependencies


def files(found, folder):
    return sorted((each.kind, Path(each.name).name) for each in found if each.name.startswith(f"{folder}/"))


def test_a_task_that_uses_nothing_has_no_record(single: SupervisorBench) -> None:
    assert single.run(lambda *_: None).dependencies == b""


def test_a_package_counts_for_each_task_that_imports_it_whoever_has_imported_it_before(single: SupervisorBench) -> None:
    def through_library():
        import networkx

        networkx.to_numpy_array(networkx.path_graph(2))  # Imports NumPy inside the function.

    def directly():
        for _ in range(2):
            import numpy  # noqa: F401

    pytest.importorskip("numpy")
    works = [through_library, directly, lambda: directly()]
    packages = [[each.name for each in recorded(single, work) if each.kind is Kind.PACKAGE] for work in works]
    assert packages == [["networkx"], ["numpy"], ["numpy"]]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("cat raw > out", [(Kind.READ, "raw"), (Kind.WROTE, "out")]),
        ("cp raw out", [(Kind.READ, "raw"), (Kind.WROTE, "out")]),
        ("sort raw -o out; date >> log", [(Kind.APPENDED, "log"), (Kind.READ, "raw"), (Kind.WROTE, "out")]),
        ("split -b 2 raw part_", [(Kind.READ, "raw"), (Kind.WROTE, "part_aa"), (Kind.WROTE, "part_ab")]),
        ("install -Dt new raw", [(Kind.READ, "raw"), (Kind.WROTE, "new"), (Kind.WROTE, "raw")]),
        ("cat raw | wc", [(Kind.READ, "raw")]),
        ("echo raw; mkdir -p out.d", []),
    ],
)
def test_command_depends_on_files_it_names(single: SupervisorBench, tmp_path: Path, command, expected) -> None:
    for name in ("raw", "out"):
        (tmp_path / name).write_text(name)
    found = recorded(single, lambda: subprocess.run(command, shell=True, cwd=tmp_path, check=True))
    assert files(found, tmp_path) == expected
    assert not first_change(found, own_view(CodeVersion()))


@pytest.mark.parametrize(("command", "written"), [("cat raw/1", "raw/1"), ("ls raw", "raw/2"), ("cat raw/*", "raw/2")])
def test_result_is_invalid_if_its_input_was_modified_during_task(
    single: SupervisorBench, tmp_path: Path, command, written
) -> None:
    (tmp_path / "raw").mkdir()
    (tmp_path / "raw" / "1").write_text("first")

    def work():
        subprocess.run(command, shell=True, cwd=tmp_path, check=True)
        subprocess.run("sh", input=f"echo second >> {tmp_path / written}", text=True, check=True)

    assert first_change(recorded(single, work), own_view(CodeVersion()))


def test_dependency_recording_leaves_errors_and_tracebacks_unchanged(single: SupervisorBench) -> None:
    def work(data, *_):
        data["depths"] = []
        for fail in (lambda: os.stat("/no such file"), lambda: __import__("no_such_module")):
            try:
                fail()
            except (OSError, ImportError) as problem:
                data["depths"].append(len(traceback.extract_tb(problem.__traceback__)))
        data["is_plain"] = (
            type("Holder", (), {"stat": os.stat})().stat("/") == os.stat("/") and os.stat in os.supports_fd
        )

    assert data_of(single.run(work)) == {"depths": [2, 2], "is_plain": True}


@pytest.mark.parametrize(
    "code",
    [
        "os.path.join('data', None)",
        "os.path.join(folder='data')",
        "os.path.abspath(None)",
        "os.environ['NO SUCH VARIABLE']",
        "import pathlib; pathlib.PurePath.__fspath__(pathlib.PurePath('a'), 1)",
        "import h5py, io; h5py.File(io.BytesIO(), 'w')['missing']",
    ],
)
def test_a_wrapped_function_fails_as_in_plain_python(single: SupervisorBench, code: str) -> None:
    if "h5py" in code:
        pytest.importorskip("h5py")

    def work(data, *_):
        try:
            exec(code, {"os": os})
        except (TypeError, KeyError) as problem:
            data["error"] = str(problem)
            data["frames"] = [frame.name for frame in traceback.extract_tb(problem.__traceback__)]

    plain = {}
    work(plain)
    assert plain["frames"]
    assert data_of(single.run(work)) == plain


def test_folder_over_file_limit_is_recorded_as_unknown_dependency(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(recording, "_MAX_DEPENDENCIES", 10)
    for number in range(300):
        (tmp_path / str(number)).touch()
    (attempt := recording.Recording()).watch_folder(str(tmp_path))
    (found,) = attempt.dependencies(attempt.events, CodeVersion(), bool)
    assert (found.kind, found.name) == (Kind.UNKNOWN, f"{tmp_path} has more than 10 files")


@pytest.mark.parametrize("link", ["symlink", "link"])
def test_the_target_of_a_link_in_a_working_folder_counts(single: SupervisorBench, tmp_path: Path, link: str) -> None:
    (folder := tmp_path / "meshflow-step-a").mkdir()
    (tmp_path / "reference").write_text("old")
    target, name = f"{tmp_path}/reference", f"{folder}/near"
    assert files(recorded(single, lambda: getattr(os, link)(target, name)), tmp_path) == [(Kind.READ, "reference")]


def test_a_question_for_access_counts(single: SupervisorBench, tmp_path: Path) -> None:
    path = f"{tmp_path}/mask"
    assert files(recorded(single, lambda: os.access(path, os.R_OK)), tmp_path) == [(Kind.EXISTS, "mask")]


def test_a_folder_that_a_task_enters_through_links_counts_by_them(single: SupervisorBench, tmp_path: Path) -> None:
    (tmp_path / "v1" / "cal").mkdir(parents=True)
    (tmp_path / "stable").symlink_to("v1")
    (tmp_path / "current").symlink_to("stable")
    folder = f"{tmp_path}/current/cal"
    found = recorded(single, lambda: os.chdir(folder))
    assert files(found, tmp_path) == [
        (Kind.LINK, "current"),
        (Kind.LINK, "stable"),
    ]


def test_a_call_of_another_host_is_not_judged_by_the_disk_of_this_one(tmp_path: Path) -> None:
    absent = (Dependency(Kind.EXISTS, f"{tmp_path}/scan.h5"),)
    here, there = (RecordedResult([], encode(Record(host, absent))) for host in (os.uname().nodename, "detector"))
    assert (here.is_valid(b"", ""), there.is_valid(b"", "")) == (True, False)


@pytest.mark.parametrize("name", ["pyproject.toml", ".git/HEAD", "²", "-1"])
def test_a_file_that_a_task_has_looked_for_above_its_snapshot_is_absent(tmp_path: Path, name: str) -> None:
    view = own_view(CodeVersion((str(tmp_path),)))
    assert not first_change([Dependency(Kind.EXISTS, name, ABSENT)], view)
    assert first_change([Dependency(Kind.EXISTS, name, FILE)], view)


def test_a_path_that_only_a_spawned_worker_reads_is_an_input(single: SupervisorBench, tmp_path: Path) -> None:
    (tmp_path / "gain").write_text("2")

    def work():
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            pool.apply(Path.read_text, (tmp_path / "gain",))

    assert files(recorded(single, work), tmp_path) == [(Kind.READ, "gain")]
