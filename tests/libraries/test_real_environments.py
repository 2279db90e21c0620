"""Declared environments from the real indexes: `make libraries`."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from meshflow.environments.builds import make
from meshflow.environments.locks import lock
from meshflow.testing.lab.nodes import running_mesh
from tests.skips import need_lab, needs, needs_program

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


@MICROMAMBA
@pytest.mark.skipif(sys.version_info >= (3, 13), reason="NumPy 1 ends with Python 3.12")
def test_the_example_runs_on_hosts_that_have_only_meshflow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They have no network either, so its environments are made beforehand in a folder that they share."""
    need_lab()
    repository, python = Path(__file__).parents[2], str(tmp_path / "bare" / "bin" / "python")
    monkeypatch.delenv("PYTHONPATH", raising=False)
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "bare"], check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", repository], check=True)
    project = shutil.copytree(repository / "examples" / "programs", tmp_path / "project")
    root = tmp_path / "environments"
    for name, use in (("numpy1.txt", "functions"), ("numpy2.txt", "functions"), ("r.yaml", "commands")):
        command = [sys.executable, "-m", "meshflow", "environments", "make", name, "--for", use]
        subprocess.run(command, cwd=project, env=os.environ | {"MESHFLOW_NODE__ENVIRONMENTS": str(root)}, check=True)
    with running_mesh(tmp_path / "lab", [1, 1], [python], shared=[tmp_path]) as mesh:
        for host in mesh.lab.hosts.values():
            host.run("sh", "-c", f"mkdir -p ~/.cache/meshflow && ln -s {root} ~/.cache/meshflow/environments")
        program = mesh.lab.hosts["program"]
        program.run(python, "-P", "-m", "meshflow", "submit", project / "three_environments.py", "--wait")
        show = "import json, meshflow; print(json.dumps(meshflow.Client().run().result()))"
        old, new, spread = json.loads(program.run(python, "-P", "-c", show))
    assert ([old[0][0], old[1]], [new[0][0], new[1]], spread) == (["1", 44], ["2", 300], "181.0193")
