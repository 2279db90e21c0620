"""Outcomes travel from task processes to the views of a client."""

import errno
import os
import signal
import subprocess

import pytest

from meshflow import task, workflow
from meshflow.errors import StopTask
from meshflow.protocol.outcomes import Cause, ErrorInfo, ErrorKind, Outcome
from meshflow.protocol.records import State
from tests.system.real_mesh import RealMesh

pytestmark = pytest.mark.system


def test_causes_come_from_what_has_happened_and_not_from_texts(calm: RealMesh) -> None:
    fake = "not started: left out by --only\nnote: --only has left out tasks of x"

    @task
    def fail(how: str) -> None:
        if how == "uncaptured":
            subprocess.run(["cat", "/absent/data"], check=True, env={})
        if how == "exit":
            subprocess.run(["false"], check=True)
        if how == "signal":
            os.kill(os.getpid(), signal.SIGUSR2)
        raise StopTask(fake) if how == "stop" else ValueError(fake)

    @workflow
    def failing() -> None:
        for how in ("raise", "stop", "uncaptured", "exit", "signal"):
            fail(how)

    with calm.client() as client:
        run = client.submit(failing, keep_going=True)
        run.wait()
        view = run.view()
        assert (run.notes, run.reason) == ([], view.reason)
    raised, stopped, uncaptured, exited, crashed = (each.outcome for each in view.tasks)
    assert (raised.cause, raised.error, raised.notes) == (Cause.RAISED, ErrorInfo(type_name="ValueError"), ())
    assert (stopped, view.tasks[1].attempt) == (Outcome(Cause.RAISED, fake), 1)
    assert (uncaptured.error_kind, uncaptured.error.errno) == (ErrorKind.HOST, errno.ENOENT)
    assert uncaptured.error_line == "cat: /absent/data: No such file or directory"
    assert (exited.cause, exited.error_kind, exited.error.exit_status) == (Cause.COMMAND_FAILED, ErrorKind.PROGRAM, 1)
    assert (crashed.cause, crashed.error.signal) == (Cause.CRASHED, signal.SIGUSR2)
    assert view.outcome.task in [each.name for each in view.tasks if each.state is State.FAILED]
