"""Which values of its settings a loader may have used."""

import pytest

from meshflow.dependencies.setting_values import used_files, used_values

FORMS = {
    "a.json": '\ufeff{"model":{"path":"my net.nc"},"output":"out.csv"}',
    "a.yaml": "model:\r\n  path: my net.nc  # the best\r\noutput: out.csv\r\n",
    "a.toml": 'output = "out.csv"\n[model]\npath = "my net.nc"\n',
    "a.ini": "[model]\npath = my net.nc\n[files]\noutput = out.csv\n",
    ".env": "path='my net.nc'\noutput=out.csv\n",
}


@pytest.mark.parametrize("name", FORMS)
def test_only_spelled_keys_count(name):
    values = used_values([lambda settings: settings["model"].path], {name: FORMS[name]})
    assert "my net.nc" in values
    assert "out.csv" not in values


def test_a_table_without_spelled_keys_counts_whole():
    settings = {"a.json": '{"model": {"file": "a.nc", "parts": ["b.nc"]}, "output": "out.csv"}'}
    assert used_values([lambda settings: dict(**settings["model"])], settings) == ["a.nc", "b.nc"]


def test_a_file_may_hold_only_a_path():
    assert used_values([], {"latest": "runs/7/net.nc\n"}) == ["runs/7/net.nc"]


def test_a_list_of_data_and_code_without_readers_use_no_files(tmp_path):
    netcdf = pytest.importorskip("netCDF4")
    paths = [str(tmp_path / f"{number}.nc") for number in range(21)]
    for path in paths:
        netcdf.Dataset(path, "w").close()
    assert used_files([netcdf.Dataset], {"list": "\n".join(paths[:2])}) == paths[:2]
    assert used_files([netcdf.Dataset], {"list": "\n".join(paths)}) == []
    assert used_files([open], {"list": paths[0]}) == []
