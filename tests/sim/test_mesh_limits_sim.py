"""The limits of the mesh under faults, judged by when tasks have really run."""

from itertools import accumulate

import pytest

from meshflow.core.limits.counter import SILENT_S
from meshflow.protocol import catalog
from meshflow.protocol.limits import Limit
from meshflow.protocol.permits import LEDGER
from meshflow.testing.sim.cluster import Cluster
from meshflow.testing.sim.programs import Program
from tests.sim.test_needs import started, submit


def mesh(*limits, seed=1, nodes=4):
    cluster = Cluster(seed)
    for limit in limits:
        cluster.world.store.perform(catalog.set_limit(limit, 0.0))
    for _ in range(nodes):
        cluster.add_node(slots=3)
    cluster.run(1.0)
    return cluster


def counter_of(cluster):
    return cluster.world.store.perform([catalog.load(LEDGER)])[0].owner


def most_at_once(spans):
    return max(accumulate(step for _, step in sorted(each for a, b in spans for each in ((a, 1), (b - 1e-9, -1)))))


@pytest.mark.parametrize("seed", range(6))
def test_limits_hold_through_losses_kills_and_short_partitions(seed):
    cluster = mesh(Limit(3, 0, 0.0, "a"), Limit(4, 6, 2.0, "b"), seed=seed)
    cluster.network.loss = cluster.network.doubles = 0.05
    for name, needs in {"a": "a=1", "b": "b=1", "ab": "a=1 b=1", "aa": "a=2"}.items():
        submit(cluster, f"{name}_", Program(cluster.rng.uniform(0.1, 1.5)), 20, needs=needs)
    killed_at = {}
    for _ in range(3):
        cluster.run(cluster.rng.uniform(4.0, 8.0))
        victim = counter_of(cluster) if counter_of(cluster) in cluster.alive() else cluster.alive()[0]
        others = [each for each in cluster.alive() if each != victim]
        if cluster.rng.random() < 0.5:
            killed_at[victim] = cluster.now
            cluster.kill(victim, with_host=cluster.rng.random() < 0.3)
            cluster.add_node(slots=3)
        else:
            cluster.network.cut([victim], others)
            cluster.network.cut(others, [victim])
            cluster.run(cluster.rng.uniform(1.0, 12.0))
            cluster.network.heal()
    assert cluster.run_until_final(400.0)
    cluster.run(5.0)

    ran = [(each, each.ended_at or killed_at[each.node]) for each in cluster.world.executions]
    spans = {
        limit: [
            (each.started_at, end) for each, end in ran if each.started_at < end for _ in range(each.name.count(limit))
        ]
        for limit in "ab"
    }
    assert most_at_once(spans["a"]) == 3
    assert most_at_once(spans["b"]) <= 4
    assert most_at_once([(start, start + 2.0) for start, _ in spans["b"]]) <= 6


def test_the_rate_is_used():
    cluster = mesh(Limit(4, 10, 1.0, "a"))
    for run in range(10):
        submit(cluster, f"a{run}_", Program(0.05), 20, needs="a=1")
    assert cluster.run_until_final(200 / 10 / 0.95)


def test_a_new_counter_knows_the_tokens_of_a_long_period():
    cluster = mesh(Limit(0, 5, 3600.0, "a"))
    submit(cluster, "before", Program(0.1), 3, needs="a=1")
    assert cluster.run_until_final(5.0)
    cluster.run(1.0)
    cluster.kill(counter_of(cluster))
    submit(cluster, "after", Program(0.1), 9, needs="a=1")
    cluster.run(20.0)
    assert len(started(cluster, "after")) == 2


@pytest.mark.parametrize(("with_host", "least_s"), [(False, 0.0), (True, SILENT_S)])
def test_only_a_silent_node_keeps_its_permit_for_a_while(with_host, least_s):
    cluster = mesh(Limit(1, 0, 0.0, "a"))
    submit(cluster, "long", Program(500.0), needs="a=1")
    cluster.run(3.0)
    killed_at = cluster.now
    cluster.kill(started(cluster, "long")[0].node, with_host=with_host)
    assert cluster.run(least_s + 20.0, lambda: len(started(cluster, "long")) == 2)
    assert cluster.now - killed_at >= least_s


def test_limited_and_plain_tasks_do_not_starve_each_other():
    cluster = mesh(Limit(1, 0, 0.0, "a"), nodes=2)
    submit(cluster, "plain", Program(2.0), 200)
    cluster.run(1.0)
    submit(cluster, "limited", Program(2.0), 200, needs="a=1")
    cluster.run(52.0)
    assert len(started(cluster, "limited")) >= 12
    assert len(started(cluster, "plain")) >= 90
