"""Classifies an error on the node where it has happened, while the exception and its causes still exist.

Types, error numbers and exit statuses decide. Text is matched only where foreign code offers nothing else: in the error
output of a program, and in the messages of the dynamic loader and of C libraries that set no errno.
"""

import errno
import os
import re
import signal
import sys
from contextlib import suppress

from meshflow.errors import MeshflowError, ProgramExit
from meshflow.passwords import hide_passwords
from meshflow.protocol.outcomes import MAX_LINE_CHARS, Cause, ErrorInfo, ErrorKind, Outcome
from meshflow.protocol.structs import replace

_MAX_MESSAGE_CHARS = 1024

_HOST_ERRNOS = (
    *(errno.ENOENT, errno.EACCES, errno.EPERM, errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.ESTALE),
    *(errno.ENOTCONN, errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENOEXEC),
)
_HOST_SQLITE_CODES = (3, 8, 10, 13, 14)
"""PERM, READONLY, IOERR, FULL and CANTOPEN. An extended code has its primary code in the lowest byte."""
_HOST_STATUSES = (126, 127)
"""A shell cannot execute a program, or does not find it."""
_HOST_OUTPUT = r"command not found|: \d+: \S+: not found|Illegal instruction|\b(FileNotFound|Permission)Error\b"
"""What bash, dash and Python print instead of the text of an errno."""

_SIGNAL_BASE, _MAX_SIGNAL = 128, 64
"""A shell reports a program that a signal has ended with the status 128 + signal."""
_MAX_NUMBER = 2**31
_MAX_CHAIN = 32
_LAST_LINES = 10
OUTPUT_BYTES = 4096
"""The size of the end of the error output that is searched."""

_USER_ERRORS = (Exception, SystemExit, KeyboardInterrupt)
"""The attributes and `__str__` of a user's exception may raise anything."""


class KilledAtLimit(int):
    """The exit status of a container that has reached its own memory limit. More memory on the node would not help."""


def classify_error(exc: BaseException) -> ErrorInfo:
    """The description of an exception. A refusal by the host counts wherever it is in the chain of causes."""
    found = []
    for each in error_chain(exc):
        with suppress(*_USER_ERRORS):
            found.append(_classify_one(each))
    precedence = (ErrorKind.HOST, ErrorKind.PROGRAM, ErrorKind.OTHER)
    best = min(found, key=lambda error: precedence.index(error.kind), default=ErrorInfo())
    return replace(best, type_name=type(exc).__name__)


def permission_remark(exc: BaseException, error: ErrorInfo) -> str:
    """For a permission error, the account that lacks the permission, which need not be the submitter's. Else empty."""
    if error.kind is not ErrorKind.HOST:
        return ""
    is_denied = error.errno in (errno.EACCES, errno.EPERM)
    if not is_denied and not any(isinstance(each, PermissionError) for each in error_chain(exc)):
        return ""
    from meshflow.system.users import process_user

    return f"the node runs tasks as {process_user()}"


def exit_error(code: int) -> ErrorInfo:
    """The description of a process that has ended with this exit status, or with the signal `-code`."""
    number = -code if code < 0 else code - _SIGNAL_BASE
    number = number if 0 < number <= _MAX_SIGNAL else 0
    kind = ErrorKind.HOST if code in _HOST_STATUSES or number == signal.SIGILL else ErrorKind.PROGRAM
    return ErrorInfo(kind, exit_status=_bounded(code), signal=number)


def with_error_output(error: ErrorInfo, output: str) -> ErrorInfo:
    """The error as a refusal by the host, if the last lines of this foreign output show one."""
    for line in _last_lines(output):
        number = next((each for each in _HOST_ERRNOS if os.strerror(each) in line), 0)
        if number or re.search(_HOST_OUTPUT, line):
            return replace(error, kind=ErrorKind.HOST, errno=number, line=_printable(line))
    return error


