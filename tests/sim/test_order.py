"""The longest way goes first, and tasks run where their bytes are. All times are virtual."""

from collections import Counter
from collections.abc import Callable, Sequence

import pytest

from meshflow.protocol.records import State
from meshflow.testing.sim.checks import check_all, check_shelves
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.workloads import flat


class Graph:
    """Tasks that are named as the calls of functions are."""

    def __init__(self) -> None:
        self.tasks: dict[str, Program] = {}
        self.edges: list[tuple[str, str]] = []
        self.options: dict[str, Options] = {}
        self._counts: Counter[str] = Counter()

    def call(self, kind: str, *parents: str, took_s: float = 0.05, is_large: bool = False) -> str:
        self._counts[kind] += 1
        name = kind if self._counts[kind] == 1 else f"{kind}_{self._counts[kind]}"
        self.tasks[name] = Program(took_s, is_large=is_large)
        self.edges += [(parent, name) for parent in parents]
        return name

    def run(self, cluster: Cluster, name: str = "w", *, is_admitted: bool = False) -> float:
        """The seconds of a run."""
        dag, began_at = define("main", self.tasks, self.edges, self.options), cluster.now
        (cluster.submit_via_node if is_admitted else cluster.submit)(workflow(name, [dag]), [dag])
        assert cluster.run_until_final(60.0)
        assert cluster.record(cluster.accepted[-1]).state is State.COMPLETED
        check_all(cluster)
        return cluster.now - began_at


def hosts(*slots: int) -> Cluster:
    cluster = Cluster(1)
    cluster.world.copy_s = 0.064
    for count in slots:
        cluster.add_node(slots=count)
    cluster.run(2.0)
    return cluster


def long_one_last(kind: str = "long") -> Graph:
    """On two slots, 2 s if the long task starts first, and 3 s if it starts last."""
    graph = Graph()
    for _ in range(10):
        graph.call("short", took_s=0.2)
    graph.call(kind, took_s=2.0)
    return graph


def test_the_task_with_the_most_behind_it_starts_first() -> None:
    graph = Graph()
    for _ in range(10):
        graph.call("alone", took_s=0.2)
    last = graph.call("row", took_s=0.2)
    for _ in range(9):
        last = graph.call("row", last, took_s=0.2)
    assert graph.run(hosts(1, 1)) < 2.3


def test_a_duration_lets_a_task_start_first() -> None:
    graph = long_one_last()
    graph.options["long"] = {"needs": "duration=2"}
    assert graph.run(hosts(1, 1)) < 2.3


def test_a_priority_counts_more_than_a_duration() -> None:
    graph = long_one_last()
    graph.options = {name: {"priority": 1} for name in graph.tasks} | {"long": {"needs": "duration=2"}}
    assert graph.run(hosts(1, 1)) > 3.0


def test_a_kind_that_has_shown_itself_long_goes_first() -> None:
    graph = Graph()
    for kind, took_s in [("long", 1.0), *[("short", 0.1)] * 40, ("long", 1.0)]:
        graph.call(kind, took_s=took_s)
    assert graph.run(hosts(1, 1)) < 3.3


@pytest.mark.parametrize("is_admitted", [False, True])
@pytest.mark.parametrize("kind", ["long", "short"])
def test_the_next_run_of_a_workflow_knows_its_long_tasks(kind: str, is_admitted: bool) -> None:
    graph, cluster = long_one_last(kind), hosts(1, 1)
    took_s = [graph.run(cluster, name, is_admitted=is_admitted) for name in ("w", "w", "other", "w")]
    assert [round(each) for each in took_s] == [3, 2, 3, 2]


def test_no_long_task_waits_at_a_node_whose_last_tasks_were_short() -> None:
    graph, cluster = Graph(), hosts(2, 2)
    for _ in range(12):
        graph.call("long", took_s=1.0)
    graph.run(cluster)
    cluster.submit(*flat(300, 0.0001))
    assert cluster.run_until_final(5.0)
    graph.run(cluster)
    assert {each.attempt.attempt for each in cluster.world.executions[-12:]} == {1}


def tree(graph: Graph) -> None:
    level = [graph.call("make", is_large=True) for _ in range(64)]
    while len(level) > 1:
        level = [graph.call("add", *level[at : at + 2], is_large=True) for at in range(0, len(level), 2)]


def distant_pairs(graph: Graph) -> None:
    made = [graph.call("make", is_large=True) for _ in range(64)]
    for at in range(32):
        graph.call("compare", made[at], made[-1 - at])


def frames_with_one_model(graph: Graph) -> None:
    model = graph.call("model", is_large=True)
    for _ in range(48):
        graph.call("apply", model, graph.call("load", is_large=True))


@pytest.mark.parametrize("slots", [(1, 1, 1, 1), (2, 1, 1, 4)])
@pytest.mark.parametrize("shape", [tree, distant_pairs, frames_with_one_model])
def test_few_values_are_copied_and_all_slots_work(shape: Callable[[Graph], None], slots: Sequence[int]) -> None:
    graph, cluster = Graph(), hosts(*slots)
    shape(graph)
    assert graph.run(cluster) < 0.055 * len(graph.tasks) / sum(slots) + 0.7
    assert cluster.world.copy_count <= 10
    check_shelves(cluster)


def test_a_leaf_that_has_run_elsewhere_does_not_draw_its_tree_after_it() -> None:
    graph, cluster = Graph(), hosts(1, 1, 1, 1)
    tree(graph)
    graph.tasks["make_50"] = Program(0.25, is_large=True)
    graph.run(cluster)
    assert cluster.world.copy_count <= 5


def test_others_take_over_the_share_of_a_node_that_dies() -> None:
    graph, cluster = Graph(), hosts(1, 1, 1, 1)
    tree(graph)
    cluster.world.clock.after(0.3, lambda: cluster.kill(cluster.alive()[-1]))
    assert graph.run(cluster) < 4.5
    assert cluster.world.copy_count <= 16


def test_inputs_are_fetched_while_the_slot_works() -> None:
    """All values are on one node. Without fetching ahead, each task of the other one would take 0.064 s more."""
    graph, cluster = Graph(), hosts()
    cluster.add_node(("workflow", "dag", "task", "source"), slots=1)
    cluster.add_node(slots=1)
    cluster.run(2.0)
    made = [graph.call("make", took_s=0.001, is_large=True) for _ in range(40)]
    graph.options = {name: {"queue": "source", "priority": 1} for name in made}
    gate = graph.call("gate", *made, took_s=0.001)
    for name in made:
        graph.call("use", name, gate, took_s=0.07)
    assert graph.run(cluster) < 3.0
    assert cluster.world.sent["BlobsNeeded"] >= 10
