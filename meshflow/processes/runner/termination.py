"""What SIGTERM does in a task process: it raises `Terminated`, so that the task can clean up. In processes that a task
forks it has its default effect, as `multiprocessing` expects.

Python misses a signal that arrives just before the main thread blocks. So SIGURG follows, which only wakes it up.
"""

import _signal  # type: ignore[import-not-found]
import os
import signal
import sys
import threading
from _thread import get_ident
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import NoReturn

from meshflow.models import calling
from meshflow.packing.calls import Terminated

_mask_before_fork: dict[int, set[int]] = {}
"""The blocked signals of each thread that is forking."""
_pending: list[Callable[[], None]] = []


def install() -> None:
    """Handle SIGTERM in this process, and not in those that it forks."""
    _signal.signal(_signal.SIGTERM, _raise_terminated)  # `signal.signal` checks many objects.
    _signal.signal(_signal.SIGURG, _run_pending)
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_restore_default)


def run_in_main_thread(function: Callable[[], None]) -> None:
    """Like a signal handler, it may raise an exception there."""
    _pending.append(function)
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGURG)


def _run_pending(*_: object) -> None:
    while _pending:
        _pending.pop()()


def has_led_to(error: BaseException) -> bool:
    """Whether this error was raised during the clean-up after SIGTERM."""
    seen: list[BaseException] = []
    earlier = error.__context__
    while earlier is not None and not any(earlier is each for each in seen):
        seen.append(earlier)
        earlier = earlier.__context__
    return isinstance(error, Exception) and any(isinstance(each, Terminated) for each in seen)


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