def relayed_failure(cause: Cause, message: str) -> Outcome:
    """The outcome for a failure that a disk thread or a store has reported only as text, which quotes the C library."""
    error = with_error_output(ErrorInfo(), message)
    return Outcome(cause, message, error=error if error.kind is ErrorKind.HOST else None)


def error_chain(exc: BaseException) -> list[BaseException]:
    """The exception, its causes and contexts, and the members of exception groups; the outermost comes first."""
    chain = [exc]
    for each in chain:
        members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        for linked in (each.__cause__, each.__context__, *members):
            if linked is not None and len(chain) < _MAX_CHAIN and all(linked is not known for known in chain):
                chain.append(linked)
    return chain


def program_of(exc: BaseException) -> ProgramExit | None:
    """The end of the external program that this exception reports; None: it reports something else."""
    if isinstance(exc, MeshflowError):
        return exc._program_exit
    subprocess = sys.modules.get("subprocess")
    if subprocess is not None and isinstance(exc, subprocess.CalledProcessError):
        with suppress(*_USER_ERRORS):
            output = (exc.stderr or exc.output or "")[-OUTPUT_BYTES:]  # The two streams may have been merged.
            return ProgramExit(int(exc.returncode), os.fsdecode(output))
    return None


def foreign_text(exc: BaseException) -> str:
    """What the user's code, a library or a program has said about a failure, on one line. MeshFlow's own exceptions
    around the failure are skipped."""
    for each in error_chain(exc):
        if not isinstance(each, MeshflowError):
            return " ".join(_describe(each)[:OUTPUT_BYTES].split())
        if each._program_exit is not None:
            return " ".join(_last_lines(each._program_exit.output))
    return ""


def _classify_one(exc: BaseException) -> ErrorInfo:
    number = _bounded(exc.errno) if isinstance(exc, OSError) else 0
    if (
        number in _HOST_ERRNOS
        or isinstance(exc, FileNotFoundError | PermissionError)
        or (isinstance(exc, MeshflowError) and exc._is_host_fault)
        or _bounded(vars(exc).get("sqlite_errorcode")) & 0xFF in _HOST_SQLITE_CODES
    ):
        return ErrorInfo(ErrorKind.HOST, errno=number, line=_printable(_describe(exc)))
    if (program := program_of(exc)) is not None:
        return with_error_output(exit_error(program.code), program.output)
    if isinstance(exc, OSError | ImportError) and not number:
        return with_error_output(ErrorInfo(), _describe(exc))
    return ErrorInfo(errno=number)


def _bounded(number: object) -> int:
    """A number that every message can carry; otherwise 0."""
    return int(number) if isinstance(number, int) and 0 < number < _MAX_NUMBER else 0


def _describe(exc: BaseException) -> str:
    with suppress(*_USER_ERRORS):
        return f"{type(exc).__name__}: {exc}"
    return type(exc).__name__


def _last_lines(output: str) -> list[str]:
    return output[-OUTPUT_BYTES:].splitlines()[-_LAST_LINES:]


def _printable(text: str) -> str:
    line = " ".join(hide_passwords(text[:OUTPUT_BYTES]).split())
    return line.encode(errors="backslashreplace").decode()[:MAX_LINE_CHARS]


def format_message(exc: BaseException) -> str:
    """The message of an exception, shortened and without passwords."""
    try:
        text, half = hide_passwords(str(exc)), _MAX_MESSAGE_CHARS // 2
        text = text if len(text) <= _MAX_MESSAGE_CHARS else f"{text[:half]} ... {text[5 - half :]}"
        notes = getattr(exc, "__notes__", ()) if isinstance(exc, MeshflowError) else ()  # These have no traceback.
        return "; ".join([text, *(hide_passwords(note)[:_MAX_MESSAGE_CHARS] for note in notes[:3])])
    except Exception as broken:  # The user's __str__ may raise anything.
        return f"(its text cannot be shown: {type(broken).__name__})"
