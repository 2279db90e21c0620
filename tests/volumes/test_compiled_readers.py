"""A kept function is never reused without a note after an edit of a file that its compiled code has opened."""

import os

import pytest

import meshflow
from tests.volumes.pipelines import ran
from tests.volumes.test_cached_scripts import MAY_READ
from tests.volumes.test_implicit_inputs import notes, outputs, run
from tests.volumes.test_project_scripts import completed, packed, write

pytestmark = pytest.mark.system
netCDF4 = pytest.importorskip("netCDF4")

FLOW = """
import configparser, json, os, types
from pathlib import Path
import helper
from meshflow import task, workflow

CONFIG = json.loads(Path("config.json").read_text())
NAMESPACE = types.SimpleNamespace(**CONFIG)
PARSER = configparser.ConfigParser()
PARSER["paths"] = CONFIG
REF = {ref!r}

@task({files})
def read(name, folder):
    {code}
    Path("out/o").write_text(str(value))

@workflow(cache=True)
def main():
    read("a", {argument!r})
"""
HELPER = """
def value_in(name):
    import netCDF4
    return netCDF4.Dataset(f"{ref}/{{name}}.nc").value
"""
STEP = "inputs=['in.txt'], outputs=['out/o']"
READ = "import netCDF4; value = netCDF4.Dataset(f'{folder}/{name}.nc').value"
CODES = {
    "settings": f"folder = json.load(open('config.json'))['ref_dir']; {READ}",
    "attribute": f"folder = types.SimpleNamespace(**json.load(open('config.json'))).ref_dir; print('order'); {READ}",
    "global settings": f"folder = CONFIG['ref_dir']; {READ}",
    "namespace": f"folder = NAMESPACE.ref_dir; {READ}",
    "parser": f"folder = PARSER['paths']['ref_dir']; {READ}",
    "constant": f"folder = REF; {READ}",
    "argument": READ,
    "module": "value = helper.value_in(name)",
    "module that it imports": "import later; value = later.value_in(name)",
}


@pytest.fixture(scope="module")
def client():
    with meshflow.local(2) as client:
        yield client


@pytest.fixture
def top(tmp_path, monkeypatch):
    ref = tmp_path / "disk/ref"
    save(ref, 1)
    config = f'{{\n"ref_dir": "{ref}",\n"order": 3\n}}'
    modules = dict.fromkeys(["helper.py", "later.py"], HELPER.format(ref=ref))
    write(tmp_path / "study", {"config.json": config, "in.txt": "", "out/o": "", **modules})
    monkeypatch.chdir(tmp_path / "study")
    return tmp_path / "study"


def save(folder, value, name="a"):
    os.makedirs(folder, exist_ok=True)
    with netCDF4.Dataset(folder / f"{name}.nc", "w") as file:
        file.value = value


def create(top, code, files):
    ref = f"{top.parent}/disk/ref"
    write(top, {"flow.py": FLOW.format(ref=ref, files=files, code=code, argument=ref if code == READ else "")})


@pytest.mark.parametrize("files", [STEP, ""], ids=["step", "plain"])
@pytest.mark.parametrize("case", CODES)
def test_an_edit_is_named_and_remake_gives_the_new_value(client, top, case, files):
    create(top, CODES[case], files)
    completed(run(client, top))
    assert notes(run(client, top)) == "[]"
    save(top.parent / "disk/ref", 2)
    if case in ("settings", "attribute") and not files:  # The settings and the argument spell the whole path.
        completed(run(client, top))
    else:
        assert f"{top.parent}/disk/ref/ {MAY_READ}" in notes(run(client, top))
        completed(client.submit_packed(packed(top), remake=True))
    assert outputs(top) == {"o": b"2"}


def test_an_edit_in_a_relative_folder_is_named(client, top):
    save(top / "grids", 1)
    create(top, f"folder = 'grids'; {READ}", "")
    completed(run(client, top))
    write(top, {"notes/today.txt": ""})
    assert notes(run(client, top)) == "[]"
    save(top / "grids", 2)
    assert f"{top}/grids/ {MAY_READ}" in notes(run(client, top))


def test_a_new_sample_gives_no_note_if_the_path_is_joined(client, top):
    create(top, "import netCDF4; value = netCDF4.Dataset(os.path.join(REF, name + '.nc')).value", "")
    completed(run(client, top))
    save(top.parent / "disk/ref", 2, "b")
    assert notes(run(client, top)) == "[]"


def test_a_query_of_a_step_counts(client, top):
    pytest.importorskip("duckdb")
    write(top.parent, {"disk/ref/a.csv": "v\n1\n"})
    create(top, "import duckdb; value = duckdb.sql(f\"from '{REF}/{name}.csv'\").fetchall()", STEP)
    completed(run(client, top))
    write(top.parent, {"disk/ref/a.csv": "v\n2\n"})
    assert f"{top.parent}/disk/ref/ {MAY_READ}" in notes(run(client, top))


