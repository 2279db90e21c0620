"""The store in MongoDB: what it says when something is in the way. Real pymongo, over a socket, to the stand-in."""

import re
import socket
import threading
import traceback
from collections.abc import Iterator

import pymongo
import pytest
from pymongo.errors import ConfigurationError

from meshflow.errors import StoreError, StoreUnavailable, UsageError
from meshflow.protocol.records import Batch, Stop
from meshflow.protocol.requests import (
    Append,
    AskStop,
    LoadRun,
    PutBlob,
    Request,
    UpdateRun,
    WriteOutput,
)
from meshflow.store.mongo import MongoStore
from tests.patience import PATIENCE_S
from tests.store.contract_base import OTHER, RUN, ask, create, load
from tests.store.mongod_standin import MongodStandIn

SECRET = "hunter2-Geheim"


@pytest.fixture
def store(mongo_url: str) -> Iterator[MongoStore]:
    """An empty store."""
    store = MongoStore(mongo_url)
    yield store
    store.close()


def closed_port() -> int:
    """Nobody listens there."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def refusal(store: MongoStore, count: int = 1) -> StoreUnavailable:
    """What is said when so many hosts have refused a connection; the first time that may not be known yet."""
    while True:
        with pytest.raises(StoreUnavailable) as raised:
            store.perform([LoadRun(RUN)])
        if str(raised.value).count("Connection refused") == count:
            store.close()
            return raised.value


def test_unreachable_server_error_hides_password() -> None:
    said = refusal(MongoStore(f"mongodb://me:{SECRET}@127.0.0.1:{closed_port()}/db?serverSelectionTimeoutMS=30"))
    assert re.search(r"mongodb://.*/db cannot be reached: ", str(said))
    assert SECRET not in "".join(traceback.format_exception(said))
    assert "Topology" not in str(said)


@pytest.mark.parametrize("hosts", ["localhost:{}", "127.0.0.1:{}", "127.0.0.1:{},localhost:{}"])
def test_unreachable_server_error_names_hosts_as_written_in_url(hosts: str) -> None:
    """Not by the name of this host, which is how stores are told apart, and which the user never wrote."""
    written = hosts.format(closed_port(), closed_port())
    replica_set = "&replicaSet=rs" if "," in hosts else ""
    store = MongoStore(f"mongodb://me:{SECRET}@{written}/db?serverSelectionTimeoutMS=30{replica_set}")
    said = str(refusal(store, 1 + written.count(",")))
    assert said.startswith(f"mongodb://{written}/db cannot be reached: ")
    for host in written.split(","):
        assert f"{host}: [Errno 111] Connection refused" in said
    assert SECRET not in said


def test_error_for_url_without_host_hides_password() -> None:
    with pytest.raises(UsageError) as raised:
        MongoStore(f"mongodb://me:{SECRET}")
    assert SECRET not in str(raised.value)
    assert "mongodb://me:.../meshflow" in str(raised.value)


def test_wrong_password_error_hides_password(mongod: MongodStandIn) -> None:
    store = MongoStore(f"mongodb://me:{SECRET}@{mongod.address}/db?authMechanism=PLAIN&serverSelectionTimeoutMS=100000")
    with pytest.raises(StoreError, match="user name or the password") as raised:
        store.perform([LoadRun(RUN)])
    assert not isinstance(raised.value, StoreUnavailable)
    assert SECRET not in "".join(traceback.format_exception(raised.value))
    store.close()


@pytest.mark.parametrize(
    "url",
    [
        "mongodb://",
        f"mongodb://me:{SECRET}/x@host/db",
        f"mongodb://me:{SECRET}:x@host/db",
        f"mongodb://me:{SECRET}?x@host/db",
        f"mongodb://me:{SECRET}@x@host/db",
        f"mongodb://me:{SECRET}@host:port/db",
        f"mongodb://me:{SECRET}@host/d b.c",
    ],
)
def test_malformed_url_error_hides_password(url: str) -> None:
    with pytest.raises(UsageError, match="is not valid: expected mongodb://") as raised:
        MongoStore(url)
    assert SECRET not in "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("code", [91, 189, 10107, 11600, 14031, 50, 134, 262])
def test_transient_errors_raise_store_unavailable(store: MongoStore, mongod: MongodStandIn, code: int) -> None:
    ask(store, create())
    mongod.fail("error", times=5, ok=0.0, code=code, errmsg="for the time being")
    with pytest.raises(StoreUnavailable, match="for the time being"):
        ask(store, AskStop(RUN, Stop.STOP, ""))
    mongod.fault = None
    assert ask(store, AskStop(RUN, Stop.STOP, "")) is True


def test_transient_bulk_write_errors_raise_store_unavailable(store: MongoStore, mongod: MongodStandIn) -> None:
    output = WriteOutput(RUN, "t", 1, "stdout", 0, b"text")
    ask(store, create())
    mongod.fail("error", ok=1.0, n=0, nModified=0, writeErrors=[{"index": 0, "code": 11600, "errmsg": "shutting down"}])
    with pytest.raises(StoreUnavailable, match="shutting down"):
        ask(store, output)
    assert ask(store, output) is True


@pytest.mark.parametrize("has_quorum", [True, False], ids=["a replica set", "a single server"])
def test_indexes_are_created_in_background(mongod: MongodStandIn, mongo_url: str, has_quorum: bool) -> None:
    """In a large database that takes minutes, for which nobody should wait."""
    mongod.databases.has_quorum = has_quorum
    store = MongoStore(mongo_url)
    ask(store, create())
    making = [thread for thread in threading.enumerate() if thread.name == "meshflow-indexes"]
    for thread in making:
        thread.join(PATIENCE_S)
    store.close()
    mongod.databases.has_quorum = True
    with pymongo.MongoClient[dict[str, object]](mongo_url) as client:
        runs = client.get_default_database()["runs"]
        assert len(runs.index_information()) > 1


@pytest.mark.parametrize(("code", "says"), [(13, "readWrite"), (9, "refused a request")])
def test_permanent_errors_raise_store_error(store: MongoStore, mongod: MongodStandIn, code: int, says: str) -> None:
    ask(store, create())
    mongod.fail("error", ok=0.0, code=code, errmsg="never")
    with pytest.raises(StoreError, match=says) as raised:
        ask(store, AskStop(RUN, Stop.STOP, ""))
    assert not isinstance(raised.value, StoreUnavailable)


@pytest.mark.parametrize(
    "request_",
    [create(), Append(Batch(RUN, 0, "t", ())), WriteOutput(RUN, "t", 1, "stdout", 0, b""), PutBlob(RUN, "k", b"")],
    ids=lambda request: type(request).__name__,
)
def test_write_concern_timeout_raises_store_unavailable(
    store: MongoStore, mongod: MongodStandIn, request_: Request
) -> None:
    ask(store, create(OTHER))
    concern = {"code": 64, "codeName": "WriteConcernTimeout", "errmsg": "waiting for replication timed out"}
    mongod.fail("error", ok=1.0, n=1, nModified=0, value=None, writeConcernError=concern)
    with pytest.raises(StoreUnavailable, match="timed out"):
        ask(store, request_)


def test_broken_connection_reconnects_transparently(store: MongoStore, mongod: MongodStandIn) -> None:
    ask(store, create())
    for done in range(1, 4):
        mongod.hang_up()
        assert ask(store, UpdateRun(RUN, 1, done=done)) is True
        mongod.hang_up()
        assert load(store).done == done


def test_dns_failure_raises_store_unavailable_not_usage_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise ConfigurationError("The DNS query name does not exist")

    monkeypatch.setattr(pymongo, "MongoClient", fail)
    with pytest.raises(StoreUnavailable, match=r"mongodb\+srv://cluster\.example/x cannot be looked up") as raised:
        MongoStore(f"mongodb+srv://me:{SECRET}@cluster.example/x")
    assert SECRET not in "".join(traceback.format_exception(raised.value))
