"""Layers and critical paths of dags."""

from meshflow.views.graph import critical_path, layers
from tests.core.builders import dag

DIAMOND = dag("a b c d alone", "a>b a>c b>d a>d c>d")


def test_each_task_is_in_a_later_layer_than_its_parents() -> None:
    assert layers(DIAMOND) == [[0, 4], [1, 2], [3]]
    assert layers(dag("", "")) == []


def test_the_critical_path_is_the_chain_that_takes_longest_together() -> None:
    assert critical_path(DIAMOND, [1.0, 5.0, 2.0, 1.0, 6.0]) == [0, 1, 3]
    assert critical_path(DIAMOND, [1.0, 1.0, 2.0, 1.0, 3.0]) == [0, 2, 3]
    assert critical_path(DIAMOND, [1.0, 1.0, 1.0, 1.0, 9.0]) == [4]
    assert critical_path(dag("", ""), []) == []
    assert critical_path(dag("d c b a", "c>d b>c a>b a>d"), [1.0, 1.0, 1.0, 1.0]) == [3, 2, 1, 0]
