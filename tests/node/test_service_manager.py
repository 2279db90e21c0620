"""What a service manager hears of a node."""

import os
import socket
from pathlib import Path

import pytest

from meshflow.node.loop import notify_ready


@pytest.mark.parametrize("is_abstract", [False, True])
def test_ready_is_sent_once_to_notify_socket(
    is_abstract: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = f"{'@' if is_abstract else ''}{tmp_path / 'notify'}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(name.replace("@", "\0"))
        monkeypatch.setenv("NOTIFY_SOCKET", name)
        notify_ready()
        notify_ready()
        assert manager.recv(99, socket.MSG_DONTWAIT) == b"READY=1"
        with pytest.raises(BlockingIOError):
            manager.recv(99, socket.MSG_DONTWAIT)
    assert "NOTIFY_SOCKET" not in os.environ, "tasks do not find it"


def test_missing_notify_socket_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    notify_ready()
