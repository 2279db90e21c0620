"""Packages that the fork server imports for all task processes."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import meshflow
from meshflow.config.config import Config
from tests.processes.supervisor_bench import OTHER_RUN, RUN, SupervisorBench, data_of

MakeBench = Callable[..., SupervisorBench]


def found_in(bench: SupervisorBench, *names: str) -> list[str]:
    def probe(data, *_):
        data["found"] = [name for name in names if name in sys.modules]

    return data_of(bench.run(probe))["found"]


@pytest.mark.system
def test_preload_setting_reaches_task_processes() -> None:
    config = Config()
    config.load_from_dict({"node": {"preload": ["yaml", "xml.dom"]}})
    names = ("yaml", "xml.dom", "networkx")
    with meshflow.local(1, config=config) as client:
        assert client.submit(lambda: [name in sys.modules for name in names]).result() == [True, True, False]


def test_runs_share_no_random_state_or_changes_of_preloaded_modules(make_bench: MakeBench) -> None:
    pytest.importorskip("numpy")

    def draw(data, *_):
        numpy = sys.modules["numpy"]
        data["seen"] = numpy.random.random(), hasattr(numpy, "mark")
        numpy.mark = True

    bench = make_bench(preload=("numpy.random",))
    (first, _), (second, is_marked) = (data_of(bench.run(draw, run=run))["seen"] for run in (RUN, OTHER_RUN))
    assert first != second
    assert not is_marked


def test_missing_or_non_installed_preload_module_is_reported_and_skipped(
    make_bench: MakeBench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "beam.py").touch()
    (tmp_path / "optics").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    names = ("nmupy", "beam", "optics", "", "yaml")
    assert found_in(make_bench(preload=names), *names) == ["yaml"]
    reported = capfd.readouterr().err
    assert "'nmupy' is left out: No module named 'nmupy'" in reported
    assert "'beam' is left out: it is not an installed package" in reported
