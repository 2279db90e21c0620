"""What the benchmarks rely on: an outdated table or a wrong percentile would be found late otherwise."""

import json
import re
import subprocess
import sys
import time
from pathlib import Path
from xml.etree import ElementTree

import pytest
from packaging.requirements import Requirement

from benchmarks import real_work
from benchmarks.measure import RESULTS, Figure, Report, percentile, save
from benchmarks.peer import calling
from benchmarks.plot import Bars, draw_bars
from benchmarks.real.usage import memory_bytes
from benchmarks.redis import ONE, REDIS, THREE, WORK, figures
from benchmarks.systems import NotAvailable, in_rounds, ourselves, run
from benchmarks.tables import CHART, DOCUMENTS, draw_calls, filled, selected, table


def test_a_percentile_is_one_of_the_values() -> None:
    values = [float(value) for value in range(1, 101)]
    assert [percentile(values, share) for share in (0.5, 0.99, 1.0)] == [50.0, 99.0, 100.0]
    assert percentile([3.0, 1.0, 2.0], 0.99) == 3.0


def test_a_chart_of_bars_is_logarithmic_and_names_every_bar(tmp_path: Path) -> None:
    path = tmp_path / "results" / "bars.svg"
    draw_bars(path, "Title", [Bars("calls/s", {"fast": 10_000.0, "slow & old": 10.0})], marked="fast")
    root = ElementTree.parse(path).getroot()
    space = "{http://www.w3.org/2000/svg}"
    long, short = [float(bar.attrib["width"]) for bar in root.findall(f".//{space}g/{space}rect")]
    assert long == pytest.approx(4 * short, abs=0.5)  # the scale begins at 1, a power of ten below the smallest
    assert {"fast", "slow & old", "10,000"} <= {text.text for text in root.iter(f"{space}text")}


@pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: path.parent.name + "/" + path.name)
def test_tables_in_docs_match_measured_results(path: Path) -> None:
    """If it fails: `python -m benchmarks.tables` writes them."""
    text = path.read_text(encoding="utf-8")
    assert filled(text) == text


def test_the_chart_is_that_of_the_table_of_calls(tmp_path: Path) -> None:
    """If it fails: `python -m benchmarks.tables` draws it."""
    draw_calls(tmp_path / "calls.svg")
    assert (tmp_path / "calls.svg").read_text(encoding="utf-8") == CHART.read_text(encoding="utf-8")


def test_each_table_stands_once_and_names_its_commit() -> None:
    text = "".join(path.read_text(encoding="utf-8") for path in DOCUMENTS)
    tables = re.findall(r"<!-- measured: (.*) -->", text)
    assert len(set(tables)) == len(tables)
    for content in re.findall(r"<!-- measured: .*?<!-- end -->", text, re.DOTALL):
        commits = re.findall(r"at commit (\S+)", content)
        assert commits
        assert all(re.fullmatch("[0-9a-f]{12}", commit) for commit in commits)


def test_every_saved_result_is_shown() -> None:
    text = "".join(path.read_text(encoding="utf-8") for path in DOCUMENTS)
    shown = {f"{name}.json" for name in re.findall(r"<!-- measured: (\w+)", text)} | {CHART.name}
    assert {path.name for path in RESULTS.iterdir()} - shown == set()


def test_each_document_has_tables() -> None:
    for path in DOCUMENTS:
        assert "<!-- measured: " in path.read_text(encoding="utf-8"), path


