"""A step, a relay and a client, in threads and over real sockets."""

import hashlib
import os
import socket
import tempfile
import threading
from contextlib import closing

import pytest

from meshflow.protocol.dependencies import Dependency, Kind
from meshflow.protocol.folders import BoundFolder, Ticket
from meshflow.protocol.structs import replace
from meshflow.system import folder_identity
from meshflow.system.folder_identity import MARKER, identify, is_marked, with_token_time
from meshflow.values.channel import Channel, ChannelBroken
from meshflow.volumes import Volume, VolumeFailed, file_cache
from meshflow.volumes.client_session import ClientSession, KeptDrafts
from meshflow.volumes.folder_relay import FolderRelay
from meshflow.volumes.served_storage import ServedStorage
from meshflow.volumes.server_link import ServerLink
from meshflow.volumes.storage import Access

CONTENT = os.urandom(2_000_000)
SHA256 = hashlib.sha256(CONTENT).hexdigest()


class Line(Channel):
    """The end of the client, which counts the bytes of files, and breaks once after `break_at` of them."""

    def __init__(self, peer, key, laptop):
        super().__init__(peer, key, is_server=True)
        self.laptop = laptop
        self.is_cut = False

    def _count(self, data):
        if self.is_cut:  # The buffers of the socket may still have data.
            raise ChannelBroken("cut")
        self.laptop.carried_bytes += len(data)
        if self.laptop.carried_bytes > self.laptop.break_at:
            self.laptop.break_at = float("inf")
            self.is_cut = True
            self.interrupt()
            raise ChannelBroken("cut")
        return data

    def _send_frame(self, data):
        super()._send_frame(self._count(data))

    def _receive_frame(self):
        return self._count(super()._receive_frame())


class Laptop:
    def __init__(self, top):
        self.top = top
        self.carried_bytes = 0
        self.break_at = float("inf")
        self.identity = replace(with_token_time(identify(str(top), MARKER)), host="ann@laptop")
        self.written = set()
        self.kept = KeptDrafts()
        self.threads = []
        self.link = ServerLink(BoundFolder(self.identity, "ann@laptop"), self._ticket)
        self.storage = ServedStorage(Volume("project", top), Access.FULL, self.link)

    def _ticket(self, _):
        for thread in self.threads:
            thread.join()
        upstream = self._listen(
            lambda peer, key: ClientSession(Line(peer, key, self), self.identity, self.kept, self.written)
        )
        return self._listen(lambda peer, key: FolderRelay(Channel(peer, key, is_server=True), upstream))

    def _listen(self, session):
        server, key = socket.create_server(("127.0.0.1", 0)), os.urandom(32)

        def serve():
            with server:
                peer, _ = server.accept()
            session(peer, key).serve()

        ticket = Ticket("127.0.0.1", server.getsockname()[1], b"", key)
        self.threads.append(threading.Thread(target=serve, daemon=True))
        self.threads[-1].start()
        return ticket

    def close(self):
        self.link.close()
        for thread in self.threads:
            thread.join()
        self.kept.close()


