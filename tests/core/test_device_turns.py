"""For how long a node keeps a free GPU for its process."""

import pytest

from meshflow.core.worker.device_turns import DeviceTurns, DeviceWant, Tenant
from meshflow.ids import RunId
from meshflow.protocol.messages import Want
from meshflow.protocol.needs import Needs, WaitingRun
from tests.core.builders import ANN

GPU = Needs(gpus=1)
OWN = WaitingRun(RunId("own/1"), "ann", 0)
TENANT = Tenant.of(OWN.run, GPU)


def after(*durations_s: float) -> DeviceTurns:
    """Jobs of one run have followed each other on the device `a`, from the time 0."""
    turns = DeviceTurns()
    now = 0.0
    for took_s in durations_s:
        turns.job_began(TENANT, ("a",), OWN, now)
        now += took_s
        turns.note_duration(("a",), took_s, now)
        turns.job_left(("a",), now)
    return turns


@pytest.mark.parametrize(
    ("durations_s", "has_work", "until"),
    [
        pytest.param((3.0, 1.0), True, [6.0], id="idle for the cost"),
        pytest.param((3.0, 1.0), False, [4.2], id="idle for a tenth of it"),
        pytest.param((51.0, 1.0), False, [53.0], id="idle for a second"),
        pytest.param((3.0, *[1.0] * 16), True, [20.0], id="ten times the cost"),
        pytest.param((3.0, *[1.0] * 17), True, [], id="over"),
        pytest.param((400.0, 100.0), True, [600.0], id="upper bound"),
        pytest.param((3.0,), True, [6.0], id="only one job"),
        pytest.param((3600.0,), True, [], id="only one long job"),
        pytest.param((3.05, 3.0), True, [], id="cheap"),
    ],
)
def test_a_gpu_is_kept_for_a_bounded_time(durations_s: tuple[float, ...], has_work: bool, until: list[float]) -> None:
    want = Want("gpus=1", 2, run_count=2, runs=(OWN,) if has_work else ())
    kept = after(*durations_s).kept([DeviceWant(ANN, GPU, want)], ("a",), sum(durations_s))
    assert [each.until for each in kept] == pytest.approx(until)


@pytest.mark.parametrize(
    ("pause_s", "rival", "idle_s"),
    [
        pytest.param(0.4, "other/1", 0.8, id="twice the pause"),
        pytest.param(1.5, "other/1", 2.0, id="at most the cost"),
        pytest.param(2.5, "other/1", 0.2, id="loading again is quicker"),
        pytest.param(0.4, "own/1", 0.2, id="its next job may need the waiting one"),
    ],
)
def test_a_gpu_is_kept_for_the_usual_pause_of_its_run(pause_s, rival, idle_s):
    turns = after(3.0, 1.0)
    turns.note_waiting(TENANT, 4.0 + pause_s)
    turns.job_began(TENANT, ("a",), OWN, 7.0)
    turns.job_left(("a",), 8.0)
    want = Want("cpus=2 gpus=1", 1, run_count=1, runs=(WaitingRun(RunId(rival), "ann", 0),))
    (kept,) = turns.kept([DeviceWant(ANN, Needs(cpus=2, gpus=1), want)], ("a",), 8.0)
    assert kept.until == pytest.approx(8.0 + idle_s)


def test_a_job_gets_the_gpu_of_its_process_and_spares_a_loaded_model() -> None:
    turns = after(3.0, 1.0)
    other = Tenant.of(RunId("other/1"), GPU)
    assert turns.choose(Tenant.of(RunId("own/2"), Needs(gpus=1, memory_bytes=5)), ("b", "a"), (), 5.0) == ("a",)
    assert turns.choose(other, ("a", "b"), (), 5.0) == ("b",)
    assert turns.choose(other, ("a", "b"), ("b",), 5.0) == ("a",)
    assert turns.choose(other, ("a", "b"), (), 60.0) == ("a",)
