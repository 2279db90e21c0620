"""Ends a caller whose main thread waits for a thread that a stop has killed, as in a `ThreadPool`."""

import sys
import threading
from types import FrameType

from meshflow.processes.runner import termination
from meshflow.processes.runner.caller_termination import is_in_call_code

_SAMPLE_S = 0.1
_SAMPLES = 4


def interrupt_if_stuck(error: BaseException, is_over: threading.Event) -> None:
    """Raise the error in the main thread once that waits for other threads, and none of them waits for a call."""

    def interrupt() -> None:
        if sys.exception() is None and not is_over.is_set():  # Otherwise it is cleaning up already.
            raise error

    stuck_count = 0
    while not is_over.wait(_SAMPLE_S):
        stuck_count = stuck_count + 1 if _is_stuck(sys._current_frames()) else 0
        if stuck_count == _SAMPLES:
            termination.run_in_main_thread(interrupt)
            return


def _is_stuck(frames: dict[int, FrameType]) -> bool:
    main = frames[threading.main_thread().ident or 0]
    return main.f_globals is vars(threading) and not any(map(is_in_call_code, frames.values()))
