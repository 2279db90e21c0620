"""The reader of Python source."""

import warnings
from pathlib import Path

import pytest

from meshflow.interpreter import outline
from meshflow.interpreter.outline import Import


@pytest.mark.parametrize(
    "text",
    [
        "import os; import calib",
        "import os, \\\n    calib",
        "import os\n\nimport\\\n calib\n\n",
        "import os\n\ndef f():\n    try:\n\n        pass\n    finally: import calib\n\nx = 1",
        "try:\n    import calib\n\nexcept ImportError:\n    pass",
        "from calib import (\n\n    gain,\n)\n",
    ],
)
def test_imports_are_found_wherever_they_stand(text: str) -> None:
    assert "calib" in outline.of_text(text).imported()


def test_imports_have_module_level_and_names() -> None:
    found = outline.of_text('"""\nimport no\n\n"""\nfrom ..a import b as c, d\nif c:\n    from . import e')
    assert found.imports == [Import("a", 2, ("b", "d"), is_top=True), Import("", 1, ("e",), is_top=False)]
    assert found.imported() == ["..a", "..a.b", "..a.d", ".", ".e"]


@pytest.mark.parametrize("source", ["%time f()", "print 1", "x = '\0", b"# coding: none", "(" * 500])
def test_other_text_is_not_understood(source: str | bytes) -> None:
    assert not outline.of_text(source).is_understood


def test_reading_does_not_warn() -> None:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        assert outline.of_text(r"x = '\d'; 1if x else 2").is_understood
    assert not caught


@pytest.mark.parametrize(
    ("text", "is_dynamic"),
    [
        ("from importlib import import_module as load; load(name)", True),
        ("import runpy; runpy.run_path(name)", True),
        ("exec(text)", True),
        ("model.eval()  # exec(text)", False),
        ("from importlib.metadata import version; version('a')", False),
    ],
)
def test_computed_imports_are_noticed(text: str, is_dynamic: bool) -> None:
    assert outline.of_text(text).is_dynamic == is_dynamic


def test_set_variables_are_found_through_aliases() -> None:
    text = "import os as o; from os import environ as e\ne['A'] = x; o.environ.setdefault('B', x); other['C'] = x"
    assert [each.name for each in outline.of_text(text).set_variables] == ["A", "B"]


def test_file_is_read_again_after_a_change(tmp_path: Path) -> None:
    path = tmp_path / "script"
    assert not outline.of_file(str(path)).is_understood
    for name in "ab":
        path.write_text(f"import {name}")
        assert outline.of_file(str(path)).imported() == [name]
