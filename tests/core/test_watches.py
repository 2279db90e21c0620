"""When a file is complete, and which node looks for it."""

from meshflow.core.upkeep.watches import Arrivals, Sighting, Version, reason_of, watcher_of
from meshflow.protocol.catalog import SCHEDULES, as_schedule
from meshflow.protocol.records import FolderWatch, Schedule, WatchStatus
from meshflow.protocol.structs import replace
from tests.core.builders import ANN, BOB, member, workflow_record

FOLDER = FolderWatch("/raw", "$n.h5", "", 5.0, 20, "lab")
[WATCH] = SCHEDULES.read(as_schedule(workflow_record(), Schedule("", "UTC", (), watch=FOLDER)))


def seen(size, at=0, is_marked=False):
    return Sighting(Version(size, at), is_marked)


def test_file_is_complete_when_it_has_not_changed_for_the_quiet_time():
    arrivals = Arrivals(5.0)
    sizes = {0: 1, 4: 2, 8: 2, 9: 2}
    assert [arrivals.complete({"a": seen(size)}, at, at) for at, size in sizes.items()] == [[], [], [], ["a"]]


def test_time_of_a_slow_look_does_not_count_as_quiet():
    arrivals = Arrivals(5.0)
    arrivals.complete({"a": seen(1)}, 0, 10)
    assert arrivals.complete({"a": seen(1)}, 11, 21) == []


def test_marked_files_are_complete_at_once_and_the_oldest_goes_first():
    files = {"a": seen(1, 2, True), "b": seen(1, 1, True), "c": seen(1)}
    assert Arrivals(5.0).complete(files, 0, 0) == ["b", "a"]


def test_store_is_asked_about_a_file_only_when_it_is_new_has_changed_or_returns():
    arrivals, files = Arrivals(0.0), {"a": seen(1), "b": seen(1)}
    arrivals.note_done("a", files["a"].version)
    assert arrivals.unknown(files) == ["b"]
    assert arrivals.complete(files, 0, 0) == ["b"]
    assert (arrivals.unknown(files), arrivals.unknown({"a": seen(2)})) == ([], ["a"])
    arrivals.complete({}, 1, 1)
    assert arrivals.unknown(files) == ["a", "b"]


def test_watcher_is_on_the_host_of_the_watch_if_a_node_there_can_do_it():
    ann, bob = member(ANN, host="lab"), member(BOB, host="other")
    unable = [replace(ann, queues=("task",)), replace(ann, is_draining=True)]
    assert watcher_of(WATCH, [bob, ann]) == ANN
    assert watcher_of(WATCH, [*unable, bob]) == BOB
    assert watcher_of(WATCH, unable) == ANN  # No node serves its queue.
    assert watcher_of(WATCH, [replace(ann, is_draining=True)]) is None
    assert watcher_of(WATCH._replace(is_active=False), [ann]) is None


def test_watch_without_a_recent_report_is_not_shown_as_watching():
    status = WatchStatus("ann", 2000.0)
    assert [reason_of(WATCH, status, now).code for now in (2010.0, 2100.0)] == ["watching", "no_node_for_queue"]
