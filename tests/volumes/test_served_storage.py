"""The backend for served folders, with a real file server on loopback."""

import errno
import hashlib
import io
import os
import resource
import socket
import struct
import subprocess
import sys
import tempfile
from contextlib import closing

import pytest

from meshflow.node.side_process import program_of
from meshflow.protocol.folders import AskFolder, BoundFolder, ServerReport, ServerRequest
from meshflow.protocol.structs import from_line, to_line
from meshflow.system.folder_identity import MARKER, identify
from meshflow.values.channel import Channel, ChannelBroken
from meshflow.volumes import FileRef, MissingFile, Volume, VolumeFailed
from meshflow.volumes.fence import fence
from meshflow.volumes.served_storage import ServedStorage
from meshflow.volumes.server_link import ServerLink
from meshflow.volumes.storage import Access, Storage
from tests.system.real_mesh import eventually

pytestmark = [pytest.mark.slow, pytest.mark.unforked]

MAX_BYTES = 1 << 20


@pytest.fixture(scope="module")
def ticket():
    command = [sys.executable, "-c", program_of("services.file_server")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, umask=0o027) as server:
        resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (MAX_BYTES, MAX_BYTES))
        print('"127.0.0.1"', file=server.stdin)

        def ask(folder):
            request = ServerRequest("me", AskFolder(1, folder.identity, wants_ticket=True))
            print(to_line(request), file=server.stdin, flush=True)
            answers = (from_line(line, ServerReport).answer for line in server.stdout)
            return next(filter(None, answers)).ticket._replace(host="127.0.0.1")

        yield ask
        server.kill()


@pytest.fixture
def top(tmp_path):
    (tmp_path / "lab").mkdir()
    return tmp_path / "lab"


@pytest.fixture
def served(ticket, top):
    with closing(ServerLink(BoundFolder(identify(str(top), MARKER), "lab1"), ticket)) as link:
        yield ServedStorage(Volume("lab", top), Access.FULL, link)


def draft(storage, key, content, mode=None):
    path = os.path.join(tempfile.mkdtemp(dir=os.path.dirname(storage.volume.url)), "file")
    with open(path, "wb") as file:
        file.write(content)
    if mode:
        os.chmod(path, mode)
    return storage.upload(path, key, "bytes", may_move=True)


def test_a_replaced_version_is_still_served_under_any_name(served, top, tmp_path):
    key = os.fsdecode(b"a b/\xff\n.txt")
    first = served.publish(draft(served, key, b"first", 0o700))
    served.publish(draft(served, key, b""))
    served.fetch_version(first, tmp_path / "copy")
    assert ((tmp_path / "copy").read_bytes(), (tmp_path / "copy").stat().st_mode & 0o777) == (b"first", 0o700)
    assert ((top / key).read_bytes(), (top / key).stat().st_mode & 0o777) == (b"", 0o640)
    assert served.keys_below("a b/") == [key]
    with pytest.raises(MissingFile, match="there is no file 'other'"):
        served.fetch("other", tmp_path / "copy")


@pytest.mark.parametrize("key", ["../private", "{tmp}/private", "a/../../private", "../ref/../private"])
def test_only_the_volume_and_the_declared_inputs_are_served(served, top, tmp_path, key):
    (tmp_path / "ref").mkdir()
    for name in ("private", "ref/genome"):
        (tmp_path / name).write_bytes(b"x")
    served.declare("../ref/")
    assert served.fetch("../ref/genome", tmp_path / "copy")[0] == 1
    with pytest.raises(VolumeFailed, match="is not served"):
        served.fetch(key.format(tmp=tmp_path), tmp_path / "copy")
    with pytest.raises(VolumeFailed, match="is not served"):
        served.remove(FileRef(served.volume, "../ref/genome", "", 1, hashlib.sha256(b"x").hexdigest()))


def test_a_full_disk_leaves_no_part_of_an_output(served, top):
    with pytest.raises(VolumeFailed, match="cannot be written to for 'large'"):
        draft(served, "large", bytes(3 * MAX_BYTES))
    assert sorted(path.name for path in top.rglob("*") if path.is_file()) == [".gitignore", "identity"]
    assert served.publish(draft(served, "small", b"x")).size == 1


def test_an_upload_that_is_killed_leaves_nothing(served, top, monkeypatch):
    def die(_):
        eventually(lambda: any(top.glob(".meshflow/new/*")), "the draft exists")
        raise KeyboardInterrupt

    monkeypatch.setattr(Channel, "end_pieces", die)
    with pytest.raises(KeyboardInterrupt):
        draft(served, "out", b"half")
    eventually(
        lambda: sorted(path.name for path in top.rglob("*") if path.is_file()) == [".gitignore", "identity"],
        "the draft is gone",
    )


def test_drafts_are_sent_again_after_their_connection_broke(served, top):
    drafts = [draft(served, name, name.encode()) for name in "ab"]
    served._link._channel._peer.shutdown(socket.SHUT_RDWR)
    served.publish_all(drafts)
    assert [(top / name).read_text() for name in "ab"] == ["a", "b"]


def test_an_outdated_attempt_replaces_and_removes_nothing(served, top, monkeypatch):
    served.publish(draft(served, "bins/a", b"later"))
    monkeypatch.setattr(fence, "wait", sys.exit)
    for change in (lambda: served.publish(draft(served, "bins/a", b"old")), lambda: served.remove_others("bins/", [])):
        with pytest.raises(SystemExit):
            change()
    assert served.checksum("bins/a") == hashlib.sha256(b"later").hexdigest()


