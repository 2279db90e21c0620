"""The contract, held by the store in MongoDB with a real server, where there is one.

MESHFLOW_TEST_MONGODB_URI names it; otherwise the tests start `mongod` themselves. A database `meshflow-test-<random>`
is made, emptied for each test, and dropped.
"""

import os
import secrets
import shutil
from collections.abc import Iterator
from typing import Any

import pymongo
import pytest
from pymongo.database import Database

from meshflow.store.mongo import MongoStore
from tests.skips import needs
from tests.store.contract import StoreContract, StoreFactory
from tests.store.contract_base import handles
from tests.store.mongod import run_command, running_mongod

URI = os.environ.get("MESHFLOW_TEST_MONGODB_URI", "")

pytestmark = [pytest.mark.system, pytest.mark.skipif(not URI and not shutil.which("mongod"), reason=needs("mongod"))]


@pytest.fixture(scope="module")
def uri(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if URI:
        yield URI
        return
    with running_mongod(tmp_path_factory.mktemp("mongod")) as (port, _):
        run_command(port, "ping")
        yield f"mongodb://127.0.0.1:{port}"


@pytest.fixture(scope="module")
def database(uri: str) -> Iterator[Database[Any]]:
    with pymongo.MongoClient[Any](uri) as client:
        made = client[f"meshflow-test-{secrets.token_hex(4)}"]
        yield made
        client.drop_database(made)


class TestMongoServer(StoreContract):
    @pytest.fixture
    def store_factory(self, uri: str, database: Database[Any]) -> Iterator[StoreFactory]:
        for name in database.list_collection_names():  # The server needs much longer to make collections anew.
            database[name].delete_many({})
        yield from handles(lambda: MongoStore(uri, database=database.name))
