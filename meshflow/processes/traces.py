"""Finds changes of a task in its process that cannot be undone, so that the next task needs another process.

`surroundings.py` undoes the changes that can be undone safely. Settings that modules make when they are imported are
not undone: a module is imported only once in a process, and the next task relies on it. Other changes, such as
niceness, cannot be undone in the operating system.

Some things are reset here, such as warning filters, seeds of random numbers, log levels, and the settings of numpy and
matplotlib, but only for tasks. The calls of a program may rely on the changes of earlier calls, as in a process pool.
"""

import gc
import locale
import logging
import operator
import os
import random
import resource
import signal
import socket
import sys
import threading
import warnings
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from types import FrameType, ModuleType
from typing import Any

from meshflow.models import patches
from meshflow.models.when_imported import when_imported
from meshflow.processes.exit import is_installed

_OWN_THREAD = "meshflow-answers"

_RUNNER = "meshflow.processes.child"
"""The module that calls tasks."""

_IMPORTING = "<module>"
"""The name of a module's top-level code object."""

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
    locale: ("setlocale",),
    resource: ("setrlimit", "prlimit"),
    socket: ("setdefaulttimeout",),
    sys: ("setrecursionlimit", "setswitchinterval", "settrace", "setprofile"),
    gc: ("disable", "enable", "set_threshold"),
    logging: ("disable",),
    signal: ("signal", "pthread_sigmask", "setitimer"),
}
"""The functions whose calls are noted."""

_query_locale, _query_signal_mask = locale.setlocale, signal.pthread_sigmask
"""These setters also tell the current value. Such calls are not noted."""

_handlers: list["weakref.ref[logging.Handler]"] = []
"""The handlers of logging that tasks have created, without those that modules have created."""

_filters: dict[int, object] = {}
"""The filters of warnings that modules have set while they were imported. The key is their `id`, because a task may set
an equal filter."""

_calls: list[bool] = []
"""Not empty if the state in `_set_by_calls` may have changed."""


_undo: dict[object, Callable[[], object]] = {}
"""The functions that undo changes, by the function that the task has called."""


def _note_call() -> None:
    _calls[:] = (True,)


def _noting(make: Callable[..., None]) -> Callable[..., None]:
    def init(handler: logging.Handler, *arguments: Any, **keywords: Any) -> None:
        make(handler, *arguments, **keywords)
        if _is_by_task(sys._getframe(1)):
            _handlers.append(weakref.ref(handler))

    return init


def _noting_filter(change: Callable[..., None]) -> Callable[..., None]:
    @wraps(change)
    def call(*arguments: Any, **keywords: Any) -> None:
        change(*arguments, **keywords)
        if not _is_by_task(sys._getframe(1)):
            made = warnings.filters[-1 if keywords.get("append") else 0]
            _filters[id(made)] = made

    return call


def _is_by_task(frame: FrameType | None) -> bool:
    """Whether this frame was called by a task, and not by a module that is being imported."""
    while frame is not None and frame.f_code.co_name != _IMPORTING:
        if frame.f_globals.get("__name__") == _RUNNER:
            return True
        frame = frame.f_back
    return False


def _telling(change: Callable[..., object]) -> Callable[..., object]:
    @wraps(change)
    def call(*arguments: Any, **keywords: Any) -> object:
        _note_call()
        return change(*arguments, **keywords)

    return call


def _undoing(module: Any, before: Callable[[], Callable[[], object]], *names: str) -> None:
    """Let a module note calls of these functions. `before` is called before the first call by a task. It returns a
    function that restores the previous state."""
    for name in names:
        if hasattr(module, name):
            setattr(module, name, _undone(getattr(module, name), before))


def _undone(change: Callable[..., object], before: Callable[[], Callable[[], object]]) -> Callable[..., object]:
    @wraps(change)
    def call(*arguments: Any, **keywords: Any) -> object:
        if before not in _undo and _is_by_task(sys._getframe(1)):
            _undo[before] = before()
        return change(*arguments, **keywords)

    call.__qualname__ = call.__name__  # This is also needed for methods, so that `pickle` finds them in their module.
    return call


