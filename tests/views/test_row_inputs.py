"""The whole inputs of rows: what is kept of them, and the columns that files get."""

import random
from collections import namedtuple
from pathlib import Path

import numpy as np
import pytest

from meshflow.protocol.row_inputs import inputs_after, inputs_in_labels, pack_inputs, unpack_inputs
from meshflow.session.runs.exports import as_table
from meshflow.session.runs.rows import in_format
from meshflow.views.rows import Row, flat, for_people

LONG = "/data/beamline/2026/raw/run_00003/detector/frames.h5"


@pytest.mark.parametrize(
    ("cell", "expected"),
    [
        (Path(LONG), {"x": LONG}),
        ("a\nb \udcff", {"x": "a\nb \udcff"}),
        (0.1 + 0.2, {"x": 0.1 + 0.2}),
        (2**127, {"x": 2**127}),
        (np.float32(0.1), {"x": 0.1}),
        (np.int64(3), {"x": 3}),
        ((1, Path(LONG)), {"x": [1, LONG]}),
        ([0] * 100, {"x": "[0, 0, 0, 0, 0, 0, …]"}),
        (np.zeros((20, 30)), {"x": "<ndarray 20x30>"}),
        (namedtuple("Scan", "file n")(LONG, 1), {"file": LONG, "n": 1}),
        ({"url": "pg://ann:sesame@db/x", "token": "sesame"}, {"url": "pg://ann:***@db/x", "token": "***"}),
        ({"login": {"password": "sesame", "n": 1}}, {"login": {"password": "***", "n": 1}}),
    ],
)
def test_inputs_are_whole_and_have_no_secrets(cell: object, expected: dict[str, object]) -> None:
    assert unpack_inputs(pack_inputs({"x": [cell]}), 1) == [expected]


def test_every_field_of_every_list_is_kept() -> None:
    packed = pack_inputs({"a": [{"n": 1}, None, {"n": 3, "late": True}], "b": [{"n": 4}] * 3})
    assert unpack_inputs(packed, 3) == [
        {"n": 1, "late": None, "b.n": 4},
        {"n": None, "late": None, "b.n": 4},
        {"n": 3, "late": True, "b.n": 4},
    ]


def test_a_following_map_keeps_the_earlier_inputs() -> None:
    earlier, own = pack_inputs({"x": [1], "y": [2]}), pack_inputs({"x": [1], "y": [3]})
    assert unpack_inputs(inputs_after(earlier, own, "fit"), 1) == [{"x": 1, "y": 2, "fit.y": 3}]


def test_too_large_columns_are_marked_and_leave_the_others() -> None:
    texts = [random.Random(seed).randbytes(2000).hex() for seed in range(1500)]
    packed = pack_inputs({"a": texts, "b": [f"{each}." for each in texts], "n": range(1500)})
    assert sum(map(len, packed.values())) <= 4 * 2**20
    last = unpack_inputs(packed, 1500)[-1]
    assert (last["n"], sorted(len(last[name]) > 1 for name in "ab")) == (1499, [False, True])


def test_rows_of_older_stores_have_the_texts_of_their_labels() -> None:
    packed = inputs_in_labels(["n=1 file=…/a.h5", "n=2 …"])
    assert unpack_inputs(packed, 2) == [{"n": "1", "file": "…/a.h5"}, {"n": "2", "file": "…"}]


def test_a_table_has_a_passed_field_once_and_never_an_input_in_place_of_a_result() -> None:
    rows = [
        Row("fit[0]", {"sample": "A", "width": 1.0, "state": "solid"}, "completed", {"sample": "A", "width": 1.3}),
        Row("fit[1]", {"sample": "B", "width": 1.0, "state": "liquid"}, "failed", None, "no"),
    ]
    names, columns = flat(rows)
    assert names == ["task", "sample", "input.width", "input.state", "state", "width", "error"]
    assert [column[1] for column in columns] == ["fit[1]", "B", 1.0, "liquid", "failed", None, "no"]


def test_inputs_of_mixed_types_fit_an_array() -> None:
    rows = [Row("f[0]", {"x": each}, "completed", 1.5) for each in ("a", 2**70, [1, 2])]
    assert in_format(rows, "npy")["x"].tolist() == ["a", str(2**70), "[1, 2]"]


def test_a_row_without_a_time_has_none_in_an_array() -> None:
    rows = [Row("f[0]", {}, "completed", {"at": np.datetime64("2026-03-01")}), Row("f[1]", {}, "failed")]
    assert np.isnat(in_format(rows, "npy")["at"]).tolist() == [False, True]


def test_people_get_the_whole_input_if_there_is_room_or_labels_are_alike() -> None:
    rows = [Row("f[0]", {"a": "x", "b": [n]}, "completed", label="a=x …") for n in (1, 2)]
    assert [each["input"] for each in for_people(rows)] == ["a=x b=[1]", "a=x b=[2]"]
    assert [for_people(rows[:1], has_room=each)[0]["input"] for each in (False, True)] == ["a=x …", "a=x b=[1]"]


def test_if_one_table_has_its_index_written_all_have() -> None:
    pd = pytest.importorskip("pandas")
    frames = [pd.DataFrame({"v": [5, 6]}, index=index) for index in ([0, 1], [10, 20])]
    for names, columns in (as_table(frames), flat([Row("f[0]", {}, "completed", each) for each in frames])):
        assert (columns[names.index("index")], names.index("index") < names.index("v")) == ([0, 1, 10, 20], True)
