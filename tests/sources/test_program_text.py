"""What a program has done before MeshFlow could look."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.patience import PATIENCE_S

REPORT = "\nfrom meshflow.sources import program\nprint(*program.library_settings(), sep='\\n')"


def settings_of(folder: Path, text: str) -> list[str]:
    (folder / "lab.py").write_text(text)
    (folder / "main.py").write_text(f"import lab{REPORT}")
    command = [sys.executable, str(folder / "main.py")]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=PATIENCE_S).stdout.splitlines()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "is_seeded"),
    [
        ("import random as rd; rd.seed(1)", True),
        ("from random import seed as start\nstart(1)", True),
        ("import random\n# random.seed(1)", False),
        ('"""Call\nrandom.seed(1)\nfirst."""', False),
        ("from random import seed\nseed()", False),
    ],
)
def test_seed_is_found_in_code_only(tmp_path: Path, text: str, is_seeded: bool) -> None:
    assert ("seed random" in settings_of(tmp_path, text)) == is_seeded


@pytest.mark.slow
def test_setting_counts_by_value_if_result_of_setter_is_kept(tmp_path: Path) -> None:
    assert "numpy.seterr over" in settings_of(tmp_path, "import numpy as np\nold = np.seterr(over='raise')")
