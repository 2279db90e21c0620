"""Exports, their files, and the closing of an embedded store that has moved."""

import os
import secrets
import sqlite3
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path

import pymongo
import pytest

from meshflow.client.store_admin import StoreAdmin
from meshflow.config.config import Config
from meshflow.errors import StoreRefusal, StoreUnavailable
from meshflow.ids import KEYSPACE, RunId
from meshflow.machines.pools import put_pool, read_pools
from meshflow.protocol.catalog import FLOWS, FlowVersion
from meshflow.protocol.pools import JobTemplate, Pace, Pool, PoolJob
from meshflow.protocol.records import Batch, Claimed, RunEnded, State, Stop
from meshflow.protocol.requests import (
    Append,
    AskStop,
    CreateDocument,
    CreateRun,
    ExtendField,
    GetBlob,
    GetField,
    ListNodes,
    ListRuns,
    LoadRun,
    PauseRun,
    Pickled,
    PutBlob,
    Reach,
    ReadLog,
    ReadOutput,
    RegisterNode,
    RemoveDocument,
    RemoveRun,
    WriteOutput,
)
from meshflow.store.backup import BadBackup, read_backup, write_backup
from meshflow.store.export import creations, digest, import_items
from meshflow.store.location import Location, note_location, read_location
from meshflow.store.memory import MemoryStore
from meshflow.store.mongo import MongoStore, check_fits
from meshflow.store.sqlite import SqliteStore
from meshflow.store.sqlite_export import export_file
from meshflow.store.sqlite_move import moved_to, moving
from tests.store.contract_base import DAG, OTHER, RUN, ask, create, end, sweep

KINDS = ["sqlite", pytest.param("mongo", marks=pytest.mark.system)]

LOOSE = RunId("61" * 12)
LARGE = bytes(range(256)) * 1000
DATA = {"a.b": {"$x": [1, 2.5, None, True]}, "at": datetime(2024, 5, 6), "big": Pickled(LARGE), "raw": [LARGE]}
EXTENSION = ExtendField(RUN, "data", "list", (1,), "token")

CONTENT = [
    *(create(RUN, DATA, arguments={"n": 1}), create(DAG), create(OTHER), end(OTHER), EXTENSION),
    *(PauseRun(RUN, 5.0), AskStop(DAG, Stop.STOP, "why"), CreateDocument(LOOSE, {"meta": {"own": 1}})),
    *(Append(Batch(run, seq, f"t{seq}", (Claimed("n", 1),), 1.0)) for run in (RUN, DAG) for seq in (0, 1)),
    *(PutBlob(RUN, "value/x", LARGE), PutBlob(KEYSPACE, "part", b"keys")),
    *(WriteOutput(DAG, "täsk", 1, "stdout", 0, b"\xff\n", 2.0), RegisterNode("n", "tcp://h:1", 3.0, "name")),
]
READS = [
    *(ListRuns(), ListNodes(), ReadOutput(RUN), ReadLog(RUN), ReadLog(DAG)),
    *(GetBlob(RUN, "value/x"), GetBlob(KEYSPACE, "part")),
    *(GetField(run, section, "") for run in (RUN, OTHER, LOOSE) for section in ("meta", "data")),
]


@pytest.fixture
def make(tmp_path, request):
    """Gives a new store of a kind, and the function that exports it."""

    def make(kind):
        name = f"meshflow-test-{secrets.token_hex(4)}"
        if kind == "sqlite":
            return opened.enter_context(closing(SqliteStore(tmp_path / name))), lambda: export_file(tmp_path / name)
        uri = request.getfixturevalue("server_uri")
        opened.callback(opened.enter_context(pymongo.MongoClient(uri)).drop_database, name)
        return (store := opened.enter_context(closing(MongoStore(uri, database=name)))), store.export

    with ExitStack() as opened:
        yield make


@pytest.fixture
def backup(store, path, tmp_path):
    store.perform(CONTENT)
    write_backup(file := tmp_path / "my backup", export_file(path))
    return file


@pytest.mark.parametrize("target_kind", KINDS)
@pytest.mark.parametrize("source_kind", KINDS)
def test_a_backup_restores_whole_into_any_kind_of_store(make, tmp_path, source_kind, target_kind):
    (source, export), (target, export_target) = make(source_kind), make(target_kind)
    source.perform(CONTENT)
    assert write_backup(tmp_path / "b", export()) == 2
    assert import_items(target, read_backup(tmp_path / "b")).added_count == 2
    assert target.perform(READS) == source.perform(READS)
    assert digest(export_target()) == digest(export())
    assert target.perform([EXTENSION, GetField(RUN, "data", "list")]) == [True, (True, [1])]


