"""The store in MongoDB: what it leaves there for others to read, and how it asks.

Real pymongo, over a socket, to the stand-in.
"""

import pickle
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

import gridfs
import pymongo
import pytest
from bson import ObjectId
from pymongo.database import Database

from meshflow.errors import StoreError
from meshflow.ids import RunId
from meshflow.protocol.records import Batch, State, Stop, TaskEnded, Value
from meshflow.protocol.requests import (
    Append,
    AskStop,
    CopyBlob,
    CreateDocument,
    CreateRun,
    ExtendField,
    GetBlob,
    GetField,
    ListRuns,
    LoadRun,
    Pickled,
    PutBlob,
    ReadLog,
    Refused,
    RemoveDocument,
    RemoveRun,
    Request,
    SetFields,
    Sweep,
    UpdateRun,
    WriteOutput,
)
from meshflow.store import mongo_document
from meshflow.store.mongo import MongoStore
from meshflow.store.rules import LARGE_BYTES
from tests.store.contract_base import OTHER, RUN, ask, create, end, load, record
from tests.store.mongod_standin import MongodStandIn

LARGE = b"x" * (LARGE_BYTES + 1)
HUGE = b"x" * (17 * 1024 * 1024)
MAJORITY = {"w": "majority", "j": True, "wtimeout": 20_000}


@pytest.fixture
def store(mongo_url: str) -> Iterator[MongoStore]:
    """An empty store."""
    store = MongoStore(mongo_url)
    yield store
    store.close()


@pytest.fixture
def database(mongo_url: str) -> Iterator[Database[dict[str, Any]]]:
    """The same database, as any other program sees it."""
    with pymongo.MongoClient[dict[str, Any]](mongo_url) as client:
        yield client.get_default_database()


def document(database: Database[dict[str, Any]]) -> dict[str, Any]:
    """The document of the run."""
    found = database["workflow-data"].find_one({"_id": ObjectId(RUN)})
    assert found is not None
    return found


def file_count(database: Database[dict[str, Any]]) -> int:
    """How many files there are in GridFS; that no chunk is without its file is checked on the way."""
    files = [each["_id"] for each in database["fs.files"].find()]
    assert {each["files_id"] for each in database["fs.chunks"].find()} == set(files)
    return len(files)


# --- what others read ---


def test_document_uses_lightflow_layout_with_native_values(
    store: MongoStore, database: Database[dict[str, Any]]
) -> None:
    when = datetime(2024, 2, 29, 12, 0, 0, 1000)
    values: dict[str, Any] = {
        "n": 1,
        "f": 0.5,
        "s": "text",
        "none": None,
        "b": b"\x00",
        "when": when,
        "l": [1, {"x": 2}],
    }
    store.perform([create(data={"sample": values}), SetFields(RUN, "data", {"sample.more": [True]})])
    found = document(database)
    assert type(found.pop("lastModified")) is datetime
    assert found == {"_id": ObjectId(RUN), "meta": {"name": "simple"}, "data": {"sample": {**values, "more": [True]}}}


def test_pickles_are_marked_and_large_values_go_to_gridfs(
    store: MongoStore, database: Database[dict[str, Any]]
) -> None:
    store.perform(
        [create(), SetFields(RUN, "data", {"small": Pickled(b"p"), "large": [Pickled(LARGE)], "bytes": LARGE})]
    )
    data = document(database)["data"]
    assert data["small"] == {"__meshflow_pickle__": b"p"}
    assert data["bytes"]["holds"] == "bytes"
    assert data["large"][0]["holds"] == "pickle"
    for mark in (data["bytes"], data["large"][0]):
        file = gridfs.GridFS(database).get(mark["__meshflow_file__"])
        assert file.read() == LARGE
        assert file.workflow_id == RUN


