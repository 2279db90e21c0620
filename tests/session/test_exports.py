"""Results as files, and as text."""

import io
import math
import pickle
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshflow.errors import UsageError
from meshflow.jsonable import jsonable
from meshflow.session.runs.exports import save
from meshflow.views.result_text import as_text
from meshflow.views.rows import Row, flat
from meshflow.web.attachments import attachment

PNG = b"\x89PNG\r\n\x1a\n..."
FLOATS = [0.1 + 0.2, 3.7037036730000004e-09, math.inf, math.nan]


@dataclass
class Peak:
    scan: str
    centre: float


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ([{"a": 0.1 + 0.2}, {"b": 'x,"y"'}], 'a,b\n0.30000000000000004,\n,"x,""y"""\n'),
        ([Peak("S1", math.nan)], "scan,centre\nS1,nan\n"),
        ({"x": np.arange(2), "y": [1.5, math.inf]}, "x,y\n0,1.5\n1,inf\n"),
        ({"S1": {"n": 1}, "S2": {"n": [2, 3]}}, 'key,n\nS1,1\nS2,"[2, 3]"\n'),
        ({"centre": np.float64(2.5), "n": 2}, "centre,n\n2.5,2\n"),
        (np.eye(2, dtype=int), "1,0\n0,1\n"),
        (np.array([(b"S41", 2)], "S3,i4"), "f0,f1\nS41,2\n"),
        ("a,b\n1,2\n", "a,b\n1,2\n"),
    ],
    ids=lambda _: "",
)
def test_tabular_values_are_written_as_csv(value: object, text: str, tmp_path: Path) -> None:
    save(value, tmp_path / "a.CSV")
    assert (tmp_path / "a.CSV").read_text() == text


def test_arrays_and_pickles_round_trip_exactly(tmp_path: Path) -> None:
    cube = np.array(FLOATS * 2, "f4").reshape(2, 2, 2)
    for name, value in {"a.npy": cube, "b.npy": FLOATS, "c.npz": {"file": cube}, "d.pkl": Peak("S1", 1.5)}.items():
        save(value, tmp_path / name)
    np.testing.assert_array_equal(np.load(tmp_path / "a.npy"), cube, strict=True)
    np.testing.assert_array_equal(np.load(tmp_path / "b.npy"), FLOATS)
    with np.load(tmp_path / "c.npz") as arrays:
        np.testing.assert_array_equal(arrays["file"], cube, strict=True)
    assert pickle.loads((tmp_path / "d.pkl").read_bytes()) == Peak("S1", 1.5)


