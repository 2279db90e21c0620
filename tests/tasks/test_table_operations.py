"""The rules of `group`, `join`, `cross` and `where`, without a mesh."""

import pytest

from meshflow.errors import UsageError
from meshflow.tasks.table_operations import Cross, Group, Join, Where


def applied(operation, *tables):
    return operation.rows(tables, operation.picks(tables))


def rows(name, *values):
    return [{name: each} for each in values]


@pytest.mark.parametrize(
    ("wanted", "found"),
    [((0.5, 1.0), ["0.5", "1", "01", "1.0"]), (("1",), ["1"]), ((10,), ["1e1"]), ((True,), ["TRUE"]), (("",), [""])],
)
def test_where_takes_a_number_for_a_number_and_a_text_for_a_text(wanted, found):
    table = rows("dose", "0.5", "1", "01", "1.0", "1e1", "TRUE", "", "n/a")
    assert applied(Where(("dose",), (wanted,)), table) == rows("dose", *found)


@pytest.mark.parametrize(
    ("operation", "tables", "message"),
    [
        (Where(("k",), ((0.5, 7),)), [rows("k", "0.5")], "no row has k=7"),
        (Where(("k",), (("b",),)), [rows("k", "a", "c")], "no row has k=b; there are k=a, k=c"),
        (Where(("k",), (("tumour",),)), [rows("k", "tumour", "Tumour")], "'Tumour'.*another spelling"),
        (Where(("k",), ((1.5,),)), [rows("k", "1.5", "1,5")], "'1,5'.*another spelling"),
        (Group(("k",)), [rows("K", "a")], "needs 'k', but a row has only: K"),
        (Group(("k",)), [[{"k": "", "lane": "2"}]], "empty in the row k='' lane=2"),
        (Group(("k",)), [rows("k", ["a", "b"])], "needs one value"),
        (Join(("k",), ("k",)), [rows("k", "007"), rows("k", 7)], "left rows have k=007; only the right rows have k=7"),
        (Join(("k",), ("k",), None, True), [rows("k", "a"), rows("k", "b")], "no keys of a join match"),
        (Join(("k",), ("k",), None, True), [rows("k", "a", "01"), rows("k", "a", 1)], "k=01 and k=1"),
        (Cross(()), [rows("k", 1), rows("k", 2)], "'k' twice"),
        (Cross(()), [rows("a", *range(1000)), rows("b", *range(1000))], "would give 1000000 rows"),
    ],
)
def test_doubtful_keys_are_refused(operation, tables, message):
    with pytest.raises(UsageError, match=message):
        applied(operation, *tables)


def test_group_keeps_the_order_and_has_lists_also_for_one_row():
    table = [{"k": "b", "n": 1}, {"k": "a", "n": 2}, {"k": "b", "n": 3}]
    assert applied(Group(("k",)), table) == [{"k": "b", "n": [1, 3]}, {"k": "a", "n": [2]}]


def test_join_has_no_bare_name_whose_values_differ():
    (row,) = applied(Join(("k",), ("k",)), [{"k": 1, "bam": "t", "sex": "f"}], [{"k": "1", "bam": "n", "sex": "f"}])
    assert row == {"k": 1, "left_bam": "t", "right_bam": "n", "left_sex": "f", "right_sex": "f", "sex": "f"}
