"""A fast map waits for a slow one, and no shape of a dag deadlocks because of that. All times are virtual."""

import random
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import pairwise

import pytest

from meshflow.core.owner import backpressure
from meshflow.core.run import backlog
from meshflow.protocol.limits import Limit
from meshflow.protocol.records import State, Stop
from meshflow.testing.sim.checks import check_all, check_quiet, check_shelves
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.faults import FAULT_PROFILES, Faults
from meshflow.testing.sim.programs import Program, define, workflow

FAST_S, SLOW_S = 0.01, 0.2
ONE_AT_A_TIME = Limit(1, 0, 0.0, "gpu").text


class Dag:
    """Maps over `rows`, all with large results except those at the end."""

    def __init__(self, rows):
        self.rows, self.tasks, self.edges, self.options = rows, {}, [], {}

    def map(self, name, *followed, is_slow=False, is_last=False, whole=(), group_size=0):
        rows = self.tasks[followed[0]].rows // (group_size or 1) if followed else self.rows
        self.tasks[name] = Program(
            SLOW_S if is_slow else FAST_S, rows=rows, is_large=not is_last, group_size=group_size
        )
        self.options[name] = {"splits": followed, "follows": followed} | ({"limit": ONE_AT_A_TIME} if is_slow else {})
        self.edges += [(parent, name) for parent in self.tasks if parent in (*followed, *whole)]
        return self

    def task(self, name, *parents, took_s=FAST_S):
        self.tasks[name] = Program(took_s)
        self.edges += [(parent, name) for parent in parents]
        return self

    def loop(self, *stages):
        """For each row, a chain of tasks with these names. The one named `infer` is slow."""
        counts = Counter()
        for _ in range(self.rows):
            parents = []
            for place, stage in enumerate(stages, 1):
                counts[stage] += 1
                name = stage if counts[stage] == 1 else f"{stage}_{counts[stage]}"
                self.tasks[name] = Program(SLOW_S if stage == "infer" else FAST_S, is_large=place < len(stages))
                self.options[name] = {"limit": ONE_AT_A_TIME} if stage == "infer" else {}
                self.edges += [(parent, name) for parent in parents]
                parents = [name]
        return self

    def submit(self, cluster):
        dag = define("main", self.tasks, self.edges, self.options)
        return cluster.submit(workflow("w", [dag]), [dag])


LAST = {"is_slow": True, "is_last": True}


def loop_of_maps(dag, rows_per_map):
    count = dag.rows // rows_per_map
    dag.rows = rows_per_map
    for suffix in ("", *(f"_{number}" for number in range(2, count + 1))):
        dag.map(f"decode{suffix}").map(f"infer{suffix}", f"decode{suffix}", **LAST)
    return dag


def running_total(dag, stages=("decode", "infer")):
    """Each `infer` needs the one before it, and the first `decode` is late."""
    dag.loop(*stages)
    dag.tasks["decode"] = Program(1.0, is_large=True)
    dag.edges[:0] = pairwise(name for name in dag.tasks if name.startswith("infer"))
    return dag


def without_options(dag):
    dag.options.clear()
    return dag


