"""A cached function depends on the files that compiled code writes or reads for it, however it computes the path."""

from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import pytest

import meshflow
from meshflow.client.client import Client
from tests.skips import needs_library
from tests.volumes.pipelines import ran
from tests.volumes.test_project_scripts import completed, packed, write

pytestmark = pytest.mark.system

FLOW = """
import numpy, {library}
from meshflow import task, workflow

def layer(gain):
    made = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.constant_(made.weight, gain)
    return made

@task
def save(name, gain):
    path = f"{{name}}.{suffix}"
    {save}

@task
def load(name):
    path = f"{{name}}.{suffix}"
    return float({load})

@workflow(cache=True)
def main():
    return load("model", after=save("model", {gain}))
"""


class Format(NamedTuple):
    library: str
    suffix: str
    save: str
    load: str


FORMATS = {
    "Matrix Market": Format(
        "scipy.io", "mtx", "scipy.io.mmwrite(path, numpy.full((1, 1), gain))", "scipy.io.mmread(path)[0, 0]"
    ),
    "safetensors": Format(
        "safetensors.numpy",
        "safetensors",
        "safetensors.numpy.save_file({'w': numpy.array([gain])}, path)",
        "safetensors.numpy.load_file(path)['w'][0]",
    ),
    "torch": Format("torch", "pt", "torch.save(torch.tensor(gain), path)", "torch.load(path)"),
    "TorchScript": Format(
        "torch", "pt", "torch.jit.trace(layer(gain), torch.ones(1)).save(path)", "torch.jit.load(path)(torch.ones(1))"
    ),
    "torch.export": Format(
        "torch",
        "pt2",
        "torch.export.save(torch.export.export(layer(gain), (torch.ones(1),)), path)",
        "torch.export.load(path).module()(torch.ones(1))",
    ),
}


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with meshflow.local(1) as client:
        yield client


@pytest.mark.parametrize("name", FORMATS)
def test_the_result_follows_the_file(
    client: Client, tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    chosen = FORMATS[name]
    if not find_spec(chosen.library.partition(".")[0]):
        pytest.skip(needs_library(chosen.library.partition(".")[0]))

    def run(gain: float) -> tuple[float, set[str]]:
        write(tmp_path, {"flow.py": FLOW.format(gain=gain, **chosen._asdict())})
        done = completed(client.submit_packed(packed(tmp_path)))
        return done.result(), set(ran(done))

    assert run(1.0) == (1.0, {"save", "load"})
    assert run(1.0) == (1.0, set())
    assert run(5.0) == (5.0, {"save", "load"})
    result, repeated = run(1.0)
    assert (result, "save" in repeated) == (1.0, True)