@pytest.mark.parametrize(
    ("value", "name", "why"),
    [
        (np.zeros((2, 2, 2)), "a.csv", "more than two dimensions"),
        ({"x": [1, 2], "y": [1]}, "a.csv", "columns of one length"),
        ([1, "a"], "a.npy", "values of one type"),
        ([2**63 + 1, 0.5], "a.npy", "values of one type"),
        (np.ma.array([1, 2], mask=[True, False]), "a.npy", "without gaps"),
        ({"plot": object()}, "a.json", ".pkl holds any value"),
        ([1], "a.png", "no picture"),
        (PNG, "a.svg", "picture for .png"),
        ([1], "a.doc", "must end with"),
        ([{"x": 1}], "a.parquet", "needs the package pyarrow"),
    ],
    ids=lambda _: "",
)
def test_value_unsuited_to_format_is_rejected_and_old_file_is_kept(
    value: object, name: str, why: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    (tmp_path / name).write_text("old")
    with pytest.raises(UsageError, match=why):
        save(value, tmp_path / name)
    assert [each.read_text() for each in tmp_path.iterdir()] == ["old"]


@pytest.mark.slow
def test_dataframe_keeps_index_in_each_format(tmp_path: Path) -> None:
    pd = pytest.importorskip("pandas")
    pytest.importorskip("pyarrow")
    frame = pd.DataFrame({"scan": list("abcd"), "n": range(4), "x": FLOATS}).set_index(["scan", "n"])
    for name in ("a.csv", "a.parquet", "a.npy"):
        save(frame, tmp_path / name)
    assert frame.equals(pd.read_csv(tmp_path / "a.csv", index_col=[0, 1], converters={"x": float}))
    assert frame.equals(pd.read_parquet(tmp_path / "a.parquet"))
    assert frame.equals(pd.DataFrame(np.load(tmp_path / "a.npy")).set_index(["scan", "n"]))


def test_piped_text_is_complete_and_terminal_text_is_marked_truncated() -> None:
    array = np.linspace(0, 1, 6000).reshape(3000, 2)
    np.testing.assert_array_equal(np.loadtxt(io.StringIO(as_text(array).text)), array)
    assert repr(array[1234, 1].item()) in as_text({"fit": [Peak("S1", array)]}).text
    assert (as_text(array).is_whole, as_text(array, 80).is_whole, as_text([object()]).is_whole) == (True, False, False)


@settings(derandomize=True, deadline=None, database=None, max_examples=40)
@given(st.lists(st.floats(allow_nan=False), min_size=1, max_size=12), st.integers(30, 100))
def test_terminal_text_fits_width_without_splitting_numbers(numbers: list[float], width: int) -> None:
    row = {f"c{place}": each for place, each in enumerate(numbers)}
    for value in ([row, row], {"fit": {"values": numbers}}, np.array([numbers])):
        text = as_text(value, width).text
        assert max(map(len, text.splitlines())) <= width
        words = {word.strip("[],") for word in text.split()}
        assert all(words & {repr(each), f"{each:.6g}"} for each in numbers)


def test_attachment_filename_is_sanitized() -> None:
    header = attachment('../a"b\r\nX: é\udcff' + "x" * 500 + ".csv")["Content-Disposition"]
    assert header.isascii()
    assert header.isprintable()
    assert (header.count('"'), header.count("/"), header[-4:], len(header) < 400) == (2, 0, ".csv", True)


def test_parquet_has_the_exact_value_of_each_cell(tmp_path: Path) -> None:
    pd, parquet = pytest.importorskip("pandas"), pytest.importorskip("pyarrow.parquet")
    typed = {
        "at": [pd.Timestamp(10**18 + 1), None],
        "zoned": [pd.Timestamp(7, tz="UTC"), pd.Timestamp(8, tz="UTC")],
        "took": [pd.Timedelta(1001), pd.Timedelta(2)],
        "day": [date(2026, 3, 1), None],
        "x": [1, 0.5],
        "fit": [{"a": 1, "b": None}, {"a": 2, "b": 2.5}],
    }
    mixed = {"when": [date(2026, 3, 1), datetime(2026, 3, 1, 4)], "clock": [time(1, tzinfo=UTC), time(2)]}
    columns = typed | mixed
    rows = [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]
    for value in (rows, columns, {name: np.array(each, object) for name, each in columns.items()}):
        save(value, tmp_path / "a.parquet")
        assert parquet.read_table(tmp_path / "a.parquet").to_pydict() == typed | jsonable(mixed)
    for frame in (pd.DataFrame(mixed), pd.DataFrame({"n": [1, 2]}, pd.Index(mixed["when"], object, name="when"))):
        with pytest.raises(UsageError, match="column 'when'"):
            save(frame, tmp_path / "a.parquet")
    save(pd.DataFrame({"day": [date(2026, 3, 1), math.nan], "v": [np.ones(2), None]}), tmp_path / "a.parquet")


def test_image_export_is_lossless_or_rejected(tmp_path: Path) -> None:
    image = pytest.importorskip("PIL.Image")
    counts = np.array([[0, 256], [40_000, 3]], "u2")
    colours = np.random.default_rng(1).integers(0, 256, (30, 30, 3), "u1")
    for value, name in [(counts, "a.png"), (counts.astype(">u2"), "a.tif"), (colours, "b.png"), (colours[0], "a.gif")]:
        save(value, tmp_path / name)
        with image.open(tmp_path / name) as read:
            np.testing.assert_array_equal(read.convert("L") if name == "a.gif" else read, value)
    save(colours, tmp_path / "a.jpg")
    wide = image.fromarray(counts.astype("i4") * 9)
    refused = [(counts, "gif"), (counts, "jpg"), (counts, "pdf"), (colours, "gif"), (wide, "png"), (wide, "gif")]
    for value, form in [*refused, (np.ma.masked_equal(counts, 3), "png")]:
        with pytest.raises(UsageError, match="cannot be written"):
            save(value, tmp_path / f"c.{form}")


class Line(NamedTuple):
    slope: float


class Regression(Line):
    """As the results of scipy, it has more fields than items."""

    def _asdict(self) -> dict[str, object]:
        return {"slope": self.slope, "error": 0.25, "_library": math}


def test_tuple_with_extra_fields_exports_all_fields(tmp_path: Path) -> None:
    assert jsonable([Line(2.0), Regression(2.0)]) == [[2.0], {"slope": 2.0, "error": 0.25}]
    save(Regression(2.0), tmp_path / "a.npz")
    with np.load(tmp_path / "a.npz") as arrays:
        assert dict(arrays) == {"slope": 2.0, "error": 0.25}
    with pytest.raises(UsageError, match="labels"):
        save(Regression(2.0), tmp_path / "a.npy")


def test_wide_table_notes_rounding_and_keeps_close_values_distinct() -> None:
    rows = [{"energy": 100 / 3 + n, "close": 5 + n * 1e-9} | {f"c{k}": n + k + 1 / 7 for k in range(5)} for n in (1, 2)]
    text = as_text(rows, 80).text
    assert {repr(100 / 3 + 1), "5.000000001", "5.000000002", "1.14286"} <= set(text.split())
    assert text.endswith("rounded to 6 digits: c0, c1, c2, c3, c4")
    assert "rounded" not in as_text(rows, 200).text


def test_each_block_of_a_wide_table_has_the_whole_index() -> None:
    pd = pytest.importorskip("pandas")
    index = pd.MultiIndex.from_tuples([("S1", 1 / 3), ("S1", 2 / 3)])
    blocks = as_text(pd.DataFrame(np.full((2, 20), 1.5), index), 60).text.split("\n\n")
    assert {tuple(block.splitlines()[2].split()[:2]) for block in blocks} == {("S1", repr(2 / 3))}


@pytest.mark.parametrize("name", ["rows.csv", "rows.parquet"])
def test_a_reduction_of_xarray_is_a_number_in_a_table(tmp_path: Path, name: str) -> None:
    pandas, xarray, _ = map(pytest.importorskip, ["pandas", "xarray", "pyarrow"])
    mean = xarray.DataArray([1.0, 2.0], name="t").mean()
    assert flat([Row("fit[0]", {}, "completed", {"mean": mean})]).columns[-2] == [1.5]
    save([{"year": 2001, "mean": mean}], tmp_path / name)
    read = pandas.read_csv if name.endswith("csv") else pandas.read_parquet
    assert read(tmp_path / name).to_dict("records") == [{"year": 2001, "mean": 1.5}]
