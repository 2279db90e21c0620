"""Results for spreadsheet programs."""

import math
from pathlib import Path

import openpyxl
import pytest
from openpyxl.utils.escape import unescape

from meshflow.cli.results import write_result
from meshflow.errors import UsageError
from meshflow.session.runs.exports import save
from meshflow.web.parts import parts_of


def saved(values: list[object], path: Path) -> list[tuple[object, str]]:
    save({"=name": values}, path / "a.xlsx")
    heading, *cells = openpyxl.load_workbook(path / "a.xlsx").active["A"]
    assert (heading.value, heading.data_type) == ("=name", "s")
    return [(cell.value, cell.data_type) for cell in cells]


def test_texts_stay_texts(tmp_path: Path) -> None:
    texts = ["007", "+dox", "=1+1", "1-2", "#N/A", " a\tb\n", "\x1b[0m\0\r\udc80"]
    assert [(unescape(value), kind) for value, kind in saved(texts, tmp_path)] == [(each, "s") for each in texts]


def test_numbers_are_exact_or_texts(tmp_path: Path) -> None:
    numbers = [0.1 + 0.2, -0.5, 1e-300, 2**53]
    assert saved(numbers, tmp_path) == [(each, "n") for each in numbers]
    assert saved([math.nan, -math.inf, 2**53 + 1, True], tmp_path) == [
        *((each, "s") for each in ("nan", "-inf", "9007199254740993")),
        (True, "b"),
    ]


@pytest.mark.parametrize("value", [["x" * 32_768], [0] * 1_048_577, [[0] * 16_385]], ids=["text", "rows", "columns"])
def test_what_a_worksheet_cannot_hold_is_refused(value: object, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"at most .* choose \.csv"):
        save(value, tmp_path / "a.xlsx")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("cell", "is_misread"),
    [
        *((each, True) for each in ("+dox", "-dox", "=1+1", "@SUM(A1)", "007", "1-2", "SEPT2", "2310009E13", 2**60)),
        *((each, False) for each in (-0.5, -math.inf, "-0.5", "-", "12", "S41", "2026-03-01", "a=b", None)),
    ],
)
def test_csv_has_a_warning_only_if_a_cell_would_be_misread(
    cell: object, is_misread: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = [{"sample": "a"}, {"sample": cell}]
    write_result(rows, tmp_path / "a.csv")
    warning = capsys.readouterr().err.partition("warning:")[2]
    assert (str(cell) in warning and "a.xlsx" in warning) if is_misread else not warning
    [part] = parts_of(rows, "", lambda value, name, at, formats: [{"format": each} for each in formats])
    links = {each["format"]: each for each in part["downloads"]}
    assert ("warning" in links["csv"], "xlsx" in links) == (is_misread, True)