@pytest.mark.parametrize("kind", KINDS)
def test_all_kinds_of_store_export_a_lone_node_alike(make, kind):
    store, export = make(kind)
    store.perform([RegisterNode("n", "tcp://h:1", 3.0, "name", Reach.ALONE)])
    assert [*export()] == [RegisterNode("n", "tcp://h:1", 3.0, "name")]


def test_a_restore_changes_nothing_that_the_store_has(backup):
    target = MemoryStore()
    target.perform([create(RUN, {"mine": 1}), PutBlob(KEYSPACE, "part", b"newer")])
    imported = import_items(target, read_backup(backup))
    assert (imported.added_count, imported.present_count) == (1, 1)
    reads = [GetField(RUN, "data", ""), ReadLog(RUN), LoadRun(DAG), GetBlob(KEYSPACE, "part")]
    assert target.perform(reads) == [(True, {"mine": 1}), (), None, b"newer"]


def test_a_restore_brings_data_and_no_members(store, path, tmp_path):
    job = PoolJob(1, address="tcp://guest:1")
    pool = put_pool(store, Pool("p", "p-abc-", "m", "h", "", 2, JobTemplate(60, 60.0), Pace(1, 1, 1, 1, 1), (job,)))
    founding, living = Append(Batch(KEYSPACE, 0, "keeper", (), 1.0)), RegisterNode("living", "tcp://h:2", 9.0)
    store.perform([*CONTENT, founding, RegisterNode("living", "tcp://h:2", 4.0)])
    write_backup(file := tmp_path / "b", export_file(path))
    with closing(SqliteStore(tmp_path / "new")) as target:
        target.perform([living])
        admin = StoreAdmin(Config(), str(tmp_path / "new"), {"HOME": str(tmp_path)})
        assert not admin.restore(file).has_left_keys
        log, keys, nodes = target.perform([ReadLog(KEYSPACE), GetBlob(KEYSPACE, "part"), ListNodes()])
        assert (log, keys, {*nodes}) == ((), b"keys", {living, RegisterNode("n", "", 3.0, "name")})
        (restored,) = read_pools(target)
        assert (restored.template, restored.jobs, restored.number_of("p-abc-1")) == (pool.template, (), None)
        target.perform([Append(Batch(KEYSPACE, 0, "another keeper", (), 2.0))])
        assert admin.restore(file).has_left_keys


def test_a_restore_that_is_interrupted_anywhere_shows_only_whole_runs_and_can_be_repeated(backup, store):
    items = [*read_backup(backup)]
    for count in range(len(items)):
        import_items(target := MemoryStore(), items[:count])
        assert ask(target, LoadRun(RUN)) is None or target.perform(READS[2:6]) == store.perform(READS[2:6])
        import_items(target, items)
        assert target.perform(READS) == store.perform(READS)


@pytest.mark.parametrize("kind", KINDS)
def test_a_removed_run_is_in_no_backup_and_comes_back_from_an_earlier_one(make, kind):
    store, export = make(kind)
    store.perform([*CONTENT, end(RUN), end(DAG)])
    before, items = store.perform(READS), [*export()]
    assert ask(store, RemoveRun(RUN))
    assert RUN not in repr([*export()])
    import_items(store, items)
    sweep(store)
    assert store.perform(READS) == before


@pytest.mark.parametrize("kind", KINDS)
def test_a_run_that_ends_during_a_backup_is_restored_open_with_its_values_or_ended(make, kind):
    store, export = make(kind)
    store.perform(CONTENT)
    items = export()
    first = next(items)
    store.perform([Append(Batch(RUN, 2, "t2", (RunEnded(State.COMPLETED, ""),), 2.0)), RemoveDocument(RUN), end(RUN)])
    import_items(target := MemoryStore(), [first, *items])
    record, value, log = target.perform([LoadRun(RUN), GetBlob(RUN, "value/x"), ReadLog(RUN)])
    assert (record.state.is_final, value, len(log)) in [(False, LARGE, 2), (True, None, 3)]


