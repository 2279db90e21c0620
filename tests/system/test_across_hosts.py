"""Random graphs, and operations of Dask, xarray and joblib, give on several hosts what they give in plain Python.

The hosts share no home and no `/tmp`, and the program runs on one without a node. `across_hosts.py` has the cases.
"""

import json
import subprocess
from collections.abc import Callable, Iterator
from importlib.util import find_spec

import pytest

from meshflow.testing.lab.nodes import running_mesh
from tests.patience import IS_LONG
from tests.skips import STRESS, need_lab, needs_library

for _library in ("netCDF4", "pandas", "pyarrow", "sklearn", "xarray", "zarr"):
    if find_spec(_library) is None:
        pytest.skip(needs_library(_library), allow_module_level=True)

from tests.system import across_hosts  # noqa: E402

pytestmark = [pytest.mark.system, STRESS]

Check = Callable[[str, int], None]


@pytest.fixture(scope="module")
def check(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Check]:
    """Runs a case with a seed. A program that has crashed or hangs is replaced for the next case."""
    need_lab()
    with running_mesh(tmp_path_factory.mktemp("across"), [1, 2, 1]) as mesh:
        host, programs = mesh.lab.hosts["program"], []

        def end() -> None:
            with programs.pop() as program:
                program.kill()

        def run(name: str, seed: int) -> None:
            if not programs:
                command = (host.python, "-P", across_hosts.__file__, mesh.lab.folder)
                programs.append(host.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
            try:
                print(name, seed, file=programs[0].stdin, flush=True)
                problem = json.loads(programs[0].stdout.readline())
            except BaseException:
                end()
                raise
            if problem:
                pytest.fail(problem, pytrace=False)

        yield run
        if programs:
            end()


@pytest.mark.parametrize("seed", range(30 if IS_LONG else 3))
@pytest.mark.parametrize("name", across_hosts.GRAPHS)
def test_a_random_graph_has_the_values_of_plain_python(check: Check, name: str, seed: int) -> None:
    check(name, seed)


@pytest.mark.parametrize("seed", range(5 if IS_LONG else 1))
@pytest.mark.parametrize("name", across_hosts.OPERATIONS)
def test_an_operation_has_the_result_of_plain_python(check: Check, name: str, seed: int) -> None:
    check(name, seed)
