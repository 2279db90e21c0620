"""Arguments as people type them, as the types that functions ask for."""

import collections
import decimal
import enum
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, Optional, Self, TypedDict

import numpy as np
import numpy.typing as npt
import pytest

from meshflow import workflow
from meshflow.errors import WorkflowArgumentError
from meshflow.models.datastore import decode, encode
from meshflow.models.parameters import Option


class Filter(enum.Enum):
    RED = "r"
    BLUE = "b"


class Mixed(enum.Enum):
    ONE = "one"
    TWO = 2


class Gain(enum.IntEnum):
    LOW = 1


@dataclass
class Window:
    low: float
    day: date
    name: str = "all"


@dataclass
class Cut:
    filter: Filter
    name: str = ""
    more: Any = None


class Point(NamedTuple):
    x: int
    y: float = 0.0


class Size(TypedDict):
    width: int
    height: NotRequired[int]


class Model:
    """Like one of pydantic."""

    def __init__(self, size: int) -> None:
        self.size = size

    @classmethod
    def model_validate(cls, fields: dict[str, Any]) -> Self:
        return cls(int(fields["size"]))

    def model_dump(self, mode: str) -> dict[str, Any]:
        return {"size": self.size}


def option(annotation: Any, default: Any = None) -> Option:
    return Option.of_function("x", default, None, annotation, is_required=default is None)


WINDOW = {"low": 1.0, "day": "2026-03-01", "name": "all"}

