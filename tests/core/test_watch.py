"""Who is told of what, and for how long."""

from meshflow.core.watch import Watchers
from meshflow.ids import RunId
from meshflow.protocol.client_messages import Watch, Watched
from meshflow.protocol.effects import Send
from meshflow.protocol.records import Batch, Noted
from meshflow.protocol.requests import WriteOutput
from tests.core.builders import ANN, BOB, RUN, WF

ALL = RunId("")
BATCH = Batch(RUN, 3, "token", (Noted("hm"),))
OUTPUT = WriteOutput(RUN, "a", 1, "stdout", 0, b"hello")


def test_nothing_is_sent_without_watchers() -> None:
    assert Watchers().notify(RUN, BATCH, (), 0.0) == []


def test_workflow_run_watcher_gets_only_that_run_and_its_dag_runs() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(WF, 5.0), now=0.0)
    assert watchers.notify(RUN, BATCH, (), 1.0) == [Send(ANN, Watched(BATCH))]
    assert watchers.notify(WF, BATCH, (), 1.0) == [Send(ANN, Watched(BATCH))]
    assert watchers.notify(RunId("other/d:1"), BATCH, (), 1.0) == []


def test_watcher_of_all_runs_gets_each_update_once() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(ALL, 5.0), now=0.0)
    watchers.watch(ANN, Watch(WF, 5.0), now=0.0)
    watchers.watch(BOB, Watch(ALL, 5.0), now=0.0)
    sent = watchers.notify(RUN, None, [OUTPUT], 1.0)
    assert sent == [Send(peer, Watched(None, (OUTPUT,))) for peer in (ANN, BOB)]


def test_a_watch_ends_unless_it_is_renewed() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(ALL, 5.0), now=0.0)
    assert watchers.notify(RUN, BATCH, (), 5.0) == []
    watchers.watch(ANN, Watch(ALL, 5.0), now=5.0)
    assert watchers.notify(RUN, BATCH, (), 9.9) != []


def test_forgotten_watcher_gets_no_updates() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(ALL, 5.0), now=0.0)
    watchers.watch(BOB, Watch(ALL, 5.0), now=0.0)
    watchers.forget(ANN)
    assert watchers.notify(RUN, BATCH, (), 1.0) == [Send(BOB, Watched(BATCH))]


def test_watch_duration_is_capped() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(ALL, 1e300), now=0.0)
    assert watchers.notify(RUN, BATCH, (), 3600.0) == []


def test_new_watch_over_limit_evicts_least_recently_renewed() -> None:
    """A program that waits for many short runs in a row must hear of the last as quickly as of the first."""
    watchers = Watchers()
    for number in (*range(10_000), 0, 10_000):
        watchers.watch(ANN, Watch(RunId(f"run {number}"), 5.0), now=0.0)
    reported = [number for number in range(10_001) if watchers.notify(RunId(f"run {number}"), BATCH, (), 1.0)]
    assert reported == [0, *range(2, 10_001)]


def test_watcher_without_tasks_gets_only_workflow_run_updates() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(WF, 5.0, with_tasks=False), now=0.0)
    watchers.watch(BOB, Watch(ALL, 5.0, with_tasks=False), now=0.0)
    assert watchers.notify(WF, BATCH, (), 1.0) == [Send(ANN, Watched(BATCH)), Send(BOB, Watched(BATCH))]
    assert watchers.notify(RUN, BATCH, (), 1.0) == []
    assert watchers.notify(RUN, None, [OUTPUT], 1.0) == []


def test_two_watches_of_one_peer_expire_independently() -> None:
    watchers = Watchers()
    watchers.watch(ANN, Watch(WF, 5.0), now=0.0)
    watchers.watch(ANN, Watch(WF, 9.0, with_tasks=False), now=1.0)
    assert (watchers.of(WF, 2.0), watchers.of(RUN, 2.0)) == ([ANN], [ANN])
    assert (watchers.of(WF, 6.0), watchers.of(RUN, 6.0)) == ([ANN], [])
