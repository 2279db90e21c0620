"""The rows of `library_settings.py` for large libraries: each task has what its script has set."""

import os
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.libraries.test_libraries import IMPORTING_S, mesh
from tests.skips import needs, needs_library
from tests.system.real_mesh import RealMesh

__all__ = ["mesh"]

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(not os.environ.get("MESHFLOW_TEST_LIBRARIES"), reason=needs("large libraries")),
]

SCRIPT = """
import sys, {library} as lib
from meshflow import task, workflow

def look():
    return [{look}]

def choose(first):
    {choose}

before = look()
choose(True)
chosen = look()
assert all(one != other for one, other in zip(before, chosen)), before

@task
def check(_):
    assert look() == chosen, (look(), chosen)
    choose(False)
    assert look() != chosen

@workflow
def main():
    check(check(check(None)))
"""

ROWS = {
    "torch": (
        "str(lib.get_default_dtype()), lib.is_grad_enabled(), lib.get_float32_matmul_precision(), "
        "lib.are_deterministic_algorithms_enabled(), lib.backends.cudnn.benchmark, str(lib.tensor(1 / 3))",
        "lib.set_default_dtype(lib.float64 if first else lib.float16); lib.set_grad_enabled(not first); "
        "lib.set_float32_matmul_precision('medium' if first else 'high'); lib.use_deterministic_algorithms(first); "
        "lib.backends.cudnn.benchmark = first; lib.set_printoptions(precision=1 + first)",
    ),
    "pandas": (
        "lib.get_option('display.precision'), lib.options.display.max_rows",
        "lib.set_option('display.precision', 1 + first); lib.options.display.max_rows = 1 + first",
    ),
    "matplotlib": (
        "lib.rcParams['savefig.dpi'], lib.rcParams['figure.figsize'], str(dict.get(lib.rcParams, 'backend'))",
        "lib.rcParams['savefig.dpi'] = 1 + first; lib.rc('figure', figsize=(1, 1 + first)); "
        "lib.use('svg' if first else 'pdf')",
    ),
    "sklearn": ("lib.get_config()['working_memory']", "lib.set_config(working_memory=1 + first)"),
    "loguru": (
        "[each.levelno for each in lib.logger._core.handlers.values()]",
        "lib.logger.remove(); lib.logger.add(sys.stdout, level='ERROR' if first else 'INFO')",
    ),
    "mpmath": ("lib.mp.dps", "lib.mp.dps = 30 + first"),
    "astropy": ("lib.log.level", "lib.log.setLevel('ERROR' if first else 'DEBUG')"),
}


@pytest.mark.parametrize("library", ROWS)
def test_each_task_has_the_settings_of_its_script(mesh: RealMesh, library: str, tmp_path: Path) -> None:
    if find_spec(library) is None:
        pytest.skip(needs_library(library))
    look, choose = ROWS[library]
    (script := tmp_path / "flow.py").write_text(SCRIPT.format(library=library, look=look, choose=choose))
    submitted = mesh.cli("submit", str(script), "--follow", timeout=IMPORTING_S)
    assert submitted.returncode == 0, submitted.stdout + submitted.stderr
    assert "does not reach" not in submitted.stderr
