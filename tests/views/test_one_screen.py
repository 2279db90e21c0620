"""A terminal gets about one screen of any value."""

import numpy as np
import pytest

from meshflow.views.result_text import as_line, as_text
from meshflow.views.rows import Row, error_kinds

FRAME = np.full((512, 512), 17, "uint16")

LARGE = {
    "frame": FRAME,
    "cube": np.zeros((50, 60, 70)),
    "frames": {f"scan {number}": FRAME for number in range(30)},
    "list of frames": [FRAME] * 60,
    "rows": [{"n": number, "frame": FRAME} for number in range(10_000)],
    "wide": [{f"c{column}": column / 7 for column in range(300)}] * 30,
    "word": "x" * 100_000,
    "lines": "line\n" * 500,
    "nested": [[list(range(100))] * 100] * 100,
    "set": set(range(5000)),
}


@pytest.mark.parametrize("name", LARGE)
def test_a_large_value_fits_the_screen_and_is_not_called_whole(name: str) -> None:
    text = as_text(LARGE[name], 100, 40)
    assert 3 <= sum(len(line) // 101 + 1 for line in text.text.split("\n")) <= 40
    assert ("..." in text.text, text.is_whole) == (True, False)


def test_a_shortened_array_has_its_corners_and_its_shape() -> None:
    lines = as_text(np.arange(10_000).reshape(100, 100), 100, 40).text.split("\n")
    assert lines[0].split() == ["0", "1", "2", "3", "...", "96", "97", "98", "99"]
    assert (lines[-2].split()[-1], lines[-1]) == ("9999", "100 x 100 int64")
    assert as_line(np.arange(2000)).startswith("[0, 1, 2, 3, 4, 5, 6, 7, 8, 9, ..., 1990, ")


@pytest.mark.parametrize("width", [80, 100, 120, 180])
def test_a_shortened_array_of_long_numbers_is_not_continued_below(width: int) -> None:
    frame = -np.random.default_rng(0).random((512, 512)) * 1e-12
    assert "" not in as_text(frame, width, 40).text.split("\n")


@pytest.mark.parametrize("value", [list(range(300)), [{"n": n} for n in range(39)], np.eye(20, dtype=int), "a\n" * 30])
def test_what_fits_is_whole(value: object) -> None:
    text = as_text(value, 100, 40)
    assert ("..." in text.text, text.is_whole) == (False, True)


def test_a_dataframe_says_how_many_rows_it_has() -> None:
    frame = pytest.importorskip("pandas").DataFrame({"a": range(10_000), "b": 0.5})
    assert as_text(frame, 100, 40).text.split("\n")[-2:] == ["9999  0.5", "10,000 rows x 2 columns"]


def test_failed_rows_stay_on_the_screen_with_their_names() -> None:
    rows = [{"task": f"fit[{number}]", "state": "completed", "centre": 0.5, "error": ""} for number in range(60)]
    rows[17] |= {"state": "failed", "centre": "", "error": "ValueError: " + "no peak " * 12}
    lines = as_text(rows, 80, 30).text.splitlines()
    assert [line.split()[1] for line in lines if line.startswith("fit[17]")] == ["failed", "ValueError:"]
    assert sum(line.startswith("fit[0]") for line in lines) == 1


def test_failed_rows_are_counted_by_the_type_of_their_error() -> None:
    errors = ["KeyError: 'v'", "ValueError: no peak at 3", "ValueError: no peak at 4"]
    rows = [Row("fit", {}, "failed")._replace(error=each) for each in errors] + [Row("fit", {}, "completed")]
    assert error_kinds(rows) == ["2 ValueError", "1 KeyError"]
