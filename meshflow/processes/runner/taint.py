"""Finds changes of a task in its process that cannot be undone, so that the next task needs another process.

`reset.py` undoes the changes that can be undone safely. Settings that modules make when they are imported are
not undone: a module is imported only once in a process, and the next task relies on it. Other changes, such as
niceness, cannot be undone in the operating system.

The settings of libraries (`sources/state/settings.py`) and the event loop are reset from here, but only for tasks. The
calls of a program may rely on the changes of earlier calls, as in a process pool.
"""

import _thread
import gc
import logging
import operator
import os
import resource
import signal
import sys
import threading
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FrameType, ModuleType
from typing import Any

from meshflow.interpreter.import_hooks import once_imported, when_imported
from meshflow.interpreter.wrapping import wrap
from meshflow.models import coroutines
from meshflow.pickling import pickler
from meshflow.processes.runner.exit import is_installed
from meshflow.sources import module_state
from meshflow.sources.state import settings
from meshflow.system import process_tree

_OWN_THREAD = "meshflow-answers"

_RUNNER = "meshflow.processes.runner.runner"
"""The module that calls tasks."""

_IMPORTING = "_call_with_frames_removed"
"""The function of `importlib` that runs the code of a module."""

_SIGNALS = tuple(
    int(getattr(signal, f"SIG{name}")) for name in ("CHLD", "PIPE", "ALRM", "HUP", "QUIT", "USR1", "USR2", "VTALRM")
)

_LIMITS = tuple(kind for name, kind in vars(resource).items() if name.startswith("RLIMIT_"))

_FILES_EVERY = 32
"""The number of tasks after which open files are checked."""
_MAX_FILES = 200
"""The limit for files that tasks have left open. By default, a process may have 1024."""

_SETTERS: dict[ModuleType, tuple[str, ...]] = {
    os: (
        *("nice", "setpriority", "sched_setaffinity", "setuid", "seteuid", "setreuid", "setresuid"),
        *("setgid", "setegid", "setregid", "setresgid", "setgroups"),
    ),
    resource: ("setrlimit", "prlimit"),
    sys: ("setswitchinterval", "settrace", "setprofile"),
    gc: ("disable", "enable", "set_threshold"),
    signal: ("signal", "pthread_sigmask", "setitimer"),
}
"""The functions whose calls are noted."""

_query_signal_mask = signal.pthread_sigmask
"""This setter also tells the current value. Such calls are not noted."""

_calls: list[bool] = []
"""Not empty if the state in `_set_by_calls` may have changed."""


def _note_call() -> None:
    _calls[:] = (True,)


