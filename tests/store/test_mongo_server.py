"""The contract, held by the store in MongoDB with a real server, where there is one.

MESHFLOW_TEST_MONGODB_URI names it; otherwise the tests start `mongod` themselves. A database `meshflow-test-<random>`
is made for each test and dropped.
"""

import os
import secrets
import shutil
from collections.abc import Iterator

import pymongo
import pytest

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


class TestMongoServer(StoreContract):
    @pytest.fixture
    def store_factory(self, uri: str) -> Iterator[StoreFactory]:
        database = f"meshflow-test-{secrets.token_hex(4)}"
        yield from handles(lambda: MongoStore(uri, database=database))
        with pymongo.MongoClient[dict[str, object]](uri) as client:
            client.drop_database(database)
