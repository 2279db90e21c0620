"""`down` keeps the names of a host only if stored runs may need them."""

import pytest

from meshflow.machines import node_process
from meshflow.node.host_history import HostHistory
from meshflow.protocol.member import HostPath


@pytest.mark.parametrize(("event", "is_kept"), [("", False), ("shared", False), ("rename", True), ("rebind", True)])
def test_names_outlive_down_after_a_succession(tmp_path, monkeypatch, event, is_kept):
    monkeypatch.setenv("MESHFLOW_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv("MESHFLOW_RUNTIME_DIR", str(tmp_path / "run"))
    state = node_process.state_folder("lab")
    state.mkdir(parents=True)
    history = HostHistory(state, lambda: state, "first")
    if event in ("rename", "shared"):
        history.rename("second")
    if event == "shared":
        history.shared_names = {"first", "second"}
    if event == "rebind":
        history.rebound = (HostPath("lost", "/data"),)
    assert history.save() == ""
    node_process.remove(str(state / "up/nodes/a"), "lab", is_last=True)
    assert state.exists() == is_kept
