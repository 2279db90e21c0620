"""The one encoder of JSON, and the forms of values in it."""

import json
import math
from collections import deque
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshflow.errors import UsageError
from meshflow.jsonable import jsonable
from meshflow.strict_json import dumps, dumps_large, loads
from meshflow.volumes.file_ref import FileRef
from meshflow.volumes.volume import Volume

TEXTS = st.text() | st.lists(st.sampled_from(["NaN", "Infinity", "-", '"', "\\", "\udcff", "\0", "\1", ","])).map(
    "".join
)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.sampled_from([math.nan, math.inf, -math.inf]) | TEXTS,
    lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner),
    max_leaves=12,
)


def strictly(text: str | bytes) -> Any:
    """The value, as a parser reads it that knows only the standard."""
    return json.loads(text.encode() if isinstance(text, str) else text, parse_constant=pytest.fail)


def through(value: object) -> Any:
    return strictly(dumps(jsonable(value)))


@settings(derandomize=True, deadline=None, database=None, max_examples=150)
@given(VALUES, st.booleans(), st.booleans())
def test_plain_values_round_trip_as_valid_json(value: object, indent: bool, ascii_only: bool) -> None:
    large = {"arguments": value, "tasks": [{"name": "a"}]}
    for sent, text in (
        (value, dumps(value, indent=indent, ascii_only=ascii_only)),
        (large, dumps_large(large, "tasks", indent=indent, ascii_only=ascii_only)),
    ):
        strictly(text)
        assert repr(loads(text)) == repr(sent)
        assert text.isascii() or not ascii_only


def test_nan_and_infinity_are_encoded_as_strings() -> None:
    assert through([math.nan, math.inf, -math.inf, "NaN", -1]) == ["NaN", "Infinity", "-Infinity", "NaN", -1]


@dataclass
class Fit:
    centre: float
    curve: object


class Broken:
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (np.arange(3000), list(range(3000))),
        (np.array([[1, np.inf]], "f2"), [[1, "Infinity"]]),
        ([np.bool_(True), np.uint64(2**64 - 1), np.float32("nan"), np.array(2)], [True, 2**64 - 1, "NaN", 2]),
        (np.array(["2026-03-01T00:00:00.000000001", "NaT"], "M8[ns]"), ["2026-03-01T00:00:00.000000001", None]),
        (np.array([5], "m8[ns]"), ["5 nanoseconds"]),
        (np.array([(1, [2.0, 3.0])], [("n", "i4"), ("xy", "f8", 2)]), [{"n": 1, "xy": [2, 3]}]),
        (np.ma.array([1, 2], mask=[False, True]), [1, None]),
        (np.array([1.5], np.longdouble), [1.5]),
        (np.array([1 + 2j]), ["(1+2j)"]),
        ([b"\xff\0", Decimal("0.10"), date(2026, 3, 1)], ["/wA=", "0.10", "2026-03-01"]),
        ({3, 1, 2}, [1, 2, 3]),
        (deque([range(2)]), [[0, 1]]),
        (
            {1: "a", "1": "b", (np.int64(1), "x"): "c", None: "d"},
            {"1": "a", "1 (2)": "b", "(1, 'x')": "c", "null": "d"},
        ),
        (Fit(math.nan, np.zeros(2000)), {"centre": "NaN", "curve": [0] * 2000}),
        ([2**200, 10**5000], [2**200, "1" + "0" * 5000]),
        (FileRef(Volume("v", "sftp://me@lab/x"), "a.csv", "text", 1, ""), "a.csv"),
        (Broken(), "<a Broken without a text: RuntimeError>"),
    ],
    ids=lambda _: "",
)
def test_values_are_encoded_without_loss(value: object, expected: object) -> None:
    assert through(value) == expected
    assert strictly(dumps({"value": value}, indent=True)) == {"value": expected}


def test_cycle_gets_placeholder_and_excessive_nesting_is_rejected() -> None:
    circle: list[object] = [1]
    circle.append(circle)
    assert strictly(dumps(circle)) == [1, "<the list that contains this>"]
    deep: list[object] = []
    for _ in range(5000):
        deep = [deep]
    with pytest.raises(UsageError, match="nested too deeply"):
        jsonable(deep)


@pytest.mark.slow
def test_tables_of_pandas_keep_their_index() -> None:
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"scan": ["a", "b"], "T": [1, 2], "x": [0.5, math.nan]})
    rows = [{"scan": "a", "T": 1, "x": 0.5}, {"scan": "b", "T": 2, "x": "NaN"}]
    assert through(frame) == through(frame.set_index("scan")) == through(frame.set_index(["scan", "T"])) == rows
    assert through(frame[1:]) == [{"index": 1, **rows[1]}]
    assert through(frame.set_index("scan")["T"]) == {"a": 1, "b": 2}
    assert through(pd.Series([1, 2], ["a", "a"])) == [{"index": "a", "value": 1}, {"index": "a", "value": 2}]
    odd = pd.DataFrame([[1, 2, pd.NA, pd.NaT]], [datetime(2026, 3, 1)], ["index", 5, 5, None])
    assert through(odd) == [{"index (2)": "2026-03-01T00:00:00", "index": 1, "5": 2, "5 (2)": None, "null": None}]


@pytest.mark.parametrize(("library", "maker"), [("polars", "DataFrame"), ("pyarrow", "table")])
def test_non_pandas_tables_are_encoded_as_rows(library: str, maker: str) -> None:
    table = getattr(pytest.importorskip(library), maker)({"x": [math.inf, None]})
    assert (through(table), through(table["x"])) == ([{"x": "Infinity"}, {"x": None}], ["Infinity", None])
