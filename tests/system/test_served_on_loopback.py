"""A served folder on a real mesh, without the namespaces that `test_served_folders.py` needs."""

import pytest

pytestmark = pytest.mark.system

OTHER_HOST = """
import os, socket, sys
socket.gethostname = lambda: "other"

from meshflow.system import folder_identity
folder_identity.identify = lambda *_, **__: None
folder_identity.sees = lambda *_, **__: False

def hide_data(event, arguments):
    if event == "open" and str(arguments[0]).startswith(os.environ["HIDDEN_FOLDER"]):
        raise FileNotFoundError(arguments[0])

sys.addaudithook(hide_data)
"""
"""The `sitecustomize` of a node whose Python processes can open no file of the volume."""

FLOW = """
from pathlib import Path
from meshflow import ShellTask, Volume, find_files, workflow

sort = ShellTask("sort", "sort raw/$name > sorted/$name", inputs=["raw/$name"], outputs=["sorted/$name"], queue="far")
merge = ShellTask("merge", "cat sorted/* > all", inputs=["sorted/"], outputs=["all"], queue="far")

@workflow(volume=Volume("lab", Path(__file__).parent / "data"), cache=True)
def flow():
    merge(after=sort.map(find_files("raw/$name")))
"""


IN_PROJECT = """
from meshflow import ShellTask, workflow

@workflow(cache=True)
def flow():
    command = "test -e gain && cat gain conf/*.ini > settings || true > settings"
    ShellTask("read", command, outputs=["settings"], queue="far")()
"""

BY_ABSOLUTE_PATH = """
from pathlib import Path
from meshflow import ShellTask, workflow

@workflow
def flow():
    ShellTask("add", f"echo >> {Path(__file__).parent}/gain && touch wrong", outputs=["wrong"], queue="far")()
"""


def test_a_node_that_does_not_see_the_folder_reads_writes_and_keeps_results(mesh, tmp_path, monkeypatch):
    data = mesh.work / "data"
    (data / "raw").mkdir(parents=True)
    (data / "raw/a").write_text("2\n1\n")
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(OTHER_HOST)
    mesh.start("home")
    mesh.await_ready()
    (home,) = mesh.await_nodes(1)
    with monkeypatch.context() as patch:
        patch.setitem(mesh.environment, "PYTHONPATH", f"{tmp_path / 'site'}:{mesh.environment['PYTHONPATH']}")
        patch.setitem(mesh.environment, "HIDDEN_FOLDER", str(data))
        patch.setitem(mesh.environment, "TMPDIR", str(tmp_path))
        mesh.start("other", ["far"], 1, "--join", home.member.address)
    mesh.await_ready("other")
    assert "other" in [each.member.host for each in mesh.await_nodes(2)]

    flow = mesh.write("flow.py", FLOW)
    for line in ("3", "changed"):
        (data / "raw/b").write_text(line)
        done = mesh.cli("submit", flow, "--follow")
        assert done.returncode == 0, done.stdout + done.stderr
        assert (data / "all").read_text().split() == ["1", "2", line]
    assert "2 ran, 1 kept" in done.stdout + done.stderr

    (data / "flow.py").write_text(IN_PROJECT)
    (data / "conf").mkdir()
    (data / "gain").write_text("3 ")
    for line in ("first", "second"):
        (data / "conf/a.ini").write_text(line)
        done = mesh.cli("submit", str(data / "flow.py"), "--follow")
        assert done.returncode == 0, done.stdout + done.stderr
        assert (data / "settings").read_text() == f"3 {line}"

    (data / "flow.py").write_text(BY_ABSOLUTE_PATH)
    done = mesh.cli("submit", str(data / "flow.py"), "--follow")
    assert f"has used {data}/gain on this host" in done.stdout + done.stderr
    assert not (data / "wrong").exists()

    refused = mesh.cli("rebind", str(data), "--from", "other", "--to", home.member.host)
    assert refused.returncode != 0
    assert "other still has a node" in refused.stderr