READ: list[tuple[Any, str, Any, Any]] = [
    (bool, "on", True, True),
    (list[int], "12,13", [12, 13], [12, 13]),
    (list[int], "[12, 13]", [12, 13], [12, 13]),
    (list[int], "12", [12], [12]),
    (list[int], "", [], []),
    (list, "b,c", ["b", "c"], ["b", "c"]),
    (list[str], "1, 2", ["1", "2"], ["1", "2"]),
    (list[str], '["a,b", 2]', ["a,b", "2"], ["a,b", "2"]),
    (list[bool], "yes,no", [True, False], [True, False]),
    (Sequence[float], "1,2.5", [1.0, 2.5], [1.0, 2.5]),
    (set[str], "a,a", {"a"}, ["a"]),
    (tuple[int, str], "1,2", (1, "2"), [1, "2"]),
    (tuple[int, ...], "1,2,3", (1, 2, 3), [1, 2, 3]),
    (dict[str, int], '{"a": 1}', {"a": 1}, {"a": 1}),
    (dict, "{a: 1}", {"a": 1}, {"a": 1}),
    (dict[int, str], '{"1": "a"}', {1: "a"}, {"1": "a"}),
    (Window, '{"low": 1, "day": "2026-03-01"}', Window(1.0, date(2026, 3, 1)), WINDOW),
    (Optional[int], "5", 5, 5),  # noqa: UP045
    (int | None, "none", None, None),
    (str | None, "none", "none", "none"),
    (int | float, "2.5", 2.5, 2.5),
    (float | int, "5", 5, 5),
    (int | str, "5", 5, 5),
    (int | str, "007", "007", "007"),
    (str | Path, "a/b", "a/b", "a/b"),
    (Literal["raw", 2], "2", 2, 2),
    (Filter, "b", Filter.BLUE, "b"),
    (Filter, "RED", Filter.RED, "r"),
    (Gain, "1", Gain.LOW, 1),
    (date, "2026-03-01", date(2026, 3, 1), "2026-03-01"),
    (date, "20260301", date(2026, 3, 1), "2026-03-01"),
    (datetime, "2026-03-01 18:30", datetime(2026, 3, 1, 18, 30), "2026-03-01T18:30:00"),
    (
        datetime,
        "2026-03-01T18:30:00.1234Z",
        datetime(2026, 3, 1, 18, 30, 0, 123400, UTC),
        "2026-03-01T18:30:00.123400Z",
    ),
    (time, "18:30", time(18, 30), "18:30:00"),
    (timedelta, "PT90S", timedelta(seconds=90), "PT90S"),
    (Path, "[1] a.dat", Path("[1] a.dat"), "[1] a.dat"),
    (decimal.Decimal, "1.10", decimal.Decimal("1.10"), "1.10"),
    (bytes, "abcd", b"abcd", b"abcd"),
    (Annotated[list[int], "sizes"], "1,2", [1, 2], [1, 2]),
    (NewType("Sizes", list[int]), "1,2", [1, 2], [1, 2]),  # type: ignore[valid-newtype]
    (bool, " yes", True, True),
    (float | str, "5", 5.0, 5.0),
    (str | float, "1e3", 1000.0, 1000.0),
    (float | str, "nan x", "nan x", "nan x"),
    (Path | None, "", None, None),
    (Filter, "red", Filter.RED, "r"),
    (Filter, "B", Filter.BLUE, "b"),
    (Mixed, "2", Mixed.TWO, 2),
    (list[Filter], "[RED, b]", [Filter.RED, Filter.BLUE], ["r", "b"]),
    (str | list[str], "[1].dat", "[1].dat", "[1].dat"),
    (Literal["a", None], "none", None, None),
    (date, "2026-3-1 ", date(2026, 3, 1), "2026-03-01"),
    (time, "9:30", time(9, 30), "09:30:00"),
    (timedelta, "1h", timedelta(hours=1), "PT3600S"),
    (timedelta, "1h 30 min", timedelta(minutes=90), "PT5400S"),
    (timedelta, "2 days", timedelta(days=2), "P2D"),
    (int, "1e6", 1_000_000, 1_000_000),
    (list[int], "1e3,5.0", [1000, 5], [1000, 5]),
    (float, "\N{MINUS SIGN}2", -2.0, -2.0),
    (int | None, " None ", None, None),
    (list[int], " [1, 2]", [1, 2], [1, 2]),
    (tuple[str, ...], "('a', 'b')", ("a", "b"), ["a", "b"]),
    (dict[str, list[Filter]], "{a: [RED, b]}", {"a": [Filter.RED, Filter.BLUE]}, {"a": ["r", "b"]}),
    (dict[Filter, timedelta], "{RED: 5m}", {Filter.RED: timedelta(minutes=5)}, {"r": "PT300S"}),
    (dict[str, bool], '{"a": "yes"}', {"a": True}, {"a": True}),
    (list[Cut], "{filter: BLUE, name: 007}", [Cut(Filter.BLUE, "007")], [{"filter": "b", "name": "007", "more": None}]),
    (Cut | None, "{filter: r, more: 5}", Cut(Filter.RED, more=5), {"filter": "r", "name": "", "more": 5}),
    (Point, "[1, 2]", Point(1, 2.0), [1, 2.0]),
    (Filter, "Filter.RED", Filter.RED, "r"),
    (set[int], "{1, 2}", {1, 2}, [1, 2]),
    (timedelta, "1 day, 2:00:30", timedelta(days=1, hours=2, seconds=30), "P1DT7230S"),
    (Path | None, "None", None, None),
    (np.int64, "1e3", np.int64(1000), 1000),
    (np.bool_, "no", np.False_, False),
    (dict, '{"a": 1e3, "b": 12:30}', {"a": 1000.0, "b": "12:30"}, {"a": 1000.0, "b": "12:30"}),
    (list, "[12e3, 0x1F, 2026_03_01]", ["12e3", "0x1F", "2026_03_01"], ["12e3", "0x1F", "2026_03_01"]),
]


@pytest.mark.parametrize(("annotation", "text", "value", "stored"), READ)
def test_string_is_converted_to_annotated_type(annotation: Any, text: str, value: Any, stored: Any) -> None:
    asked = option(annotation)
    assert (type(asked.convert(text)), asked.convert(text)) == (type(value), value)
    assert (type(asked.document_form(text)), asked.document_form(text)) == (type(stored), stored)
    assert asked.convert(stored) == value, "as when a flow finds it in the document of its run"


