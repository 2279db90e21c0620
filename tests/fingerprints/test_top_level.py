"""What modules do at their import counts for all tasks."""

from pathlib import Path
from types import ModuleType

import pytest

from meshflow.fingerprints.top_level import side_effects_context


def counted(folder: Path, text: str) -> list[str]:
    module = ModuleType("lab")
    module.__file__ = str(folder / "lab.py")
    Path(module.__file__).write_text(text)
    return [line.decode() for lines, _ in side_effects_context([module]).values() for line in lines]


@pytest.mark.parametrize(
    "text",
    [
        "import numpy as np; np.seterr(all='raise'); np.random.seed(1)",
        "gain = 2; camera.gain = gain",
        "old, camera.gain = 1, 2",
        "[register(each) for each in kinds]",
        "print ('a')",
        "configure('''\nlevel 3\n''')",
    ],
)
def test_statement_with_effect_counts_however_it_is_written(tmp_path: Path, text: str) -> None:
    assert counted(tmp_path, text) == text.splitlines()


def test_block_counts_beyond_a_comment(tmp_path: Path) -> None:
    assert counted(tmp_path, "if a:\n    b()  # Why.\n# c()\n    d()") == ["if a:", "    b()", "    d()"]


def test_definitions_do_not_count(tmp_path: Path) -> None:
    text = "log = getLogger('a')\ntry:\n    import b\nexcept ImportError:\n    b = None\nif __name__ == 'x':\n    c()"
    assert counted(tmp_path, text) == []


def test_lines_of_docstrings_count_as_in_stored_digests(tmp_path: Path) -> None:
    text = '"""Tools\nfor the lab, such as\n  scans.\nNo more."""\n'
    assert counted(tmp_path, text) == ["for the lab, such as", "  scans."]


def test_all_counts_of_a_file_that_is_not_understood(tmp_path: Path) -> None:
    assert counted(tmp_path, "a = 1\nb = (") == ["a = 1", "b = ("]
