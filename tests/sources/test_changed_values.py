"""Large arrays in the modules of a program."""

import sys
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest

from meshflow.sources.importer import changed_values_in
from meshflow.sources.state import changed_values, unsent
from meshflow.sources.state.changed_values import ProgramValues
from tests.models.conftest import WriteScript

RIG = """
import numpy as np
DARK, FLAT, TABLE = np.zeros(300_000), np.zeros(10_000), np.zeros(300_000)
TABLE[0] = 1
class Camera:
    def __init__(self):
        self.mask = np.zeros(300_000)
    def hide(self, value):
        self.mask.fill(value)
camera = Camera()
def set_up(value):
    camera.mask[0] = 0; DARK[5] = value
    np.add(value, 0, out=FLAT)
    camera.hide(value)
"""


@pytest.fixture
def rig(write_script: WriteScript, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.syspath_prepend(write_script("large_rig.py", RIG).parent)
    yield import_module("large_rig")
    del sys.modules["large_rig"]


def test_large_arrays_written_by_functions_are_resent_after_each_change(rig: Any) -> None:
    values = ProgramValues([rig.__file__])
    for value in (1, 2):
        rig.set_up(value)
        sent: Any = changed_values_in(values.changes(), "large_rig")
        assert (sent["DARK"][5], sent["FLAT"][5], sent["camera"].mask[5], "TABLE" in sent) == (value,) * 3 + (False,)
        assert values.are_current()


def test_written_arrays_over_size_limit_are_named_in_warning(
    rig: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(changed_values, "_MAX_ARRAY_BYTES", 2_000_000)
    unsent._warned.clear()
    ProgramValues([rig.__file__]).changes()
    told = capsys.readouterr().err
    assert "a change within large_rig.DARK does not reach" in told
    assert "TABLE" not in told
