"""Handles, and the dag that comes from what a workflow function called."""

from collections import namedtuple
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from meshflow.errors import UsageError
from meshflow.models.dag import Dag
from meshflow.models.task import BaseTask
from meshflow.models.wiring import Handle, ValueOf, Wiring, current_wiring, map_leaves, record_wiring
from meshflow.pickling.pickler import ValueRefused, dumps
from meshflow.protocol.graph import Edge

Pair = namedtuple("Pair", "left right")


def test_wired_dag_equals_manually_defined_dag() -> None:
    a, b, c = (BaseTask(name) for name in "abc")
    wiring = Wiring("main")
    wiring.add(a, [])
    wiring.add(b, [])
    wiring.add(c, ["a", "b"])
    by_hand = Dag("main", queue="q")
    by_hand.define({a: c, b: c})
    dag = wiring.dag("q")
    assert dag.tasks == by_hand.tasks
    assert dag.spec() == by_hand.spec()
    assert dag.spec().edges == (Edge(0, 1, None), Edge(2, 1, None))


def test_tasks_without_edges_are_in_the_dag_too() -> None:
    wiring = Wiring("main")
    wiring.add(BaseTask("a"), [])
    assert [task.name for task in wiring.dag("dag").tasks] == ["a"]
    assert Wiring("empty").dag("dag").tasks == ()


def test_duplicate_name_gets_next_free_suffix() -> None:
    wiring = Wiring("main")
    names = []
    for name in ("fit", "fit_2", "fit", "fit", "fit_2"):
        names.append(wiring.unique_name(name))
        wiring.add(BaseTask(names[-1]), [])
    assert names == ["fit", "fit_2", "fit_3", "fit_4", "fit_2_2"]


def test_handle_from_another_dag_is_rejected() -> None:
    here, there = Wiring("here"), Wiring("there")
    handle = there.add(BaseTask("load"), [])
    assert there.value_of(handle, "fit") == ValueOf("load")
    with pytest.raises(UsageError, match=r"task 'fit' of dag 'here' is given Handle\('load'\) of dag 'there'; call "):
        here.value_of(handle, "fit")


@pytest.mark.parametrize(
    ("use", "told"),
    [
        (bool, r"asked whether it is true .*\.result\(\)"),
        (lambda handle: handle == 3, r"compared .*\.result\(\)"),
        (lambda handle: handle > 3, r"compared .*\.result\(\)"),
        (list, r"iterated over .*OTHER\.map\(load\(\.\.\.\)\)"),
        (lambda handle: handle[handle], "indexed with another result .*pass both to a task"),
        (lambda handle: handle.size, r"asked for its 'size' .*pass it whole to a task"),
        (lambda handle: 1 + handle * 2, "calculated with .*pass it whole to a task"),
        (range, "used as a number .*pass it whole to a task"),
        (lambda handle: -handle, "used as a number"),
        (len, r"counted .*OTHER\.map\(load\(\.\.\.\)\)"),
        (lambda handle: f"{handle}", "put into a text .*pass it whole to a task"),
    ],
)
def test_using_handle_as_value_raises_with_hint(use: Callable[[Any], object], told: str) -> None:
    with pytest.raises(UsageError, match=f"'load' returns cannot be {told}"):
        use(Handle("load", Wiring("main")))


def test_handle_is_hashable_and_has_no_array_interface() -> None:
    handle: Handle[int] = Handle("load", Wiring("main"))
    assert {handle: 1}[handle] == 1
    assert not hasattr(handle, "__array__")


def test_pickling_handle_raises() -> None:
    with pytest.raises(ValueRefused, match="the handle of task 'load' is inside an object"):
        dumps({Handle("load", Wiring("main"))})


def test_current_wiring_is_set_only_inside_recording() -> None:
    assert current_wiring() is None
    with record_wiring("outer") as outer:
        with record_wiring("inner") as inner:
            assert current_wiring() is inner
        with suppress(ZeroDivisionError), record_wiring("failing"):
            raise ZeroDivisionError
        assert current_wiring() is outer
    assert current_wiring() is None


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (1, 10),
        ([1, (2, {"a": [3]})], [10, (20, {"a": [30]})]),
        ({1: 1}, {1: 10}),
        ([], []),
    ],
)
def test_replaced_maps_leaves_of_lists_tuples_and_dicts(value: Any, expected: Any) -> None:
    assert map_leaves(value, lambda leaf: leaf * 10) == expected


def test_replaced_treats_other_containers_as_leaves() -> None:
    assert map_leaves([Pair(1, 2), {3}], lambda leaf: ("leaf", leaf)) == [("leaf", Pair(1, 2)), ("leaf", {3})]


def test_replaced_returns_copy() -> None:
    numbers = [1]
    copy = map_leaves(numbers, lambda leaf: leaf)
    numbers.append(2)
    assert copy == [1]