@pytest.fixture
def laptop(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (tmp_path / "project").mkdir()
    with closing(Laptop(tmp_path / "project")) as laptop:
        yield laptop


def test_a_download_resumes_and_is_not_repeated(laptop, tmp_path):
    (laptop.top / "raw").write_bytes(CONTENT)
    laptop.break_at = 0.7 * len(CONTENT)
    for name in ("first", "second"):
        laptop.storage.fetch("raw", tmp_path / name)
        assert (tmp_path / name).read_bytes() == CONTENT
    assert laptop.carried_bytes < 1.2 * len(CONTENT)


def test_an_upload_resumes_and_does_not_come_back(laptop, tmp_path):
    (tmp_path / "made").write_bytes(CONTENT)
    laptop.break_at = 0.7 * len(CONTENT)
    laptop.storage.publish(laptop.storage.upload(tmp_path / "made", "out", "binary"))
    laptop.storage.fetch("out", tmp_path / "again")
    assert (laptop.top / "out").read_bytes() == (tmp_path / "again").read_bytes() == CONTENT
    assert laptop.carried_bytes < 1.2 * len(CONTENT)
    assert os.listdir(laptop.top / ".meshflow/new") == []


@pytest.mark.parametrize("size", [1000, len(CONTENT), len(CONTENT) + 1])
def test_a_damaged_file_in_the_cache_is_replaced(laptop, tmp_path, size):
    (laptop.top / "raw").write_bytes(CONTENT)
    file_cache.relayed_file(SHA256, len(CONTENT)).write_bytes(bytes(size))
    laptop.storage.fetch("raw", tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == CONTENT


def test_a_damaged_draft_is_not_published(laptop, tmp_path):
    (tmp_path / "made").write_bytes(CONTENT)
    (draft := laptop.top / ".meshflow/draft").write_bytes(bytes(1000))
    laptop.kept.keep(SHA256, str(draft))
    with pytest.raises(VolumeFailed, match="was changed"):
        laptop.storage.upload(tmp_path / "made", "out", "binary")


def test_a_run_replaces_no_file_of_a_later_run(tmp_path, monkeypatch):
    def save(key, text):
        (tmp_path / "made").write_text(text)
        laptop.storage.publish(laptop.storage.upload(tmp_path / "made", key, "binary"))

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (top := tmp_path / "project").mkdir()
    (top / "out").mkdir()
    (top / "earlier").write_text("earlier")
    with closing(Laptop(top)) as laptop:
        (top / "edited").write_text("by hand")
        save("edited", "first")
        identify(str(top), MARKER)
        while not (top / "out/later").exists() or (top / "out/later").stat().st_ctime_ns <= laptop.identity.changed_ns:
            (top / "out/later").write_text("later")
        with pytest.raises(VolumeFailed, match="'out/later' is not replaced"):
            save("out/later", "old")
        with pytest.raises(VolumeFailed, match="'out/later' is not replaced"):
            laptop.storage.remove_others("out/", [])
        for key, text in (("earlier", "new"), ("edited", "second"), ("out/later", "later")):
            save(key, text)
            assert (top / key).read_text() == text


def test_a_resumed_run_replaces_no_file_that_a_later_run_may_have_kept(tmp_path, monkeypatch):
    def save(key, text):
        (tmp_path / "made").write_text(text)
        laptop.storage.publish(laptop.storage.upload(tmp_path / "made", key, "binary"))

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (top := tmp_path / "project").mkdir()
    for key in ("kept", "replaced"):
        (top / key).write_text("good")
    with closing(Laptop(top)) as laptop:
        monkeypatch.setattr(folder_identity, "_own_tokens", set())  # As in another command.
        save("replaced", "first")
        identify(str(top), MARKER)
        with pytest.raises(VolumeFailed, match="'kept' is not replaced"):
            save("kept", "mistake")
        for key, text in (("replaced", "second"), ("new", "first"), ("kept", "good")):
            save(key, text)
            assert (top / key).read_text() == text


def test_no_request_leaves_the_folder(laptop, tmp_path):
    (secret := tmp_path / "secret").write_text("secret")
    (laptop.top / "link").symlink_to(tmp_path)
    (tmp_path / "made").write_text("made")
    for key in (str(secret), "../secret", "link/secret"):
        laptop.storage.declare(key)
        with pytest.raises(VolumeFailed, match="serves nothing else"):
            laptop.storage.fetch(key, tmp_path / "copy")
    with pytest.raises(VolumeFailed, match="serves nothing else"):
        laptop.storage.upload(tmp_path / "made", "link/new", "text")
    with pytest.raises(VolumeFailed, match="serves nothing else"):
        laptop.storage.write_note("../../note", b"")
    assert laptop.storage.read_note("../../secret") == b""
    for dependency in (Dependency(Kind.READ, str(secret)), Dependency(Kind.VARIABLE, "HOME")):
        with pytest.raises(VolumeFailed, match="serves nothing else"):
            laptop.link.state_of(dependency)


def test_the_keys_in_a_home_folder_are_not_served(laptop, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(laptop.top))
    (laptop.top / ".ssh").mkdir()
    (laptop.top / ".ssh/id").write_text("key")
    with pytest.raises(VolumeFailed, match="home folder"):
        laptop.storage.fetch(".ssh/id", tmp_path / "copy")
    assert not laptop.storage.exists(".Rprofile")


def test_only_the_token_identifies_the_folder_of_a_stored_run(laptop):
    assert is_marked(laptop.identity)
    for change in ({"token": b""}, {"marker": ""}, {"token": bytes(8)}):
        assert not is_marked(replace(laptop.identity, **change))
