"""Dask's readers and writers on hosts with their own disks, and in a folder that all of them see."""

from importlib.util import find_spec

import pytest

from meshflow.testing.lab.nodes import running_mesh
from tests.skips import need_lab, needs_library
from tests.system.lab_program import program_on

for name in ("dask", "pyarrow", "xarray", "zarr"):
    if find_spec(name) is None:  # An import of dask.dataframe would change options of pandas for all other tests.
        pytest.skip(needs_library(name), allow_module_level=True)
pytestmark = pytest.mark.system

BEGINNING = """
import os, socket, numpy, pandas, xarray, zarr, dask, dask.array, dask.dataframe
from meshflow.dask_get import get

dask.config.set(scheduler=get)

def on_node(part):
    return part + (socket.gethostname() != "program")

array = dask.array.zeros((1000, 1000), chunks=500).map_blocks(on_node, dtype=float)
frame = dask.dataframe.from_pandas(pandas.DataFrame({"n": [0] * 1000}), 4).map_partitions(on_node)
"""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    return tmp_path_factory.mktemp("shared")


@pytest.fixture(scope="module")
def program(shared):
    need_lab()
    with running_mesh(shared, [1, 1]) as mesh, program_on(mesh.lab.hosts["program"], BEGINNING) as started:
        yield started


@pytest.fixture(params=["own", "shared"])
def folder(request, shared):
    return "/tmp" if request.param == "own" else str(shared)


def test_zarr_is_computed_on_the_mesh_and_comes_to_the_program_only_for_its_own_disk(program, folder):
    _, _, received = program.megabytes(f"array.to_zarr('{folder}/a.zarr')")
    assert received == (8 if folder == "/tmp" else 0)
    assert program(f"int(zarr.open('{folder}/a.zarr')[:].sum())") == 10**6


def test_chunks_that_a_node_does_not_see_are_not_taken_for_empty_ones(program, folder):
    code = f"""
    xarray.Dataset({{"a": (("x", "y"), array)}}).to_zarr('{folder}/b.zarr')
    int(xarray.open_zarr('{folder}/b.zarr').a.sum()), int(dask.array.from_zarr('{folder}/b.zarr/a').sum())
    """
    assert program(code) == (10**6, 10**6)


def test_tables_arrive_whole_in_the_folder_of_the_program(program, folder):
    code = f"""
    frame.to_parquet('{folder}/parquet')
    frame.to_csv('{folder}/csv/*.csv')
    tables = [dask.dataframe.read_parquet('{folder}/parquet'), dask.dataframe.read_csv('{folder}/csv/*.csv')]
    [int(each.n.sum().compute()) for each in tables], len(os.listdir('{folder}/parquet') + os.listdir('{folder}/csv'))
    """
    assert program(code) == ([1000, 1000], 8)
