"""The commands that batches cost on a real server. Each command is a round trip."""

import secrets
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pymongo
import pytest
from pymongo import monitoring
from pymongo.database import Database

from meshflow.core.upkeep.result_generations import generation, lookup_requests, save_requests
from meshflow.errors import StoreError, StoreUnavailable
from meshflow.ids import NodeId
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import (
    Append,
    GetBlob,
    ListNodes,
    LoadRun,
    PutBlob,
    ReadLog,
    Refused,
    RegisterNode,
    RemoveRun,
    Request,
    UpdateRun,
    WriteOutput,
)
from meshflow.store.memory import MemoryStore
from meshflow.store.mongo import Fence, MongoStore
from meshflow.store.mongo_collections import Write
from meshflow.store.mongo_connection import MAJORITY_MS
from tests.store.contract_base import DAG, RUN, create

pytestmark = pytest.mark.system

NOW = 1_800_000_000.0
NODE = RegisterNode(NodeId("aa" * 8), "tcp://192.0.2.1:1", 1.0)


class Commands(monitoring.CommandListener):
    """The commands of a client, except those of the thread that makes the indexes."""

    def __init__(self) -> None:
        self.sent: list[dict[str, Any]] = []

    def started(self, event: monitoring.CommandStartedEvent) -> None:
        if event.command_name != "createIndexes":
            self.sent.append(dict(event.command))

    def succeeded(self, event: monitoring.CommandSucceededEvent) -> None:
        pass

    def failed(self, event: monitoring.CommandFailedEvent) -> None:
        pass


@pytest.fixture
def commands() -> Commands:
    return Commands()


@pytest.fixture(scope="module")
def database(server_uri: str) -> Iterator[Database[Any]]:
    with pymongo.MongoClient[Any](server_uri) as client:
        if client.server_info()["versionArray"] < [8]:
            pytest.skip("before MongoDB 8, a command writes to one collection")
        made = client[f"meshflow-test-{secrets.token_hex(4)}"]
        yield made
        client.drop_database(made)


@pytest.fixture
def store(server_uri: str, database: Database[Any], commands: Commands) -> Iterator[MongoStore]:
    """It has a run, and no command has been counted."""
    for name in database.list_collection_names():  # The server needs much longer to make collections anew.
        database[name].delete_many({})
    with closing(MongoStore(server_uri, database=database.name, event_listeners=[commands])) as store:
        store.perform([create()])
        commands.sent.clear()
        yield store


def append(seq: int, token: str = "mine") -> Append:
    return Append(Batch(RUN, seq, token, ()))


def test_plain_writes_are_one_command_that_waits_for_the_majority(store: MongoStore, commands: Commands) -> None:
    batch: list[Request] = [append(0), UpdateRun(RUN, 1, done=1), NODE, WriteOutput(RUN, "t", 1, "stdout", 0, b"x")]
    assert store.perform(batch) == [True] * 4
    assert [each["writeConcern"] for each in commands.sent] == [{"w": "majority", "j": True, "wtimeout": MAJORITY_MS}]


def test_follow_ups_are_in_the_same_command(store: MongoStore, commands: Commands) -> None:
    asks = [([append(0)], [append(1)]), ([NODE], [])]
    assert store.perform_asks(asks) == [[True, True], [True]]
    assert len(commands.sent) == 1


def test_reads_beside_plain_writes_see_the_earlier_ones_and_need_no_commit(
    store: MongoStore, commands: Commands
) -> None:
    batch: list[Request] = [ListNodes(), append(0), NODE, ReadLog(RUN)]
    assert store.perform(batch) == MemoryStore().perform(batch)
    assert [each.get("find") for each in commands.sent] == ["nodes", None, "log", "store"]
    assert {each["readConcern"]["level"] for each in commands.sent if "find" in each} == {"majority"}


def test_a_refused_append_stops_its_follow_ups_and_nothing_else(store: MongoStore) -> None:
    store.perform([append(1, "rival")])
    asks = [([append(0)], [append(1), append(2)]), ([append(1), NODE], [append(3)]), ([append(4)], [append(5)])]
    assert store.perform_asks(asks) == [[True, False], [False, True], [True, True]]
    (log,) = store.perform([ReadLog(RUN)])
    assert [(each.seq, each.token) for each in log] == [(0, "mine"), (1, "rival"), (4, "mine"), (5, "mine")]


@pytest.mark.parametrize("change", ["emptied", "replaced", "it moves"])
def test_no_plain_write_reaches_another_store_or_one_with_a_fence(
    store: MongoStore, database: Database[Any], change: str
) -> None:
    if change == "emptied":
        database["store"].delete_many({})
    elif change == "replaced":
        database["store"].update_one({}, {"$set": {"id": "another"}})
    else:
        store.set_fence(Fence("mover", change))
    markers = list(database["store"].find())
    for batch in ([append(0)], [LoadRun(RUN), append(0)]):
        with pytest.raises(StoreError, match=change):
            store.perform(batch)
    assert database["log"].find_one() is None
    assert list(database["store"].find()) == markers


def test_a_command_is_not_answered_if_a_fence_came_in_its_middle(
    store: MongoStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    fence = Write("store", "update", {"_id": "store"}, {"$set": {"fence": {"mover": "a", "reason": "it moves"}}})
    monkeypatch.setattr(store._durable, "_plain_write", lambda _: fence)
    with pytest.raises(StoreUnavailable, match="it moves"):
        store.perform([append(0)])


def test_blobs_are_read_with_one_command(store: MongoStore, commands: Commands) -> None:
    store.perform([PutBlob(RUN, str(number), bytes(number)) for number in range(150)])
    commands.sent.clear()
    numbers = [*range(200), 7]
    found = store.perform([GetBlob(DAG, str(number)) for number in numbers])
    assert found == [bytes(number) if number < 150 else None for number in numbers]
    assert [each.get("find") for each in commands.sent] == ["blobs", "store"]
    assert store.perform([GetBlob(RUN, str(number)) for number in range(2500, 0, -1)])[-2:] == [bytes(2), bytes(1)]


def test_blobs_above_the_limit_of_their_request_are_not_read(store: MongoStore, commands: Commands) -> None:
    store.perform([PutBlob(RUN, "small", b"12"), PutBlob(RUN, "large", b"123")])
    commands.sent.clear()
    small, large, missing = store.perform([GetBlob(RUN, key, max_bytes=2) for key in ("small", "large", "missing")])
    assert (small, type(large), missing) == (b"12", Refused, None)
    (read,) = [each for each in commands.sent if "data" in each["projection"]]
    assert read["filter"] == {"_id": {"$in": [{"run": RUN, "key": "small"}]}}
    assert store.perform([GetBlob(RUN, "large", max_bytes=2), GetBlob(RUN, "large")]) == [large, b"123"]


def test_the_commands_for_saved_results_do_not_grow_with_their_number(store: MongoStore, commands: Commands) -> None:
    counts = []
    for count in (1, 2, 50):
        commands.sent.clear()
        saves = [each for number in range(count) for each in save_requests(f"task/{number}", b"x", NOW + number)]
        assert store.perform(saves) == [count == 1, True, *[False, True] * (count - 1)]
        counts.append(len(commands.sent))
    assert counts[1] == counts[2] == 5
    assert store.perform(lookup_requests("task/49", NOW)) == [b"x", None]


def test_an_entry_is_created_again_after_its_removal_in_the_same_batch(store: MongoStore) -> None:
    creation, _ = save_requests("task/0", b"x", NOW)
    batch: list[Request] = [creation, RemoveRun(generation(NOW)), creation, creation]
    assert store.perform(batch) == MemoryStore().perform(batch)
