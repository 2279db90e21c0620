"""The settings of Python's garbage collector, while many tasks are made and after."""

import gc
import weakref
from collections.abc import Iterator

import pytest

from meshflow.rare_collection import Collector, RareCollection

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def setting() -> Iterator[tuple[int, int, int]]:
    """As it was; put back after the test."""
    before = gc.get_threshold()
    gc.set_threshold(700, 10, 10)
    yield before
    gc.set_threshold(*before)


def test_it_looks_less_often_until_the_last_has_left() -> None:
    rarely = RareCollection()
    with rarely:
        with rarely:
            assert gc.get_threshold() == (500_000, 10, 10)
        assert gc.get_threshold() == (500_000, 10, 10)
    assert gc.get_threshold() == (700, 10, 10)


@pytest.mark.parametrize("own", [0, 600_000])
def test_who_has_it_look_even_less_or_never_is_left_alone(own: int) -> None:
    gc.set_threshold(own, 10, 10)
    with RareCollection():
        assert gc.get_threshold() == (own, 10, 10)
    assert gc.get_threshold() == (own, 10, 10)


def test_what_a_script_sets_meanwhile_stays() -> None:
    with RareCollection():
        gc.set_threshold(5, 6, 7)
    assert gc.get_threshold() == (5, 6, 7)


def test_what_is_there_before_a_script_is_not_looked_through_again() -> None:
    rarely = RareCollection()
    count = gc.get_freeze_count()
    try:
        rarely.settle()
        assert gc.get_freeze_count() == count  # In the program of somebody else.
        with rarely:
            rarely.settle()
        assert gc.get_freeze_count() > count
    finally:
        gc.unfreeze()


def test_a_collector_removes_garbage_far_below_the_thresholds() -> None:
    class Circle:
        def __init__(self) -> None:
            self.me = self

    gc.set_threshold(500_000)
    circles = [weakref.ref(Circle()) for _ in range(1000)]
    Collector().collect_if_due()
    assert not any(circle() for circle in circles)
