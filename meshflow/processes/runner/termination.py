"""What SIGTERM does in a task process: it raises `Terminated`, so that the task can clean up. In processes that a task
forks it has its default effect, as `multiprocessing` expects."""

import _signal  # type: ignore[import-not-found]
import os
import signal
import sys
from _thread import get_ident
from contextlib import suppress
from types import FrameType
from typing import NoReturn

from meshflow.models import calling
from meshflow.packing.calls import Terminated

_mask_before_fork: dict[int, set[int]] = {}
"""The blocked signals of each thread that is forking."""


def install() -> None:
    """Handle SIGTERM in this process, and not in those that it forks."""
    _signal.signal(_signal.SIGTERM, _raise_terminated)  # `signal.signal` checks many objects.
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_restore_default)


def exit_terminated() -> NoReturn:
    """Wait until all child processes have ended, which got the signal at the same time. Then end this process so that
    the exit status shows the reason."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    with suppress(ChildProcessError):
        while True:
            os.wait()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    os.kill(os.getpid(), signal.SIGTERM)
    raise AssertionError("SIGTERM did not end the process")


def _raise_terminated(number: int, frame: FrameType | None) -> None:
    # One signal is enough, and a second one would interrupt the clean-up. SIG_IGN is not used, because child programs
    # would inherit it.
    signal.signal(signal.SIGTERM, lambda *_: None)
    if calling.caller is None or not calling.caller.defers_termination(frame):
        raise Terminated


def _block() -> None:
    """Python drops a signal that reaches a child's handler during the fork. A blocked one waits."""
    _mask_before_fork[get_ident()] = _signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


def _unblock() -> None:
    mask = _mask_before_fork.pop(get_ident(), None)
    if mask is not None:  # A library may fork by itself, and tell Python only afterwards.
        _signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _restore_default() -> None:
    if signal.getsignal(signal.SIGTERM) is _raise_terminated:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock()
