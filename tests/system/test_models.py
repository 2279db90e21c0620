"""New weights give new predictions, however a program holds its model and applies it. Plain Python is the reference."""

import json
import os
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from tests.skips import LONG
from tests.system.model_programs import HOLDERS, SLOTS
from tests.system.real_mesh import PATIENCE_S, RealMesh

pytestmark = pytest.mark.system

ROWS = [1, 10, 100, 1000, 10_000, 100_000]

READERS = {
    "python": "def read(path):\n    count_load()\n    with open(path) as file:\n        return int(file.read())",
    "compiled": (
        "import netCDF4\n"
        "def read(path):\n    count_load()\n    with netCDF4.Dataset(path) as file:\n        return int(file.gain)"
    ),
}
PATHS = {
    "literal": "'models/weights.nc'",
    "global": "WEIGHTS",
    "joined": "os.path.join(FOLDER, 'weights.nc')",
    "formatted": "f'{FOLDER}/{STEM}.nc'",
    "settings": "json.loads(pathlib.Path('settings.json').read_text())['model']",
}

HEAD = """
import ctypes, functools, json, os, pathlib
FOLDER = {folder!r}
STEM = "weights"
{weights}
def count_load():  # Nothing observes this, as nothing observes a compiled reader.
    loads = ctypes.pythonapi.open({loads!r}, os.O_WRONLY | os.O_APPEND)
    os.write(loads, b"%d " % os.getpid())
    os.close(loads)
{reader}
"""

PLACES = {
    "script": "def score(row):\n    return gain() * row\ndef load():\n    return gain()",
    "module": "import model\ndef score(row):\n    return model.gain() * row\ndef load():\n    return model.gain()",
    "late-import": (
        "def score(row):\n    import model\n    return model.gain() * row\n"
        "def load():\n    import model\n    return model.gain()"
    ),
}

PROGRAM = """
import json, sys
import meshflow
from meshflow import task, workflow

{code}

def times(row, gain):
    return row * gain

ROWS, CACHE, IS_RESULT = {rows}, {cache}, {is_result}

@workflow(cache=CACHE)
def predict():
    return task(times).map(ROWS, gain=task(load)()) if IS_RESULT else task(score).map(ROWS)

def by_calls(client):
    if IS_RESULT:
        gain = client.submit(load)
        return [client.submit(times, row, gain).result() for row in ROWS]
    return [each.result() for each in client.map(score, ROWS)]

def predictions(way):
    if way == "plain":
        return [score(row) for row in ROWS]
    with meshflow.Client() as client:
        if way == "calls-after-a-trial":
            client.gather(client.map(score, ROWS))
        if way.startswith("calls"):
            return by_calls(client.options(cache=CACHE))
        if way == "durable":
            return list(client.map_durable(score, ROWS, cache=CACHE, calls_per_task=1).results())
        return client.submit(predict, warm=way == "warm").result()

if __name__ == "__main__":
    print(json.dumps(predictions(sys.argv[1])))
"""

WAYS = ("tasks", "warm", "calls", "calls-after-a-trial", "durable")


class Project:
    def __init__(self, mesh, folder, holder, place, reader, path, cache):
        self.mesh, self.folder, self.reader = mesh, folder / "project", reader
        self.loads = folder / "log" / "loads"
        self.weights = self.folder / "models" / "weights.nc"
        self.loads.parent.mkdir()
        self.weights.parent.mkdir(parents=True)
        (self.folder / "settings.json").write_text(json.dumps({"model": "models/weights.nc"}))
        weights = f"WEIGHTS = {str(self.weights)!r}" if path == "global" else ""
        head = HEAD.format(
            folder=str(self.weights.parent), weights=weights, loads=bytes(self.loads), reader=READERS[reader]
        )
        model = head + HOLDERS[holder].replace("PATH", PATHS[path])
        if place != "script":
            (self.folder / "model.py").write_text(model)
        code = f"{model}\n{PLACES[place]}" if place == "script" else PLACES[place]
        program = PROGRAM.format(code=code, rows=ROWS, cache=cache, is_result=holder == "result")
        (self.folder / "predict.py").write_text(program)

    def train(self, gain):
        new = self.loads.with_name("new")
        if self.reader == "python":
            new.write_text(str(gain))
        else:
            with pytest.importorskip("netCDF4").Dataset(new, "w") as file:
                file.gain = gain
        os.replace(new, self.weights)

    def start(self, way):
        """The predictions, and the processes of the mesh that have loaded the model."""
        self.loads.write_text("")
        command = [sys.executable, "predict.py", way]
        with subprocess.Popen(
            command, cwd=self.folder, env=self.mesh.environment, stdout=subprocess.PIPE, text=True
        ) as program:
            output, _ = program.communicate(timeout=PATIENCE_S)
        assert program.returncode == 0
        return json.loads(output), [pid for pid in self.loads.read_text().split() if int(pid) != program.pid]


def cases():
    for each in product(WAYS, HOLDERS, PLACES, READERS, PATHS, (False, True)):
        way, holder, place, reader, path, cache = each
        if (reader == "python" and path != "joined") or (way == "calls-after-a-trial" and not cache):
            continue
        if holder == "result" and (way in ("durable", "calls-after-a-trial") or place != "script"):
            continue
        name = "-".join([*each[:-1], "cache" if cache else "no_cache"])
        yield pytest.param(*each, id=name, marks=() if name in QUICK else LONG)


QUICK = (
    "tasks-global-late-import-compiled-global-cache",
    "tasks-object-script-compiled-literal-cache",
    "tasks-lazy-global-script-compiled-formatted-cache",
    "warm-cached-script-compiled-global-cache",
    "warm-cached-module-compiled-formatted-cache",
    "warm-cached-module-compiled-settings-cache",
    "warm-cached-object-script-python-joined-cache",
    "warm-global-late-import-compiled-joined-no_cache",
    "warm-lazy-global-module-python-joined-no_cache",
    "tasks-global-late-import-compiled-settings-cache",
    "calls-cached-script-python-joined-cache",
    "calls-object-module-compiled-joined-cache",
    "calls-after-a-trial-lazy-global-module-python-joined-cache",
    "durable-cached-late-import-compiled-global-cache",
)
"""The other combinations are long tests."""


@pytest.mark.parametrize(("way", "holder", "place", "reader", "path", "cache"), [*cases()])
def test_new_weights_give_new_predictions(
    calm: RealMesh, tmp_path: Path, way, holder, place, reader, path, cache
) -> None:
    project = Project(calm, tmp_path, holder, place, reader, path, cache)
    for gain in (2, 3):
        project.train(gain)
        predictions, loads = project.start(way)
        assert predictions == [gain * row for row in ROWS]
        is_reset = place == "script" and holder in ("lazy-global", "object") and not way.startswith("calls")
        assert is_reset or len(loads) <= SLOTS * (2 if way == "calls-after-a-trial" else 1), "too many loads"
    assert predictions == project.start("plain")[0]
    again, loads = project.start("tasks" if way == "warm" and cache else way)
    assert again == predictions
    if cache and way != "calls-after-a-trial" and (holder, place) != ("global", "module"):
        assert not loads, "not cached"


def test_the_quick_cases_exist() -> None:
    assert {*QUICK} <= {each.id for each in cases()}
