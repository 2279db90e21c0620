"""How lists and tables are cut into slices, and what counts as one result for each row."""

import itertools
import pickle
from collections import deque, namedtuple
from collections.abc import Callable
from typing import Any

import pytest

from meshflow.errors import UsageError
from meshflow.models.slices import Slice, results_in, slices_of


def library(name: str) -> Any:
    return pytest.importorskip(name)


def labelled(values: list[int]) -> Any:
    """A Series whose labels are not its positions."""
    return library("pandas").Series(values, index=[0.5 * each for each in reversed(values)])


def with_levels(values: list[int]) -> Any:
    return library("pandas").DataFrame({"x": values, "a": values, "b": values}).set_index(["a", "b"])


OF_NUMBERS: dict[str, Callable[[list[int]], Any]] = {
    "list": list,
    "tuple": tuple,
    "range": lambda values: range(len(values)),
    "array": lambda values: library("numpy").array(values),
    "Series": labelled,
    "Polars Series": lambda values: library("polars").Series(values),
    "Arrow array": lambda values: library("pyarrow").array(values),
    "tensor": lambda values: library("torch").tensor(values),
}
OF_RECORDS: dict[str, Callable[[list[int]], Any]] = {
    "DataFrame": lambda values: labelled(values).to_frame("x"),
    "MultiIndex": with_levels,
    "Polars": lambda values: library("polars").DataFrame({"x": values}),
    "Arrow": lambda values: library("pyarrow").table({"x": values}),
}
KINDS = OF_NUMBERS | OF_RECORDS


@pytest.mark.parametrize("kind", KINDS)
def test_slices_keep_their_type_and_give_their_rows_back(kind: str) -> None:
    whole = KINDS[kind]([*range(7)])
    found = [*slices_of([whole], 3)]
    assert [place.span for place, _ in found] == ["0-2", "3-5", "6-6"]
    rows = []
    for place, (part,) in found:
        assert type(part) is type(whole)
        place.check("fit", part)
        rows += results_in(part)
    assert rows == [{"x": each} if kind in OF_RECORDS else each for each in range(7)]


@pytest.mark.parametrize("kind", [each for each in KINDS if each != "range"])
def test_a_slice_does_not_carry_the_other_rows(kind: str) -> None:
    whole = KINDS[kind]([*range(50_000)])
    _, (part,) = next(slices_of([whole], 3))
    assert len(pickle.dumps(part)) < 5_000
    assert len(pickle.dumps(results_in(whole)[0])) < 5_000


def test_the_shortest_iterable_counts_and_others_may_be_endless() -> None:
    found = [parts for _, parts in slices_of([itertools.count(), (5, 6, 7), range(9)], 2)]
    assert found == [([0, 1], (5, 6), range(2)), ([2], (7,), range(2, 3))]
    assert [*slices_of([[], itertools.count()], 2)] == []


@pytest.mark.parametrize(
    ("returned", "problem"),
    [
        ([1], "1 results instead of 2"),
        ([1, 2, 3], "3 results instead of 2"),
        ("ab", "type str"),
        (b"ab", "type bytes"),
        ({"a": [1, 2], "b": [3, 4]}, "type dict"),
        ({1, 2}, "type set"),
        (None, "type NoneType"),
        (namedtuple("Best", "values places")(1, 2), "type Best"),
        (([1, 2], [3, 4]), "a tuple that may hold rows or columns"),
    ],
)
def test_anything_but_one_result_for_each_row_names_the_slice(returned: object, problem: str) -> None:
    with pytest.raises(UsageError, match=rf"slice fit\[3\] \(rows 192-193\) has returned .*{problem}"):
        Slice.at(3, 64, 2).check("fit", returned)


@pytest.mark.parametrize("returned", [["ab", "cd"], ("ab", "cd"), [[1, 2], [3, 4]], deque([None, {}])])
def test_the_results_of_rows_may_be_anything(returned: Any) -> None:
    Slice.at(0, 2, 2).check("fit", returned)
    assert results_in(returned) == [*returned]


def test_the_rows_of_a_table_count_and_not_its_columns() -> None:
    pandas = library("pandas")
    place = Slice.at(0, 2, 2)
    with pytest.raises(UsageError, match="1 results instead of 2"):
        place.check("fit", pandas.DataFrame({"a": [1], "b": [2]}))
    with pytest.raises(UsageError, match="several columns have the same name"):
        place.check("fit", pandas.DataFrame([[1, 2], [3, 4]], columns=["a", "a"]))
    with pytest.raises(UsageError, match="type ndarray"):
        place.check("fit", library("numpy").array(2))
    assert results_in(pandas.DataFrame(index=[7, 8])) == [{}, {}]
