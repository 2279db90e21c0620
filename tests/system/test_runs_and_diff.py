"""`meshflow runs` and `meshflow diff` on real runs."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshflow.client.run_diff import diff_runs
from meshflow.client.run_search import FileUse, RunSearch
from meshflow.protocol.records import State
from meshflow.session.runs.results import available_results
from tests.system.real_mesh import RealMesh, finish, running

pytestmark = pytest.mark.system

SCRIPT = """
from pathlib import Path
from meshflow import task, workflow
import gains

@task
def frame(width):
    return bytes([int(width)]) * 100_000

@task
def fit(scan, width, folder):
    return {"centre": gains.GAIN * width + float(Path(folder, "dark.txt").read_text())}

@task
def merge(fits, frame, folder):
    Path(folder, "peaks.csv").write_text(str(fits))
    return len(fits)

@workflow
def peaks(sample: str, folder: str, width: float = 1.0, scans: int = 2, database: str = "", ids: list[int] = []):
    return merge(fit.map(list(range(3 - scans, 3)), width=width, folder=folder), frame(width), folder)
"""


@pytest.fixture(scope="module")
def calm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    """Not the shared mesh, because searches go through all runs of the store."""
    with running(tmp_path_factory.mktemp("mesh"), "a") as mesh:
        yield mesh


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("data")


@pytest.fixture(scope="module")
def runs(calm: RealMesh, folder: Path):
    """Two equal runs, and one that differs in everything."""

    def run(gain, dark, **arguments):
        calm.write("gains.py", f"GAIN = {gain}\nPASSWORD = (\n    'sesame{gain}'\n)\n")
        (folder / "dark.txt").write_text(dark)
        handle = calm.client().submit(calm.write("peaks.py", SCRIPT), {"folder": str(folder), **arguments})
        assert finish(handle) is State.COMPLETED, handle.reason
        return handle.record

    first = [run(2, "0", sample="S41", database="pg://ann:sesame1@db/x") for _ in range(2)]
    shutil.copy(folder / "peaks.csv", folder / "sent.csv")
    others = {"width": 2, "scans": 3, "database": "pg://ann:sesame2@db/x", "ids": list(range(5000))}
    return [*first, run(30, "0.5", sample="S42", **others)]


def test_runs_are_found_by_arguments(calm, runs):
    def found(**arguments):
        return [runs.index(each.record) for each in RunSearch(calm.client(), arguments).first(None)]

    assert (found(sample="S41"), found(sample="S4"), found(sample="S4*", width="2")) == ([1, 0], [], [2])
    search = RunSearch(calm.client(), {"ids": "4711"})
    assert (search.first(None), search.undecided) == ([], [runs[2].run])


def test_runs_are_found_by_the_name_or_the_content_of_a_file(calm, runs, folder):
    def found(file):
        return [(runs.index(each.record), *each.files) for each in RunSearch(calm.client(), file=file).first(None)]

    peaks = str(folder / "peaks.csv")
    assert found(peaks) == [(place, FileUse("made", peaks, place == 2)) for place in (2, 1, 0)]
    assert found(str(folder / "sent.csv")) == [(place, FileUse("made", peaks, True)) for place in (1, 0)]
    assert [use.action for _, use in found("dark.*")] == ["read"] * 3
    assert not found("ark.txt")


def test_equal_runs_differ_only_in_their_times(calm, runs):
    found = diff_runs(calm.client(), runs[0], runs[1])
    assert not any(found[:7])
    assert {each.task for each in found.times} == {"frame", "fit", "merge"}


def test_diff_names_each_kind_of_difference_and_hides_passwords(calm, runs, folder):
    text, printed = (calm.cli("diff", "peaks", *options).stdout for options in (["--all"], ["-o", "json"]))
    assert "sesame" not in text + printed
    assert {"  width: 1.0 -> 2.0", "    +GAIN = 30", "  merge: 2 -> 3"} <= set(text.splitlines())
    found = json.loads(printed)
    assert (found["a"]["id"], found["b"]["id"]) == (runs[1].run, runs[2].run)
    places = {name: {each["place"] for each in found[name]} for name in ("arguments", "inputs", "tasks", "outputs")}
    assert places == {
        "arguments": {"sample", "width", "scans", "database"},
        "inputs": {str(folder / "dark.txt")},
        "tasks": {"fit[scan=0]"},
        "outputs": {str(folder / "peaks.csv")},
    }
    results = {each["place"]: (each["a"], each["b"]) for each in found["results"]}
    assert results == {"merge": (2, 3), "fit[scan=1].centre": (2.0, 60.5), "fit[scan=2].centre": (2.0, 60.5)}
    assert [each.partition(":")[0] for each in found["not_compared"]] == ["argument ids", "result of frame"]


def test_diff_does_not_call_a_package_missing_that_a_run_has_not_used(calm):
    source = "from meshflow import task, workflow\n{}\n@workflow\ndef plain():\n    return task(abs)(-1)\n"
    handles = [calm.client().submit(calm.write("plain.py", source.format(line))) for line in ("", "import joblib")]
    assert [finish(each) for each in handles] == [State.COMPLETED] * 2
    found = diff_runs(calm.client(), *(each.record for each in handles))
    assert {each.place: each.first for each in found.packages}["joblib"] == "(not recorded)"


def test_runs_command_lists_matches_and_suggests_for_mistyped_argument(calm, runs):
    listed = json.loads(calm.cli("runs", "peaks", "sample=S41", "--since", "1d", "-l", "1", "-o", "json").stdout)
    assert ([item["id"] for item in listed["items"]], listed["has_more"]) == ([runs[1].run], True)
    assert "did you mean 'sample'" in calm.cli("runs", "smaple=S41").stderr


def test_missing_result_does_not_hide_other_results(calm, runs):
    view = calm.client().run(runs[0].run).view()
    assert list(available_results(calm.client().ask, view, "peaks:1", {"frame", "merge"})) == ["merge"]
