"""A task in this terminal: under the debugger, under the profiler, or as a shell with its commands.

This may run in the Python of a declared environment, which has no click.
"""

import asyncio
import bdb
import cProfile
import faulthandler
import logging
import operator
import os
import pdb
import pstats
import re
import reprlib
import signal
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from types import CoroutineType, FrameType, TracebackType
from typing import Any

from meshflow.attempts.commands import has_commands_only
from meshflow.client.debugging.recorded_task import Caller, RecordedTask, Tell
from meshflow.client.debugging.replay import Replay, replaying
from meshflow.client.debugging.shell import open_shell
from meshflow.client.exit_codes import ExitCode
from meshflow.errors import MeshflowError
from meshflow.interpreter.loaded_modules import is_installed
from meshflow.passwords import hide_passwords
from meshflow.protocol.outcomes import Cause

_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep
_PROFILE_LINES = 30
_IMPORTING = re.compile(r"importlib|<module>|builtins\.(exec|__import__|__build_class__)|\b(_imp|marshal)\.")


def run_in_terminal(recorded: RecordedTask, caller: Caller, *, profile: bool) -> int:
    """Run a task, and return the exit code of the command."""
    tell = caller.tell
    code = "the current code" if recorded.is_edited else "the code of the run"
    tell(
        f"task {recorded.name!r} of run {recorded.run}, with {code}"
        + (recorded.label and f"; its input is {recorded.label}")
    )
    if recorded.outcome.cause is Cause.TIMEOUT:
        tell("it has reached its timeout, which does not apply here; press Ctrl-C to see where it is")
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")  # As on a node.
    with suppress(OSError, ValueError):  # Its output may be no file.
        faulthandler.enable()
    with replaying(recorded, caller) as replay, _threads_at_interrupt():
        if (error := recorded.outcome.error) and error.folder not in ("", os.getcwd()):
            tell(f"note: on its node, relative paths started at {error.folder}; here they start at {os.getcwd()}")
        try:
            if has_commands_only(replay.attempt) and not profile:
                return open_shell(replay, _print_error)  # Not wrapped, to be copied.
            value = replay.call(
                partial(_profiling, lists_functions=not has_commands_only(replay.attempt)) if profile else nullcontext
            )
        except BaseException as error:  # Also `sys.exit`, and Ctrl-C in a task that hangs.
            return _examine(error, replay, tell, opens_debugger=not profile)
        shown = reprlib.Repr()
        shown.maxstring = shown.maxother = 500
        shown.maxdict = shown.maxlist = shown.maxtuple = 20
        shown.maxlevel = 2
        tell(f"task {recorded.name!r} has completed here: {hide_passwords(shown.repr(value))}")
        if recorded.failed_on and not recorded.has_changed:
            tell(f"note: the same code failed in the run, so check what is different on {recorded.failed_on}")
    return ExitCode.OK


def _print_error(text: str) -> None:
    sys.stdout.flush()
    print(text, file=sys.stderr, flush=True)


@contextmanager
def _threads_at_interrupt() -> Iterator[None]:
    """Ctrl-C only reaches the main thread, which may just wait for the one that hangs, or in its event loop."""

    def interrupt(*_: object) -> None:
        frames = sys._current_frames()
        for thread in left_threads():
            if frame := frames.get(thread.ident or 0):
                stack = "".join(traceback.format_stack(frame))
                _print_error(hide_passwords(f"\nStack of thread {thread.name} (most recent call last):\n{stack}"))
        with suppress(RuntimeError):  # It has no event loop.
            for task in asyncio.all_tasks():
                stack = "".join(traceback.StackSummary.extract(_awaits(task.get_coro())).format())
                _print_error(
                    hide_passwords(f"\nStack of {task.get_name()} of asyncio (most recent call last):\n{stack}")
                )
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGINT, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


def _awaits(coroutine: object) -> Iterator[tuple[FrameType, int]]:
    while isinstance(coroutine, CoroutineType) and coroutine.cr_frame is not None:
        yield coroutine.cr_frame, coroutine.cr_frame.f_lineno
        coroutine = coroutine.cr_await


def left_threads() -> list[threading.Thread]:
    """The threads for which Python would wait at its end."""
    return [each for each in threading.enumerate() if not each.daemon and each is not threading.main_thread()]


