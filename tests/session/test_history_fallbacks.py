"""Whenever the history becomes full or unavailable, the node gets the answers of a store that works."""

import shutil
import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest

from meshflow.errors import StoreFull, StoreUnavailable
from meshflow.protocol import requests as ask
from meshflow.protocol.inbox import inbox_of
from meshflow.protocol.records import Batch, RunRecord, State
from meshflow.session.history import overflow
from meshflow.session.history.history_file import HistoryFile
from meshflow.session.history.mirror import MirroredStore
from meshflow.store.base import ELECTION_S
from meshflow.store.memory import MemoryStore

EARLIER = "e" * 24
RUN = "f" * 24
DAG = f"{RUN}/main:1"
LARGE = bytes(100_000)


def record(run, at, parent=None, foreground="command"):
    return RunRecord(run=run, name="", workflow="w", queue="q", created_at=at, parent=parent, foreground=foreground)


BEFORE = [ask.CreateRun(record(EARLIER, 1.0, foreground=""), {"value/kept": b"k"}, {"data": {"a": 1}, "meta": {}})]
WRITES = [
    ask.CopyBlob(RUN, EARLIER, "value/kept"),
    ask.CopyDocument(RUN, EARLIER),
    ask.CreateRun(record(RUN, 2.0), {"workflow": b"w"}),
    ask.CreateRun(record(DAG, 3.0, RUN), {}),
    ask.Append(Batch(DAG, 0, "first", (), 4.0)),
    ask.PutBlob(DAG, "value/large", LARGE),
    ask.ExtendField(RUN, "data", "list", (1,), "token"),
    ask.WriteOutput(DAG, "fit", 1, "stdout", 0, b"line"),
    ask.Append(Batch(DAG, 0, "rival", (), 5.0)),
    ask.UpdateRun(DAG, 1, State.COMPLETED),
    ask.Append(Batch(DAG, 1, "second", (), 6.0)),
]
READS = [
    *(ask.GetBlob(RUN, key) for key in ("workflow", "value/kept", "value/large", "missing")),
    *(ask.CopyBlob(RUN, RUN, key) for key in ("value/large", "missing")),
    *(ask.LoadRun(run) for run in (EARLIER, RUN, DAG)),
    ask.GetField(RUN, "data", ""),
    ask.ReadLog(DAG),
    ask.ReadOutput(RUN),
    ask.ListRuns(is_open=True),
    ask.ListRuns(limit=2),
]


class StoreWithQuota(MemoryStore):
    refuses = staticmethod(lambda request: False)

    def perform(self, requests):
        if any(self.refuses(each) for each in requests if not isinstance(each, ask.READS)):
            raise StoreFull("full")
        return super().perform(requests)


@pytest.fixture
def history():
    history = StoreWithQuota()
    history.perform(BEFORE)
    return history


@pytest.fixture
def store(history, tmp_path):
    with closing(overflow.OverflowStore(history, tmp_path, tmp_path)) as store:
        yield store


def expected():
    return MemoryStore().perform([*BEFORE, *WRITES, *READS])[1:]


@pytest.mark.parametrize("count", range(len(WRITES)))
def test_runs_move_when_the_history_takes_nothing_more(store, history, count):
    answers = store.perform(WRITES[:count])
    history.refuses = lambda request: True
    answers += [store.perform([each])[0] for each in (*WRITES[count:], *READS)]
    assert answers == expected()
    assert store.has_moved


def test_runs_stay_if_only_a_value_exceeds_the_quota(store, history):
    history.refuses = lambda request: getattr(request, "data", None) == LARGE
    assert store.perform([*WRITES, *READS]) == expected()
    assert (store.lacks_values, store.has_moved) == (True, False)


def test_nothing_moves_to_a_disk_that_is_full_too(store, history, monkeypatch):
    monkeypatch.setattr(overflow, "free_bytes", lambda path: 1000)
    history.refuses = lambda request: True
    with pytest.raises(StoreFull):
        store.perform(WRITES)
    history.refuses = lambda request: False
    assert store.perform([*WRITES, *READS]) == expected()
    assert (store.lacks_values, store.has_moved) == (False, False)


def unavailable(requests):
    raise StoreUnavailable("gone")


@pytest.mark.parametrize("count", range(2, len(WRITES)))
def test_mirror_takes_over_after_a_long_outage(history, count):
    now = 0.0
    store = MirroredStore(history, MemoryStore(), lambda: now)
    answers = store.perform(WRITES[:count])
    history.perform = unavailable
    with pytest.raises(StoreUnavailable):
        store.perform(WRITES[count:])
    now = ELECTION_S
    answers += store.perform([*WRITES[count:], *READS])
    differing = [each for each, own, right in zip(WRITES + READS, answers, expected(), strict=True) if own != right]
    assert differing == [ask.LoadRun(EARLIER), ask.ListRuns(is_open=True)]  # Only the earlier run is missing.


