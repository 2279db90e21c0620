"""Dags as drawings."""

from meshflow.protocol.records import State
from meshflow.views.graph import Drawing, critical_tasks, draw_dag
from meshflow.views.run import TaskView
from tests.core.builders import dag


def draw(names: str, edges: str) -> Drawing:
    """The drawing of such a dag, of which no task has begun."""
    spec = dag(names, edges)
    return draw_dag(spec, [TaskView(each.name) for each in spec.tasks])


def test_edges_point_to_later_layers_and_roots_are_placed_next_to_their_children() -> None:
    drawing = draw("a b c d", "a>b b>c d>c")
    assert [(box.name, box.layer) for box in drawing.boxes] == [("a", 0), ("b", 1), ("c", 2), ("d", 1)]
    assert all(drawing.boxes[before].layer < drawing.boxes[after].layer for before, after in drawing.arrows)
    rows = [(box.layer, box.row) for box in drawing.boxes]
    assert len(set(rows)) == len(rows)


def test_many_tasks_with_same_position_share_one_box() -> None:
    count = 40
    names = [f"{kind}{number}" for kind in "ab" for number in range(count)]
    edges = " ".join([*(f"s>a{n}" for n in range(count)), *(f"a{n}>b{n} b{n}>e" for n in range(count))])
    drawing = draw(f"s {' '.join(names)} e", edges)
    assert [(box.name, box.states.total(), box.layer) for box in drawing.boxes] == [
        ("s", 1, 0),
        ("a0", count, 1),
        ("b0", count, 2),
        ("e", 1, 3),
    ]
    assert drawing.arrows == [(0, 1), (1, 2), (2, 3)]


def test_the_states_of_the_tasks_and_of_their_instances_are_counted() -> None:
    spec = dag("a", "")
    instances = [TaskView("a[0]", state=State.COMPLETED), TaskView("a[1]", state=State.RUNNING)]
    tasks = [TaskView("a", state=State.COMPLETED, instances=range(1, 3)), *instances]
    [box] = draw_dag(spec, tasks).boxes
    assert (dict(box.states), box.tasks) == ({"completed": 1, "running": 1}, ["a[0]", "a[1]"])


def test_a_large_dag_has_a_critical_path_too() -> None:
    names = [f"fit{number}" for number in range(3001)]
    spec = dag(f"s {' '.join(names)} e", " ".join(f"s>{name} {name}>e" for name in names))
    tasks = [TaskView(each.name, started_at=1.0, ended_at=2.0) for each in spec.tasks]
    tasks[1500].ended_at = 3.0
    assert critical_tasks(spec, tasks) == {0, 1500, 3002}


def two_maps(links: dict[str, list[list[int]] | None] | None) -> list[TaskView]:
    """`read` has instances of 0.1 and 2 s, `fit` of 5 and 0.1 s."""
    instances = [TaskView("", started_at=1.0, ended_at=1.0 + seconds) for seconds in (0.1, 2, 5, 0.1)]
    return [TaskView("read", instances=range(2, 4)), TaskView("fit", instances=range(4, 6), links=links), *instances]


def test_the_critical_path_leads_from_a_row_to_the_rows_that_wait_for_it() -> None:
    spec = dag("read fit", "read>fit")
    assert critical_tasks(spec, two_maps({"read": None})) == {0, 1, 2, 4}
    assert critical_tasks(spec, two_maps({"read": [[1], [0]]})) == {0, 1, 3, 4}
    assert critical_tasks(spec, two_maps({"read": [[0], [0, 1]]})) == {0, 1, 2, 4}
    assert critical_tasks(spec, two_maps(None)) == {0, 1, 3, 4}


def test_a_slow_split_does_not_take_the_place_of_the_row_before() -> None:
    tasks = two_maps({"read": None})
    tasks[1].started_at, tasks[1].ended_at = 1.0, 1.5
    assert critical_tasks(dag("read fit", "read>fit"), tasks) == {0, 1, 2, 4}


def test_a_running_task_lasts_until_now() -> None:
    tasks = [TaskView("a", started_at=1.0, ended_at=17.0), TaskView("b", state=State.RUNNING, started_at=1.0)]
    assert [critical_tasks(dag("a b", ""), tasks, now) for now in (10.0, 45.0)] == [{0}, {1}]
