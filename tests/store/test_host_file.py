"""Hosts that share a folder over a network do not share a file of SQLite, which would be damaged."""

import re
import sqlite3
from pathlib import Path

import pytest

from meshflow.errors import StoreError, StoreUnavailable
from meshflow.keyspace.vote_file import VoteFile
from meshflow.store import host_file, sqlite_document, sqlite_removals
from meshflow.store import sqlite as sqlite_store
from meshflow.store.open import open_store, store_name
from meshflow.store.sqlite import SqliteStore
from tests.store.contract_base import ask, create, load


@pytest.fixture
def on_host(monkeypatch: pytest.MonkeyPatch):
    """Makes this process one of that host, with a home on NFS."""
    monkeypatch.setattr(host_file, "network_file_system", lambda _folder: "NFS")
    return lambda name: monkeypatch.setattr(host_file, "_hostname", lambda: name)


@pytest.mark.slow
def test_each_host_has_an_embedded_store_of_its_own_in_a_shared_home(tmp_path: Path, on_host) -> None:
    path = tmp_path / "store.sqlite"
    for host in ("a", "b"):
        on_host(host)
        store = open_store("", path)
        assert ask(store, create(name=host)) is True
        store.close()
    for host, file in (("a", "store.sqlite"), ("b", "store-b.sqlite")):
        on_host(host)
        store = open_store("embedded", path)
        assert load(store).name == host
        store.close()
        assert store_name("", path).endswith(f"/{file}")


def test_new_host_in_shared_home_logs_once_that_its_store_is_empty(tmp_path: Path, on_host, caplog) -> None:
    """A laptop that got another name would else seem to have lost its runs."""
    path = tmp_path / "store.sqlite"
    for host in ("a", "b", "b"):
        on_host(host)
        open_store("", path).close()
    (said,) = caplog.messages
    assert "rename its old file to store-b.sqlite" in said


def test_each_host_that_shares_a_home_has_a_vote_of_its_own(tmp_path: Path, on_host) -> None:
    """Or else a mesh of one host would wait for the keys of another mesh."""
    voters = []
    for host in ("a", "b", "a"):
        on_host(host)
        voters.append(VoteFile(tmp_path).name)
    assert voters[0] == voters[2] != voters[1]


def test_store_file_on_nfs_is_refused_to_other_host_until_marker_is_removed(tmp_path: Path, on_host) -> None:
    path = tmp_path / "store.sqlite"
    on_host("a")
    SqliteStore(path).close()
    on_host("b")
    with pytest.raises(StoreError, match=r"on NFS and belongs to host a.*--join.*remove .*store\.sqlite\.host") as said:
        SqliteStore(path)
    assert not isinstance(said.value, StoreUnavailable)
    (tmp_path / "store.sqlite.host").unlink()
    SqliteStore(path).close()


def test_no_host_marker_is_written_on_local_disk(tmp_path: Path) -> None:
    assert host_file.network_file_system(tmp_path / "not" / "there") == ""
    SqliteStore(tmp_path / "store.sqlite").close()
    assert not list(tmp_path.glob("*.host"))


def test_too_old_sqlite_raises_with_required_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 23, 1))
    with pytest.raises(StoreError, match=r"needs 3\.24 or later"):
        SqliteStore(tmp_path / "store.sqlite")


@pytest.mark.parametrize("module", [sqlite_store, sqlite_document, sqlite_removals])
def test_upserts_name_their_conflict_target(module) -> None:
    """SQLite before 3.35, as many systems have it, takes no `ON CONFLICT DO UPDATE`."""
    assert not re.search(r"ON CONFLICT\W+DO UPDATE", Path(module.__file__).read_text("utf-8"))