BOUNDED = {
    "running total": running_total,
    "running total without a limit": lambda dag: without_options(running_total(dag)),
    "running total after two stages": lambda dag: without_options(running_total(dag, ("read", "decode", "infer"))),
    "two stages": lambda dag: dag.map("decode").map("infer", "decode", **LAST),
    "three stages": lambda dag: dag.map("read").map("decode", "read").map("infer", "decode", **LAST),
    "slow middle": lambda dag: (
        dag.map("decode").map("infer", "decode", is_slow=True).map("save", "infer", is_last=True).task("sum", "save")
    ),
    "diamond": lambda dag: (
        dag.map("decode").map("infer", "decode", is_slow=True).map("draw", "decode", "infer", is_last=True)
    ),
    "join of two readers": lambda dag: dag.map("left").map("right").map("infer", "left", "right", **LAST),
    "join with a slow branch": lambda dag: (
        dag.map("left").map("right").map("infer", "right", is_slow=True).map("join", "left", "infer", is_last=True)
    ),
    "two consumers": lambda dag: dag.map("decode").map("infer", "decode", **LAST).map("size", "decode", is_last=True),
    "model from a task": lambda dag: (
        dag.task("load", took_s=3.0).map("decode").map("infer", "decode", whole=["load"], **LAST)
    ),
    "loop": lambda dag: dag.loop("decode", "infer"),
    "loop of small maps": partial(loop_of_maps, rows_per_map=2),
    "loop of maps": partial(loop_of_maps, rows_per_map=10),
    "loop of three": lambda dag: dag.loop("read", "decode", "infer"),
}
UNBOUNDED = {
    "loop that repeats its functions": lambda dag: dag.loop("decode", "infer", "decode", "infer"),
    "final task after a loop": lambda dag: dag.loop("decode", "infer").task("all", *dag.tasks),
    "groups": lambda dag: dag.map("decode").map("infer", "decode", group_size=4, **LAST),
    "groups after a slow stage": lambda dag: (
        dag.map("decode").map("infer", "decode", is_slow=True).map("vote", "infer", group_size=4, is_last=True)
    ),
    "final task": lambda dag: dag.map("decode").map("infer", "decode", **LAST).task("all", "decode", "infer"),
    "mean of all rows": lambda dag: (
        dag.map("decode").task("mean", "decode").map("infer", "decode", whole=["mean"], **LAST)
    ),
    "join with a map over the mean": lambda dag: (
        dag.map("decode")
        .task("mean", "decode")
        .map("limits", whole=["mean"])
        .map("infer", "decode", "limits", **LAST)
        .map("preview", "decode", **LAST)
    ),
    "all rows of a later map": lambda dag: (
        dag.map("decode").map("infer", "decode", is_slow=True).map("rank", "decode", whole=["infer"], is_last=True)
    ),
}
"""These need results of all rows at once."""


def mesh(seed, node_count=2):
    cluster = Cluster(seed)
    cluster.world.checks_states = cluster.world.checks_deadlines = True
    for _ in range(node_count):
        cluster.add_node(slots=2)
    cluster.run(1.0)
    return cluster


def completed(shape, rows, node_count=2):
    """The most large results that nodes have had at once, and the seconds of the run."""
    cluster = mesh(1, node_count)
    began_at = cluster.now
    run = shape(Dag(rows)).submit(cluster)
    peak = 0
    while not cluster.run_until_final(0.05):
        assert cluster.now - began_at < 20 + 3 * rows * SLOW_S, "deadlock"
        dags = [dag for node in cluster.nodes.values() for dag in node.core.owner.dags.values()]
        peak = max([peak, *(len(dag.fold.held) for dag in dags)])
    assert cluster.record(run).state is State.COMPLETED
    took_s = cluster.now - began_at
    check_all(cluster)
    return peak, took_s


@pytest.mark.parametrize("name", BOUNDED)
def test_memory_does_not_grow_with_the_rows_and_the_slow_stage_stays_busy(name):
    peak, took_s = completed(BOUNDED[name], 100)
    assert peak <= 24
    assert took_s < 1.1 * 100 * SLOW_S + (3.0 if name == "model from a task" else 0.0) + 1.0


def failing_once(dag, seed, delay_s=0.0):
    rng = random.Random(seed)
    for name in [name for name in dag.tasks if rng.random() < 0.2]:
        dag.tasks[name] = replace(dag.tasks[name], failures=1)
        dag.options[name] |= {"retries": 1, "retry_delay_s": delay_s}
    return dag


@pytest.mark.parametrize("node_count", [2, 10])
@pytest.mark.parametrize("seed", range(3))
def test_a_long_running_total_stays_bounded_on_many_slots_and_after_failures(seed, node_count):
    peak, _ = completed(lambda dag: failing_once(running_total(dag), seed), 200, node_count)
    assert peak <= 60


@pytest.mark.parametrize("seed", range(3))
def test_a_running_total_goes_on_after_delayed_retries(seed):
    completed(lambda dag: failing_once(running_total(dag), seed, delay_s=0.3), 100)


@pytest.mark.parametrize("name", UNBOUNDED)
def test_a_run_that_needs_many_rows_at_once_completes(name):
    completed(UNBOUNDED[name], 48)