def _change_numpy(numpy: Any) -> None:
    seterr, show = numpy.seterr, numpy.set_printoptions
    _undoing(numpy, lambda: partial(seterr, **numpy.geterr()), "seterr")
    _undoing(numpy, lambda: partial(show, **numpy.get_printoptions()), "set_printoptions")


def _change_random(module: Any) -> None:
    """Undo calls of `seed`. A task sets the seed only for itself, and the next task must get other random numbers, as
    in its own process."""
    seed = module.seed
    _undoing(module, lambda: seed, "seed", "setstate", "set_state")


def _change_torch(torch: Any) -> None:
    set_type, set_grad = torch.set_default_dtype, torch.set_grad_enabled
    _undoing(torch, lambda: torch.seed, "manual_seed")
    _undoing(torch, lambda: partial(set_type, torch.get_default_dtype()), "set_default_dtype")
    _undoing(set_grad, lambda: partial(set_grad, torch.is_grad_enabled()), "__init__")


def _note_levels() -> Callable[[], object]:
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    levels = [(each, each.level) for each in loggers if isinstance(each, logging.Logger)]

    def put_back() -> None:
        for logger, level in levels:
            logger.setLevel(level)

    return put_back


def _change_matplotlib(matplotlib: Any) -> None:
    settings = matplotlib.rcParams

    def before() -> Callable[[], object]:
        found = {name: value for name, value in dict.items(settings) if name != "backend"}  # The backend is loaded.
        return partial(dict.update, settings, found)

    _undoing(type(settings), before, "__setitem__")


def _change_asyncio(asyncio: Any) -> None:
    """Undo changes of the event loop and its policy. After `asyncio.run`, there is no loop, and before Python 3.14 a
    task that asks for one would get an error instead of a new loop."""
    set_loop = asyncio.set_event_loop
    get_policy = getattr(asyncio, "get_event_loop_policy", lambda: None)  # Python 3.16 has no policies.
    set_policy = getattr(asyncio, "set_event_loop_policy", lambda _: None)

    def put_back(policy: object) -> None:
        with warnings.catch_warnings(action="ignore"):
            set_policy(policy)
            with suppress(RuntimeError):
                if not asyncio.get_event_loop().is_closed():
                    return
            if sys.version_info >= (3, 14):
                set_loop(None)
            else:
                set_policy(type(policy)())

    def before() -> Callable[[], object]:
        with warnings.catch_warnings(action="ignore"):
            return partial(put_back, get_policy())

    for module in (asyncio, asyncio.events):
        _undoing(module, before, "set_event_loop", "set_event_loop_policy")
    _undoing(asyncio.BaseEventLoop, before, "close")


def watch() -> None:
    """From now on, note new handlers of logging, new filters of warnings, and changes of values that take long to
    check."""
    _change_random(random)
    _undoing(logging.Logger, _note_levels, "setLevel")
    when_imported("asyncio", _change_asyncio)
    when_imported("matplotlib", _change_matplotlib)
    when_imported("torch", _change_torch)
    when_imported("numpy", _change_numpy)
    when_imported("numpy.random", _change_random)
    warnings.simplefilter = _noting_filter(warnings.simplefilter)
    warnings.filterwarnings = _noting_filter(warnings.filterwarnings)
    logging.Handler.__init__ = _noting(logging.Handler.__init__)  # type: ignore[method-assign]
    for module, names in _SETTERS.items():
        for name in names:
            if hasattr(module, name):
                setattr(module, name, _telling(getattr(module, name)))


