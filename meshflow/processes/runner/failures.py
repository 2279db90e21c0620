"""Turns the exception of a task into its outcome."""

import traceback
from contextlib import suppress
from types import TracebackType

from meshflow.dependencies import shell_variables
from meshflow.dependencies.tracing import NoTracer
from meshflow.interpreter import misfit
from meshflow.interpreter.loaded_modules import LOADING_PARTS
from meshflow.models.job_options import JobOptions
from meshflow.passwords import hide_passwords
from meshflow.processes.runner import grant
from meshflow.processes.runner.calls import NotThere
from meshflow.protocol.outcomes import Cause, Outcome
from meshflow.sources import importer
from meshflow.system.error_analysis import classify_error, format_message, permission_remark, program_of

_MAX_REASON_CHARS = 16 * 1024
"""The maximum length of a failure reason. It is enough for a deep traceback. The reason is sent with the result and
stored in the log."""

_OWN_MODULES = ("meshflow.processes.", "meshflow.attempts.", *LOADING_PARTS, "meshflow.tasks.", "meshflow.flows.")
"""The modules whose frames are left out at the top of a traceback."""
_CALL_FILES = ("meshflow/tasks/call_handle.py", "meshflow/processes/runner/task_caller.py")
"""The files whose frames are left out at its end, where they only pass on the error of a called task."""


def failure_outcome(exc: BaseException, running: JobOptions | None) -> Outcome:
    """The outcome of a task that has raised `exc`. `running` has its options; None: its own code has not begun."""
    cause = _find_cause(exc, running)
    prefix = "ran out of memory: " if cause is Cause.OUT_OF_MEMORY else ""
    error = classify_error(exc)
    outcome = Outcome(cause, prefix + describe(exc), importer.failure_hint(exc), error)
    outcome = outcome.with_remark(shell_variables.failure_remark())
    return outcome.with_remark(permission_remark(exc, error)).with_remark(misfit.place())


def _find_cause(exc: BaseException, running: JobOptions | None) -> Cause:
    if isinstance(exc, NotThere):
        return Cause.CLIENT_UNREACHABLE
    if grant.is_out_of_memory(exc):
        return Cause.OUT_OF_MEMORY
    if running is None:
        is_unloadable = misfit.cannot_load(exc)
    else:
        is_unloadable = not running.at_most_once and (isinstance(exc, NoTracer) or misfit.misses_package(exc))
    if is_unloadable:
        return Cause.UNLOADABLE
    return Cause.COMMAND_FAILED if program_of(exc) else Cause.RAISED


def describe(exc: BaseException) -> str:
    """The reason of a failure: `type: message` on one line, then the traceback, beginning with the first line of the
    user's code."""
    message = " ".join(format_message(exc).split())
    summary = f"{type(exc).__name__}: {message}" if message else type(exc).__name__
    trimmed = _from_user_code(exc.__traceback__)
    if trimmed is None:
        return summary
    with suppress(Exception):  # The `__str__` of a cause may raise anything.
        report = traceback.TracebackException(type(exc), exc, trimmed)
        while exc.__cause__ is not None and report.stack and report.stack[-1].filename.endswith(_CALL_FILES):
            report.stack.pop()
        lines = "".join(report.format()).rstrip("\n")
        lines = hide_passwords(lines)
        room = _MAX_REASON_CHARS - len(summary) - 1
        return f"{summary}\n{lines if len(lines) <= room else lines[: room // 2] + ' ... ' + lines[5 - room // 2 :]}"
    return summary


def _from_user_code(trace: TracebackType | None) -> TracebackType | None:
    while trace is not None and trace.tb_frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        trace = trace.tb_next
    return trace
