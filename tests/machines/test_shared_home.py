"""Hosts with one home folder leave their mesh at the same time."""

import os

from meshflow.machines import node_process
from meshflow.network.remote_host import state_folder


def test_another_host_may_remove_a_folder_while_it_is_listed(tmp_path, monkeypatch):
    monkeypatch.setenv("MESHFLOW_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv("MESHFLOW_RUNTIME_DIR", str(tmp_path / "runtime"))
    up, scandir = state_folder("shared") / "up", os.scandir
    for name in ("hosts", "nodes/own", "nodes/other"):
        (up / name).mkdir(parents=True)

    def after_other_host(path):
        if str(path).rstrip("/") == str(up / "hosts"):
            os.rmdir(path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", after_other_host)
    assert node_process.remove(str(up / "nodes/own"), "shared")
    assert os.listdir(up / "nodes") == ["other"]