def test_field_names_invalid_in_mongodb_are_escaped(store: MongoStore, database: Database[dict[str, Any]]) -> None:
    names = {"a.b": 1, "$c": 2, "d\0": 3, "100%": 4, "%2E": 5, "__meshflow_pickle__": 6}
    store.perform([create(), SetFields(RUN, "data", {"x": names})])
    assert document(database)["data"]["x"] == {
        **{"a%2Eb": 1, "%24c": 2, "d%00": 3, "100%": 4, "%252E": 5},
        **{"%5F_meshflow_pickle__": 6},
    }


def test_run_record_is_readable_with_plain_mongodb_client(
    store: MongoStore, database: Database[dict[str, Any]]
) -> None:
    store.perform([create(created_at=5.0), UpdateRun(RUN, 2, State.FAILED, "why")])
    found = database["runs"].find_one({"workflow": "simple"})
    assert found is not None
    assert (found["_id"], found["state"], found["reason"], found["epoch"]) == (RUN, "failed", "why", 2)


def test_a_document_that_lightflow_wrote_can_be_read_and_removed(
    store: MongoStore, database: Database[dict[str, Any]]
) -> None:
    pickled = pickle.dumps({1, 2})
    file = gridfs.GridFS(database).put(pickled, workflow_id=RUN)
    other = gridfs.GridFS(database).put(pickled, workflow_id=OTHER)
    data = {"number": 5, "array": file, "list": [file, "x"]}
    database["workflow-data"].insert_one({"_id": ObjectId(RUN), "meta": {}, "data": data})
    assert ask(store, GetField(RUN, "data", "")) == (
        True,
        {"number": 5, "array": Pickled(pickled), "list": [Pickled(pickled), "x"]},
    )
    assert isinstance(ask(store, GetField(RUN, "data", "array.x")), Refused)
    assert ask(store, ExtendField(RUN, "data", "list", (1,), "token")) is True
    assert ask(store, RemoveDocument(RUN)) is True
    assert [each["_id"] for each in database["fs.files"].find()] == [other]


# --- files come and go with what refers to them ---


def test_gridfs_files_are_deleted_when_value_is_overwritten_or_removed(
    store: MongoStore, database: Database[dict[str, Any]]
) -> None:
    store.perform([create(data={"a": {"b": LARGE, "c": [LARGE]}, "d": LARGE}), PutBlob(RUN, "key", HUGE)])
    assert file_count(database) == 4
    ask(store, SetFields(RUN, "data", {"a.b": LARGE}))
    assert file_count(database) == 4
    ask(store, SetFields(RUN, "data", {"a": 1}))
    assert file_count(database) == 2
    ask(store, PutBlob(RUN, "key", HUGE))
    assert file_count(database) == 2
    ask(store, PutBlob(RUN, "key", b"small"))
    assert file_count(database) == 1
    ask(store, SetFields(RUN, "data", {"list": [LARGE]}))
    store.perform([SetFields(RUN, "data", {"d": 1}), PutBlob(RUN, "key", b""), SetFields(RUN, "data", {"list": 1})])
    assert file_count(database) == 0
    store.perform([SetFields(RUN, "data", {"d": LARGE}), RemoveDocument(RUN)])
    assert file_count(database) == 0


def test_gridfs_files_of_rejected_writes_are_deleted(store: MongoStore, database: Database[dict[str, Any]]) -> None:
    assert ask(store, SetFields(RUN, "data", {"x": LARGE})) is False
    assert ask(store, ExtendField(RUN, "data", "x", (LARGE,), "token")) is False
    ask(store, create(data={"x": 5}))
    assert isinstance(ask(store, SetFields(RUN, "data", {"x.y": LARGE})), Refused)
    assert isinstance(ask(store, ExtendField(RUN, "data", "x", (LARGE,), "token")), Refused)
    huge = TaskEnded(0, 1, State.COMPLETED, Value(HUGE))
    assert store.perform([Append(Batch(RUN, 0, token, (huge,))) for token in ("a", "b", "a")]) == [True, False, True]
    assert file_count(database) == 1


# --- limits ---


