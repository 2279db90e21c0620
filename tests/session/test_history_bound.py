"""The bound of the history of `meshflow run`, on a real SQLite store."""

import time
from contextlib import closing

import pytest

from meshflow.core.upkeep.result_generations import lookup_requests, newest, save_requests
from meshflow.protocol.catalog import HISTORY
from meshflow.protocol.records import RunRecord, State
from meshflow.protocol.requests import CreateRun, ListRuns
from meshflow.session.history import bound
from meshflow.session.history.command_store import CommandStore
from meshflow.store.sqlite import SqliteStore


@pytest.fixture
def store(tmp_path):
    with closing(SqliteStore(tmp_path / "store.sqlite")) as opened:
        yield opened


def add_run(store, name, size_bytes=0, state=State.FAILED):
    record = RunRecord(name, name, name, "workflow", state=state, created_at=time.time())
    store.perform([CreateRun(record, {"data": bytes(size_bytes)})])


def command(store, id, folder="/a"):
    return CommandStore(store, id, b"[]", folder)


def names(store):
    return [each.name for each in store.perform([ListRuns(workflows_only=True)])[0]]


def test_oversized_run_stays_until_there_is_a_newer_one_and_displaces_nothing(store):
    add_run(command(store, "1"), "small")
    add_run(command(store, "2"), "huge", 50_000)
    assert bound.trim(store, 0, 10_000, {"a command without a run"})["2"] > 50_000
    assert names(store) == ["huge", "small"]
    add_run(command(store, "3"), "next")
    bound.trim(store, 0, 10_000, {"3"})
    assert names(store) == ["next", "small"]


def test_submitted_open_and_living_runs_stay(store):
    add_run(store, "submitted")
    add_run(command(store, "0"), "submitted")  # A task submits with the same id.
    add_run(command(store, "1"), "open", state=State.RUNNING)
    for name in ("living", "old", "newest"):
        add_run(command(store, name), name)
    bound.trim(store, 1, 0, {"living"})
    assert names(store) == ["newest", "living", "open", "submitted"]


def test_merged_entries_still_bound_the_cache(store):
    def cached():
        return [each for each in range(200) if newest(store.perform(lookup_requests(str(each), time.time())))[0]]

    for number in range(200):
        view = command(store, f"{number:024}")
        view.perform(save_requests(str(number), bytes(100), time.time()))
        bound.note_cached(store, f"{number:024}", view.cached)
    bound.trim(store, 0, 0, set())
    assert (len(HISTORY.read(store.perform([HISTORY.all()])[0])), len(cached())) == (101, 200)
    bound.trim(store, 0, 15_000, set())
    assert cached() == [*range(100, 200)]


def test_cached_result_is_hidden_only_from_commands_in_other_folders(store):
    def found(view):
        return newest(view.perform(lookup_requests("key", time.time())))[0]

    first, copy = command(store, "1"), command(store, "2", "/copy")
    store.perform(save_requests("key", b"submitted", time.time()))
    assert found(copy) == b"submitted"
    first.perform(save_requests("key", b"first", time.time()))
    assert [*map(found, (command(store, "3"), store, copy))] == [b"first", b"first", None]
    copy.perform(save_requests("key", b"copy", time.time()))
    assert [*map(found, (first, copy))] == [None, b"copy"]


def test_a_cached_result_that_the_living_command_uses_stays(store):
    old = command(store, "1" * 24)
    for key in ("used", "unused"):
        old.perform(save_requests(key, b"result", time.time()))
    bound.note_cached(store, "1" * 24, old.cached)
    living = command(store, "2")
    living.perform(lookup_requests("used", time.time()))
    bound.trim(store, 0, 1, {"2"}, living.used)
    left = [newest(store.perform(lookup_requests(key, time.time())))[0] for key in ("used", "unused")]
    assert left == [b"result", None]
