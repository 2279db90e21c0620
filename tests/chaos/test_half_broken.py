"""While one host half works, the others must not suffer; with real nodes: `tests/system/test_chaos.py`."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

from meshflow.cli.commands.chaos import chaos
from meshflow.testing.chaos.checker import Finding, check
from meshflow.testing.chaos.half_broken import complaints
from meshflow.testing.chaos.history import (
    Accepted,
    Applied,
    Ended,
    Event,
    LoggedEnd,
    Refused,
    Reported,
    Started,
    Submitted,
    from_line,
    to_line,
)
from meshflow.testing.chaos.pauses import pauses
from meshflow.testing.chaos.report import HALF_BROKEN_HEADS, half_broken_cells_of, rows
from tests.chaos.test_checker import FIRST, PLAN, RUN

FAULT = Applied(2.0, 1, "deaf", "member", ("broken",), is_partial=True)
ROUND: list[Event] = [Submitted(0.0, 1, 1, "once", PLAN), Accepted(1.0, 1, RUN), FAULT]


def count(finding: Finding, history: list[Event]) -> int:
    return sum(problem.finding is finding for problem in check(history))


def starts(*nodes: str) -> list[Event]:
    return [Started(3.0 + number, RUN, FIRST, str(number), node) for number, node in enumerate(nodes)]


def end(node: str, state: str) -> LoggedEnd:
    return LoggedEnd(f"{RUN}/main:1", 1, FIRST, 1, state, is_last=False, node=node)


@pytest.mark.parametrize(
    ("events", "restarted"),
    [
        (starts("broken", "broken", "healthy"), 0),
        (starts("healthy", "healthy"), 1),
        (starts("healthy", "broken"), 1),
        ([*starts("broken", "healthy", "other"), end("broken", "completed")], 0),
        ([*starts("broken", "healthy", "other"), end("other", "completed")], 1),
        ([*starts("broken", "healthy", "broken"), end("broken", "completed")], 1),
        ([*starts("healthy", "other"), end("healthy", "lost")], 1),
        ([*starts("healthy", "other"), end("healthy", "failed")], 0),
        ([*starts("healthy", "healthy", "other"), end("healthy", "failed"), end("broken", "failed")], 1),
    ],
)
def test_a_task_of_a_healthy_host_begins_again_only_after_it_has_failed(events: list[Event], restarted: int) -> None:
    assert count(Finding.RESTARTED, [*ROUND, *events]) == restarted
    assert count(Finding.RESTARTED, [*ROUND[:2], replace(FAULT, is_partial=False), *events]) == 0


@pytest.mark.parametrize(("waited_s", "stalled"), [(14.9, 0), (15.1, 1)])
def test_runs_and_submissions_may_stand_still_for_fifteen_seconds(waited_s: float, stalled: int) -> None:
    assert count(Finding.STALLED, [*ROUND, Ended(1.0 + waited_s, RUN)]) == stalled
    assert count(Finding.STALLED, [*ROUND, Submitted(0.5, 2, 1, "once", PLAN), Refused(1 + waited_s, 2, "")]) == stalled


@pytest.mark.parametrize(("node", "pause_s"), [("broken", 7.0), ("healthy", 29.0)])
def test_work_on_the_broken_host_counts_if_its_result_is_used(node: str, pause_s: float) -> None:
    work = Started(3.0, RUN, FIRST, "e", "broken", work_s=20.0)
    (pause,) = pauses([*ROUND, work, end(node, "completed"), Ended(30.0, RUN)])
    assert pause.duration_s == pause_s


def test_the_table_counts_restarts_and_the_rounds_in_which_the_host_was_named() -> None:
    history = [*ROUND, *starts("healthy", "other"), Reported(9.0, 1, is_named=True, text="node broken is dead")]
    assert [from_line(to_line(event)) for event in history] == history
    (row,) = rows(history, check(history))
    cells = dict(zip(HALF_BROKEN_HEADS, half_broken_cells_of(row), strict=True))
    assert (cells["RESTARTED"], cells["NAMED"]) == ("1", "1")


def test_only_what_status_says_is_wrong_now_names_a_host() -> None:
    rows = [("a", "dead", "id"), ("a", "alive", None), ("b", "suspect", None), ("d", "alive", "id")]
    nodes = [{"name": name, "state": state, "gateway": gateway} for name, state, gateway in rows]
    warnings = [{"code": "one_store_host", "text": "a keeps the store"}, {"code": "store_error", "text": "c cannot"}]
    found = [*complaints({"nodes": {"items": nodes}, "warnings": warnings})]
    assert found == ["c cannot", "node b is suspect", "node d has a gateway"]


def test_a_fault_of_a_half_broken_host_needs_namespaces() -> None:
    refused = CliRunner().invoke(chaos, ["--fault", "deaf", "--here"])
    assert (refused.exit_code, "--half-broken needs namespaces" in refused.output) == (2, True)
