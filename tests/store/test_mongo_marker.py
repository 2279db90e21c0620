"""The id of a store in MongoDB, its fence, and the commit of a batch. Real pymongo, to the stand-in."""

from collections.abc import Callable, Iterator
from typing import Any

import pymongo
import pytest
from pymongo.database import Database

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.protocol.outcome_adapter import NO_PRIMARY
from meshflow.protocol.requests import LoadRun
from meshflow.store.base import NoPrimary
from meshflow.store.datastore import DataStore
from meshflow.store.mongo import Fence, MongoStore
from tests.store.contract_base import OTHER, RUN, ask, create, handles, load
from tests.store.mongod_standin import MongodStandIn

Open = Callable[[], MongoStore]


@pytest.fixture
def open_store(mongo_url: str) -> Iterator[Any]:
    yield from handles(lambda: MongoStore(mongo_url))


@pytest.fixture
def database(mongo_url: str) -> Iterator[Database[Any]]:
    with pymongo.MongoClient[Any](mongo_url) as client:
        yield client.get_default_database()


def before_commit(store: MongoStore, action: Callable[[], object], monkeypatch: pytest.MonkeyPatch) -> None:
    commit = store._marker.commit
    monkeypatch.setattr(store._marker, "commit", lambda: (monkeypatch.undo(), action(), commit()))


@pytest.mark.parametrize("change", ["emptied", "replaced"])
def test_another_database_is_neither_read_nor_written_until_the_old_one_is_back(
    open_store: Open, database: Database[Any], change: str
) -> None:
    store = open_store()
    ask(store, create())
    marker = database["store"].find_one()
    database.command("dropDatabase")
    if change == "replaced":
        assert open_store().identify() != marker["id"]
    for request in (create(OTHER), LoadRun(RUN)):
        with pytest.raises(StoreError, match=f"was {change}"):
            ask(store, request)
    assert database["runs"].find_one() is None
    database["store"].replace_one({"_id": "store"}, marker, upsert=True)
    assert ask(store, create(OTHER)) is True


def test_a_store_without_an_id_is_read_as_it_is_and_gets_one_with_the_first_write(
    open_store: Open, database: Database[Any]
) -> None:
    ask(open_store(), create())
    database["store"].delete_many({})
    reader, writer = open_store(), open_store()
    assert load(reader).run == RUN
    assert database["store"].find_one() is None
    assert ask(writer, create(OTHER)) is True
    assert reader.identify() == writer.identify() != ""


def test_a_data_store_goes_on_in_an_emptied_database(mongo_url: str, database: Database[Any]) -> None:
    with DataStore("", 0, "", url=mongo_url, handle_reconnect=False) as store:
        old = store.add()
        database.command("dropDatabase")
        assert (store.exists(old), store.exists(store.add())) == (False, True)


def test_a_fence_closes_the_store_and_belongs_to_its_mover(open_store: Open, database: Database[Any]) -> None:
    store, mover = open_store(), open_store()
    assert [mover.set_fence(Fence(name, "it moves")) for name in ("a", "b", "a")] == [True, False, True]
    mover.remove_fence("b")
    assert store.fence() == Fence("a", "it moves")
    for request in (create(), LoadRun(RUN)):
        with pytest.raises(StoreUnavailable, match="it moves"):
            ask(store, request)
    assert database["runs"].find_one() is None
    mover.remove_fence("a")
    assert (store.fence(), ask(store, create())) == (None, True)


def test_a_batch_is_not_answered_if_a_fence_came_in_its_middle(
    open_store: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store()
    before_commit(store, lambda: open_store().set_fence(Fence("a", "it moves")), monkeypatch)
    with pytest.raises(StoreUnavailable, match="it moves"):
        ask(store, create())


def test_a_batch_is_not_answered_after_an_election_that_the_driver_has_not_noticed(
    open_store: Open, mongod: MongodStandIn, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store()
    before_commit(store, lambda: setattr(mongod.databases, "term", mongod.databases.term + 1), monkeypatch)
    with pytest.raises(NoPrimary, match=f"primary has changed.*{NO_PRIMARY}"):
        ask(store, create())


def test_a_write_is_not_repeated_on_the_next_primary(
    open_store: Open, mongod: MongodStandIn, database: Database[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """That one may lack the document, which was written before."""
    store = open_store()
    create_document = store._tentative.documents.create

    def create_and_elect(*arguments: Any) -> None:
        create_document(*arguments)
        mongod.databases.term += 1
        mongod.fail("request lost")

    monkeypatch.setattr(store._tentative.documents, "create", create_and_elect)
    with pytest.raises(StoreUnavailable):
        ask(store, create())
    assert database["runs"].find_one() is None
