"""The settings of Python's garbage collector, while many tasks are made and after."""

import gc
import weakref
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from meshflow import rare_collection
from meshflow.rare_collection import Collector, RareCollection

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def setting() -> Iterator[tuple[int, int, int]]:
    """As it was; put back after the test."""
    before = gc.get_threshold()
    gc.set_threshold(700, 10, 10)
    yield before
    gc.set_threshold(*before)


def test_gc_threshold_is_raised_until_outermost_exit() -> None:
    rarely = RareCollection()
    with rarely:
        with rarely:
            assert gc.get_threshold() == (500_000, 10, 10)
        assert gc.get_threshold() == (500_000, 10, 10)
    assert gc.get_threshold() == (700, 10, 10)


@pytest.mark.parametrize("own", [0, 600_000])
def test_higher_or_disabled_gc_threshold_is_unchanged(own: int) -> None:
    gc.set_threshold(own, 10, 10)
    with RareCollection():
        assert gc.get_threshold() == (own, 10, 10)
    assert gc.get_threshold() == (own, 10, 10)


def test_gc_threshold_set_inside_context_is_kept() -> None:
    with RareCollection():
        gc.set_threshold(5, 6, 7)
    assert gc.get_threshold() == (5, 6, 7)


def test_settle_freezes_existing_objects_only_inside_context() -> None:
    """They stay frozen: `gc.unfreeze` would also undo the freeze of `conftest.py`, and slow down all later tests."""
    gc.collect()
    rarely = RareCollection()
    count = gc.get_freeze_count()
    rarely.settle()
    assert gc.get_freeze_count() == count  # In the program of somebody else.
    with rarely:
        rarely.settle()
    assert gc.get_freeze_count() > count


def test_a_collector_removes_garbage_far_below_the_thresholds() -> None:
    class Circle:
        def __init__(self) -> None:
            self.me = self

    gc.set_threshold(500_000)
    circles = [weakref.ref(Circle()) for _ in range(1000)]
    Collector().collect_if_due()
    assert not any(circle() for circle in circles)


def test_a_collector_is_in_no_hurry_for_a_little_garbage(monkeypatch: pytest.MonkeyPatch) -> None:
    class Circle:
        def __init__(self) -> None:
            self.me = self

    def is_collected(count: int, at: float) -> bool:
        circles = [weakref.ref(Circle()) for _ in range(count)]
        monkeypatch.setattr(rare_collection, "time", SimpleNamespace(monotonic=lambda: at, thread_time=float))
        collector.collect_if_due()
        return circles[0]() is None

    gc.set_threshold(500_000)
    collector = Collector()
    rounds = [(500, 0.0), (500, 10.0), (10_000, 20.0), (500, 79.0), (500, 81.0)]
    assert [is_collected(count, at) for count, at in rounds] == [True, False, True, False, True]
