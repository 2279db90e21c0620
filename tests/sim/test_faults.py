"""A thousand seeds of trouble. Whatever is lost, doubled, delayed, cut, paused or killed, the promises hold.

The first 60 are played each time, `MESHFLOW_LONG=1` plays all. What is checked is in `meshflow/testing/sim/checks.py`.
A failure names the command that replays it. Seeds that reproduce one bug have `callers=0`, because further runs would
change their events.
"""

import os
import subprocess
import sys

import pytest

from meshflow.testing.sim.broken_host import FAULTS
from meshflow.testing.sim.scenario import Scenario
from tests.sim.playing import VARIED, play
from tests.skips import LONG
from tests.source_tree import ROOT

CHUNK = 20
OFTEN = 60


@pytest.mark.parametrize(
    "first", [*range(0, OFTEN, CHUNK), *(pytest.param(first, marks=LONG) for first in range(OFTEN, 1000, CHUNK))]
)
def test_invariants_hold_under_faults(first: int) -> None:
    for seed in range(first, first + CHUNK):
        play(Scenario(seed))


def test_appends_of_stale_owners_are_fenced_under_partitions() -> None:
    refused = [play(Scenario(seed, trouble="partitions")).cluster.refused_append_count() for seed in VARIED[:15]]
    assert sum(refused) >= 4


@pytest.mark.parametrize("seed", range(10_000, 10_008))
def test_invariants_hold_under_heavy_faults_on_eight_nodes(seed: int) -> None:
    play(Scenario(seed, nodes=8, trouble="rough"))


def test_checks_accept_result_computed_from_value_lost_before_cancel() -> None:
    play(Scenario(12, trouble="rough", callers=0))


def test_a_claim_is_not_taken_for_the_admission_that_it_has_overtaken() -> None:
    play(Scenario(42, trouble="partitions", streams=True, callers=0))


def test_without_faults_no_append_is_refused() -> None:
    assert play(Scenario(1, trouble="none")).cluster.refused_append_count() == 0


def test_simulation_is_deterministic_under_any_hash_seed() -> None:
    program = (
        "from meshflow.testing.sim.scenario import Scenario, Story; simulation = Story(Scenario(7)); simulation.run(); "
        "print(simulation.cluster.world.digest())"
    )
    told = [
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for hash_seed in ("1", "2")
    ]

    assert told[0] == told[1] == f"{play(Scenario(7)).cluster.world.digest()}\n"


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 100), marks=LONG)])
def test_a_half_broken_host_harms_nobody_else(fault: str, seeds: range) -> None:
    for seed in seeds:
        play(Scenario(seed, trouble=fault))


@pytest.mark.parametrize("seed", [54, 80])
def test_a_value_that_is_held_for_its_order_is_no_standstill(seed: int) -> None:
    play(Scenario(seed, trouble="no-store"))


@pytest.mark.parametrize("seed", [32, 57])
def test_owners_that_are_cut_off_cost_a_task_no_losses(seed: int) -> None:
    play(Scenario(seed, trouble="partitions", streams=True, callers=0))
