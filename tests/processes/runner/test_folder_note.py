"""Which failures get the note on relative paths. `tests/system/test_placement.py` causes them."""

from pathlib import Path

import pytest

from meshflow.ids import RunId
from meshflow.processes.runner.cache_client import Outcome
from meshflow.processes.runner.folder_note import FolderCheck
from meshflow.protocol.records import State


@pytest.mark.parametrize(
    ("reason", "has_note"),
    [
        ("FileNotFoundError: [Errno 2] No such file or directory: 'gain.txt'", True),
        ("ImportError: libhdf5.so.310: cannot open shared object file: No such file or directory", False),
    ],
)
@pytest.mark.parametrize("chosen", [".", "absent"])
def test_a_shared_library_is_no_relative_path(reason: str, has_note: bool, chosen: str, tmp_path: Path) -> None:
    failed = Outcome(State.FAILED, reason, b"", None)
    outcome = FolderCheck("/node").apply(failed, str(tmp_path / chosen), RunId("run"), lambda _: None)
    assert ("relative paths" in outcome.reason) == has_note
