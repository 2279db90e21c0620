"""What SIGTERM does to a task that calls tasks. Only its node and its owner know whether the task is ending, and must
clean up, or will start again, and must undo nothing."""

import _thread
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable
from types import FrameType

from meshflow.errors import RequestFailed
from meshflow.processes.runner import termination
from meshflow.protocol.task_calls import END_CALLS
from meshflow.system import process_tree

_CALL_MODULES = ("meshflow.processes.runner.task_caller", "meshflow.processes.runner.awaited_calls")

_RESEND_S = 0.1
"""Python misses a signal that arrives just before a thread blocks."""


def is_in_call_code(frame: FrameType) -> bool:
    """Whether an exception in this frame could damage a request, or be swallowed by an event loop."""
    modules = [str(each.f_globals.get("__name__")) for each, _ in traceback.walk_stack(frame)]
    return modules[0].startswith("asyncio.") or any(module in _CALL_MODULES for module in modules)


def exit_without_cleanup() -> None:
    """End the process from any of its threads, as a suspension does."""
    termination.run_in_main_thread(termination.exit_terminated)
    while True:
        time.sleep(_RESEND_S)


def exit_if_orphaned() -> None:
    """For the signal handler. A task whose fork server has died is lost, and starts again."""
    if process_tree.has_lost_parent():
        for pid in process_tree.tree_of(os.getpid())[1:]:
            process_tree.send_signal(pid, signal.SIGTERM)
        termination.exit_terminated()


class CallerTermination:
    """`ask_owner` is that of a `CallClient`."""

    def __init__(self, ask_owner: Callable[[str, bytes], bytes]) -> None:
        self.has_begun = False
        self.has_raised = False
        """Whether the signal has interrupted the code of the task."""
        self._ask_owner = ask_owner
        self._is_answered = threading.Event()
        self._is_ending = False
        self._must_exit = False

    def begin(self, *, is_deferred: bool) -> None:
        """For the signal handler. `is_deferred`: it raises nothing, so the task learns of its end through its calls."""
        self.has_begun = True
        self.has_raised = not is_deferred
        signal.signal(signal.SIGTERM, self._exit_if_refused)
        _thread.start_new_thread(self._ask, (is_deferred,))  # The interrupted code may hold any lock.

    def _ask(self, is_deferred: bool) -> None:
        try:
            self._ask_owner(END_CALLS, b"")
            self._is_ending = True
        except (RequestFailed, OSError):
            self._must_exit = is_deferred
            while self._must_exit:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
                time.sleep(_RESEND_S)
        finally:
            self._is_answered.set()

    def _exit_if_refused(self, *_: object) -> None:
        """No `finally` runs, as in a suspension."""
        if self._must_exit:
            self._must_exit = False
            termination.exit_terminated()

    def allows_calls(self) -> bool:
        """Whether the task may still start and cancel calls. This may wait for the owner."""
        return not self.has_begun or (self._is_answered.wait() and self._is_ending)