def test_every_cut_and_every_changed_byte_is_refused_before_the_first_item(store, path, tmp_path):
    store.perform([create()])
    write_backup(file := tmp_path / "b", export_file(path))
    whole = file.read_bytes()
    flipped = (whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole)))
    for damaged in (*(whole[:at] for at in range(len(whole))), *flipped, whole + b"\n"):
        file.write_bytes(damaged)
        with pytest.raises(BadBackup):
            next(read_backup(file))


def test_a_backup_that_fails_leaves_the_earlier_one(backup):
    def failing():
        yield CreateRun(create().record, {})
        raise StoreUnavailable("gone")

    before = backup.read_bytes()
    with pytest.raises(StoreUnavailable):
        write_backup(backup, failing())
    assert backup.read_bytes() == before
    assert not [*backup.parent.glob(".*")]
    assert backup.stat().st_mode & 0o777 == 0o600


def test_a_backup_replaces_only_one_of_the_same_store(backup):
    before = backup.read_bytes()
    for other_store in ([], [create(LOOSE), RegisterNode("new", "tcp://h:1", 4.0)]):
        with pytest.raises(BadBackup, match=r"another store, whose runs \(2\) this one lacks"):
            write_backup(backup, other_store)
    assert backup.read_bytes() == before
    assert write_backup(backup, [RegisterNode("n", "", 4.0)]) == 0  # All its runs were removed.


def test_a_backup_replaces_none_that_it_cannot_read(backup):
    whole = backup.read_bytes()
    for earlier, reason in ((whole[:-1], "checksum is wrong"), (whole.replace(b"1\n", b"2\n", 1), "later MeshFlow")):
        backup.write_bytes(earlier)
        with pytest.raises(BadBackup, match=f"{reason}, so it is not replaced"):
            write_backup(backup, [])
        assert backup.read_bytes() == earlier
    backup.write_bytes(b"")
    assert write_backup(backup, []) == 0


def test_a_pipe_is_not_called_damaged(backup):
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb"), pytest.raises(BadBackup, match="is a pipe"):
        next(read_backup(Path(f"/dev/fd/{reader}")))


def test_a_restored_workflow_never_passes_for_a_later_version_of_another_one(store):
    def version(name, number, content):
        return FLOWS.put(RunId(f"{name * 23}{number}"), name, FlowVersion(number, content, "3.11", False), 0.0).record

    store.perform([CreateRun(each, {}) for each in (version("a", 1, "new"), version("b", 1, "same"))])
    old = [version("a", 1, "old"), version("a", 2, "older"), version("b", 1, "same"), version("b", 2, "later")]
    assert import_items(store, creations(old), FLOWS.read(tuple(old))).left_out == ("a",)
    found = ask(store, FLOWS.all())
    assert sorted(each.arguments["content"] for each in found) == ["later", "new", "same"]


def test_a_backup_replaces_no_other_file(tmp_path):
    (measured := tmp_path / "scan.h5").write_bytes(b"\x89HDF")
    with pytest.raises(BadBackup, match="is no backup"):
        write_backup(measured, [])
    assert measured.read_bytes() == b"\x89HDF"


def test_a_document_that_mongodb_cannot_keep_is_known_beforehand():
    check_fits(CreateDocument(RUN, {"data": {"large": [LARGE] * 100}}))
    with pytest.raises(StoreRefusal, match=f"run {RUN} have 18 MB"):
        check_fits(CreateDocument(RUN, {"data": {"small": ["x" * 60_000] * 300}}))


def test_a_store_that_has_moved_answers_no_open_connection(store, path):
    store.perform(CONTENT)
    with closing(sqlite3.connect(path)) as foreign:
        foreign.execute("SELECT * FROM runs").fetchall()
        with moving(path) as close:
            with pytest.raises(StoreUnavailable, match="has been writing"):
                ask(store, end())
            close(Location(1, "set"))
        with pytest.raises(sqlite3.OperationalError):
            foreign.execute("DELETE FROM log")
    for request in (LoadRun(RUN), end()):
        with pytest.raises(StoreUnavailable, match="has moved"):
            ask(store, request)
    assert moved_to(path) == Location(1, "set")


def test_a_move_that_ends_before_its_commit_changes_nothing(store, path):
    with moving(path):
        pass
    assert (ask(store, create()), moved_to(path)) == (True, None)


def test_a_noted_location_never_goes_back(tmp_path):
    for location in (Location(2, is_here=True), Location(1, "set", addresses=("h:1",)), Location(2)):
        note_location(tmp_path, location)
    assert read_location(tmp_path) == Location(2, is_here=True)
