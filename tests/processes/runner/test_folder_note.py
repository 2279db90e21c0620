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


def test_files_in_the_command_of_a_step_are_not_what_it_has_missed(tmp_path: Path) -> None:
    (tmp_path / "reads.gz").touch()

    def has_note(reason: str) -> bool:
        check = FolderCheck("/node")
        check._folder_of = lambda *_: str(tmp_path)
        return "relative paths" in check.apply(Outcome(State.FAILED, reason, b"", None), "", RunId("run"), id).reason

    assert has_note("task 'test' failed with exit code 1: reads.gz does not exist")
    assert not has_note("task 'test' failed with exit code 1 (command: gzip -t reads.gz)")


@pytest.mark.parametrize("is_staged", [False, True])
def test_a_file_in_the_folder_of_an_earlier_step_is_named_as_the_cause(is_staged: bool) -> None:
    reason = "FileNotFoundError: [Errno 2] No such file or directory: '/tmp/meshflow-step-5d3c/nc/2001.nc'"
    failed = Outcome(State.FAILED, reason, b"", None)
    outcome = FolderCheck("/node").apply(failed, "", RunId("run"), id, is_staged=is_staged)
    assert ("working folder of an earlier task" in outcome.reason) != is_staged
