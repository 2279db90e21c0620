"""The Python of Debian 12 is older than 3.11.5, and has faults in `re` and `mmap` that the others lack."""

import os
import site
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PYTHON = "/usr/bin/python3.11"
AFFECTED = ["tests/test_passwords.py", "tests/pickling/test_buffer_reuse.py"]


def test_what_these_faults_have_broken_works_there() -> None:
    is_older = [PYTHON, "-c", "import sys; sys.exit(sys.version_info >= (3, 11, 5))"]
    if sys.version_info[:2] != (3, 11) or not os.path.exists(PYTHON) or subprocess.call(is_older):
        pytest.skip("the system has no such Python that can use our packages")
    done = subprocess.run(
        [PYTHON, "-m", "pytest", "--quiet", "-p", "no:cacheprovider", *AFFECTED],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), *site.getsitepackages()])},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[:3000]
