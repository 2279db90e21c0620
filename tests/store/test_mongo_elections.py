"""Batches on real servers whose primary is lost in their middle, with writes that no other member has."""

import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import bson
import pymongo
import pytest
from pymongo.errors import PyMongoError
from pymongo.monitoring import CommandListener

from meshflow.errors import StoreUnavailable
from meshflow.protocol.records import Batch
from meshflow.protocol.requests import (
    Append,
    CreateRun,
    ExtendField,
    GetBlob,
    GetField,
    PutBlob,
    ReadLog,
    Request,
    SetFields,
    UpdateRun,
)
from meshflow.store import mongo_connection
from meshflow.store.base import NoPrimary, through_election
from meshflow.store.memory import MemoryStore
from meshflow.store.mongo import MongoStore
from meshflow.store.mongo_connection import Connection
from meshflow.store.rules import LARGE_BYTES
from tests.patience import HANG_S, PATIENCE_S
from tests.skips import STRESS, needs_program
from tests.store.contract_base import OTHER, RUN, create, record
from tests.store.contract_batches import EVERYTHING
from tests.store.mongod import run_command, running_mongod
from tests.system.real_mesh import eventually

pytestmark = [pytest.mark.system, needs_program("mongod"), STRESS]

LARGE = b"x" * (LARGE_BYTES + 1)
BEFORE: list[Request] = [create(OTHER, data={"a": LARGE})]
BATCH: list[Request] = [
    CreateRun(record(), {"a": b"code"}, {"data": {"b": LARGE}}),
    Append(Batch(RUN, 0, "first", ())),
    ExtendField(RUN, "data", "c", (1,), "token"),
    GetField(RUN, "data", "c"),
    SetFields(OTHER, "data", {"a": 1}),
    UpdateRun(RUN, 1, done=1),
    PutBlob(RUN, "b", b"result"),
    Append(Batch(RUN, 1, "second", ())),
]
COMMIT = 10
"""The number of the write that commits BATCH."""

UNBUFFERED_BYTES = 30_000_000

PARAMETERS = (
    "enableTestCommands=1",
    "oplogFetcherSteadyStateMaxFetcherRestarts=0",
    "oplogNetworkTimeoutBufferSeconds=2",
)


class ReplicaSet:
    """Three servers, by their ports."""

    def __init__(self, servers: dict[int, subprocess.Popen[bytes]], opened: ExitStack) -> None:
        self.servers = servers
        self.url = f"mongodb://{','.join(f'127.0.0.1:{port}' for port in servers)}/?replicaSet=lab"
        self.admins = {
            port: opened.enter_context(pymongo.MongoClient[Any]("127.0.0.1", port, directConnection=True)).admin
            for port in servers
        }

    def await_whole(self) -> int:
        """Wait until all members have all writes. Returns the primary."""

        def look() -> int | None:
            with suppress(PyMongoError):
                for port, admin in self.admins.items():
                    if admin.command("hello")["isWritablePrimary"]:
                        admin.client.other.command("insert", "other", documents=[{}], writeConcern={"w": 3})
                        return port
            return None

        return eventually(look, "the set is whole", 60)

    def cut_off(self, primary: int, is_cut: bool = True) -> None:
        """Let no more writes of the primary reach the others."""
        for port in self.servers.keys() - {primary}:
            reply = self.admins[port].command(
                "configureFailPoint", "stopReplProducer", mode="alwaysOn" if is_cut else "off"
            )
            if is_cut:  # The first write after this makes the member stop.
                self.admins[primary].client.other.command("insert", "other", documents=[{}], writeConcern={"w": 1})
                self.admins[port].command(
                    "waitForFailPoint", "stopReplProducer", timesEntered=reply["count"] + 1, maxTimeMS=20_000
                )