def test_table_has_row_per_system_and_notes_missing_measurements() -> None:
    result = {
        "figures": [
            {"name": "no-ops, each, MeshFlow", "unit": "calls/s", "values": [12_345.6]},
            {"name": "p50, MeshFlow", "unit": "ms", "values": [0.25, 4.0, 0.125]},
            {"name": "p50, Other", "unit": "ms", "values": [12.34]},
        ],
        "skipped": ["Third: there is\nno server", "no-ops, each, Other: too slow"],
        "measured_at": "2027-01-02T03:04:05Z",
        "machine": {"cores": 2, "processor": "CPU"},
        "commit": "abc",
        "versions": {"python": "3.11", "Other": "1"},
    }
    assert table(result) == (
        "| | no-ops, each (calls/s) | p50 (ms) |\n"
        "|---|---:|---:|\n"
        "| MeshFlow | 12,346 (n=1) | 0.250 (0.125 to 4.000, n=3) |\n"
        "| Other | - | 12.3 (n=1) |\n"
        "| Third | - | - |\n"
        "\n"
        "Not measured: Third: there is no server\n"
        "\n"
        "Not measured: no-ops, each, Other: too slow\n"
        "\n"
        "Each cell has the median of n samples and their range, or with n=1 a single value.\n"
        "Measured on 2027-01-02 at commit abc with 2 cores (CPU). Versions: python 3.11; Other 1.\n"
    )
    assert "predate" in table({**result, "measured_at": "2026-12-30T12:00:00Z"})


def test_updated_figures_name_their_own_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.measure.RESULTS", tmp_path)
    monkeypatch.setattr("benchmarks.measure._commit", iter(["old", "new"]).__next__)
    save(Report("?", (Figure("A, kept", "s", (10.0,)), Figure("A, again", "s", (20.0,)))), "question", ())
    path = save(Report("?", (Figure("A, again", "s", (30.0, 50.0)),)), "question", (), is_update=True)
    text = table(json.loads(path.read_text(encoding="utf-8")))
    assert "| kept | 10.0 (n=1) |\n| again | 40.0 (30.0 to 50.0, n=2)† |" in text
    assert re.findall(r"(† )?Measured on \S+ at commit (\w+)", text) == [("", "old"), ("† ", "new")]


def test_figure_name_splits_into_subject_and_series() -> None:
    figure = Figure(f"{calling.CHUNKS}, RQ + Redis", "calls/s", (1.0,))
    assert (figure.subject, figure.series) == (calling.CHUNKS, "RQ + Redis")


def test_a_keyspace_is_compared_with_redis_round_by_round() -> None:
    """Whose requests were never counted has no figure."""
    values: dict[tuple[str, str], list[float]] = {(system, work): [] for system in (ONE, THREE, REDIS) for work in WORK}
    values[ONE, "SET -c 50"] = [50.0, 90.0]
    values[REDIS, "SET -c 50"] = [100.0, 100.0]
    found = {(figure.series, figure.subject): figure.values for figure in figures(values)}
    assert found == {
        ("SET -c 50", ONE): (50.0, 90.0),
        ("SET -c 50", REDIS): (100.0, 100.0),
        ("SET -c 50", f"{ONE} beside {REDIS}"): (50.0, 90.0),
    }


def test_systems_alternate_and_unavailable_one_is_reported_and_skipped() -> None:
    prepared: list[str] = []
    tried: list[str] = []

    def prepare(name: str) -> None:
        prepared.append(name)
        assert not tried, "a system was measured before all were there"
        if name == "d":
            raise NotAvailable("no network")

    def measure(name: str) -> None:
        tried.append(name)
        if name == "b":
            raise NotAvailable("no server")

    assert in_rounds(["a", "b", "c", "d"], 2, prepare, measure) == ("d: no network", "b: no server")
    assert prepared == ["a", "b", "c", "d"]
    assert tried == ["a", "b", "c", "c", "a"]


