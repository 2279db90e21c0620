"""The environment that tasks of one process share and may change: working folder, environment variables, time zone,
module path, umask, timer, handlers of SIGTERM and SIGINT, and output streams. `taint.py` handles changes that cannot
be undone.

Invariants:
1. The next task finds the same environment as the first one.
2. The node has read all output of a task before the next one starts. If this is impossible, no next task starts.
"""

import _signal  # type: ignore[import-not-found]
import codecs
import ctypes
import fcntl
import logging
import os
import posix
import signal
import sys
import time
from contextlib import suppress
from termios import FIONREAD
from typing import Any

from meshflow.interpreter import process_environment
from meshflow.system.reaper import MARK

_PIPES = (1, 2)
"""The descriptors for the output of a task."""

_MARKS = int(signal.SIGRTMIN)
"""The signal numbers that identify the pipes. Each pipe is configured to send another signal, although no signal is
ever requested. Nothing else that can be read as quickly distinguishes open files."""

_MARK = MARK.encode()

_DRAIN_POLL_S = 0.0002
_DRAIN_S = 2.0
"""If the node has not read the output after this time, it has a problem, or a remaining thread of a task prints without
end."""


# These calls follow every task. In Python's `fcntl` they take twice as long, with an audit event for each.
_libc = ctypes.PyDLL(None)
_fcntl, _ioctl = _libc.fcntl, _libc.ioctl
_unread = ctypes.c_int()
_unread_at = ctypes.byref(_unread)


def are_pipes_empty() -> bool:
    """Whether the node has read all output."""
    return not (_ioctl(1, FIONREAD, _unread_at) or _unread.value or _ioctl(2, FIONREAD, _unread_at) or _unread.value)


_ERROR_HANDLER = "meshflow.printed"


def _encode_error(problem: UnicodeError) -> tuple[str | bytes, int]:
    """The output for a character that UTF-8 cannot encode. If it stands for a byte, as in file names, this byte is
    printed."""
    if isinstance(problem, UnicodeEncodeError) and "\udc80" <= (sign := problem.object[problem.start]) <= "\udcff":
        return sign.encode(errors="surrogateescape"), problem.start + 1
    return codecs.backslashreplace_errors(problem)


codecs.register_error(_ERROR_HANDLER, _encode_error)


class ProcessState:
    """The environment that the tasks of one process share and may change. The state before the first task is
    remembered."""

    def __init__(self) -> None:
        self.folder = _current_folder()
        self._path = list(sys.path)
        self._umask = os.umask(0)
        os.umask(self._umask)
        self._environment = dict(_environment())
        self._stderr: Any = sys.stderr
        self._open_streams()
        self.begin()

    def begin(self) -> None:
        """Read the values that differ between task processes. The fork server has read the others for all processes."""
        if _MARK in _environment():
            self._environment[_MARK] = _environment()[_MARK]
        # `signal.getsignal` would convert the handlers to members of an enumeration, which takes as long as all the
        # rest.
        self._terminate, self._interrupt = _signal.getsignal(_signal.SIGTERM), _signal.getsignal(_signal.SIGINT)
        for fileno in _PIPES:
            fcntl.fcntl(fileno, fcntl.F_SETSIG, _MARKS + fileno)

    def move_to(self, folder: str) -> None:
        """From now on, tasks start in this folder."""
        if folder != self.folder:
            self._environment[b"PWD"] = os.fsencode(folder)
            _environment()[b"PWD"] = os.fsencode(folder)  # `os.environ` is observed.
            posix.putenv("PWD", folder)
        self.folder = folder
        with suppress(OSError):  # The folder was removed.
            os.chdir(folder)

    def save_path(self) -> None:
        """From now on, this module path is the initial state, because the code of a run adds its own folders."""
        if sys.path != self._path:
            self._path = list(sys.path)

    def flush(self) -> None:
        """Flush the output, even if the task has replaced the streams."""
        if sys.stdout is self._stdout and sys.stderr is self._stderr:
            streams: tuple[Any, ...] = (self._stdout, self._stderr)
        else:
            streams = (sys.stdout, sys.stderr, self._stdout, self._stderr)
        for stream in streams:
            try:
                stream.flush()
            except (OSError, ValueError, AttributeError):  # A task may have closed or replaced them.
                continue

    def wait_for_output(self) -> bool:
        """Wait until the node has read the output. False: this is impossible, because the pipes are not in their
        places, or the output does not end."""
        if _fcntl(1, fcntl.F_GETSIG) != _MARKS + 1 or _fcntl(2, fcntl.F_GETSIG) != _MARKS + 2:
            return False
        if are_pipes_empty():
            return True
        give_up_at = time.monotonic() + _DRAIN_S
        while not are_pipes_empty():
            if time.monotonic() > give_up_at:
                return False
            time.sleep(_DRAIN_POLL_S)
        return True

    def restore(self) -> None:
        """Undo all changes. This runs after every task, so it first checks the things that can be checked quickly."""
        if _current_folder() != self.folder:
            with suppress(OSError):  # The folder was removed.
                os.chdir(self.folder)
        if _environment() != self._environment:
            wanted = self._environment | process_environment.adopted_variables
            self._environment = {name: text for name, text in wanted.items() if text is not None}
            os.environb.clear()
            os.environb.update(self._environment)
            time.tzset()
        if sys.path != self._path:
            sys.path[:] = self._path
        os.umask(self._umask)
        _signal.alarm(0)  # This also stops the timer of `signal.setitimer`.
        if _signal.getsignal(signal.SIGTERM) is not self._terminate:
            signal.signal(signal.SIGTERM, self._terminate)
        if _signal.getsignal(signal.SIGINT) is not self._interrupt:
            signal.signal(signal.SIGINT, self._interrupt)
        if (
            sys.stdout is not self._stdout
            or sys.stderr is not self._stderr
            or self._stdout.closed
            or self._stderr.closed
        ):
            self._open_streams()

    def _open_streams(self) -> None:
        former = self._stderr
        self._stdout, self._stderr = (
            # The streams are written line by line, so that output is visible while the task runs. The descriptors
            # outlive the streams.
            open(fileno, "w", buffering=1, encoding="utf-8", errors=_ERROR_HANDLER, closefd=False)  # noqa: SIM115
            for fileno in _PIPES
        )
        sys.stdout = sys.__stdout__ = self._stdout  # type: ignore[misc]
        sys.stderr = sys.__stderr__ = self._stderr  # type: ignore[misc]
        for handler in logging.root.handlers:
            if isinstance(handler, logging.StreamHandler) and handler.stream is former:
                handler.stream = self._stderr


def _environment() -> dict[bytes, bytes]:
    # This is the dictionary behind os.environ. A comparison of os.environ itself would decode every variable after each
    # task.
    data: dict[bytes, bytes] = os.environ._data  # type: ignore[attr-defined]
    return data


def _current_folder() -> str:
    try:
        return posix.getcwd()  # That of `os` is observed.
    except FileNotFoundError:  # The folder was removed.
        return "/"
