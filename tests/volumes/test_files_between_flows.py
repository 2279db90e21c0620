"""A file that goes from flow to flow on a mesh whose nodes share nothing but the volume."""

from pathlib import Path
from textwrap import dedent

import pytest

from meshflow.flows import FlowOfFlows, MappedParameter, SelectionFailed
from meshflow.volumes import FileChanged, load_file
from tests.flows.conftest import Composer, composed, config, mapped
from tests.patience import PATIENCE_S
from tests.system.conftest import MakeMesh, make_mesh
from tests.system.real_mesh import RealMesh

__all__ = ["composed", "config", "make_mesh"]

ACQUIRE = '''
"""A function that saves a value, and a command that leaves a file."""
import os
from meshflow import task, workflow
from meshflow.volumes import Volume, save_file

@task
def save(folder, text, *, context):
    return {"node": context.worker_hostname, "file": save_file(text, "frames/1.txt", Volume("lab", folder))}

@workflow
def keep(folder: str, text: str):
    save(folder, text)
'''

PLOT = """
from meshflow.models import Dag
from meshflow.tasks import ShellTask
from meshflow.volumes import Volume

plot = ShellTask("plot", "printf drawn > plot.svg", outputs=["plot.svg"], volume=Volume("lab", "FOLDER"))
main = Dag("main")
main.define({plot: None})
"""

READ = '''
"""Reads one file with a function, and another one with a command."""
from meshflow.models import Dag, Option, Parameters
from meshflow.tasks import FunctionTask, ShellTask
from meshflow.volumes import load_file

parameters = Parameters([Option("frame"), Option("plot")])

def read(frame):
    return load_file(frame)

function = FunctionTask("read", read, arg="text")
command = ShellTask("show", "cat $plot", arg="shown", inputs=["$plot"])
main = Dag("main")
main.define({function: command})
'''


@pytest.fixture
def flows(composed: Composer, tmp_path: Path) -> FlowOfFlows:
    (volume := tmp_path / "lab").mkdir()
    for name, text in (("keep", ACQUIRE), ("draw", PLOT.replace("FOLDER", str(volume))), ("read", READ)):
        (tmp_path / f"{name}.py").write_text(dedent(text))
    reader = mapped("read", "frame", "keep", "save", map_type="file", attribute_index=["file"])
    reader["mapped_parameters"] |= mapped("read", "plot", "draw", "plot", map_type="file")["mapped_parameters"]
    return composed("keep", "draw", reader | {"labels": ["far"]})


@pytest.fixture
def mesh(make_mesh: MakeMesh) -> RealMesh:
    mesh = make_mesh()
    mesh.start("first", ("workflow", "dag", "task"))
    mesh.await_ready("first")
    mesh.start("second", ("far",))
    mesh.await_ready("second")
    return mesh


@pytest.mark.system
def test_08_a_file_that_one_flow_saved_is_loaded_by_another_on_another_node(
    mesh: RealMesh, flows: FlowOfFlows, tmp_path: Path
) -> None:
    """And if it was changed since, that is an error."""
    text = "üß\r\n\n"
    client = mesh.client()
    given = {"keep-folder": str(tmp_path / "lab"), "keep-text": text}
    values = flows.run_and_return(given, client=client, timeout_s=PATIENCE_S)
    assert (values["read"]["read"]["text"], values["read"]["show"]["shown"]) == (text, "drawn")
    assert values["keep"]["save"]["node"] == "first"
    [reading] = [record for record in client.runs() if record.name == "read"]
    events = client.handle(reading).events(follow=False)
    assert {event.hostname for event in events if event.type == "task" and event.word == "started"} == {"second"}

    [drawing] = [record for record in client.runs() if record.name == "draw"]
    listed = mesh.cli("files", drawing.run)
    assert listed.stdout.splitlines()[1].split() == ["plot", "5", "bytes", str(tmp_path / "lab" / "plot.svg")]

    file = tmp_path / "lab" / "frames" / "1.txt"
    file.write_bytes(file.read_bytes() + b"!")
    with pytest.raises(FileChanged, match=r"'frames/1\.txt' on volume 'lab' is not the one that was written"):
        load_file(values["keep"]["save"]["file"])


def test_file_mapping_rejects_non_file_value() -> None:
    mapping = MappedParameter("flow", "task", map_type="file")
    with pytest.raises(SelectionFailed, match=r"type dict, of which the parts are 'frame'; .* attribute_index"):
        mapping.select({"frame": 5})
