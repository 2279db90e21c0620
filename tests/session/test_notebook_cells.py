"""In notebooks: output stands under the cell that waited for it, and errors name the cells that users know."""

import os
import re
import sys
from pathlib import Path
from typing import Any

import pytest

pytestmark = pytest.mark.system

CELLS = [
    """import os, meshflow
client = meshflow.shared_client()
def tell(number):
    print("told", number)
    os.system(f"echo shown {number}")
    return number
def divide(number):
    return 1 / number
""",
    "client.submit(tell, 1).result()",
    "client.gather(client.map(tell, [2, 3]))",
    "async with meshflow.AsyncClient() as beside:\n    await beside.submit(tell, 4)",
    "client.submit(divide, 0).result()",
    "client.submit(int, 'one').result()",
    "client.submit(os._exit, 3).result()",
    "client.submit(tell, client)",
    "client.close()\nclient",
    """from datetime import datetime, timedelta
client = meshflow.shared_client()
@meshflow.task
def one():
    return 1
@meshflow.workflow
def shown():
    return one()
run = client.submit(shown, at=datetime.now() + timedelta(days=1))
run""",
    """import threading
updating = [each for each in threading.enumerate() if each.name == "meshflow-displays"]
run.cancel("<b>enough")
updating[0].join()""",
]


@pytest.mark.filterwarnings("ignore")  # Those of Jupyter's packages are not about us.
def test_a_notebook_shows_under_each_cell_what_its_calls_printed_and_the_lines_that_failed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    pytest.importorskip("ipykernel")
    nbclient = pytest.importorskip("nbclient")
    nbformat = pytest.importorskip("nbformat")
    for name in ("MESHFLOW_RUNTIME_DIR", "MESHFLOW_STATE_DIR", "IPYTHONDIR", "JUPYTER_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name))
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(sys.path))
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(cell) for cell in CELLS])
    nbclient.NotebookClient(notebook, timeout=600, kernel_name="python3", allow_errors=True).execute()
    printed = ["".join(each.text for each in cell.outputs if each.output_type == "stream") for cell in notebook.cells]
    for cell, numbers in enumerate([[], [1], [2, 3], [4]]):
        assert [number for number in range(9) if f"told {number}\n" in printed[cell]] == numbers
        assert [number for number in range(9) if f"shown {number}\n" in printed[cell]] == numbers
    divided, converted, died, refused = [_error(cell) for cell in notebook.cells[4:8]]
    assert "Cell In[1], line 8, in divide" in divided
    assert "return 1 / number" in divided
    assert "invalid literal for int() with base 10: 'one'" in converted
    assert "exited with code 3" in died
    assert "argument 1 (Client) cannot be pickled" in refused
    (closed,) = notebook.cells[8].outputs
    assert closed.data["text/plain"] == "<Client: closed>"
    (updated,) = notebook.cells[9].outputs
    assert "was cancelled: &lt;b&gt;enough" in updated.data["text/html"]
    assert notebook.cells[10].outputs == []


def _error(cell: Any) -> str:
    """What a cell shows of its error, which is to have no frames of ours."""
    (error,) = [each for each in cell.outputs if each.output_type == "error"]
    shown = re.sub(r"\x1b\[[0-9;]*m", "", "\n".join(error.traceback))
    assert os.path.join("meshflow", "") not in shown
    assert f"----> 1 {cell.source}" in shown
    return shown