def _is_by_task() -> bool:
    """Whether the caller was called by a task, and not by a module that is being imported."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        module = frame.f_globals.get("__name__")  # Each use of `f_code` would call the audit hook.
        if module == _RUNNER:
            return True
        if module == "importlib._bootstrap" and frame.f_code.co_name == _IMPORTING:
            return False
        frame = frame.f_back
    return threading.current_thread() is not threading.main_thread()


def _patch_asyncio(asyncio: Any) -> None:
    """Undo changes of the event loop and its policy. After `asyncio.run`, there is no loop, and before Python 3.14 a
    task that asks for one would get an error instead of a new loop."""
    set_loop = asyncio.set_event_loop
    get_policy = getattr(asyncio, "get_event_loop_policy", lambda: None)  # Python 3.16 has no policies.
    set_policy = getattr(asyncio, "set_event_loop_policy", lambda _: None)

    def restore(policy: object) -> None:
        with warnings.catch_warnings(action="ignore"):
            set_policy(policy)
            with suppress(RuntimeError):
                if not asyncio.get_event_loop().is_closed():
                    return
            if sys.version_info >= (3, 14):
                set_loop(None)
            else:
                set_policy(type(policy)())

    def note() -> None:
        if asyncio not in settings.undo and _is_by_task():
            with warnings.catch_warnings(action="ignore"):
                settings.undo[asyncio] = partial(restore, get_policy())

    for module in (asyncio, asyncio.events):
        for name in ("set_event_loop", "set_event_loop_policy"):
            wrap(module, name, before=note)
    wrap(asyncio, "BaseEventLoop.close", before=note)


def _patch_psutil(psutil: Any) -> None:
    """psutil has its own compiled setters."""
    for name in ("nice", "cpu_affinity", "rlimit"):
        wrap(psutil, f"Process.{name}", before=_note_call)


def watch() -> None:
    """From now on, note changes of settings, and of values that take long to check."""
    settings.install_task_hooks(_is_by_task)
    pickler.reuse_classes()
    when_imported("asyncio", _patch_asyncio)
    once_imported("psutil", _patch_psutil)
    for module, names in _SETTERS.items():
        for name in names:
            wrap(module, name, before=_note_call)


class Taint:
    """Remembers the state of the process before its first task."""

    def __init__(self) -> None:
        self._module_count = 0
        self._checks: list[Callable[[], object]] = []
        """The checks for the modules that were imported."""
        self._arguments = list(sys.argv)
        self._set_by_calls = _set_by_calls()
        self._handlers = _handlers()
        self._task_count = 0

    def is_present(self) -> bool:
        """Whether the next task would notice changes by this one. This is called after every task, and most tasks take
        microseconds."""
        if module_state.current is not None:
            module_state.current.restore()
            if module_state.current.replaces_modules:
                return True
        if settings.undo and not settings.undo_all():
            return True
        if len(sys.modules) != self._module_count:
            self._module_count = len(sys.modules)
            self._checks = [differs for module, differs in _MODULE_CHECKS.items() if module in sys.modules]
        self._task_count += 1
        return (
            (self._task_count % _FILES_EVERY == 0 and _are_many_open())
            or sys.argv != self._arguments
            or coroutines.has_leftovers
            or not logging.root.handlers
            or (_thread._count() > 0 and has_threads())
            or (bool(self._checks) and any(map(operator.call, self._checks)))
            or (bool(_calls) and self._have_calls_changed())
        )

    def _have_calls_changed(self) -> bool:
        _calls.clear()
        return (
            self._has_handler() or _set_by_calls() != self._set_by_calls or _scheduling(0) != _scheduling(os.getppid())
        )

    def _has_handler(self) -> bool:
        """A package installs its signal handler once, as torch's `DataLoader` does, so that belongs to the process."""
        pairs = zip(_handlers(), self._handlers, strict=True)
        return any(handler != first and not _is_of_package(handler) for handler, first in pairs)

    def cause(self) -> str:
        """The change for which the process is replaced, in words."""
        if process_tree.has_children():
            return "a child process that was still running"
        if has_threads():
            return "a thread that was still running"
        return "a signal handler" if self._has_handler() else "a changed setting of the process"


def _handlers() -> list[object]:
    return list(map(signal.getsignal, _SIGNALS))


def _is_of_package(handler: object) -> bool:
    module = str(getattr(handler, "__module__", ""))
    return module.partition(".")[0] not in sys.stdlib_module_names and is_installed(module)


def _are_many_open() -> bool:
    lowest_free = os.dup(1)
    os.close(lowest_free)
    return lowest_free > _MAX_FILES


def _set_by_calls() -> tuple[object, ...]:
    """The values that take long to check. They are only changed by calls that are noted."""
    return (
        (sys.getswitchinterval(), sys.gettrace(), sys.getprofile()),
        (gc.isenabled(), gc.get_threshold()),
        _query_signal_mask(signal.SIG_BLOCK, ()),
        [any(signal.getitimer(kind)) for kind in (signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)],
        list(map(resource.getrlimit, _LIMITS)),
        (os.getresuid(), os.getresgid(), os.getgroups()),
    )


def _scheduling(process: int) -> tuple[object, ...]:
    return os.getpriority(os.PRIO_PROCESS, process), os.sched_getaffinity(process)


def has_threads() -> bool:
    """Whether a thread that a task has started still runs."""
    return any(map(_is_of_task, threading.enumerate()))


def _is_of_task(thread: threading.Thread) -> bool:
    """Whether a task has started this thread. Many libraries have threads of their own."""
    if thread is threading.main_thread() or thread.name == _OWN_THREAD:
        return False
    target = getattr(thread, "_target", None) or type(thread)
    return not (thread.daemon and is_installed(getattr(target, "__module__", None) or ""))


def _close_figures() -> bool:
    """Close all figures. Otherwise the next task would draw into them."""
    figures = sys.modules["matplotlib._pylab_helpers"].Gcf
    if figures.figs:
        with suppress(Exception):  # A window may be gone.
            figures.destroy_all()
    return bool(figures.figs)


_MODULE_CHECKS: dict[str, Callable[[], object]] = {
    "matplotlib._pylab_helpers": _close_figures,
}
"""The checks for state that can only change after this module was imported. Some of them undo the change, and then
report no difference."""