@pytest.fixture(scope="module")
def replica_set(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ReplicaSet]:
    options = ["--replSet", "lab", *(f"--setParameter={each}" for each in PARAMETERS)]
    with ExitStack() as opened:
        servers = dict(opened.enter_context(running_mongod(tmp_path_factory.mktemp(name), *options)) for name in "xyz")
        for port in servers:
            run_command(port, "ping")
        members = [{"_id": number, "host": f"127.0.0.1:{port}"} for number, port in enumerate(servers)]
        settings = {"electionTimeoutMillis": 2000, "heartbeatIntervalMillis": 500, "catchUpTimeoutMillis": 0}
        run_command(port, "replSetInitiate", {"_id": "lab", "members": members, "settings": settings})
        yield ReplicaSet(servers, opened)


@pytest.fixture
def before_write(monkeypatch: pytest.MonkeyPatch) -> dict[int, Callable[[], None]]:
    """What happens before writes, by their numbers. They are counted while something is to happen."""
    actions: dict[int, Callable[[], None]] = {}
    check_pin, count = Connection.check_pin, 0

    def act(connection: Connection) -> None:
        nonlocal count
        count += bool(actions)
        actions.pop(count, lambda: None)()
        check_pin(connection)

    monkeypatch.setattr(Connection, "check_pin", act)
    return actions


def assert_lost_whole_and_repeatable(store: MongoStore) -> None:
    model = MemoryStore()
    model.perform(BEFORE)
    assert through_election(lambda: store.perform(EVERYTHING)) == model.perform(EVERYTHING)
    assert through_election(lambda: store.perform(BATCH)) == model.perform(BATCH)
    assert through_election(lambda: store.perform(EVERYTHING)) == model.perform(EVERYTHING)


@pytest.mark.parametrize("write", [3, 5, 8, COMMIT], ids=["after blobs", "before record", "before deletion", "commit"])
def test_nothing_of_a_batch_outlives_its_rolled_back_beginning(
    replica_set: ReplicaSet, before_write: dict[int, Callable[[], None]], write: int
) -> None:
    """The driver knows the new primary before the next write, so it would go on without any error."""
    with closing(MongoStore(replica_set.url, database=f"frozen-{write}")) as store:
        replica_set.await_whole()
        through_election(lambda: store.perform(BEFORE))
        primary = replica_set.await_whole()

        def freeze() -> None:
            replica_set.servers[primary].send_signal(signal.SIGSTOP)
            client = store._connection.client
            others = [admin for port, admin in replica_set.admins.items() if port != primary]
            eventually(lambda: any("electionId" in each.command("hello") for each in others), "an election", 60)
            replica_set.cut_off(primary, is_cut=False)
            eventually(lambda: client.primary not in (None, ("127.0.0.1", primary)), "a new primary", 60)

        replica_set.cut_off(primary)
        before_write[write] = freeze
        try:
            with pytest.raises(StoreUnavailable, match="primary has changed"):
                store.perform(BATCH)
        finally:
            replica_set.servers[primary].send_signal(signal.SIGCONT)
            replica_set.cut_off(primary, is_cut=False)
        # The third server may have chosen the frozen one as its source, and then there was no majority.
        replica_set.await_whole()
        assert_lost_whole_and_repeatable(store)


class FreezeBeforeLargeCommand(CommandListener):
    """Stops the process `server` once, when the driver is about to send more than the buffers of TCP take."""

    server = None

    def started(self, event):
        if self.server is not None and len(bson.encode(event.command)) > UNBUFFERED_BYTES:
            self.server.send_signal(signal.SIGSTOP)
            self.server = None

    def succeeded(self, event):
        pass

    def failed(self, event):
        pass


def test_an_election_ends_a_write_that_the_former_primary_does_not_read(replica_set):
    """The driver cancels only commands that it has sent completely."""
    content = bytes(UNBUFFERED_BYTES)
    large = [PutBlob(OTHER, "large", content)]
    freezer = FreezeBeforeLargeCommand()
    options = {"socketTimeoutMS": 1000 * HANG_S, "event_listeners": [freezer]}
    with closing(MongoStore(replica_set.url, database="unread", **options)) as store, ThreadPoolExecutor() as threads:
        replica_set.await_whole()
        through_election(lambda: store.perform(BEFORE))
        primary = replica_set.servers[replica_set.await_whole()]
        freezer.server = primary
        try:
            assert isinstance(threads.submit(store.perform, large).exception(PATIENCE_S), NoPrimary)
        finally:
            primary.send_signal(signal.SIGCONT)
        replica_set.await_whole()
        through_election(lambda: store.perform(large))
        assert store.perform([GetBlob(OTHER, "large")]) == [content]


