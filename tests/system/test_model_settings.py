"""A loader takes the path of its weights from a file with settings."""

from pathlib import Path

import pytest

from tests.system.model_programs import HOLDERS, SLOTS, output_of
from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system

MODEL = """
import functools, json, netCDF4, os, yaml
def read(path):
    with netCDF4.Dataset(path) as file:
        return int(file.gain), os.urandom(8).hex()
def settings():
    with open("settings.yaml") as file:
        return yaml.safe_load(file)
shared_settings = functools.cache(settings)
"""
SETTINGS = """
model:
  path: models/best.nc
  folder: models
  name: best
results:
  path: results.txt
"""
PROGRAM = """
import json, meshflow, model
@meshflow.task({options})
def score(row):
    gain, load = model.gain()
    return gain * row, load
@meshflow.workflow(cache=True, warm=True)
def predict():
    return score.map([1, 10, 100, 1000], after=meshflow.task(model.shared_settings)())
if __name__ == "__main__":
    print(json.dumps(meshflow.Client().submit(predict).result()))
"""
PATHS = {
    "read": 'settings()["model"]["path"]',
    "shared": 'shared_settings()["model"]["path"]',
    "formatted": '"{folder}/{name}.nc".format(**settings()["model"])',
}
DECLARED = 'inputs=["settings.yaml", "models/best.nc"]'


@pytest.mark.parametrize(
    ("holder", "path", "options"),
    [
        ("cached", "read", ""),
        ("cached", "shared", ""),
        ("cached", "formatted", ""),
        ("lazy-global", "read", ""),
        ("cached-object", "read", ""),
        ("cached", "read", DECLARED),
        ("lazy-global", "read", DECLARED),
    ],
)
def test_the_weights_count_but_other_files_in_the_settings_do_not(
    calm: RealMesh, tmp_path: Path, holder, path, options
) -> None:
    netcdf = pytest.importorskip("netCDF4")
    (tmp_path / "settings.yaml").write_text(SETTINGS)
    (tmp_path / "results.txt").write_text("")
    (tmp_path / "models").mkdir()
    program = PROGRAM.format(options=options)
    model = MODEL + HOLDERS[holder].replace("PATH", PATHS[path])
    for gain in (2, 3):
        with netcdf.Dataset(tmp_path / "models/best.nc", "w") as file:
            file.gain = gain
        results, _ = output_of(calm, tmp_path, program, model=model)
        assert [score for score, _ in results] == [gain, 10 * gain, 100 * gain, 1000 * gain]
        assert len({load for _, load in results}) <= SLOTS
    if not options:  # A step gets all files that its declared settings name.
        (tmp_path / "results.txt").write_text(str(results))
    assert output_of(calm, tmp_path, program)[0] == results, "not cached"
