"""Which failures get the note on relative paths. `tests/system/test_placement.py` causes them."""

from pathlib import Path

import pytest

from meshflow.attempts.attempt import AttemptEnd
from meshflow.ids import RunId
from meshflow.packing.calls import Callee, dump_function
from meshflow.pickling.pickler import dumps
from meshflow.processes.runner.folder_note import CallCheck, FolderCheck
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.protocol.records import State
from meshflow.system.error_analysis import foreign_text
from meshflow.tasks.step_result import StepFailed, StepResult

FAILED = AttemptEnd(State.FAILED, Outcome(Cause.COMMAND_FAILED, "failed"), b"", None)


@pytest.mark.parametrize(
    ("reason", "has_note"),
    [
        ("FileNotFoundError: [Errno 2] No such file or directory: 'gain.txt'", True),
        ("NoSuchFile: [ONNXRuntimeError] : 3 : NO_SUCHFILE : Load model from m.onnx failed. File doesn't exist", True),
        ("ImportError: libhdf5.so.310: cannot open shared object file: No such file or directory", False),
    ],
)
@pytest.mark.parametrize("chosen", [".", "absent"])
def test_a_shared_library_is_no_relative_path(reason: str, has_note: bool, chosen: str, tmp_path: Path) -> None:
    outcome = FolderCheck("/node").apply(
        FAILED, str(tmp_path / chosen), RunId("run"), lambda _: None, error_text=reason
    )
    assert ("relative paths" in outcome.summary) == has_note


def test_files_in_the_command_of_a_step_are_not_what_it_has_missed(tmp_path: Path) -> None:
    (tmp_path / "reads.gz").touch()

    def has_note(stderr: str) -> bool:
        check = FolderCheck("/node")
        check._folder_of = lambda *_: str(tmp_path)
        text = foreign_text(StepFailed("test", StepResult(1, stderr=(stderr,)), command="gzip -t reads.gz"))
        return bool(check.apply(FAILED, "", RunId("run"), id, error_text=text).notes)

    assert has_note("reads.gz does not exist")
    assert not has_note("unexpected end of file")


@pytest.mark.parametrize("is_staged", [False, True])
def test_a_file_in_the_folder_of_an_earlier_step_is_named_as_the_cause(is_staged: bool) -> None:
    reason = "FileNotFoundError: [Errno 2] No such file or directory: '/tmp/meshflow-step-5d3c/nc/2001.nc'"
    outcome = FolderCheck("/node").apply(FAILED, "", RunId("run"), id, error_text="" if is_staged else reason)
    assert ("working folder of an earlier task" in outcome.summary) != is_staged


def test_a_call_whose_compiled_code_misses_a_file_is_told_its_folder(capsys: pytest.CaptureFixture[str]) -> None:
    def load():
        raise type("NoSuchFile", (Exception,), {})("Load model from m.onnx failed. File doesn't exist")

    check = CallCheck("/node")
    check._users = "/project"
    check.end(Callee(dump_function(load, b"", [])[1]).run([dumps(((), {}))]))
    assert "/node (the folder of their node, not /project" in capsys.readouterr().err
