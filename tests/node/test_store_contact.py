"""A node waits for a MongoDB that is not up yet, and for nothing else."""

import asyncio

import pytest

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.node import store_contact
from meshflow.node.store_contact import NO_MONGODB_HINT, Contact, contact_store
from meshflow.store.base import Store
from meshflow.store.memory import MemoryStore


def contact(url: str, *problems: StoreError) -> Contact:
    left = [*problems]

    def open_store() -> Store:
        if left:
            raise left.pop()
        return MemoryStore()

    return asyncio.run(contact_store(open_store, url))


@pytest.mark.parametrize("database", ["lab", "lightflow"])
def test_a_node_says_once_that_it_waits(
    database: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_contact, "_PAUSE_S", 0)
    assert contact(f"mongodb://db.example/{database}", *[StoreUnavailable("refused")] * 3) == Contact()
    (line,) = caplog.messages
    assert "waiting for the store" in line
    assert (NO_MONGODB_HINT in line) is (database == "lightflow")


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("mongodb://db.example", StoreError("wrong password")),
        ("mongodb://db.example/?serverSelectionTimeoutMS=100", StoreUnavailable("refused")),
        ("", StoreUnavailable("disk full")),
    ],
)
def test_other_problems_end_the_node(url: str, problem: StoreError) -> None:
    with pytest.raises(StoreError, match=str(problem)):
        contact(url, problem)
