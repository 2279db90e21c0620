"""The table has a row for each cell, with what was found in its rounds; the exit code tells who has failed."""

import pytest

from meshflow.cli.commands.chaos import exit_code_of
from meshflow.client.exit_codes import ExitCode
from meshflow.testing.chaos.checker import Finding, Problem
from meshflow.testing.chaos.history import Accepted, BrokenOff, Event, Refused, Submitted
from meshflow.testing.chaos.report import HEADS, Row, cells_of, rows
from tests.chaos.test_checker import PLAN, RUN, good


def test_a_row_counts_what_happened_in_the_rounds_of_its_cell() -> None:
    history = [*good(), Submitted(0.2, 2, 1, "sums", PLAN), Refused(0.3, 2, "no mesh")]
    problems = [
        Problem(Finding.LOST, 1, RUN, ""),
        Problem(Finding.ORDER, 1, RUN, ""),
        Problem(Finding.UNPROVED, 1, "", ""),
    ]
    (row,) = rows(history, problems)
    assert row == Row("kill", "worker", 1, 1, 1, 1, 0, 2, 4.0)
    assert len(cells_of(row)) == len(HEADS)


def test_round_aborted_before_its_fault_gets_a_report_row() -> None:
    history: list[Event] = [Submitted(0.0, 1, 1, "once", PLAN), Accepted(0.1, 1, RUN), BrokenOff(1.0, 1, "no disk", ())]
    assert rows(history, []) == [Row("not applied", "-", 1, 1, 0, 0, 0, 0, 0.0)]


def test_empty_history_has_no_rows() -> None:
    assert rows([], []) == []


@pytest.mark.parametrize(
    ("findings", "is_broken_off", "code"),
    [
        ([], False, ExitCode.OK),
        ([], True, ExitCode.FAILURE),
        ([Finding.UNPROVED], False, ExitCode.FAILURE),
        ([Finding.LOST], False, ExitCode.RUN_FAILED),
        ([Finding.DOUBLED], True, ExitCode.RUN_FAILED),
        ([Finding.UNPROVED, Finding.ORDER], True, ExitCode.RUN_FAILED),
    ],
)
def test_violated_guarantee_and_aborted_test_have_different_exit_codes(
    findings: list[Finding], is_broken_off: bool, code: ExitCode
) -> None:
    problems = [Problem(finding, 1, RUN, "") for finding in findings]
    assert exit_code_of(problems, is_broken_off=is_broken_off) is code
