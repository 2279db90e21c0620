"""Dask's readers and writers on hosts with their own disks, and in a folder that all of them see."""

from importlib.util import find_spec

import pytest

from meshflow.testing.lab.nodes import running_mesh
from tests.skips import need_lab, needs_library
from tests.system.lab_program import program_on

for name in ("dask", "joblib", "netCDF4", "pyarrow", "xarray", "zarr"):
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


def test_zarr_in_a_closure_or_a_global_is_read_where_it_is(program, folder):
    code = f"""
    stored = zarr.ones(10, store='{folder}/c.zarr')
    def reading(other):
        return lambda: other[:].sum()
    [int(dask.delayed(each)().compute()) for each in (lambda: stored[:].sum(), reading(stored))]
    """
    assert program(code) == [10, 10]


def test_a_call_with_zarr_that_its_node_does_not_see_fails(program, shared):
    code = f"""
    import meshflow
    with meshflow.Client() as client:
        arrays = [zarr.ones(10, store=f'{{folder}}/d.zarr') for folder in ('{shared}', '/tmp')]
        seen, unseen = client.gather(client.map(lambda each: int(each[:].sum()), arrays), return_exceptions=True)
    seen, str(unseen)
    """
    seen, unseen = program(code)
    assert seen == 10
    assert "No such file or directory: '/tmp/d.zarr/" in unseen


@pytest.mark.parametrize("kind", ["csv", "parquet", "netcdf"])
def test_an_older_copy_of_a_file_on_the_nodes_is_not_read(program, kind):
    read = {"netcdf": "xarray.open_dataset(path, chunks={})"}.get(kind, f"dask.dataframe.read_{kind}(path)")
    code = f"""
    import meshflow, time
    path = '/tmp/copied.{kind}'
    def write(number):
        table = pandas.DataFrame({{"n": [number] * 10}})
        (table.to_xarray() if '{kind}' == 'netcdf' else table).to_{kind}(path)
        os.utime(path, (number, number))
        time.sleep(0.2)
        return socket.gethostname()
    with meshflow.Client() as client:
        written = set()
        while len(written) < 2:
            written.update(client.gather(client.map(write, [7, 7])))
    write(1)
    int({read}.n.sum().compute())
    """
    assert program(code) == 10


def test_joblib_lets_no_call_write_to_a_copy_of_a_memory_map(program):
    code = """
    import joblib, meshflow.joblib_backend
    mapped = numpy.memmap("/tmp/out.raw", float, "w+", shape=(2, 3))
    mapped[:] = 1
    parallel = joblib.Parallel(2, "meshflow")
    sums = parallel(joblib.delayed(numpy.sum)(mapped[:, column]) for column in range(3))
    try:
        parallel(joblib.delayed(numpy.copyto)(mapped[:, column], 5) for column in range(3))
    except ValueError as error:
        problem = str(error)
    list(map(int, sums)), problem
    """
    assert program(code) == ([2, 2, 2], "assignment destination is read-only")
