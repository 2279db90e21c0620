"""The contract, held by the store in MongoDB with a real server, where there is one.

MESHFLOW_TEST_MONGODB_URI names it; otherwise the tests start `mongod` themselves. A database `meshflow-test-<random>`
is made, emptied for each test, and dropped.
"""

import secrets
from collections.abc import Iterator
from typing import Any

import pymongo
import pytest
from pymongo.database import Database

from meshflow.store.mongo import MongoStore
from tests.store.contract import StoreContract, StoreFactory
from tests.store.contract_base import handles

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def database(server_uri: str) -> Iterator[Database[Any]]:
    with pymongo.MongoClient[Any](server_uri) as client:
        made = client[f"meshflow-test-{secrets.token_hex(4)}"]
        yield made
        client.drop_database(made)


class TestMongoServer(StoreContract):
    @pytest.fixture
    def store_factory(self, server_uri: str, database: Database[Any]) -> Iterator[StoreFactory]:
        for name in database.list_collection_names():  # The server needs much longer to make collections anew.
            database[name].delete_many({})
        yield from handles(lambda: MongoStore(server_uri, database=database.name))
