"""The folder for code is checked once, and again when it is no longer the same."""

import json
import shutil
import socket
import subprocess
import sys

import pytest

from meshflow.processes.runner import code_folder


@pytest.fixture
def state(tmp_path, monkeypatch):
    monkeypatch.setattr(code_folder, "_checked", None)
    monkeypatch.setenv("MESHFLOW_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv("MESHFLOW_RUNTIME_DIR", str(tmp_path / "run"))
    code_folder.precheck()
    return tmp_path / "state"


def test_a_folder_that_was_removed_is_made_again(state):
    shutil.rmtree(state)
    assert code_folder.path() == state / "default" / "code"
    assert code_folder.path().stat().st_mode & 0o777 == 0o700


def test_a_folder_that_was_replaced_by_an_open_one_is_not_used(state):
    shutil.rmtree(state)
    (state / "default" / "code").mkdir(parents=True)
    for folder in (state / "default", state / "default" / "code"):
        folder.chmod(0o777)
    assert code_folder.path() == state.parent / "run" / "default" / "code"


def test_a_fork_server_whose_node_ended_during_its_start_makes_no_folder(state):
    shutil.rmtree(state)
    control, node = socket.socketpair()
    node.close()
    with control:
        code = f"from meshflow.processes.runner import fork_server; fork_server.main({control.fileno()})"
        settings = json.dumps(["node", sys.path, {}, ""])
        subprocess.run([sys.executable, "-c", code], input=settings, text=True, pass_fds=[control.fileno()], check=True)
    assert not state.exists()
