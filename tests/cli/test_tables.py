"""Tables in pipes and in terminals, and JSON."""

import json
import subprocess
import sys
from datetime import UTC, datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from meshflow import strict_json
from meshflow.cli.output import cells, print_json, print_view, table
from meshflow.client.documents import instant, view_document
from meshflow.ids import RunId
from meshflow.views.run import DagView, RunView, TaskView

HEADERS = ["TASK", "STATE", "REASON"]
ROWS = [["测量", "failed", "[red]no :x:\x1b[2J\rmore\nlines"], ["a", "queued", ""]]


@pytest.mark.parametrize("width", [float("inf"), 80])
def test_table_has_one_line_per_row_aligns_wide_characters_and_ignores_markup(
    width: float, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshflow.cli.output.terminal_width", lambda: width)
    table(HEADERS, ROWS, has_notes=True)
    lines = [line.rstrip() for line in capsys.readouterr().out.splitlines()]
    assert lines == ["TASK  STATE   REASON", "测量  failed  [red]no :x:", "a     queued"]


def test_narrow_terminal_wraps_cells_without_truncating(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshflow.cli.output.terminal_width", lambda: 20)
    table(HEADERS, [["测" * 8, "failed", "the lamp is cold again"], ["a", "queued", ""]], has_notes=True)
    lines = [line.rstrip() for line in capsys.readouterr().out.splitlines()]
    assert lines == [
        "TASK          STATE",
        "测测测测测测  failed",
        "测测",
        "    the lamp is cold",
        "    again",
        "a             queued",
    ]
    assert max(map(cells, lines)) <= 20


def test_rich_is_not_imported_unless_something_is_drawn() -> None:
    script = (
        "import sys\nfrom meshflow.cli import follow, logs, output, receipt, run, status, submit\n"
        "output.table(['A'], [['b']])\nassert 'rich' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", script], check=True, capture_output=True)


@pytest.mark.parametrize("value", [[], {}, [1e-07, 10**30, {"é": None}]])
def test_json_indentation_matches_json_dumps(value: object, capsys: pytest.CaptureFixture[str]) -> None:
    print_json({"value": value})
    assert capsys.readouterr().out == json.dumps({"value": value}, indent=2, ensure_ascii=False) + "\n"


@pytest.mark.parametrize("argument", ["é", float("nan"), "\udcff"])
def test_json_of_large_run_equals_its_view_document(argument, monkeypatch) -> None:
    view = RunView(RunId("0" * 24))
    view.arguments = {"sample": argument}
    tasks = [TaskView(f"tâche_{number}", started_at=1.0005, ended_at=2.0 + number) for number in range(1000)]
    view.dags["d:1"] = DagView(RunId(f"{view.run}/d:1"), "d:1", "d", tasks=tasks)
    printed = []
    monkeypatch.setattr("click.echo", printed.append)
    print_view(view)
    assert json.dumps(strict_json.loads(printed[0])) == json.dumps(view_document(view))


@given(st.floats(-1e9, 1e10))
@example(1125899907.2649994)
def test_an_instant_is_the_same_from_seconds_and_from_a_datetime(at: float) -> None:
    assert instant(at) == instant(datetime.fromtimestamp(at, UTC))


@pytest.mark.parametrize("width", [24, 40, 80])
def test_no_number_is_broken_across_lines(width: int, capsys: pytest.CaptureFixture[str], monkeypatch) -> None:
    monkeypatch.setattr("meshflow.cli.output.terminal_width", lambda: width)
    numbers = [repr(-3.7037036730000004e-09 / 7**power) for power in range(9)]
    row = ["S41", *numbers[:5], f"[{','.join(numbers[5:])}]", "12.5 s"]
    table([f"C{place}" for place in range(len(row))], [row])
    shown = capsys.readouterr().out
    assert [number for number in [*numbers, "12.5 s"] if number not in shown] == []
    assert max(map(len, shown.splitlines())) <= width
