"""When a node returns, the attempt that is further ahead goes on."""

import pytest

from meshflow.core.owner.relay import Relay
from meshflow.core.worker.held_jobs import HeldJobs
from meshflow.core.worker.running_times import RunningTimes
from meshflow.protocol.attempts import CONFIRM
from meshflow.protocol.effects import Emit, Send
from meshflow.protocol.events import ResultDiscarded
from meshflow.protocol.jobs import TaskJob
from meshflow.protocol.keys import call_key
from meshflow.protocol.messages import COMPLETED_S, Cancel, Returned, Signal
from meshflow.protocol.outcome_adapter import read_outcome
from meshflow.protocol.outcomes import Cause, Outcome, Topic
from meshflow.protocol.records import Noted, RunEnded, State, Stop, Value
from meshflow.system.shared_disks import has_exports, has_network_disk
from tests.core.builders import ANN, BOB, ME, RUN, attempt, dag, finished, member, task
from tests.core.driven import DrivenDag

APART = ("kernel 1",), ("kernel 2", "network")
SHARED = ("kernel 1", "network"), ("kernel 2", "network")


def after_outage(disks=APART, **options):
    """ANN has had the first attempt since 0 s, and BOB the second since 100 s."""
    driven = DrivenDag(dag("a", "", task("a", **options)))
    hosts = [member(node, host=node, disk_groups=groups) for node, groups in zip((ANN, BOB), disks, strict=True)]
    driven.dispatcher.set_members([member(ME), *hosts])
    driven.hand_out(0)
    driven.owner.liveness.node_gone(ANN)
    driven.hand_out(0, to=BOB, now=100.0)
    return driven


def come_back(driven, ran_s, now=110.0):
    """Returns the cancellations."""
    liveness = driven.owner.liveness
    liveness.node_back(ANN, now)
    liveness.keep_ahead(ANN, {attempt(0): ran_s}, now)
    liveness.on_holding(ANN, [attempt(0)], now, is_answer=False)
    return [each for each in driven.write(now).released if isinstance(each.message, Cancel)]


@pytest.mark.parametrize("ran_s", [11.0, COMPLETED_S])
def test_the_first_attempt_replaces_the_second_if_it_is_ahead(ran_s):
    driven = after_outage()
    assert come_back(driven, ran_s) == [Send(BOB, Cancel((attempt(0, 2),)))]
    assert driven.report(finished(attempt(0, 2)), by=BOB) == [Emit(ResultDiscarded(*attempt(0, 2), BOB))]
    driven.report(finished(attempt(0)))
    assert (driven.fold.states, driven.fold.ends[0].attempt) == ([State.COMPLETED], 1)
    assert not driven.fold.history.losses[0]
    (end,) = [entry for entry in driven.write().entries if isinstance(entry, RunEnded)]
    assert [note.topic for note in read_outcome(end).notes] == [Topic.SECOND_START]


@pytest.mark.parametrize(
    ("ran_s", "disks", "options"),
    [(9.0, APART, {}), (11.0, SHARED, {}), (11.0, ((), ("kernel 2",)), {}), (11.0, APART, {"needs": "camera=1"})],
    ids=["behind", "shared disk", "unknown disks", "instrument"],
)
def test_otherwise_the_second_attempt_goes_on(ran_s, disks, options):
    assert come_back(after_outage(disks, **options), ran_s) == [Send(ANN, Cancel((attempt(0),)))]


def test_a_step_has_its_own_folder_even_on_a_shared_disk_until_it_saves_an_output():
    assert come_back(after_outage(SHARED, has_files=True), 11.0) == [Send(BOB, Cancel((attempt(0, 2),)))]
    driven = after_outage(SHARED, has_files=True)
    asked = Signal(RUN, call_key(attempt(0, 2), 1), CONFIRM, {})
    Relay(driven.owner, driven.asks, resend_s=1.0).from_task(BOB, asked, 105.0)
    assert come_back(driven, 11.0) == [Send(ANN, Cancel((attempt(0),)))]


def test_a_result_from_the_absence_is_not_discarded_before_the_decision():
    driven = after_outage()
    assert driven.report(finished(attempt(0))) == []
    driven.owner.liveness.node_back(ANN, 110.0)
    assert driven.report(finished(attempt(0))) == []
    come_back(driven, COMPLETED_S)
    driven.report(finished(attempt(0)))
    assert driven.fold.ends[0].attempt == 1


def test_an_attempt_survives_several_absences():
    driven = after_outage()
    come_back(driven, 110.0)
    driven.owner.liveness.node_gone(ANN)
    assert driven.owner.liveness.node_back(ANN, 120.0)
    driven.owner.liveness.node_gone(ANN)
    assert driven.hand_out(0, to=BOB, now=130.0) == [attempt(0, 3)]
    assert come_back(driven, 140.0, now=140.0) == [Send(BOB, Cancel((attempt(0, 3),)))]


