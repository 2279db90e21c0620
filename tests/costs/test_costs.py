"""MeshFlow's own work does not grow unnoticed. Counts show this exactly, where times would drown in noise."""

import shutil
import sys
from pathlib import Path

import pytest

from tests.costs import record
from tests.costs.counting import Counts
from tests.costs.measure import ROOT, measure

RECORDED = record.read()["counts"]


@pytest.fixture(scope="module")
def counts() -> dict[str, Counts]:
    if sys.version_info[:2] != record.PYTHON:
        pytest.skip("the counts are those of another version of Python")
    return measure()


@pytest.mark.slow
@pytest.mark.parametrize("case", RECORDED)
def test_count_has_not_risen(case: str, counts: dict[str, Counts]) -> None:
    if "pandas" in case and case not in counts:
        pytest.importorskip("pandas")
        pytest.skip("the count is that of another version of pandas; to record this one: python -m tests.costs")
    assert counts[case], "nothing was counted"
    record.check(case, RECORDED[case], counts[case])


@pytest.mark.slow
def test_every_case_is_recorded(counts: dict[str, Counts]) -> None:
    assert [case for case in counts if case not in RECORDED and "pandas" not in case] == []


WASTE = """
_plain_begin = NodeLink.begin
def _wasteful_begin(*arguments):
    for _ in range(9):
        (lambda: None)()
    _plain_begin(*arguments)
NodeLink.begin = _wasteful_begin
"""


@pytest.mark.slow
def test_ten_more_calls_for_each_task_fail_and_name_their_module(counts: dict[str, Counts], tmp_path: Path) -> None:
    shutil.copytree(ROOT / "meshflow", tmp_path / "meshflow")
    with (tmp_path / "meshflow/processes/runner/node_link.py").open("a") as file:
        file.write(WASTE)
    case, changed = "task process: 10 rows", measure(("tasks",), tmp_path)
    with pytest.raises(AssertionError, match=r"%\)\n +\+100 meshflow.processes.runner.node_link\n"):
        record.check(case, counts[case], changed[case])


def test_the_limit_is_two_percent_of_the_total() -> None:
    record.check("case", {"a": 100}, {"a": 50, "b": 52})
    with pytest.raises(AssertionError, match=r"case: 100 -> 103 \(\+3.0%\)\n +\+53 b\n +-50 a\n"):
        record.check("case", {"a": 100}, {"a": 50, "b": 53})


def test_any_rise_is_recorded_only_with_a_reason_which_stays() -> None:
    first = record.Record(rises=[], counts={"case": {"a": 100}})
    with pytest.raises(ValueError, match="--reason"):
        record.update(first, {"case": {"a": 101}}, " ")
    risen = record.update(first, {"case": {"a": 101}}, "a new check")
    assert record.update(risen, {"case": {"a": 90}}, "") == {
        "rises": [{"reason": "a new check", "cases": ["case: 100 -> 101 (+1.0%)"]}],
        "counts": {"case": {"a": 90}},
    }