def test_no_answer_rests_on_what_only_a_cut_off_primary_has(
    replica_set: ReplicaSet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mongo_connection, "MAJORITY_MS", 500)
    with closing(MongoStore(replica_set.url, database="cut-off")) as store:
        replica_set.await_whole()
        through_election(lambda: store.perform(BEFORE))
        primary, before = replica_set.await_whole(), through_election(lambda: store.perform(EVERYTHING))
        replica_set.cut_off(primary)
        try:
            for batch in (BATCH, [PutBlob(RUN, "b", b"result"), GetField(RUN, "data", "c")]):  # This changes nothing.
                with pytest.raises(StoreUnavailable, match="timed out"):
                    store.perform(batch)
            assert store.perform(EVERYTHING) == before
        finally:
            replica_set.cut_off(primary, is_cut=False)


def test_an_append_that_commits_itself_is_not_answered_by_a_cut_off_primary(
    replica_set: ReplicaSet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mongo_connection, "MAJORITY_MS", 500)
    append = Append(Batch(OTHER, 0, "mine", ()))
    with closing(MongoStore(replica_set.url, database="cut-off-append")) as store:
        replica_set.await_whole()
        through_election(lambda: store.perform(BEFORE))
        primary = replica_set.await_whole()
        replica_set.cut_off(primary)
        try:
            for _ in range(2):  # The second time, the primary has the entry already.
                with pytest.raises(StoreUnavailable, match="timed out"):
                    store.perform([append])
            assert store.perform([ReadLog(OTHER)]) == [()]
        finally:
            replica_set.cut_off(primary, is_cut=False)
        replica_set.await_whole()
        assert through_election(lambda: store.perform([append, ReadLog(OTHER)])) == [True, (append.batch,)]


@pytest.mark.parametrize("skip", range(3))
def test_a_command_that_commits_itself_takes_effect_once_if_its_connection_breaks(
    replica_set: ReplicaSet, skip: int
) -> None:
    batch: list[Request] = [
        Append(Batch(OTHER, 0, "mine", ())),
        ExtendField(OTHER, "data", "list", (1,), "token"),
        UpdateRun(OTHER, 1, done=1),
    ]
    with closing(MongoStore(replica_set.url, database=f"broken-{skip}")) as store:
        replica_set.await_whole()
        through_election(lambda: store.perform(BEFORE))
        admin = replica_set.admins[replica_set.await_whole()]
        begun = admin.command("configureFailPoint", "onPrimaryTransactionalWrite", mode={"skip": skip})
        try:
            with suppress(StoreUnavailable):  # The driver repeats the command once, which may be enough.
                assert store.perform(batch) == [True] * 3
        finally:
            ended = admin.command("configureFailPoint", "onPrimaryTransactionalWrite", mode="off")
        assert ended["count"] > begun["count"], "the connection was broken"
        assert through_election(lambda: store.perform(batch)) == [True] * 3
        assert store.perform([GetField(OTHER, "data", "list")]) == [(True, [1])]


def test_a_batch_ends_when_a_single_server_was_restarted_in_its_middle(
    tmp_path: Path, before_write: dict[int, Callable[[], None]]
) -> None:
    with ExitStack() as opened:
        port, server = opened.enter_context(running_mongod(tmp_path))
        run_command(port, "ping")
        store = opened.enter_context(closing(MongoStore(f"mongodb://127.0.0.1:{port}")))
        store.perform(BEFORE)

        def restart() -> None:
            server.kill()
            server.wait()
            opened.callback(opened.enter_context(subprocess.Popen(server.args, cwd=tmp_path)).kill)
            run_command(port, "ping")

        before_write[5] = restart
        with pytest.raises(StoreUnavailable, match="was restarted"):
            store.perform(BATCH)
        assert store.perform(BATCH) == MemoryStore().perform([*BEFORE, *BATCH])[1:]
