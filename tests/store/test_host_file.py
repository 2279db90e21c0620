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
        store = open_store("", path, is_alone=True)  # A store process would be of the real host.
        assert ask(store, create(name=host)) is True
        store.close()
    for host, file in (("a", "store.sqlite"), ("b", "store-b.sqlite")):
        on_host(host)
        store = open_store("embedded", path, is_alone=True)
        assert load(store).name == host
        store.close()
        assert store_name("", path).endswith(f"/{file}")


def test_new_host_in_shared_home_logs_once_that_its_store_is_empty(tmp_path: Path, on_host, caplog) -> None:
    """A laptop that got another name would else seem to have lost its runs."""
    path = tmp_path / "store.sqlite"
    for host in ("a", "b", "b"):
        on_host(host)
        open_store("", path, is_alone=True).close()
    (said,) = caplog.messages
    assert "host a has its runs" in said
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


@pytest.fixture
def on_disk(monkeypatch: pytest.MonkeyPatch):
    """Makes this process one of that host. Those whose names begin with `client` mount the disk of the others."""

    def switch(name: str) -> None:
        monkeypatch.setattr(host_file, "network_file_system", lambda _folder: "NFS" * name.startswith("client"))
        monkeypatch.setattr(host_file, "_hostname", lambda: name)

    return switch


@pytest.mark.parametrize(("first", "second"), [("server", "client"), ("client", "server")])
def test_file_server_and_its_client_do_not_share_a_store(tmp_path: Path, on_disk, first: str, second: str) -> None:
    path = tmp_path / "store.sqlite"
    on_disk(first)
    SqliteStore(path).close()
    on_disk(second)
    assert host_file.own_file(path).name == f"store-{second}.sqlite"
    with pytest.raises(StoreError, match=f"belongs to host {first};"):
        SqliteStore(path)
    on_disk(first)
    assert host_file.own_file(path) == path


def test_host_keeps_the_store_on_its_own_disk_under_another_name(tmp_path: Path, on_disk) -> None:
    assert host_file.network_file_system(tmp_path / "not" / "there") == ""
    path = tmp_path / "store.sqlite"
    for name in ("laptop-at-work", "laptop"):
        on_disk(name)
        assert host_file.own_file(path) == path
        SqliteStore(path).close()
    on_disk("client")
    with pytest.raises(StoreError, match="belongs to host laptop;"):
        SqliteStore(path)


def test_too_old_sqlite_raises_with_required_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 23, 1))
    with pytest.raises(StoreError, match=r"needs 3\.24 or later"):
        SqliteStore(tmp_path / "store.sqlite")


@pytest.mark.parametrize("module", [sqlite_store, sqlite_document, sqlite_removals])
def test_upserts_name_their_conflict_target(module) -> None:
    """SQLite before 3.35, as many systems have it, takes no `ON CONFLICT DO UPDATE`."""
    assert not re.search(r"ON CONFLICT\W+DO UPDATE", Path(module.__file__).read_text("utf-8"))


@pytest.fixture
def in_job(on_host, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """`in_job(host, job)` opens the store there. Slurm's answer for a job is in the file with its number."""
    for name, text in {
        "scontrol": "echo 'ClusterName             = lab'",
        "squeue": f'for last; do :; done; cat "{tmp_path}/${{last#--jobs=}}" || {{ echo Invalid job id >&2; exit 1; }}',
    }.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")

    def open_in(host: str, job: str = "", restarts: int = 0, cluster: str = "lab") -> str:
        on_host(host)
        variables = {"SLURM_JOB_ID": job, "SLURM_RESTART_COUNT": str(restarts), "SLURM_CLUSTER_NAME": cluster}
        for name, value in (variables | {"SLURMD_NODENAME": host}).items():
            monkeypatch.setenv(name, value)
        host_file.check_host(tmp_path / "batch.sqlite")
        return (tmp_path / "batch.sqlite.host").readlink().name

    return open_in


@pytest.mark.parametrize("state", ["TIMEOUT", "PREEMPTED"])
def test_next_job_takes_the_store_over_when_all_earlier_ones_have_ended(tmp_path: Path, in_job, state: str) -> None:
    (tmp_path / "1").write_text("COMPLETING")
    assert in_job("a", "1") == "a lab:1:0"
    assert in_job("a", "2") == "a lab:1:0 lab:2:0"
    with pytest.raises(StoreError, match="on host a, and Slurm does not say that this has ended"):
        in_job("b", "3")
    (tmp_path / "1").write_text(state)
    assert in_job("b", "3") == "b lab:3:0"
    assert not (tmp_path / "batch.sqlite.host.next").is_symlink()


def test_requeued_job_takes_its_store_along_but_its_second_host_does_not(in_job) -> None:
    in_job("a", "1")
    with pytest.raises(StoreError, match="job 1 on host a"):
        in_job("b", "1")
    assert in_job("b", "1", restarts=1) == "b lab:1:1"


def test_store_of_another_cluster_or_of_a_node_outside_jobs_is_never_taken_over(in_job) -> None:
    in_job("a", "1", cluster="other")
    with pytest.raises(StoreError, match="job 1 on host a"):
        in_job("b", "2")
    assert (in_job("a"), in_job("a", "3")) == ("a", "a")
    with pytest.raises(StoreError, match="belongs to host a"):
        in_job("b", "4")
