"""Which top levels of an imported script need not count for its fingerprints."""

from pathlib import Path

import pytest

from meshflow.fingerprints.top_level import only_sets_values
from meshflow.sources.script import import_script


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("random.seed(1); os.environ['GAIN'] = '2'; own_module.gain = 2", True),
        ("own_module.configure(2)", False),
        ("os.sep = '/'", False),
        ("if True: own_module.configure(2)", False),
    ],
)
def test_unknown_effects_count(tmp_path: Path, statement: str, expected: bool) -> None:
    (tmp_path / "own_module.py").write_text("def configure(gain): pass")
    (tmp_path / "scan.py").write_text(f"import os, random, own_module\n{statement}\n")
    assert only_sets_values(import_script(tmp_path / "scan.py")) == expected