def test_results_pile_up_without_backpressure(monkeypatch):
    monkeypatch.setattr(backpressure, "BACKLOG_BYTES", 2**60)
    assert completed(BOUNDED["two stages"], 60)[0] > 50


def test_a_backlog_with_the_results_for_incomplete_groups_would_deadlock(monkeypatch):
    monkeypatch.setattr(backlog, "_with_awaited", lambda fold, stages, consumer, stage, known: [consumer])
    with pytest.raises(AssertionError, match="deadlock"):
        completed(UNBOUNDED["groups"], 48)


def crossed_loops(dag, seed, fetch_s):
    """Two loops whose results are joined in a random order. Each task of them first waits up to `fetch_s`."""
    dag.loop("left", "infer")
    lefts = [name for name in dag.tasks if name.startswith("left")]
    rights = [name.replace("left", "right") for name in lefts]
    dag.tasks |= dict.fromkeys(rights, Program(FAST_S, is_large=True))
    rng = random.Random(seed)
    rng.shuffle(rights)
    for left, right in zip(lefts, rights, strict=True):
        dag.edges.append((right, left.replace("left", "infer")))
        for name in (left, right) if fetch_s else ():
            dag.task(f"fetch_{name}", took_s=rng.uniform(0.0, fetch_s)).edges.append((f"fetch_{name}", name))
    return dag


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fetch_s", [0.0, 0.2])
def test_throttled_stages_that_wait_for_each_other_do_not_deadlock(seed, fetch_s):
    assert completed(partial(crossed_loops, seed=seed, fetch_s=fetch_s), 100)[0] <= 50


def with_late_retries(dag, seed):
    """The tasks of both loops fail once. They become ready again when their stages are throttled."""
    rng = random.Random(seed)
    for name in crossed_loops(dag, seed, 0.0).tasks:
        if name.startswith(("left", "right")):
            dag.tasks[name] = Program(FAST_S, is_large=True, failures=1)
            dag.options[name] = {"retries": 1, "retry_delay_s": rng.uniform(0.1, 10.0)}
    return dag


@pytest.mark.parametrize("seed", range(3))
def test_a_retry_for_which_a_backlog_waits_is_not_held(seed):
    completed(partial(with_late_retries, seed=seed), 100)


def random_dag(rng):
    dag = Dag(24).map("m0")
    for index in range(1, rng.randrange(3, 7)):
        maps = [name for name, program in dag.tasks.items() if program.rows == 24]
        followed = sorted(rng.sample(maps, min(len(maps), rng.choice((0, 1, 1, 1, 2)))))
        others = [name for name in dag.tasks if name not in followed]
        whole = rng.sample(others, min(len(others), rng.choice((0, 0, 0, 1))))
        group_size = rng.choice((0, 0, 0, 3)) if followed else 0
        if rng.random() < 0.15:
            dag.task(f"m{index}", *followed, took_s=rng.choice((FAST_S, 2.0)))
        else:
            dag.map(f"m{index}", *followed, is_slow=rng.random() < 0.4, whole=whole, group_size=group_size)
    return dag


@pytest.mark.parametrize("seed", range(12))
def test_no_random_dag_deadlocks(seed):
    completed(lambda _: random_dag(random.Random(seed)), rows=100)  # The rows only set the patience.


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_throttled_runs_end_after_faults_stops_and_retries(seed):
    cluster, rng = mesh(seed, 4), random.Random(seed)
    faults = Faults(cluster, FAULT_PROFILES["usual"], rng)

    def submit(dag):
        run = dag.submit(cluster)
        if rng.random() < 0.3:
            cluster.world.clock.after(rng.uniform(0.0, 4.0), partial(cluster.ask_stop, run, Stop.STOP))

    for shape in rng.sample([*BOUNDED.values(), *UNBOUNDED.values()], 3):
        cluster.world.clock.after(rng.uniform(0.0, faults.profile.seconds), partial(submit, shape(Dag(40))))
    faults.run()
    assert cluster.run_until_final(120.0)
    for run in [run for run in cluster.accepted if cluster.record(run).state is not State.COMPLETED]:
        cluster.retry(run)
    assert cluster.run_until_final(120.0)
    check_all(cluster)
    check_quiet(cluster)
    check_shelves(cluster)
