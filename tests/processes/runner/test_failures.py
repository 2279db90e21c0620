"""Real errors are classified in the same way for tasks and for calls."""

import errno
import sqlite3
import subprocess
from collections.abc import Callable
from functools import partial

import pytest

from meshflow.packing import calls
from meshflow.processes.runner.failures import failure_outcome
from meshflow.protocol.outcome_adapter import read_call_outcome
from meshflow.protocol.outcomes import Cause, ErrorKind
from meshflow.tasks.step_result import StepFailed, StepResult
from meshflow.volumes.errors import MissingFile, VolumeFailed

HOST, PROGRAM, OTHER = ErrorKind.HOST, ErrorKind.PROGRAM, ErrorKind.OTHER


def shell(command: str) -> Callable[[], object]:
    return partial(subprocess.run, ["/bin/sh", "-c", command], check=True, capture_output=True, env={})


def raising(error: Exception, context: Exception | None = None) -> Callable[[], object]:
    def fail() -> None:
        error.__context__ = context
        raise error

    return fail


@pytest.mark.parametrize(
    ("function", "cause", "kind"),
    [
        (partial(open, "/absent/\udc80"), Cause.RAISED, HOST),
        (partial(sqlite3.connect, "/absent/data.db"), Cause.RAISED, HOST),
        (raising(KeyError("x"), OSError(errno.EHOSTUNREACH, "Keine Route")), Cause.RAISED, HOST),
        (raising(ExceptionGroup("x", [ValueError(), FileNotFoundError("nicht gefunden")])), Cause.RAISED, HOST),
        (raising(VolumeFailed("x")), Cause.RAISED, HOST),
        (raising(MissingFile("input")), Cause.RAISED, HOST),
        (raising(MissingFile("output", is_host_fault=False)), Cause.RAISED, OTHER),
        (raising(StepFailed("t", StepResult(132), command="x")), Cause.COMMAND_FAILED, HOST),
        (raising(StepFailed("t", StepResult(1), command="grep 'Permission denied'")), Cause.COMMAND_FAILED, PROGRAM),
        (shell("cat /absent/data"), Cause.COMMAND_FAILED, HOST),
        (shell("exit 126"), Cause.COMMAND_FAILED, HOST),
        (shell("echo sample S41: not found >&2; exit 1"), Cause.COMMAND_FAILED, PROGRAM),
        (raising(ValueError("sample S41: not found")), Cause.RAISED, OTHER),
        (raising(ValueError("Permission denied\0facts")), Cause.RAISED, OTHER),
        (raising(OSError(2**70, "x")), Cause.RAISED, OTHER),
    ],
)
def test_an_error_is_classified_by_its_data(function: Callable[[], object], cause: Cause, kind: ErrorKind) -> None:
    (result,) = calls.unpack_flat(calls.flat_results(function, calls.pack_flat([calls.dump_arguments(())]))[0])
    ((_, error),) = calls.load_results([result])
    with pytest.raises(type(error)) as raised:
        function()
    of_task, of_call = failure_outcome(raised.value, None), read_call_outcome(*result)
    assert (of_task.cause, of_task.error_kind) == (cause, kind)
    assert (of_call.cause, of_call.error) == (cause, of_task.error)
