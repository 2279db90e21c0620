"""One workflow for each large library, written as its users write: `make libraries`."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.skips import needs
from tests.system.real_mesh import RealMesh

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(not os.environ.get("MESHFLOW_TEST_LIBRARIES"), reason=needs("large libraries")),
]

SCRIPTS = sorted(Path(__file__).with_name("workflows").glob("with_*.py"))
IMPORTING_S = 180.0


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealMesh]:
    """One node for all libraries, as a group of users has."""
    folder = tmp_path_factory.mktemp("all")
    mesh = RealMesh(folder / "mesh", environment={"TMPDIR": str(folder), "JAX_PLATFORMS": "cpu"})
    try:
        mesh.start("a")
        mesh.await_ready()
        yield mesh
    finally:
        mesh.close()
        print(mesh.logs())


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem.removeprefix("with_"))
def test_library_script_runs_via_cli_and_directly(mesh: RealMesh, script: Path) -> None:
    submitted = mesh.cli("submit", str(script), "--follow", timeout=IMPORTING_S)
    assert (submitted.returncode, "checked" in submitted.stdout) == (0, True), submitted.stdout + submitted.stderr

    program = subprocess.run(
        [sys.executable, script], env=mesh.environment, capture_output=True, text=True, timeout=IMPORTING_S
    )
    assert program.stdout == "run is right\ncalls are right\n", program.stderr


WARM = """
import jax, numba, numpy, torch
from meshflow import task, workflow

@numba.njit
def total(values):
    return values.sum()

@jax.jit
def double(values):
    print("traced")
    return 2 * values

@task
def use():
    print("found", len(total.signatures), torch.get_default_dtype(), torch.is_grad_enabled(), torch.rand(1).item())
    assert total(numpy.asarray(double(numpy.ones(3)))) == 6
    torch.manual_seed(0)
    torch.set_default_dtype(torch.float64)
    torch.set_grad_enabled(False)

@workflow(warm=True)
def warm():
    use()
"""


def test_warm_runs_keep_compiled_code_but_not_the_settings_of_torch(mesh: RealMesh) -> None:
    script = mesh.write("warm.py", WARM)
    said = [mesh.cli("submit", str(script), "--follow", timeout=IMPORTING_S).stdout for _ in range(3)]
    found = [text.partition("found ")[2].split()[:4] for text in said]
    assert ["traced" in text for text in said] == [True, False, False]
    assert [each[:3] for each in found] == [[count, "torch.float32", "True"] for count in "011"]
    assert len({each[3] for each in found}) == 3