def move_to_mirror(history, *requests):
    """A store that has performed the requests, and has then lost its history for a while."""
    store = MirroredStore(history, MemoryStore(), iter(range(0, 10_000, 100)).__next__)
    store.on_move = Mock()
    store.perform([*WRITES, *requests])
    history.perform = unavailable
    store.perform(READS)
    store.on_move.assert_called_once()
    del history.perform
    return store


def test_refused_write_does_not_disable_the_mirror(history):
    refused = ask.ExtendField(RUN, "data", "a", (1,), "other token")
    assert isinstance(move_to_mirror(history, refused).perform([refused])[0], ask.Refused)


def test_mirror_has_what_the_run_has_read_of_other_runs(history):
    read = ask.GetBlob(EARLIER, "value/kept")
    assert move_to_mirror(history, read).perform([read]) == [b"k"]


def test_value_that_is_sent_after_the_move_arrives(history):
    store = move_to_mirror(history)
    sent = Batch(inbox_of(RUN), 0, "sent", (), 7.0)
    history.perform([ask.Append(sent)])
    assert store.perform([ask.ReadLog(inbox_of(RUN))]) == [(sent,)]


def test_runs_move_before_the_last_room_is_gone(history, tmp_path, monkeypatch):
    monkeypatch.setattr(overflow, "free_bytes", lambda path: 10**10 if path == tmp_path else 20_000_000)
    with closing(overflow.OverflowStore(history, tmp_path / "history", tmp_path)) as store:
        store.on_move = Mock()
        assert [store.perform([each])[0] for each in WRITES + READS] == expected()
        store.on_move.assert_called_once()


def test_mirror_that_has_missed_a_write_is_never_used(history):
    mirror = StoreWithQuota()
    mirror.refuses = lambda request: isinstance(request, ask.ExtendField)
    store = MirroredStore(history, mirror, iter(range(0, 10_000, 100)).__next__)
    assert [store.perform([each])[0] for each in WRITES + READS] == expected()
    history.perform = unavailable
    with pytest.raises(StoreUnavailable):
        store.perform(READS)


@pytest.mark.parametrize(("room", "is_kept"), [(100_000_000, True), (50_000_000, False)])
def test_value_stays_in_the_history_while_the_log_keeps_its_room(history, tmp_path, monkeypatch, room, is_kept):
    monkeypatch.setattr(overflow, "free_bytes", lambda path: 10**10 if path == tmp_path else room)
    with closing(overflow.OverflowStore(history, tmp_path / "history", tmp_path)) as store:
        assert [store.perform([each])[0] for each in WRITES + READS] == expected()
        assert (store.lacks_values, store.has_moved) == (not is_kept, False)


@pytest.fixture
def file(tmp_path):
    """A history in a real file, and its path."""
    path = tmp_path / "state" / "store.sqlite"
    with closing(HistoryFile(path, busy_s=0.01)) as history:
        history.perform(BEFORE)
        yield history, path


@pytest.mark.parametrize("count", [2, 6, len(WRITES) - 1])
@pytest.mark.parametrize("fault", ["locked", "removed", "replaced"])
def test_runs_move_when_the_file_stays_unavailable(file, tmp_path, request, fault, count):
    history, path = file
    now = 0.0
    store = overflow.OverflowStore(history, path, tmp_path, lambda: now)
    request.addfinalizer(store.close)
    answers = store.perform(WRITES[:count])
    if fault == "locked":
        other = sqlite3.connect(path)
        request.addfinalizer(other.close)
        other.execute("BEGIN EXCLUSIVE")
    else:
        shutil.rmtree(path.parent)
    if fault == "replaced":
        successor = HistoryFile(path)
        request.addfinalizer(successor.close)
        successor.perform(BEFORE)

    with pytest.raises(StoreUnavailable):
        store.perform(WRITES[count:])
    store.perform([ask.LoadRun(EARLIER)])  # A read does not end the outage.
    now = ELECTION_S
    answers += store.perform([*WRITES[count:], *READS])
    assert answers == expected()
    if fault == "replaced":
        history.close()
        with closing(HistoryFile(path)) as reader:
            assert [each.run for each in reader.perform([ask.ListRuns()])[0]] == [EARLIER]


def test_short_outages_do_not_add_up(file, tmp_path):
    history, path = file
    now = 0.0
    store = overflow.OverflowStore(history, path, tmp_path, lambda: now)
    for write in WRITES[:3]:
        with closing(sqlite3.connect(path)) as other:
            other.execute("BEGIN EXCLUSIVE")
            with pytest.raises(StoreUnavailable):
                store.perform([write])
        store.perform([write])
        now += ELECTION_S
    assert not store.has_moved