def test_only_the_latest_tokens_are_remembered(
    store: MongoStore, database: Database[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mongo_document, "MAX_TOKENS", 3)
    store.perform([create(), *(ExtendField(RUN, "data", "list", (1,), f"{number}") for number in range(5))])
    assert document(database)["tokens"] == ["2", "3", "4"]


def test_a_document_that_would_get_too_large_is_refused_and_stays_as_it_was(store: MongoStore) -> None:
    text = "x" * (9 * 1024 * 1024)
    assert store.perform([create(), SetFields(RUN, "data", {"a": text})]) == [True, True]
    for request in (SetFields(RUN, "data", {"b": text}), ExtendField(RUN, "data", "list", (text,), "token")):
        answer = ask(store, request)
        assert isinstance(answer, Refused)
        assert "16 MB" in answer.reason
    spectra = ask(store, ExtendField(RUN, "data", "list", (bytes(50_000),) * 400, "token"))
    assert "join small values into one" in spectra.reason
    assert isinstance(ask(store, SetFields(RUN, "data", {"b": text * 2})), Refused)
    assert isinstance(ask(store, create(OTHER, data={"b": text * 2})), Refused)
    assert store.perform([LoadRun(OTHER), GetField(RUN, "data", "b")]) == [None, (False, None)]


def test_a_run_without_a_proper_id_can_have_no_document(store: MongoStore) -> None:
    run = RunId("not-24-hex")
    assert isinstance(ask(store, create(run)), Refused)
    assert ask(store, SetFields(run, "data", {"x": 1})) is False
    assert isinstance(ask(store, GetField(run, "data", "x")), Refused)
    assert ask(store, RemoveDocument(run)) is False


def test_a_value_whose_file_another_program_removed_is_refused(
    store: MongoStore, database: Database[dict[str, Any]]
) -> None:
    store.perform(
        [create(data={"x": LARGE}), Append(Batch(RUN, 0, "t", (TaskEnded(0, 1, State.FAILED, Value(HUGE)),)))]
    )
    database["fs.files"].delete_many({})
    answer = ask(store, GetField(RUN, "data", "x"))
    assert isinstance(answer, Refused)
    assert "missing" in answer.reason
    with pytest.raises(StoreError, match="missing"):
        ask(store, ReadLog(RUN))


@pytest.mark.parametrize("key", ["\udcff", "x" * 10 + "\ud800"])
def test_unencodable_key_or_number_raises_store_error(store: MongoStore, key: str) -> None:
    with pytest.raises(StoreError, match="cannot save these data"):
        store.perform([PutBlob(RUN, key, b"1")])
    with pytest.raises(StoreError, match="cannot save these data"):
        store.perform([UpdateRun(RUN, 2**64)])
    assert ask(store, PutBlob(RUN, "key", b"1")) is True


# --- how it asks ---


def sent(mongod: MongodStandIn) -> list[tuple[str, str, object]]:
    """The commands since the last call: their names, their collections, and their write or read concerns."""
    commands, found = [*mongod.commands], []
    mongod.commands.clear()
    for command in commands:
        name, concern = next(iter(command)), command.get("writeConcern") or command.get("readConcern", {}).get("level")
        if name != "ping":  # A store waits with it, unless the driver has found the server by then.
            found.append((name, command[name], concern))
    return found


@pytest.mark.parametrize("option", ["", "?directConnection=true"])
def test_a_batch_waits_for_the_majority_once_if_it_can_see_elections(
    mongo_url: str, mongod: MongodStandIn, option: str
) -> None:
    store = MongoStore(mongo_url + option)
    ask(store, create())
    mongod.commands.clear()
    batch: list[Request] = [
        create(OTHER),
        PutBlob(RUN, "k", HUGE),
        Append(Batch(RUN, 0, "t", ())),
        AskStop(RUN, Stop.STOP, ""),
    ]
    batch += [
        WriteOutput(RUN, "t", 1, "stdout", 0, b""),
        SetFields(RUN, "data", {"x": LARGE}),
        LoadRun(RUN),
        ReadLog(RUN),
    ]
    store.perform([*batch, GetField(RUN, "data", "x"), GetBlob(RUN, "k"), ListRuns(), end(), RemoveRun(RUN), Sweep()])
    commands = sent(mongod)
    store.close()
    assert commands[-1] == ("update", "store", MAJORITY)
    write, read = (MAJORITY, "majority") if option else ({"w": 1}, "local")
    for name, wanted in {
        "insert": write,
        "update": write,
        "findAndModify": write,
        "delete": write,
        "find": read,
    }.items():
        concerns = [concern for each, table, concern in commands if each == name and table != "store"]
        assert concerns == [wanted] * max(1, len(concerns)), name


def test_a_batch_of_reads_writes_nothing_and_first_lets_a_new_primary_catch_up(
    store: MongoStore, mongod: MongodStandIn
) -> None:
    mongod.commands.clear()
    reads = [("find", "runs", "majority"), ("find", "store", "majority")]
    for first in ([("find", "store", "linearizable")], []):
        assert ask(store, LoadRun(RUN)) is None
        assert sent(mongod) == [*first, *reads]


RUNS = [RunId(f"{number:024x}") for number in range(20)]
GROUPS: dict[str, list[Request]] = {
    "appends": [Append(Batch(RUN, seq, "token", ())) for seq in range(20)],
    "fields of one run": [SetFields(RUN, "data", {f"k{number % 7}": {"n": number}}) for number in range(20)],
    "fields of many runs": [SetFields(run, "data", {"a.b": Pickled(b"p")}) for run in RUNS],
    "extensions": [ExtendField(RUN, "data", "list", (1,), run) for run in RUNS],
    "updates": [UpdateRun(run, 1, started_at=1.0) for run in RUNS],
    "blobs": [PutBlob(run, "key", b"1") for run in RUNS],
    "probes": [CopyBlob(run, run, "old") for run in RUNS],
    "output": [WriteOutput(run, "t", 1, "stdout", 0, b"1") for run in RUNS],
    "documents": [CreateDocument(RunId(f"f{run[1:]}"), {}) for run in RUNS],
    "records": [CreateRun(record(RunId(f"{run}/dag:1")), {}) for run in RUNS],
}


@pytest.mark.parametrize("name", GROUPS)
def test_consecutive_requests_of_a_kind_are_one_command(store: MongoStore, mongod: MongodStandIn, name: str) -> None:
    store.perform([create(run, data={"a": {"b": Pickled(b"old")}}) for run in (RUN, *RUNS)])
    store.perform([PutBlob(run, "old", b"") for run in RUNS])
    mongod.commands.clear()
    assert store.perform(GROUPS[name]) == [True] * 20
    assert len([table for _, table, _ in sent(mongod) if table != "store"]) == 1


def test_a_long_batch_is_divided_so_that_a_slow_server_answers_each_command_in_time(
    store: MongoStore, mongod: MongodStandIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshflow.store.mongo_requests._MAX_WRITES", 4)
    ask(store, create())
    mongod.commands.clear()
    assert store.perform([ExtendField(RUN, "data", "list", (n,), str(n)) for n in range(10)]) == [True] * 10
    updates = [each["updates"] for each in mongod.commands if each.get("update") == "workflow-data"]
    assert {*map(len, updates)} == {4, 2}  # The driver may repeat a command.
    assert ask(store, GetField(RUN, "data", "list")) == (True, [*range(10)])


def test_follow_ups_share_the_commit_and_stop_at_a_refused_append(store: MongoStore, mongod: MongodStandIn) -> None:
    def append(run: RunId, seq: int, token: str = "mine") -> Append:
        return Append(Batch(run, seq, token, ()))

    store.perform([append(RUN, 0, "rival"), append(OTHER, 2, "rival")])
    mongod.commands.clear()
    asks = [([append(RUN, 0), append(RUN, 1)], [append(RUN, 2)]), ([LoadRun(RUN)], []), ([LoadRun(OTHER)], [])]
    asks += [([append(OTHER, 0)], [append(OTHER, seq) for seq in (1, 2, 3)])]
    assert store.perform_asks(asks) == [[False, True], [None], [None], [True, True, False]]
    assert [concern for _, _, concern in sent(mongod)].count(MAJORITY) == 1
    assert [len(log) for log in store.perform([ReadLog(RUN), ReadLog(OTHER)])] == [2, 3]


def test_url_options_override_defaults(mongo_url: str) -> None:
    store = MongoStore(f"{mongo_url}?serverselectiontimeoutms=123&appName=mine")
    options = store._connection.client.options
    assert options.server_selection_timeout == 0.123
    assert options.pool_options.appname == "mine"
    assert options.pool_options.socket_timeout == 30.0
    assert options.heartbeat_frequency + options.pool_options.connect_timeout == 2.5
    store.close()


# --- conditional writes ---


def test_stale_epoch_cannot_set_started_at(store: MongoStore) -> None:
    """`started_at` takes a conditional write of its own, which must be fenced too."""
    store.perform([create(), UpdateRun(RUN, 5)])
    assert ask(store, UpdateRun(RUN, 4, started_at=1.0)) is False
    assert load(store).started_at is None


def test_creating_a_run_whose_document_is_there_keeps_the_document(store: MongoStore) -> None:
    """As after an attempt that was cut short before the record was written."""
    ask(store, CreateDocument(RUN, {"data": {"x": 1}}))
    assert ask(store, CreateRun(record(), {}, {"meta": {}, "data": {"x": 2}})) is True
    assert ask(store, GetField(RUN, "data", "x")) == (True, 1)


# --- others in between ---


def test_only_one_of_two_concurrent_creates_wins(
    store: MongoStore, mongo_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rival comes after the look whether the run exists."""
    rival = MongoStore(mongo_url)
    create_document = store._tentative.documents.create

    def create_after_rival(*arguments: Any) -> bool:
        assert ask(rival, create(name="rival")) is True
        return create_document(*arguments)

    monkeypatch.setattr(store._tentative.documents, "create", create_after_rival)
    assert ask(store, create(name="mine")) is False
    assert load(store).name == "rival"
    rival.close()


@pytest.mark.parametrize("change", [SetFields(RUN, "data", {"x": b"new" + LARGE}), SetFields(RUN, "data", {"x": 5})])
def test_a_large_value_that_is_overwritten_while_it_is_read_is_read_again(
    store: MongoStore, mongo_url: str, monkeypatch: pytest.MonkeyPatch, change: SetFields
) -> None:
    rival = MongoStore(mongo_url)
    ask(store, create(data={"x": LARGE}))
    get, changes = store._durable._files.get, [change]

    def get_after_rival(reference: object) -> bytes | None:
        if changes:
            assert ask(rival, changes.pop()) is True
        return get(reference)

    monkeypatch.setattr(store._durable._files, "get", get_after_rival)
    assert ask(store, GetField(RUN, "data", "x")) == (True, change.items["x"])
    rival.close()


def test_write_is_retried_when_blocking_path_changes_concurrently(
    store: MongoStore, mongo_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    rival = MongoStore(mongo_url)
    ask(store, create(data={"a": 5, "b": 5}))
    read = store._tentative.documents._table.read
    changes = [SetFields(RUN, "data", {"a": {}}), SetFields(RUN, "data", {"b": {}})]

    def read_after_rival(query: dict[str, Any], fields: Sequence[str] = ()) -> dict[str, Any] | None:
        if changes:
            assert ask(rival, changes.pop(0)) is True
        return read(query, fields)

    monkeypatch.setattr(store._tentative.documents._table, "read", read_after_rival)
    assert ask(store, SetFields(RUN, "data", {"a.x": LARGE})) is True
    assert ask(store, ExtendField(RUN, "data", "b.x", (LARGE,), "token")) is True
    assert ask(store, GetField(RUN, "data", "")) == (True, {"a": {"x": LARGE}, "b": {"x": [LARGE]}})
    rival.close()