@pytest.mark.parametrize("is_served", [False, True])
def test_an_output_gets_the_group_and_the_default_acl_of_its_folder(served, top, is_served):
    entries = [(0x01, 7, -1), (0x02, 7, 4321), (0x04, 5, -1), (0x10, 7, -1), (0x20, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)
    (results := top / "results").mkdir()
    os.chown(results, -1, max([os.getegid(), *os.getgroups()]) if os.geteuid() else 1234)
    results.chmod(0o2770)
    try:
        os.setxattr(results, "system.posix_acl_default", acl)
    except OSError as problem:  # The group is still checked.
        if problem.errno != errno.ENOTSUP:
            raise

    def rights(path):
        return path.stat().st_gid, path.stat().st_mode, {name: os.getxattr(path, name) for name in os.listxattr(path)}

    storage = served if is_served else Storage(served.volume)
    storage.publish_all([draft(storage, "results/deep/made", b"x"), draft(storage, "results/secret", b"x", 0o400)])
    (results / "deep/by hand").touch()
    assert rights(results / "deep/made") == rights(results / "deep/by hand")
    assert (results / "secret").stat().st_mode & 0o777 == 0o400


@pytest.mark.parametrize("uses_cache", [False, True])
def test_a_file_that_changes_before_its_download_is_not_taken_for_the_old_one(served, top, uses_cache, monkeypatch):
    def call(request, transfer):
        if transfer is not None and (top / "raw").read_bytes() == b"old":
            (top / "raw").write_bytes(b"new")
        return ServerLink.call(served._link, request, transfer)

    (top / "raw").write_bytes(b"old")
    monkeypatch.setattr(served._link, "call", call)
    monkeypatch.setattr(served, "_uses_cache", uses_cache)
    assert served.fetch("raw", top.parent / "copy") == (3, hashlib.sha256(b"new").hexdigest())
    assert (top.parent / "copy").read_bytes() == b"new"


def test_an_open_connection_writes_nothing_after_its_folder_has_gone(served, top):
    served.publish(draft(served, "first", b"x"))
    top.rename(top.with_name("unmounted"))
    with pytest.raises(VolumeFailed, match="has gone"):
        served.write_note("note", b"x")
    assert not top.exists()


def test_an_output_that_grows_during_its_upload_is_refused(served, monkeypatch):
    send_pieces = Channel.send_pieces
    monkeypatch.setattr(Channel, "send_pieces", lambda channel, _: send_pieces(channel, io.BytesIO(b"longer")))
    with pytest.raises(VolumeFailed, match="was changed while it was sent"):
        draft(served, "out", b"short")


def test_a_forked_process_opens_its_own_connection(served):
    served.exists("a")
    with closing(served._link._channel) as inherited:
        served._link._pid = os.getppid()
        served.exists("a")
        assert served._link._channel is not inherited


@pytest.mark.parametrize("is_served", [False, True])
def test_a_replaced_output_keeps_its_own_acl(served, top, is_served):
    entries = [(0x01, 6, -1), (0x02, 6, 4321), (0x04, 0, -1), (0x10, 6, -1), (0x20, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *each) for each in entries)
    (top / "table").write_bytes(b"old")
    try:
        os.setxattr(top / "table", "system.posix_acl_access", acl)
    except OSError:
        pytest.skip("this file system has no ACLs")
    storage = served if is_served else Storage(served.volume)
    storage.publish_all([draft(storage, "table", b"new")])
    assert (top / "table").read_bytes() == b"new"
    assert os.getxattr(top / "table", "system.posix_acl_access") == acl


def test_a_submission_and_a_first_write_both_hide_the_reserved_folder_from_git(tmp_path):
    for name in ("submitted", "written"):
        (tmp_path / name).mkdir()
    identify(str(tmp_path / "submitted"), MARKER)
    Storage(Volume("lab", str(tmp_path / "written"))).check_writable()
    assert [each.read_text() for each in tmp_path.glob("*/.meshflow/.gitignore")] == ["*\n"] * 2


def many_files(top, count):
    """The references to new files, each with a target."""
    wanted = []
    for number in range(count):
        content = f"file {number}".encode()
        (top / str(number)).write_bytes(content)
        ref = FileRef(Volume("lab", top), str(number), "text", len(content), hashlib.sha256(content).hexdigest())
        wanted.append((ref, top.parent / f"copy{number}"))
    return wanted


def test_a_missing_or_changed_file_fails_alone_among_many(served, top):
    wanted = many_files(top, 400)
    (top / "3").unlink()
    (top / "300").write_text("other")
    problems = served.fetch_versions(wanted)
    assert [at for at, problem in enumerate(problems) if problem is not None] == [3, 300]
    assert all(path.read_text() == f"file {at}" for at, (_, path) in enumerate(wanted) if problems[at] is None)


def test_after_a_break_only_the_remaining_files_are_fetched(served, top, monkeypatch):
    wanted = many_files(top, 10)
    real = Channel.pieces
    begun = []

    def break_once(channel):
        begun.append(channel)
        if len(begun) == 7:
            raise ChannelBroken("cut")
        return real(channel)

    monkeypatch.setattr(Channel, "pieces", break_once)
    assert served.fetch_versions(wanted) == [None] * 10
    assert [path.read_text() for _, path in wanted] == [f"file {at}" for at in range(10)]
    assert len(begun) == 11
