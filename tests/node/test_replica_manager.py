"""What a host says if it keeps no replica."""

import os
import socket
import threading
from contextlib import closing

from meshflow.network.address import Address
from meshflow.protocol.member import Member
from meshflow.replication import disk_watch, manager
from meshflow.replication.folder import ReplicaFolder
from meshflow.store.location import Location
from tests.system.real_mesh import eventually


def test_a_host_says_so_if_another_one_has_the_replica_in_its_state_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(manager, "find_program", lambda _: "mongod")
    monkeypatch.setattr(manager, "_ROUND_S", 0.01)
    taken = ReplicaFolder(tmp_path)
    assert taken.acquire()
    me = Member("me", "tcp://192.0.2.1:1", host=socket.gethostname())
    situation = manager.Situation(Location(1, "set"), [me], ())
    own = manager.ReplicaManager(tmp_path, lambda: tmp_path, situation, Address("127.0.0.1", 0), is_wanted=True)
    try:
        eventually(lambda: "MESHFLOW_STATE_DIR" in own.problem, "the cause is named")
        own.situation = situation._replace(members=[me, me])
        eventually(lambda: not own.problem, "a second node of the host is no problem")
    finally:
        own.close()
        taken.release()


def test_a_write_that_hangs_is_reported_until_it_ends(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_watch, "_PAUSE_S", 0.01)
    os.mkfifo(file := tmp_path / "pipe")
    with open(os.open(file, os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0) as pipe:
        while pipe.write(b"x" * 4096):
            pass
        has_hung = threading.Event()
        with closing(disk_watch.DiskWatch(file, lambda: True, has_hung.set)) as watch:
            eventually(has_hung.is_set, "the hang is noticed")
            assert watch.problem.startswith("its disk hangs")
            (tmp_path / "plain").touch()
            (tmp_path / "plain").replace(file)
            pipe.read()
            eventually(lambda: not watch.problem, "the disk works again")
