"""The calls of a node's core, in the simulator."""

from meshflow.protocol.graph import DagDefinition, WorkflowSpec
from meshflow.protocol.records import State
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Program, define, workflow
from meshflow.testing.sim.workloads import chain, flat
from tests.costs.counting import Counts, calls_of


def count() -> dict[str, Counts]:
    """By case."""
    rows = define("rows", {"row": Program(0.005, rows=200)}, [], {"row": {"splits": ()}})
    return {
        "core: 20 runs of two tasks": _runs(20, *chain(2, 0.0001)),
        "core: 500 empty tasks": _runs(1, *flat(500, 0.0001)),
        "core: 200 rows of 5 ms": _runs(1, workflow("rows", [rows]), [rows]),
    }


def _runs(run_count: int, spec: WorkflowSpec, dags: list[DagDefinition]) -> Counts:
    cluster = Cluster(seed=1)
    cluster.add_node()
    cluster.run(2.0)

    def work() -> None:
        for _ in range(run_count):
            run = cluster.submit(spec, dags)
            cluster.run_until_final(60.0)
            assert cluster.record(run).state is State.COMPLETED

    return calls_of(work)
