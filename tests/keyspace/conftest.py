"""What tests of the keyspace share."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.keyspace.oracle import Both, Redis, redis_server
from tests.skips import needs


@pytest.fixture(scope="session")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Redis]:
    """A real Redis, to compare with."""
    if shutil.which("redis-server") is None:
        pytest.skip(needs("redis-server"))
    with redis_server(Path(tmp_path_factory.mktemp("redis"))) as path, closing(Redis(path)) as redis:
        yield redis


@pytest.fixture
def both(redis: Redis) -> Both:
    """An empty keyspace of ours and one of Redis, which must give the same answers."""
    return Both(redis)