def test_unsupported_measurement_is_reported_with_reason(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(value: object) -> object:
        raise ValueError("too large")

    monkeypatch.setattr("sys.argv", ["peer", "0.001"])
    calling.report(calling.System("1.2", call=calling.same, call_each=list, echo=refuse))
    found = json.loads(capsys.readouterr().out)
    assert found["counts"][calling.NO_OPS] >= 100
    assert calling.P99 in found["values"]
    assert found["problems"] == dict.fromkeys(
        (calling.BYTES, calling.ARRAY, calling.NEW_ARRAY), "ValueError: too large"
    )


@pytest.mark.slow
def test_system_returning_wrong_results_gets_no_figure(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["peer", "0.001"])
    calling.report(calling.System("1.2", call=calling.same, call_each=lambda values: [0] * len(values)))
    found = json.loads(capsys.readouterr().out)
    assert calling.NO_OPS not in found["values"]
    assert calling.NO_OPS in found["problems"]


def test_a_table_may_show_one_kind_of_figures() -> None:
    result = {"figures": [{"name": "time: Ray, real run"}, {"name": "memory: Ray, real run"}], "commit": "abc"}
    assert selected(result, "time") == {"figures": [{"name": "Ray, real run"}], "commit": "abc"}


SHARING = """
import mmap, os, sys
from meshflow.system.linux import memfd_create

print(flush=True), input()
for name in ("mapped", "not mapped"):
    os.write(file := memfd_create(name), bytes(40_000_000))
    if name == "mapped":
        pages = mmap.mmap(file, 0)
is_child = not os.fork()
pages[::4096]
os.write(1, b"\\n"), sys.stdin.read(), is_child or os.wait()
"""


def test_shared_memory_files_count_once_across_processes() -> None:
    with subprocess.Popen([sys.executable, "-c", SHARING], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        before = memory_bytes(process.pid)
        process.stdin.write(b"\n")
        process.stdin.flush()
        assert process.stdout.read(2) == b"\n\n"
        assert memory_bytes(process.pid) - before == pytest.approx(80e6, abs=10e6)


@pytest.mark.slow
def test_real_work_reports_only_installed_systems_with_correct_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "system.py"
    program.write_text(
        f"""
import contextlib, sys, types
sys.path.insert(0, {str(real_work.FOLDER)!r})
from harness import report
burst = lambda numbers: [number + int(sys.argv[2]) for number in numbers]
report(contextlib.nullcontext(types.SimpleNamespace(version="1", pair=int, burst=burst)))
"""
    )
    systems = (
        real_work.System("Right", str(program), arguments=("0",)),
        real_work.System("Wrong", str(program), arguments=("1",)),
        real_work.System("Missing", str(program), module="no_such_module"),
    )
    monkeypatch.setitem(real_work.SYSTEMS, "tried", systems)
    report = real_work.measure(["empty"], ["tried"], rounds=1)
    assert {figure.subject for figure in report.figures} == {"time: Right", "cpu: Right", "memory: Right"}
    assert report.skipped[0] == "Missing, all work: no_such_module is not installed"
    assert report.skipped[1].startswith("Wrong, empty: ")
    assert "wrong result: [1, 2, 3" in report.skipped[1]


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").split()[2] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def test_daemons_left_by_command_are_killed() -> None:
    leave_one = (
        "import subprocess; print(subprocess.Popen(['sleep', '60'], start_new_session=True, stdout=-3, stderr=-3).pid)"
    )
    pid = int(run([sys.executable, "-c", leave_one], timeout_s=30.0))
    assert not is_running(pid)


def test_failing_or_timed_out_command_raises_not_available() -> None:
    with pytest.raises(NotAvailable, match="failed with 3: no server"):
        run([sys.executable, "-c", "import sys; print('no server', file=sys.stderr); sys.exit(3)"], timeout_s=30.0)
    with pytest.raises(NotAvailable, match=r"did not end within 0\.1 s"):
        run(["sleep", "60"], timeout_s=0.1)
    with pytest.raises(NotAvailable, match="no-such-program"):
        run(["no-such-program"], timeout_s=1.0)


def test_terminated_measurement_kills_its_subprocesses(tmp_path: Path) -> None:
    pid_file = tmp_path / "pid"
    measure = (
        "import sys; from benchmarks.measure import answer; from benchmarks.systems import run\n"
        "answer('none', lambda: run(['sh', '-c', 'echo $$ > $0.new; mv $0.new $0; exec sleep 60', sys.argv[1]], 60.0))"
    )
    with subprocess.Popen([sys.executable, "-c", measure, str(pid_file)], stderr=subprocess.DEVNULL) as process:
        while not pid_file.exists():
            assert process.poll() is None, "it ended before it had started anything"
            time.sleep(0.01)
        process.terminate()
    assert not is_running(int(pid_file.read_text(encoding="utf-8")))


def test_meshflow_is_installed_with_whole_requirements():
    assert {"pyzmq", "py-spy"} <= {Requirement(each).name for each in ourselves().packages}
