"""On a full disk, only removals may use the reserve of the embedded store."""

from contextlib import closing

import pytest

from meshflow.errors import StoreFull
from meshflow.protocol.records import State
from meshflow.protocol.requests import CreateRun, LoadRun, PutBlob, RemoveRun
from meshflow.store import sqlite
from meshflow.store.reserve import Reserve
from tests.core.builders import WF, workflow_record


def test_only_a_removal_uses_the_reserve_and_gives_it_back(tmp_path, monkeypatch):
    path = tmp_path / "store.sqlite"
    with closing(sqlite.SqliteStore(path)) as store:
        store.perform([CreateRun(workflow_record(state=State.COMPLETED), {})])
        size_bytes = Reserve(path).path.stat().st_size
        monkeypatch.setattr(sqlite, "is_exhausted", lambda _: Reserve(path).path.stat().st_size == size_bytes)
        with pytest.raises(StoreFull):
            store.perform([PutBlob(WF, "key", b"value")])
        store.perform([RemoveRun(WF)])
        assert Reserve(path).path.stat().st_size == size_bytes > 0
        assert store.perform([LoadRun(WF)]) == [None]