@pytest.mark.parametrize("files", [STEP, ""], ids=["step", "plain"])
def test_a_new_file_gives_no_note_if_the_reader_is_observed(client, top, files):
    pytest.importorskip("pandas")
    write(top.parent, {"disk/ref/a.csv": "v\n1\n"})
    create(top, "import pandas; value = pandas.read_csv(f'{REF}/{name}.csv').v[0]", files)
    completed(run(client, top))
    write(top.parent, {"disk/ref/b.csv": ""})
    again = run(client, top)
    assert notes(again) == "[]"
    assert not ran(again)


ROWS = """
import netCDF4
from meshflow import task, workflow

@task
def double(day):
    with netCDF4.Dataset(f"grids/{{day}}.nc") as old, netCDF4.Dataset(f"{folder}/{{day}}_double.nc", "w") as new:
        new.value = 2 * old.value

@workflow(cache=True)
def main():
    double.map({days})
"""


def value_in(path):
    with netCDF4.Dataset(path) as file:
        return file.value


@pytest.mark.parametrize("days", [["mon", "tue", "wed"], [11, 12, 13]], ids=["texts", "numbers"])
def test_a_row_that_writes_beside_its_input_repeats_after_an_edit(client, top, days):
    for day in days:
        save(top / "grids", 1, day)
    write(top, {"flow.py": ROWS.format(folder="grids", days=days)})
    completed(run(client, top))
    save(top / "grids", 2, days[1])
    completed(run(client, top))
    assert [value_in(top / f"grids/{day}_double.nc") for day in days] == [2, 4, 2]


@pytest.mark.parametrize("other_count", [0, 1100])
def test_removed_outputs_return(client, top, other_count):
    days = [f"d{number}" for number in range(12)]
    for day in days:
        save(top / "grids", 1, day)
    write(top, {"flow.py": ROWS.format(folder="out", days=days), **{f"out/x{n}.nc": "" for n in range(other_count)}})
    completed(run(client, top))
    for day in days:
        (top / f"out/{day}_double.nc").unlink()
    completed(run(client, top))
    assert [value_in(top / f"out/{day}_double.nc") for day in days] == [2] * len(days)


def test_a_row_repeats_after_an_edit_of_its_own_file(client, top):
    days = ["mon", "tue"]
    for day in days:
        save(top / "grids", 1, day)
    write(top, {"flow.py": ROWS.format(folder="out", days=days)})
    completed(run(client, top))
    save(top / "grids", 2, "tue")
    completed(run(client, top))
    assert [value_in(top / f"out/{day}_double.nc") for day in days] == [2, 4]


def test_a_copy_of_the_project_gets_its_own_results(client, top, monkeypatch):
    for value in (1, 2):
        copy = top.parent / f"copy{value}"
        save(copy / "grids", value, "sun")
        write(copy, {"flow.py": ROWS.format(folder="grids", days=["sun"])})
        monkeypatch.chdir(copy)
        completed(run(client, copy))
        assert value_in(copy / "grids/sun_double.nc") == 2 * value


def test_a_retry_notices_an_edit_without_the_cache(client, top):
    save(top / "grids", 1, "sat")
    write(top, {"flow.py": ROWS.format(folder="out", days=["sat"]).replace("cache=True", "cache=False")})
    done = completed(run(client, top))
    save(top / "grids", 2, "sat")
    completed(done.retry())
    assert value_in(top / "out/sat_double.nc") == 4


DERIVED = {
    "data/masks/a.nc": "folder.replace('images', 'masks')",
    "data/masks/a_mask.nc": "folder.replace('images', 'masks').replace('.nc', '_mask.nc')",
    "data/images/a_mask.nc": "folder[:-3] + '_mask.nc'",
    "data/images/dark.nc": "os.path.dirname(folder) + '/dark.nc'",
}


@pytest.mark.parametrize("path", DERIVED)
def test_a_path_that_is_derived_from_an_argument_counts(client, top, path):
    other = top / path
    save(top / "data/images", 1)
    save(other.parent, 1, other.stem)
    code = f"import netCDF4; value = netCDF4.Dataset({DERIVED[path]}).value"
    write(top, {"flow.py": FLOW.format(ref="", files="", code=code, argument="data/images/a.nc")})
    completed(run(client, top))
    assert not ran(run(client, top))
    save(other.parent, 2, other.stem)
    completed(run(client, top))
    assert outputs(top) == {"o": b"2"}


TABLES = {
    "polars": ("polars.DataFrame({'path': PATHS})", "table['path'][0]"),
    "pyarrow": ("pyarrow.table({'path': PATHS})", "table['path'][0].as_py()"),
    "pandas": ("pandas.DataFrame(numpy.zeros((100, 300))).assign(path=PATHS[0])", "table['path'][0]"),
}


@pytest.mark.parametrize("package", TABLES)
def test_a_path_in_a_table_counts(client, top, package):
    pytest.importorskip(package)
    table, path = TABLES[package]
    flow = f"""
import netCDF4, numpy, {package}
from meshflow import task, workflow
PATHS = [{str(top.parent / "disk/ref/a.nc")!r}]

@task
def table():
    return {table}

@task
def read(table):
    with netCDF4.Dataset({path}) as file:
        return int(file.value)

@workflow(cache=True)
def main():
    return read(table())
"""
    write(top, {"flow.py": flow})
    for value in (1, 2):
        save(top.parent / "disk/ref", value)
        assert client.submit(top / "flow.py").result() == value
