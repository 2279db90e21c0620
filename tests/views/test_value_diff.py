"""Where two results differ."""

import copy
import math
from collections import namedtuple
from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshflow.views.value_diff import ABSENT, Difference, differences

numpy = pytest.importorskip("numpy")

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=300) | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers(), inner),
    max_leaves=12,
)


@dataclass
class Fit:
    centre: float


Line = namedtuple("Line", "slope intercept")


def found(first, second):
    return list(differences(first, second, "r"))


@settings(derandomize=True, max_examples=100, deadline=None)
@given(VALUES, VALUES)
def test_a_copy_has_no_difference_and_an_unequal_value_has_one(first, second):
    assert not found(first, copy.deepcopy(first))
    assert found(first, second) or first == second or "nan" in repr(first)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"a": [Fit(1.0)]}, {"a": [Fit(math.nan)], 2: 0}, ["r.a[0].centre", "r[2]"]),
        ([math.nan, 1], [float("nan"), 1.0], []),
        (1, "1", ["r"]),
        (True, 1, ["r"]),
        (numpy.float32(0.1), 0.1, ["r"]),
        (numpy.array([[1, math.nan], [3, 4]]), numpy.array([[1, math.nan], [5, 4]]), ["r[1, 0]"]),
        (numpy.zeros(2), numpy.zeros(3), ["r"]),
        (numpy.zeros(2), numpy.zeros(2, "f4"), ["r"]),
        (numpy.array(["a", "b"]), numpy.array(["a", "cd"]), ["r[1]"]),
        (numpy.ma.array([1, 2], mask=[0, 1]), numpy.ma.array([1, 2], mask=[0, 0]), ["r[1]"]),
        ({1, 2}, {2, 3}, ["r"]),
        (Line(1.0, 2.0), Line(1.0, 2.5), ["r.intercept"]),
    ],
)
def test_differences_are_reported_with_their_paths(first, second, expected):
    assert [each.place for each in found(first, second)] == expected


@pytest.mark.parametrize("kind", [list, numpy.array])
def test_of_many_numbers_the_largest_difference_is_given(kind):
    others = [0.5] * 2000
    others[1234] = 7.0
    note = "the largest of 2,000 differences among 2,000 numbers"
    assert found(kind([0.0] * 2000), kind(others)) == [Difference("r[1234]", 0.0, 7.0, note)]


def test_the_index_of_a_table_names_its_rows():
    pandas = pytest.importorskip("pandas")
    first = pandas.DataFrame({"centre": [1.0, 2.0]}, ["S41", "S42"])
    second = first.assign(centre=[1.0, 2.5], width=0)
    assert found(first, second) == [Difference("r.centre[S42]", 2.0, 2.5), Difference("r.width", ABSENT, "a column")]


def test_rows_are_paired_by_all_levels_of_their_index():
    pandas = pytest.importorskip("pandas")
    first = pandas.DataFrame({"sample": ["S41"] * 2, "scan": [1, 2], "centre": [1.0, 2.0]})
    second = pandas.DataFrame({"sample": ["S41"] * 3, "scan": [0, 1, 2], "centre": [0.0, 1.0, 2.5]})
    first, second = first.set_index(["sample", "scan"]), second.set_index(["sample", "scan"])
    second.attrs["unit"] = "mm"
    assert [each.place for each in found(first, second)] == ["r", "r[S41, 0]", "r.centre[S41, 2]", "r.attrs.unit"]
    assert [each.note for each in found(first, first[::-1])] == ["the rows have another order"]


def test_a_long_text_is_shown_at_its_first_difference():
    (only,) = found("same\n" * 100 + "old\n", "same\n" * 100 + "new\n")
    assert only == Difference("r", "old", "new", "the first difference, in line 101")


def test_incomparable_objects_are_not_reported_as_equal():
    (only,) = found(iter([1]), iter([1]))
    assert "cannot be compared" in only.note
