"""Random graphs, and operations of Dask, xarray and joblib, give on several hosts what they give in plain Python.

The hosts share no home and no `/tmp`, and the program runs on one without a node. `across_hosts.py` has the cases.
It is not imported here, because `dask.dataframe` changes the options of pandas for the whole process.
"""

import subprocess
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

from meshflow.testing.lab.nodes import LabMesh, running_mesh
from tests.skips import LONG, STRESS, need_lab, needs_library

for _library in ("netCDF4", "pandas", "pyarrow", "sklearn", "xarray", "zarr"):
    if find_spec(_library) is None:
        pytest.skip(needs_library(_library), allow_module_level=True)

pytestmark = [pytest.mark.system, STRESS]

PROGRAM = Path(__file__).with_name("across_hosts.py")
SEED_COUNTS = {"graph": 3, "array": 1, "frame": 1, "bag": 1, "dataset": 1, "joblib": 1}


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabMesh]:
    need_lab()
    with running_mesh(tmp_path_factory.mktemp("across"), [1, 2, 1]) as mesh:
        yield mesh


@pytest.mark.parametrize(
    ("kind", "seed"),
    [
        pytest.param(kind, seed, marks=() if seed < count else LONG)
        for kind, count in SEED_COUNTS.items()
        for seed in range(count * 10)
    ],
)
def test_the_mesh_computes_what_plain_python_computes(mesh: LabMesh, kind: str, seed: int) -> None:
    host = mesh.lab.hosts["program"]
    command = (host.python, "-P", PROGRAM, mesh.lab.folder, kind, str(seed))
    with host.start(*command, stdout=subprocess.PIPE, text=True) as program:
        try:
            verdicts = program.communicate()[0].splitlines()
        finally:
            program.kill()
    assert program.returncode == 0
    assert verdicts
    assert all(line.endswith(" is right") for line in verdicts), "\n".join(verdicts)
