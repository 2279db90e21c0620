"""Declared environments from the real indexes: `make libraries`."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.environments.builds import make
from meshflow.environments.locks import lock
from tests.skips import needs, needs_program

pytestmark = [
    pytest.mark.system,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not os.environ.get("MESHFLOW_TEST_LIBRARIES"), reason=needs("large libraries")),
]

CONDA = "channels: [conda-forge]\ndependencies: "
NUMPY = "python -c 'import cloudpickle, msgpack, msgspec, numpy, pandas; print(numpy.__version__[0])'"
MICROMAMBA = needs_program("micromamba")


@pytest.mark.parametrize(
    ("name", "content", "command"),
    [
        pytest.param("r.txt", "numpy<2\npandas\n", NUMPY, id="requirements"),
        pytest.param("e.yml", CONDA + "[numpy<2, pip: [pandas]]", NUMPY, marks=MICROMAMBA, id="conda and pip"),
        pytest.param("e.yml", CONDA + "[r-base]", "Rscript -e 'cat(1)'", marks=MICROMAMBA, id="R"),
    ],
)
def test_a_real_environment(tmp_path: Path, name: str, content: str, command: str) -> None:
    if command == NUMPY and sys.version_info >= (3, 13):
        pytest.skip("NumPy 1 ends with Python 3.12")
    (tmp_path / name).write_text(content)
    built = make(lock(name, str(tmp_path), runs_functions=command == NUMPY), tmp_path / "root")
    assert subprocess.check_output(command, shell=True, env=built.activated(os.environ)).strip() == b"1"
