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
def mesh(shared):
    need_lab()
    with running_mesh(shared, [1, 1]) as started:
        yield started


@pytest.fixture(scope="module")
def program(mesh):
    with program_on(mesh.lab.hosts["program"], BEGINNING) as started:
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


def write_everywhere(mesh, path, kind):
    """A table of ten ones on the host of the program, and an older one of sevens on the others."""
    for name, host in mesh.lab.hosts.items():
        number = 1 if name == "program" else 7
        table = f"pandas.DataFrame({{'n': [{number}] * 10}})" + ".to_xarray()" * (kind == "netcdf")
        code = f"import os, pandas; {table}.to_{kind}('{path}'); os.utime('{path}', (0, 100 - {number}))"
        host.run(host.python, "-c", code)


@pytest.mark.parametrize("kind", ["csv", "parquet", "netcdf"])
def test_an_older_copy_of_a_file_on_the_nodes_is_not_read(mesh, program, kind):
    write_everywhere(mesh, path := f"/tmp/copied.{kind}", kind)
    read = (
        f"xarray.open_dataset('{path}', chunks={{}})" if kind == "netcdf" else f"dask.dataframe.read_{kind}('{path}')"
    )
    assert program(f"int({read}.n.sum().compute())") == 10


def test_a_file_is_compared_although_an_earlier_task_of_its_function_has_none(mesh, program):
    write_everywhere(mesh, "/tmp/later.csv", "csv")
    code = """
    import fsspec
    def total(file, *earlier):
        if file is None:
            return 0
        with file as opened:
            return int(pandas.read_csv(opened).n.sum())
    first = dask.delayed(total)(None)
    dask.compute(first, dask.delayed(total)(fsspec.open("/tmp/later.csv"), first))
    """
    assert program(code) == (0, 10)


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