def silent_with_only_attempt():
    """ANN has a task with `at_most_once`, and was declared dead at 100 s without a sign that its process has ended."""
    driven = DrivenDag(dag("a", "", task("a", at_most_once=True)))
    driven.hand_out(0)
    driven.write()
    driven.dispatcher.set_members([member(ME), member(BOB)])
    driven.dispatcher.absences.note_silent(ANN, 100.0, 30.0)
    assert driven.owner.liveness.node_gone(ANN) == []
    return driven


def test_a_task_that_cannot_repeat_waits_for_its_silent_node():
    driven = silent_with_only_attempt()
    driven.owner.wake(125.0)
    driven.dispatcher.absences.note_joined(ANN, 126.0)
    driven.owner.liveness.node_back(ANN, 126.0)
    driven.owner.wake(200.0)
    driven.report(finished(attempt(0)))
    assert driven.fold.states == [State.COMPLETED]


@pytest.mark.parametrize(("stop", "now"), [(None, 131.0), (Stop.CANCEL, 101.0)])
def test_it_is_lost_if_the_node_stays_away_or_the_run_is_cancelled(stop, now):
    driven = silent_with_only_attempt()
    if stop:
        driven.owner.ask_stop(stop, Outcome(Cause.RUN_STOPPED))
    assert driven.owner.liveness.deadline() <= now
    driven.owner.wake(now)
    assert "it may run at most once" in driven.fold.ends[0].reason


def with_value_on_ann(names="a b", edges="a>b"):
    driven = DrivenDag(dag(names, edges, task("a", queue="gpu")))
    driven.dispatcher.set_members([member(ME), member(ANN, queues=("gpu",)), member(BOB)])
    driven.begin()
    driven.hand_out(0)
    driven.report(finished(attempt(0), value=Value(b"", "model", 100_000, ANN)))
    driven.hand_out(*range(1, len(names.split())), to=BOB)
    return driven


def is_recomputed(driven, now, first=1):
    """BOB has not got the value."""
    driven.report(Returned(attempt(1), lacks=("model",)), by=BOB, first=first, now=now)
    return driven.fold.states[0] is not State.COMPLETED


@pytest.mark.parametrize(("now", "expected"), [(101.0, False), (106.0, True)])
def test_a_value_is_not_lost_while_its_reader_may_not_know_that_its_node_is_back(now, expected):
    driven = with_value_on_ann()
    driven.dispatcher.absences.note_joined(ANN, 100.0)
    assert is_recomputed(driven, now) is expected


@pytest.mark.parametrize(("queue", "now", "expected"), [("task", 110, False), ("task", 131, True), ("gpu", 110, True)])
def test_a_value_on_a_silent_far_node_is_awaited_if_no_other_node_could_make_it(queue, now, expected):
    driven = with_value_on_ann()
    driven.dispatcher.set_members([member(ME), member(BOB, queues=("task", queue))])
    driven.dispatcher.absences.note_silent(ANN, 100.0, 30.0)
    assert is_recomputed(driven, now) is expected


@pytest.mark.parametrize(("names", "edges", "topics"), [("a b", "a>b", []), ("a b c", "a>b a>c", [Topic.RECOMPUTED])])
def test_the_run_tells_of_a_recomputed_value_that_another_task_has_read(names, edges, topics):
    driven = with_value_on_ann(names, edges)
    assert is_recomputed(driven, 100.0)
    assert [entry.note.topic for entry in driven.write().entries if isinstance(entry, Noted) and entry.note] == topics


def test_stops_of_a_node_are_no_running_time():
    held = HeldJobs()
    times = RunningTimes(held)
    times.note_stop(50.0, 90.0)
    held.add(TaskJob(attempt=attempt(0), name="a", workflow="w", queue="task", payload="a"), {}, ME, 100.0)
    held.start(1, 100.0)
    times.note_stop(20.0, 125.0)
    times.note_completed(attempt(1), 5.0)
    assert dict(times.of([attempt(0), attempt(1), attempt(2)], 130.0)) == {attempt(0): 10.0, attempt(1): COMPLETED_S}


@pytest.mark.parametrize(
    ("mount", "is_shared"),
    [
        ("lab:/data /data nfs4 rw,relatime 0 0", True),
        ("none /scratch unheard-of rw 0 0", True),
        ("cvmfs2 /cvmfs/soft fuse ro,nosuid 0 0", False),
        ("proc /proc proc rw 0 0", False),
    ],
)
def test_any_writable_disk_that_is_not_known_to_be_local_may_be_shared(mount, is_shared):
    assert has_network_disk(f"/dev/vda / ext4 rw 0 0\n{mount}\n") is is_shared


def test_a_server_of_nfs_shares_its_disks():
    assert not has_exports("# Version 1.1\n# Path Client(Flags) # IPs\n")
    assert has_exports("# Version 1.1\n/data\t192.0.2.0/24(rw)\n")
