"""Rows of consecutive maps that pass on large values in chains, with and without faults. All times are virtual."""

import random
from functools import partial
from itertools import pairwise

import pytest

from meshflow.protocol.graph import DagDefinition
from meshflow.protocol.records import State, Stop
from meshflow.testing.sim.checks import check_all, check_quiet, check_shelves
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.faults import FAULT_PROFILES, Faults
from meshflow.testing.sim.programs import Options, Program, define, workflow
from meshflow.testing.sim.tasks import Tasks

STAGES = ("load", "correct", "smooth", "total")
ROWS = 40


def frames(took_s: float, rng: random.Random | None = None) -> DagDefinition:
    """With `rng`, one map needs a dark frame, one fails once for each row, and one has a further option."""
    tasks = {name: Program(took_s, rows=ROWS, is_large=name != "total") for name in STAGES}
    edges = [*pairwise(STAGES)]
    options: dict[str, Options] = {child: {"splits": (parent,), "follows": (parent,)} for parent, child in edges}
    options["load"] = {"splits": ()}
    if rng is not None:
        tasks["dark"] = Program(took_s, is_large=True)
        edges.append(("dark", rng.choice(STAGES)))
        failing, special = rng.sample(STAGES, 2)
        tasks[failing] = Program(took_s, rows=ROWS, is_large=rng.random() < 0.7, failures=rng.randrange(2))
        options[failing]["retries"] = tasks[failing].failures
        options[special] |= rng.choice(({}, {}, {"persist": True}, {"at_most_once": True}))
    return define("main", tasks, edges, options)


def four_nodes(seed: int) -> Cluster:
    cluster = Cluster(seed)
    cluster.world.checks_states = True
    for _ in range(4):
        cluster.add_node(slots=1)
    cluster.run(1.0)
    return cluster


def test_most_rows_are_one_job_and_all_nodes_stay_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    jobs, start = [], Tasks.start
    monkeypatch.setattr(Tasks, "start", lambda self, job, codes: (jobs.append(job), start(self, job, codes)))
    cluster, dag = four_nodes(1), frames(0.03)
    run, began_at = cluster.submit(workflow("w", [dag]), [dag]), cluster.now
    assert cluster.run_until_final(60.0)
    assert cluster.record(run).state is State.COMPLETED
    assert cluster.now - began_at < 1.25 * ROWS * 0.03
    assert sum(len(getattr(job, "more_payloads", ())) == 3 for job in jobs) > ROWS / 2
    check_all(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_results_are_right_after_faults_stops_and_retries(seed: int) -> None:
    cluster, rng = four_nodes(seed), random.Random(seed)
    faults = Faults(cluster, FAULT_PROFILES["usual"], rng)

    def submit(dag: DagDefinition) -> None:
        run = cluster.submit(workflow("w", [dag]), [dag])
        if rng.random() < 0.3:
            stop = rng.choice((Stop.STOP, Stop.CANCEL))
            cluster.world.clock.after(rng.uniform(0.0, 2.0), partial(cluster.ask_stop, run, stop))

    for _ in range(3):
        dag = frames(rng.choice((0.002, 0.03, 0.06)), rng)
        cluster.world.clock.after(rng.uniform(0.0, faults.profile.seconds), partial(submit, dag))
    faults.run()
    assert cluster.run_until_final(60.0)
    for run in [run for run in cluster.accepted if cluster.record(run).state is not State.COMPLETED]:
        cluster.retry(run)
    assert cluster.run_until_final(60.0)
    check_all(cluster)
    check_quiet(cluster)
    check_shelves(cluster)
