"""If nothing were forked, all tests would still pass, only more slowly."""

import os
import subprocess
import sys

import pytest

from meshflow.system.process_tree import children_by_parent
from tests.forking.popen import ForkingPopen
from tests.system.real_mesh import running

pytestmark = pytest.mark.system


@pytest.mark.parametrize("is_forked", [True, pytest.param(False, marks=pytest.mark.unforked)])
def test_a_node_and_its_processes_are_forked_unless_the_test_is_marked(tmp_path, is_forked):
    if subprocess.Popen is not ForkingPopen:
        pytest.skip("nothing is forked here")
    with running(tmp_path / "mesh", "a") as mesh:
        children = children_by_parent()
        assert (mesh.pid("a") not in children[os.getpid()], mesh.pid("a") not in children) == (is_forked, is_forked)


def test_two_commands_in_a_row_have_different_hash_seeds_and_their_own_exit_codes(tmp_path):
    (tmp_path / "seed.py").write_text("import os; os.write(1, b'%d' % hash('text')); os._exit(7)")
    command = [sys.executable, "-P", "-m", "meshflow", "run", "seed.py", "--dry-run"]
    first, second = (subprocess.run(command, cwd=tmp_path, capture_output=True) for _ in range(2))
    assert (first.returncode, second.returncode) == (7, 7)
    assert int(first.stdout + first.stderr) != int(second.stdout + second.stderr) or "PYTHONHASHSEED" in os.environ