def _examine(error: BaseException, replay: Replay, tell: Tell, *, opens_debugger: bool) -> int:
    """Show an error of the task, and open the debugger where it was raised."""
    modules = [frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__)]
    if isinstance(error, bdb.BdbQuit) or (isinstance(error, SystemExit) and modules[-1] == "pdb"):
        return ExitCode.INTERRUPTED  # The user has quit at a breakpoint.
    _drop_interrupt_handler(error.__traceback__)
    trace = _from_user_code(error.__traceback__)
    if trace is None and isinstance(error, MeshflowError):
        tell(hide_passwords("; ".join([f"error: {error}", *getattr(error, "__notes__", ())])))
        return ExitCode.RUN_FAILED
    trace = trace or error.__traceback__
    _print_error(hide_passwords("".join(traceback.format_exception(type(error), error, trace))).rstrip("\n"))
    if opens_debugger:
        if replay.staging is not None:
            with suppress(OSError):
                os.chdir(replay.staging.top)
        tell("the debugger is at the error:  p NAME prints a value, u and d go up and down, h shows help, q quits")
        _open_debugger(_first_of_group(error.with_traceback(trace)))
    return ExitCode.RUN_FAILED


def _drop_interrupt_handler(trace: TracebackType | None) -> None:
    while trace is not None and trace.tb_next is not None:
        code = trace.tb_next.tb_frame.f_code
        if (code.co_filename, code.co_name) == (__file__, "interrupt"):
            trace.tb_next = None
        trace = trace.tb_next


def _open_debugger(error: BaseException) -> None:
    """It starts in the innermost frame of the user's files."""
    trace = error.__traceback__
    files = [frame.f_code.co_filename for frame, _ in traceback.walk_tb(trace)][::-1]
    is_users = [os.path.isabs(file) and not is_installed(file) for file in files]
    debugger = pdb.Pdb()
    if any(is_users) and not is_users[0]:
        debugger.cmdqueue.append(f"up {is_users.index(True)}")
    debugger.reset()
    if sys.version_info >= (3, 13):  # Its command `exceptions` then reaches the causes.
        debugger.interaction(None, error)
    else:
        debugger.interaction(None, trace)


def _first_of_group(error: BaseException) -> BaseException:
    """Where a group was raised, only its library can be seen."""
    while isinstance(error, BaseExceptionGroup) and error.exceptions[0].__traceback__ is not None:
        error = error.exceptions[0]
    return error


def _is_own(file: str) -> bool:
    return file.startswith(_PACKAGE) and not file.startswith(f"{_PACKAGE}examples")


def _from_user_code(trace: TracebackType | None) -> TracebackType | None:
    while trace is not None:
        file = trace.tb_frame.f_code.co_filename
        if not _is_own(file) and trace.tb_frame.f_globals.get("__name__") != "contextlib":
            break
        trace = trace.tb_next
    return trace


@contextmanager
def _profiling(*, lists_functions: bool) -> Iterator[None]:
    """Print where the time of the block went, however it ends."""
    profiler, before = cProfile.Profile(), os.times()
    try:
        with profiler:
            yield
    finally:
        user, system, child_user, child_system, wall = map(operator.sub, os.times(), before)
        print(f"{wall:.2f} s; CPU: {user + system:.2f} s in Python, {child_user + child_system:.2f} s in programs")
        if lists_functions:
            _print_functions(profiler)


def _print_functions(profiler: cProfile.Profile) -> None:
    """Imports get one line, because their machinery would fill the list."""
    stats: dict[tuple[str, int, str], Any] = pstats.Stats(profiler).stats  # type: ignore[attr-defined]
    rows = []
    for (file, line, name), (_, calls, own, total, _) in stats.items():
        if name == "_find_and_load":
            rows.append((total, total, calls, "(imports, which the other lines include)"))
        elif not _is_own(file) and not _IMPORTING.search(f"{file} {name}"):
            place = file.partition("-packages/")[2] or os.path.basename(file)
            rows.append((total, own, calls, f"{name}  {place}:{line}" if line else name))
    print(f"{'total s':>9}{'own s':>9}{'calls':>10}  function")
    for total, own, calls, text in sorted(rows, reverse=True)[:_PROFILE_LINES]:
        if total >= 0.001:
            print(f"{total:9.3f}{own:9.3f}{calls:10}  {text}")