class Traces:
    """Remembers the state of the process before its first task."""

    def __init__(self) -> None:
        self._module_count = 0
        self._looks: list[Callable[[], object]] = []
        """The checks for the modules that were imported."""
        self._arguments = list(sys.argv)
        self._log_handlers = logging.root.handlers[:1]
        self._set_by_calls = _set_by_calls()
        self._filters = list(warnings.filters)
        self._task_count = 0

    def are_left(self) -> bool:
        """Whether the next task would notice changes by this one. This is called after every task, and most tasks take
        microseconds."""
        if warnings.filters != self._filters:
            self._put_back_filters()
        if patches.current is not None:
            patches.current.put_back()
            if patches.current.has_other_modules:
                return True
        if _undo and not _undone_all():
            return True
        if len(sys.modules) != self._module_count:
            self._module_count = len(sys.modules)
            self._looks = [differs for module, differs in _OF_MODULES.items() if module in sys.modules]
        self._task_count += 1
        return (
            (self._task_count % _FILES_EVERY == 0 and _are_many_open())
            or sys.argv != self._arguments
            or logging.root.handlers[:1] != self._log_handlers
            or (threading.active_count() > 1 and any(map(_is_of_task, threading.enumerate())))
            or (bool(_handlers) and _are_in_use())
            or any(map(operator.call, self._looks))
            or (bool(_calls) and self._have_calls_changed())
        )

    def _have_calls_changed(self) -> bool:
        _calls.clear()
        return _set_by_calls() != self._set_by_calls or _scheduling(0) != _scheduling(os.getppid())

    def _put_back_filters(self) -> None:
        of_modules = [each for each in warnings.filters if id(each) in _filters and each not in self._filters]
        self._filters = [*of_modules, *self._filters]
        warnings.filters = list(self._filters)
        with warnings.catch_warnings():  # At its end, Python reads the filters again.
            pass


def _undone_all() -> bool:
    """Undo the changes that tasks have made by calls that can be undone. False: this has failed."""
    try:
        for put_back in _undo.values():
            put_back()
    except Exception:  # Any version of a library may raise any error.
        return False
    _undo.clear()
    return True


def _are_many_open() -> bool:
    lowest_free = os.dup(1)
    os.close(lowest_free)
    return lowest_free > _MAX_FILES


def _set_by_calls() -> tuple[object, ...]:
    """The values that take long to check. They are only changed by calls that are noted."""
    return (
        _query_locale(locale.LC_ALL),
        socket.getdefaulttimeout(),
        (sys.getrecursionlimit(), sys.getswitchinterval(), sys.gettrace(), sys.getprofile()),
        (gc.isenabled(), gc.get_threshold()),
        logging.root.manager.disable,
        list(map(signal.getsignal, _SIGNALS)),
        _query_signal_mask(signal.SIG_BLOCK, ()),
        [any(signal.getitimer(kind)) for kind in (signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)],
        list(map(resource.getrlimit, _LIMITS)),
        (os.getresuid(), os.getresgid(), os.getgroups()),
    )


def _scheduling(process: int) -> tuple[object, ...]:
    cores = os.sched_getaffinity(process) if sys.platform == "linux" else None
    return os.getpriority(os.PRIO_PROCESS, process), cores


def _is_of_task(thread: threading.Thread) -> bool:
    """Whether a task has started this thread. Many libraries have threads of their own."""
    if thread is threading.main_thread() or thread.name == _OWN_THREAD:
        return False
    does = getattr(thread, "_target", None) or type(thread)
    return not (thread.daemon and is_installed(getattr(does, "__module__", None) or ""))


def _are_in_use() -> bool:
    made = [handler for each in _handlers if (handler := each()) is not None]
    _handlers[:] = map(weakref.ref, made)
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return any(handler in getattr(logger, "handlers", ()) for handler in made for logger in loggers)


def _start_method_differs() -> bool:
    import multiprocessing

    return multiprocessing.get_start_method(allow_none=True) not in (None, multiprocessing.get_all_start_methods()[0])


def _precision_differs() -> bool:
    decimal = sys.modules["decimal"]
    now, first = decimal.getcontext(), decimal.DefaultContext
    return (now.prec, now.rounding) != (first.prec, first.rounding)


def _close_figures() -> bool:
    """Close all figures. Otherwise the next task would draw into them."""
    figures = sys.modules["matplotlib._pylab_helpers"].Gcf
    if figures.figs:
        with suppress(Exception):  # A window may be gone.
            figures.destroy_all()
    return bool(figures.figs)


_OF_MODULES: dict[str, Callable[[], object]] = {
    "multiprocessing.context": _start_method_differs,
    "decimal": _precision_differs,
    "psutil": _note_call,
    "matplotlib._pylab_helpers": _close_figures,
}
"""The checks for state that can only change after this module was imported. Some of them undo the change, and then
report no difference."""
