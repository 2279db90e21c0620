"""What docs/flows.md shows does what it says."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.patience import PATIENCE_S
from tests.source_tree import ROOT

pytestmark = pytest.mark.system

TEXT = (ROOT / "docs/flows.md").read_text()


FILES = ("acquire.py", "judge.py", "survey.yaml", "first.py", "fit.py", "peaks.yaml", "second.py")


def test_documented_examples_print_documented_output(tmp_path: Path) -> None:
    blocks = re.findall(r"^```(?:python|yaml)\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)
    for name, block in zip(FILES, blocks, strict=True):
        (tmp_path / name).write_text(block)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "HOME": str(tmp_path)}
    for program, printed in (
        ("first.py", ["['acquire-count', 'judge-limit']", "fine"]),
        ("second.py", ["peaks@1", "too much", "[{'peak': 20}]"]),
    ):
        done = subprocess.run(
            [sys.executable, program], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=PATIENCE_S
        )
        assert done.stdout.splitlines() == printed, done.stderr
        assert all(f"`{line}`" in TEXT for line in printed)
