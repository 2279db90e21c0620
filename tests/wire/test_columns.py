"""Tasks and edges as columns; that all that travels comes back is tested in `test_wire_properties.py`."""

import pickle
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshflow.errors import PeerError, UsageError
from meshflow.protocol import wire
from meshflow.protocol.graph import DagSpec, Edge, Names, Tasks, TaskSpec
from meshflow.protocol.structs import TAG_OF

TASKS = tuple(TaskSpec(f"task_{number}", "task", "digest") for number in range(100))
SPEC = DagSpec("many", True, "dag", TASKS, (Edge(0, 1), Edge(1, 2, "slot")))


def plain(spec: DagSpec) -> Any:
    return msgpack.unpackb(wire.encode(spec))


def decoded(columns: object) -> DagSpec:
    """A spec with these in the place of its tasks."""
    return wire.decode(DagSpec, msgpack.packb([TAG_OF[DagSpec], ["many", True, "dag", columns, []]]))


def test_field_shared_by_all_tasks_is_encoded_once() -> None:
    _, (_, _, _, (count, names, queues, *others), edges, *_) = plain(SPEC)
    assert (count, len(names), queues) == (100, 100, ["task"])
    assert [len(each) for each in others] == [1] * (len(TaskSpec._fields) - 2)
    assert edges == [2, [0, 1], [1, 2], [None, "slot"]]
    assert wire.decode(DagSpec, wire.encode(SPEC)) == SPEC


def test_repeated_text_is_run_length_encoded() -> None:
    spec = replace(SPEC, tasks=tuple(TaskSpec(f"t{number}", "q", f"d{number // 40}") for number in range(100)))
    assert plain(spec)[1][3][3] == [[["d0", "d1", "d2"], [40, 40, 20]]]
    assert wire.decode(DagSpec, wire.encode(spec)) == spec


def test_tasks_differing_in_every_field_round_trip() -> None:
    odd = TaskSpec("b", "gpu", "d", True, False, 3, 0.5, 2.0, 60.0, 9, True)
    spec = replace(SPEC, tasks=(TASKS[0], odd, TASKS[0]._replace(timeout_s=1.5)))
    assert wire.decode(DagSpec, wire.encode(spec)) == spec


def test_duplicate_edges_round_trip() -> None:
    spec = replace(SPEC, edges=(Edge(0, 1), Edge(0, 1), Edge(0, 1)))
    assert wire.decode(DagSpec, wire.encode(spec)) == spec


def test_columns_that_are_missing_at_the_end_are_the_defaults_and_surplus_ones_are_ignored() -> None:
    expected = (TaskSpec("a", "q", "d"), TaskSpec("b", "q", "d"))
    assert decoded([2, ["a", "b"], ["q"], ["d"]]).tasks == expected
    whole = plain(replace(SPEC, tasks=expected))[1][3]
    assert decoded([*whole, ["later"]]).tasks == expected


@pytest.mark.parametrize(
    "columns",
    [
        "text",
        [2],
        [2, ["a", "b"], ["q"]],
        ["2", ["a", "b"], ["q"], ["d"]],
        [True, ["a"], ["q"], ["d"]],
        [0, [], [], []],
        [-1, ["a"], ["q"], ["d"]],
        [3, ["a", "b"], ["q"], ["d"]],
        [2, ["a", "b"], [], ["d"]],
        [2, ["a", "b"], "qq", ["d"]],
        [2, ["a", 2], ["q"], ["d"]],
        [2, ["a", "b"], [b"q"], ["d"]],
        [2, ["a", "b"], ["q"], ["d"], [1, 0]],
        [2, ["a", "b"], ["q"], ["d"], [True], [True], [2**63]],
        [2, ["a", "b"], ["q"], ["d"], [True], [True], [1], [float("inf"), float("-inf")]],
        [2**40, ["a"], ["q"], ["d"]],
        [2**40, ["a"], ["q"], [[["d"], [2**40]]]],
        [2, ["a", "b"], ["q"], [[["d"], [3]]]],
        [2, ["a", "b"], ["q"], [[["d", "e"], [3, -1]]]],
        [2, ["a", "b"], ["q"], [[["d", "e"], [2]]]],
        [2, ["a", "b"], ["q"], [[["d"], ["2"]]]],
        [2, ["a", "b"], ["q"], [[[1], [2]]]],
        [2, ["a", "b"], ["q"], [[[["d"]], [2]]]],
        [2, ["a", "b"], ["q"], [[[], []]]],
        [2, ["a", "b"], ["q"], [[["d"]]]],
    ],
)
def test_malformed_columns_are_rejected(columns: object) -> None:
    with pytest.raises(PeerError):
        decoded(columns)


@pytest.mark.parametrize("retries", [(0, False), (False, False), (2**63, 2**63), (0.0, 0.0)])
def test_equal_value_of_wrong_type_is_rejected_on_encode(retries: tuple[int, int]) -> None:
    tasks = tuple(TaskSpec(f"task {count}", "q", "d", retries=count) for count in retries)
    with pytest.raises(UsageError, match=r"DagSpec\.tasks: TaskSpec\.retries: Expected `int`"):
        wire.encode(replace(SPEC, tasks=tasks))


def test_non_task_in_tasks_is_rejected_on_encode() -> None:
    with pytest.raises(UsageError, match=r"DagSpec\.tasks: expected a tuple of TaskSpec"):
        wire.encode(replace(SPEC, tasks=(TASKS[0], None)))  # type: ignore[arg-type]


def test_large_dag_decodes_to_compact_tasks_and_reencodes_identically() -> None:
    tasks = tuple(
        TaskSpec(f"t{number}", "q", f"d{number // 700}", retries=number % 2, files=("a",) * (number == 5))
        for number in range(2000)
    )
    data = wire.encode(replace(SPEC, tasks=tasks))
    found = wire.decode(DagSpec, data)

    assert isinstance(found.tasks, Tasks)
    assert len(found.tasks.kinds()) == 7
    assert (found.tasks, found.tasks[5], found.tasks[-3:]) == (tasks, tasks[5], tasks[-3:])
    assert pickle.loads(pickle.dumps(found)) == found
    assert wire.encode(found) == data


@given(st.lists(st.text("aé名🙂", max_size=5), max_size=6), st.integers(-8, 8), st.slices(8))
def test_packed_names_index_and_slice_like_a_list(texts: list[str], index: int, part: slice) -> None:
    names = Names(texts)
    assert (list(names), names[part]) == (texts, texts[part])
    if -len(texts) <= index < len(texts):
        assert names[index] == texts[index]
    else:
        with pytest.raises(IndexError):
            names[index]