@pytest.mark.parametrize(
    ("annotation", "text", "reason"),
    [
        (list[int], "1,x", r"of type list\[int\]: 'x' is no whole number"),
        (tuple[int, int], "1", "expected 2 values with commas between them, not 1"),
        (dict[str, int], "a=1", """expected a text such as {"a": 1}"""),
        (int | None, "many", "'many' is no whole number"),
        (Literal["raw", "flat"], "row", "expected one of raw, flat"),
        (Filter, "green", "expected one of RED, BLUE, r, b"),
        (date, "1.3.2026", "expected one such as 2026-03-31"),
        (datetime, "2026", "expected one such as 2026-03-31T18:30"),
        (time, "12.30", "expected one such as 18:30"),
        (timedelta, "1:30", "expected a duration such as"),
        (timedelta, "5 months", "expected a duration such as"),
        (Path, "", "not an empty text"),
        (list[list[int]], "1,2", r"such as \[\[1, 2\], \[3, 4\]\]"),
        (collections.Counter, "aab", "no text can stand for one"),
        (dict[str, int], "{a: 1, a: 2}", "'a' was set on line 1 already"),
        (bool, "maybe", "expected one of true"),
        (float, "1,5", "'1,5' is no number; write a point for decimals"),
        (int, "2.5", "'2.5' is no whole number"),
        (int, "1.000", "may mean 1, or a thousand times as much"),
        (dict[str, Filter], "{a: green}", "a: expected one of RED"),
        (Window, "{low: 1}", "the field 'day' is missing"),
        (Point, "[1, 2, 3]", "expected x, y, not a list of 3"),
        (np.ndarray, "a,b", "expected numbers such as"),
        (Window, "{low: 1, day: 2026-03-01, dya: 2}", "there is no field 'dya', but low, day"),
        (dict[str, Size], "{a: {width: 1, hieght: 2}}", "there is no field 'hieght', but width"),
        (dict[str, int], "{“a”: 1}", "“ is no quote here; type plain ones"),
    ],
)
def test_unconvertible_string_is_rejected(annotation: Any, text: str, reason: str) -> None:
    with pytest.raises(WorkflowArgumentError, match=reason):
        option(annotation).convert(text)


def test_type_is_inferred_from_default_without_annotation() -> None:
    given = {3: "5", 0.5: "2", True: "no", "a": "5", (0.1, 0.2): "1,2", Path("a"): "b"}
    assert [option(Any, default).convert(text) for default, text in given.items()] == [
        *(5, 2.0, False, "5", (1.0, 2.0), Path("b")),
    ]
    assert option(Any, [1, 2]).convert("3") == [3]
    assert option(Any, [1, 2.5]).convert("3,0.5") == [3, 0.5]
    assert option(Any, frozenset([1])).convert("3") == {3}
    assert option(Any, [[1, 2]]).convert("[[3]]") == [[3]]
    assert option(Any).convert("5") == "5"
    with pytest.raises(WorkflowArgumentError, match="argument 'x' is 'five', which is not of type int"):
        option(Any, 3).convert("five")


def test_non_string_values_are_not_converted() -> None:
    window, numbers = Window(1, date(2026, 3, 1)), (1, 2)
    assert option(Window).convert(window) is window
    assert option(list[int]).convert(numbers) is numbers
    assert option(dict[str, int]).convert([1]) == [1]
    assert option(Any, 3).convert(2.5) == 2.5
    assert option(datetime).convert(1_700_000_000) == 1_700_000_000
    assert option(dict[str, Window]).convert({"a": {"day": 1}}) == {"a": {"day": 1}}
    assert option(int).convert(2.5) == 2.5, "it is not cut"
    assert option(str).convert(None) is None
    for kind in (list[int], int, bool):
        assert option(kind, "auto").convert("auto") == "auto", "a default of another type is the author's choice"


def test_string_of_numbers_is_converted_to_array() -> None:
    for asked, kind in ((option(np.ndarray), "i"), (option(npt.NDArray[np.float64] | None), "f")):
        for given in ("1,2", "[1, 2]", asked.document_form("1,2")):
            found = asked.convert(given)
            assert (found.tolist(), found.dtype.kind) == ([1, 2], kind)


def test_datetime_values_round_trip_exactly() -> None:
    exact = datetime(2026, 3, 1, 18, 30, 0, 123456, UTC)
    for given in (exact, [exact], {"a": exact}, datetime(2026, 3, 1, 18, 30)):
        kept = encode(option(Any).document_form(given), "x")
        assert decode(kept, "x") == given


def test_pydantic_models_are_built_by_pydantic() -> None:
    asked = option(Model)
    assert asked.convert('{"size": "3"}').size == 3
    assert asked.document_form('{"size": 3}') == {"size": 3}
    assert asked.convert({"size": 3}).size == 3


def test_string_annotations_are_resolved() -> None:
    def measuring(
        sizes: "list[int]",
        count: Optional["int"],
        unknown: "Missing" = 3,  # type: ignore[name-defined] # noqa: F821
    ) -> None: ...

    given = {"sizes": "1,2", "count": "3", "unknown": "4"}
    assert workflow(measuring).parameters.consolidate(given) == {"sizes": [1, 2], "count": 3, "unknown": 4}
